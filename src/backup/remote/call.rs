//! One RPC connection to a replica, and the stream writer and file reader built on it.
//!
//! A mount must not block, so each writer and reader has a thread that sends its requests in order.

use super::{Reply, Request, SERVICE};
use crate::backup_api::streams::{StoredStream, StreamDone, StreamSink, StreamSource};
use crate::peers::rpc::call::{Call, Dial};
use crate::util::threads::{self, Shutdown};
use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use rustix::io::Errno;
use std::io;
use std::time::Duration;

/// A reader closes its connection after being idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to the backup service. Requests fail with the replica's errno, or with `ENOTCONN`
/// once the connection is lost.
pub struct Connection(Option<Call>);

impl Connection {
    /// Connects and sends the first request. Returns the connection and the reply.
    pub fn open(dial: &Dial, first: &Request) -> io::Result<(Connection, Reply)> {
        let call = SERVICE.open(&**dial, first).map_err(disconnected)?;
        let mut connection = Connection(Some(call));
        connection.receive().map(|reply| (connection, reply))
    }

    /// Sends a request and waits for its reply.
    fn request(&mut self, request: &Request) -> io::Result<Reply> {
        let mut call = self.0.take().ok_or(Errno::NOTCONN)?;
        call.send(request).map_err(disconnected)?;
        self.0 = Some(call);
        self.receive()
    }

    /// Waits for the next reply, skipping keep-alives.
    pub fn receive(&mut self) -> io::Result<Reply> {
        let mut call = self.0.take().ok_or(Errno::NOTCONN)?;
        let mut reply = Reply::KeepAlive;
        while matches!(reply, Reply::KeepAlive) {
            reply = call.receive().map_err(disconnected)?;
        }
        self.0 = Some(call);
        match reply {
            Reply::Failed(errno) => Err(io::Error::from_raw_os_error(errno)),
            reply => Ok(reply),
        }
    }
}

pub fn disconnected(error: io::Error) -> io::Error {
    log::error!("backup: cannot reach a replica: {error}");
    Errno::NOTCONN.into()
}

/// Writes a stream to one replica. If that replica fails, the stream is lost.
pub struct RemoteSink(Sender<(Request, StreamDone<Reply>)>);

impl RemoteSink {
    pub fn start(mut connection: Connection) -> io::Result<RemoteSink> {
        let (sender, receiver) = unbounded::<(Request, StreamDone<Reply>)>();
        let run = move || {
            let shutdown = Shutdown::current();
            while let Some((request, done)) = shutdown.recv(&receiver) {
                done(connection.request(&request));
            }
        };
        threads::spawn_child("backup stream", run)
            .map(|_| RemoteSink(sender))
            .map_err(io::Error::other)
    }

    fn enqueue(&self, request: Request, done: impl FnOnce(io::Result<Reply>) + Send + 'static) {
        // The send fails only after the service that opened the stream has stopped.
        let _ = self.0.send((request, Box::new(done)));
    }
}

impl StreamSink for RemoteSink {
    fn write(&mut self, offset: u64, data: Vec<u8>, done: StreamDone<u32>) {
        let length = data.len() as u32;
        self.enqueue(Request::Write { offset, data }, move |reply| done(reply.map(|_| length)));
    }

    fn doubt(&mut self, why: &str) {
        // The result can be ignored: if this request is lost, `Finish` fails too.
        self.enqueue(Request::MarkSuspect(why.to_owned()), drop);
    }

    fn finish(self: Box<Self>, done: StreamDone<StoredStream>) {
        self.enqueue(Request::Finish, |result| {
            done(result.and_then(|answer| match answer {
                Reply::Kept(kept) => Ok(kept),
                _ => Err(Errno::PROTO.into()),
            }));
        });
    }

    fn abort(mut self: Box<Self>, why: &str) {
        log::error!("backup: stream aborted, no snapshot was created: {why}");

        // The end of the connection aborts the stream, and its flaw then gives the reason.
        self.doubt(why);
    }
}

/// Reads a file from a replica, and fails over to another replica if the connection is lost.
pub struct RemoteSource {
    size: u64,
    reads: Sender<(Request, StreamDone<Vec<u8>>)>,
}

impl RemoteSource {
    /// Starts the reader's thread. It connects and sends `open` on the first read.
    pub fn start(dial: Dial, open: Request, size: u64) -> io::Result<Box<dyn StreamSource>> {
        let (reads, receiver) = unbounded::<(Request, StreamDone<Vec<u8>>)>();
        let read = move |connection: &mut Connection, request: &Request| {
            if connection.0.is_none() {
                *connection = Connection::open(&dial, &open)?.0;
            }
            match connection.request(request)? {
                Reply::Data(data) => Ok(data),
                _ => Err(Errno::PROTO.into()),
            }
        };
        let run = move || {
            let mut connection = Connection(None);
            loop {
                match Shutdown::current().recv_timeout(&receiver, IDLE_TIMEOUT) {
                    Ok((request, done)) => done(match read(&mut connection, &request) {
                        Err(_) if connection.0.is_none() => read(&mut connection, &request),
                        outcome => outcome,
                    }),
                    Err(RecvTimeoutError::Timeout) => connection = Connection(None),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        threads::spawn_child("backup read", run).map_err(io::Error::other)?;
        Ok(Box::new(RemoteSource { size, reads }))
    }
}

impl StreamSource for RemoteSource {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, offset: u64, length: u32, done: StreamDone<Vec<u8>>) {
        // The send cannot fail: the thread runs until this sender is dropped.
        let _ = self.reads.send((Request::Read { offset, length }, done));
    }
}
