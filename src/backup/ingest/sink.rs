//! The channel that carries a backup stream from the mount to the engine.
//!
//! The mount sends [`StreamOp`]s through a [`Sink`], and the engine reads bytes from a
//! [`StreamInput`]. A write gets its reply only when the engine takes its data. This gives
//! backpressure: only the writer's outstanding writes are buffered.
//!
//! The engine treats a read error as the end of the stream, so a [`StreamDigest`] records what was
//! really delivered and how the stream ended.

use super::key_search::KeySearch;
use super::stream_hash::StreamHash;
use crate::backup::metrics::Metrics;
use crate::backup::truncation::{Content, TruncationChecker};
use crate::backup_api::streams::{StoredStream, StreamDone, StreamSink};
use crate::error::Error;
use crate::limits::DELIVERY_LIST_BYTES_MAX;
use crate::util::escape;
use crate::util::threads;
use crossbeam_channel::{Receiver, Sender, select_biased};
use parking_lot::Mutex;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The source of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A process writes to the `backup` file.
    Writer,
    /// A mount of 0.1.9 sends a tar archive of the files copied into the `backup` directory.
    Directory,
    /// The command of the named task prints it.
    Command(String),
}

/// The interval between progress lines in the log.
const PROGRESS_EVERY: Duration = Duration::from_secs(30);

/// An operation that the mount sends to a stream's thread.
pub enum StreamOp {
    Write { offset: u64, data: Vec<u8>, done: WriterReply<u32> },
    MarkSuspect(String),
    Finish(WriterReply<StoredStream>),
    Abort(String),
}

/// A pending reply to the writer. Dropping it, as when the stream's thread exits, replies `EIO`.
pub struct WriterReply<T>(Option<StreamDone<T>>);

impl<T> WriterReply<T> {
    pub fn succeed(mut self, value: T) {
        self.complete(Ok(value));
    }

    pub fn fail(mut self, errno: i32) {
        self.complete(Err(io::Error::from_raw_os_error(errno)));
    }

    fn complete(&mut self, outcome: io::Result<T>) {
        if let Some(done) = self.0.take() {
            done(outcome);
        }
    }
}

impl<T> Drop for WriterReply<T> {
    fn drop(&mut self) {
        self.complete(Err(io::Error::from_raw_os_error(libc::EIO)));
    }
}

/// The mount's handle on a stream. Dropping it before `finish` aborts the stream.
pub struct Sink {
    pub ops: Sender<StreamOp>,
}

impl StreamSink for Sink {
    fn write(&mut self, offset: u64, data: Vec<u8>, done: StreamDone<u32>) {
        if let Err(unsent) =
            self.ops.send(StreamOp::Write { offset, data, done: WriterReply(Some(done)) })
        {
            // Reply on another thread: the caller holds a lock that the reply callback needs.
            let _ = threads::spawn_child("backup refuse", move || drop(unsent));
        }
    }

    fn doubt(&mut self, why: &str) {
        // If the stream's thread has exited, there is no snapshot to mark.
        let _ = self.ops.send(StreamOp::MarkSuspect(why.to_owned()));
    }

    fn finish(self: Box<Self>, done: StreamDone<StoredStream>) {
        let _ = self.ops.send(StreamOp::Finish(WriterReply(Some(done))));
    }

    fn abort(self: Box<Self>, why: &str) {
        // If the stream's thread has exited, the stream has already failed.
        let _ = self.ops.send(StreamOp::Abort(why.to_owned()));
    }
}

/// The length, hash and end state of the data delivered to the engine.
#[derive(Default)]
pub struct StreamDigest {
    pub bytes: u64,
    pub hash: StreamHash,
    /// The reason why the stream may be incomplete.
    pub flaw: Option<String>,
    pub content: Content,
    pub has_cluster_key: bool,
    /// The first bytes, in which a `backup` directory lists its files.
    pub start: Vec<u8>,
    /// `None` while the stream is open.
    pub end: Option<StreamEnd>,
}

/// The way in which a stream ended.
pub enum StreamEnd {
    /// The writer closed the stream and waits for this reply.
    Finished(WriterReply<StoredStream>),
    /// The stream was aborted with this error.
    Broken(Error),
}

/// The engine's end of a stream.
pub struct StreamInput {
    host: String,
    ops: Receiver<StreamOp>,
    stopping: Receiver<()>,
    store_errors: Receiver<Error>,
    digest: Arc<Mutex<StreamDigest>>,
    metrics: Arc<Metrics>,
    checker: TruncationChecker,
    key_search: Option<KeySearch>,
    current: Arc<Vec<u8>>,
    /// The number of bytes of `current` that the engine has read.
    consumed: usize,
    /// The offset at which the next write must start.
    next_offset: u64,
    started: Instant,
    reported: Instant,
}

impl StreamInput {
    /// Returns the reader and the digest that it updates.
    ///
    /// An error on `store_errors` aborts the stream and fails all later writes. The channel's
    /// sender must outlive the reader.
    pub fn new(
        host: &str,
        ops: Receiver<StreamOp>,
        stopping: Receiver<()>,
        store_errors: Receiver<Error>,
        metrics: Arc<Metrics>,
        key_search: Option<KeySearch>,
    ) -> (StreamInput, Arc<Mutex<StreamDigest>>) {
        let digest = Arc::new(Mutex::new(StreamDigest::default()));
        let now = Instant::now();
        let input = StreamInput {
            host: host.to_owned(),
            ops,
            stopping,
            store_errors,
            digest: digest.clone(),
            metrics,
            checker: TruncationChecker::start(),
            key_search,
            current: Arc::default(),
            consumed: 0,
            next_offset: 0,
            started: now,
            reported: now,
        };
        (input, digest)
    }

    /// Waits for the next write. Returns `false` at the end of the stream.
    fn refill(&mut self) -> io::Result<bool> {
        match &self.digest.lock().end {
            Some(StreamEnd::Finished(_)) => return Ok(false),
            Some(StreamEnd::Broken(error)) => return Err(io::Error::other(error.to_string())),
            None => {}
        }
        let op = select_biased! {
            recv(self.store_errors) -> error => {
                let died = |_| Error::Backup("the backup engine exited unexpectedly".to_owned());
                return self.abort(error.unwrap_or_else(died));
            }
            recv(self.stopping) -> _ => StreamOp::Abort("keepfs is stopping".to_owned()),
            recv(self.ops) -> step => step.unwrap_or_else(|_| StreamOp::Abort(self.why_gone())),
        };
        match op {
            StreamOp::Write { offset, done, .. } if offset != self.next_offset => {
                done.fail(libc::ESPIPE);
                let expected = self.next_offset;
                let why = format!("non-sequential write at offset {offset}, expected {expected}");
                self.abort(Error::Backup(why))
            }
            StreamOp::Write { data, done, .. } => match self.accept(Arc::new(data), done) {
                Ok(()) => Ok(true),
                Err(error) => self.abort(error),
            },
            StreamOp::MarkSuspect(why) => {
                self.digest.lock().flaw = Some(why);
                self.refill()
            }
            StreamOp::Finish(done) => {
                let content = self.checker.finish();
                let mut witness = self.digest.lock();
                witness.content = content;
                witness.end = Some(StreamEnd::Finished(done));
                Ok(false)
            }
            StreamOp::Abort(why) => self.abort(Error::Backup(why)),
        }
    }

    /// Returns why the writer has left. One on another host sends that as a flaw.
    fn why_gone(&self) -> String {
        let flaw = self.digest.lock().flaw.as_ref().map(escape::message);
        flaw.unwrap_or_else(|| "the writer went away without closing the stream".to_owned())
    }

    fn accept(&mut self, data: Arc<Vec<u8>>, done: WriterReply<u32>) -> Result<(), Error> {
        let length = data.len() as u64;
        // Reply first, so that the writer prepares its next write in parallel.
        done.succeed(length as u32);
        {
            let mut witness = self.digest.lock();
            witness.bytes += length;
            let room = DELIVERY_LIST_BYTES_MAX - witness.start.len();
            witness.start.extend_from_slice(&data[..room.min(data.len())]);
            witness.hash.update(data.clone())?;
            witness.has_cluster_key |= self.key_search.take_if(|it| it.finds(&data)).is_some();
        }
        self.checker.write(&data);
        self.metrics.add_written(length);
        self.next_offset += length;
        (self.current, self.consumed) = (data, 0);
        if self.reported.elapsed() >= PROGRESS_EVERY {
            self.reported = Instant::now();
            let (host, mib) = (&self.host, self.next_offset >> 20);
            let rate = mib as f64 / self.started.elapsed().as_secs_f64();
            log::info!("backup of {host}: {mib} MiB so far, {rate:.1} MiB/s");
        }
        Ok(())
    }

    fn abort(&mut self, error: Error) -> io::Result<bool> {
        let why = error.to_string();
        self.digest.lock().end = Some(StreamEnd::Broken(error));
        Err(io::Error::other(why))
    }
}

impl Read for StreamInput {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.consumed == self.current.len() && !self.refill()? {
            return Ok(0);
        }
        let rest = &self.current[self.consumed..];
        let length = buffer.len().min(rest.len());
        buffer[..length].copy_from_slice(&rest[..length]);
        self.consumed += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::unbounded;

    #[test]
    fn unprocessed_operations_fail_with_eio() {
        let ((ops, ops_receiver), (sender, receiver)) = (unbounded(), unbounded());
        let (mut sink, second_sender) = (Box::new(Sink { ops }), sender.clone());
        sink.write(0, vec![1], Box::new(move |written| sender.send(written.unwrap_err()).unwrap()));
        drop(ops_receiver);
        sink.finish(Box::new(move |kept| second_sender.send(kept.unwrap_err()).unwrap()));
        let errors: Vec<_> = receiver.try_iter().map(|error| error.raw_os_error()).collect();
        assert_eq!(errors, [Some(libc::EIO); 2]);
    }
}
