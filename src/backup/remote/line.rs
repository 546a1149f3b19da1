//! One call, and the thread that takes its steps in order for a mount, which must not wait.

use super::{Answer, Request, SERVICE};
use crate::backup::spawn;
use crate::cluster::streams::{Kept, StreamDone, StreamSink, StreamSource};
use crate::peers::call::Call;
use crossbeam_channel::{RecvTimeoutError, Sender, unbounded};
use rustix::io::Errno;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A replica that is silent for so long is given up.
const SILENCE: Duration = Duration::from_secs(10);
/// A file that nobody has read for so long keeps no connection.
const IDLE: Duration = Duration::from_secs(5);

/// Calls the service of this name at any replica.
pub type Dial = Arc<dyn Fn(&str) -> io::Result<Call> + Send + Sync>;

/// Errors are the replica's errno, or ENOTCONN from when it is gone.
pub struct Line(Option<Call>);

impl Line {
    /// Calls, and asks the first thing.
    pub fn open(dial: &Dial, first: &Request) -> io::Result<(Line, Answer)> {
        let mut call = dial(SERVICE).map_err(gone)?;
        call.set_patience(Some(SILENCE))?;
        let mut line = Line(Some(call));
        line.ask(first).map(|answer| (line, answer))
    }

    fn ask(&mut self, request: &Request) -> io::Result<Answer> {
        let mut call = self.0.take().ok_or(Errno::NOTCONN)?;
        call.say(request).map_err(gone)?;
        self.0 = Some(call);
        self.hear()
    }

    pub fn hear(&mut self) -> io::Result<Answer> {
        let mut call = self.0.take().ok_or(Errno::NOTCONN)?;
        let mut answer = Answer::Working;
        while matches!(answer, Answer::Working) {
            answer = call.hear().map_err(gone)?;
        }
        self.0 = Some(call);
        match answer {
            Answer::Failed(errno) => Err(io::Error::from_raw_os_error(errno)),
            answer => Ok(answer),
        }
    }
}

fn gone(error: io::Error) -> io::Error {
    log::error!("backup: no replica answers: {error}");
    Errno::NOTCONN.into()
}

/// A stream on its way to a replica. It is lost with that.
pub struct Sink(Sender<(Request, StreamDone<Answer>)>);

impl Sink {
    pub fn start(mut line: Line) -> io::Result<Sink> {
        let (steps, taken) = unbounded::<(Request, StreamDone<Answer>)>();
        let run = move || taken.iter().for_each(|(request, done)| done(line.ask(&request)));
        spawn("backup stream", run).map(|_| Sink(steps)).map_err(io::Error::other)
    }

    fn step(&self, request: Request, done: impl FnOnce(io::Result<Answer>) + Send + 'static) {
        // Its thread outlives it.
        let _ = self.0.send((request, Box::new(done)));
    }
}

impl StreamSink for Sink {
    fn write(&mut self, offset: u64, data: Vec<u8>, done: StreamDone<u32>) {
        let length = data.len() as u32;
        self.step(Request::Write { offset, data }, move |answer| done(answer.map(|_| length)));
    }

    fn doubt(&mut self, why: &str) {
        // If that does not get through, neither does the end.
        self.step(Request::Flaw(why.to_owned()), drop);
    }

    fn finish(self: Box<Self>, done: StreamDone<Kept>) {
        self.step(Request::Finish, |answer| {
            done(answer.and_then(|answer| match answer {
                Answer::Kept(kept) => Ok(kept),
                _ => Err(Errno::PROTO.into()),
            }));
        });
    }

    fn abort(self: Box<Self>, why: &str) {
        log::error!("backup: no snapshot comes of a stream: {why}");
    }
}

/// A file that is read at a replica; at another one, when that is gone.
pub struct Source {
    size: u64,
    reads: Sender<(Request, StreamDone<Vec<u8>>)>,
}

impl Source {
    /// `open` is asked when the first bytes are.
    pub fn start(dial: Dial, open: Request, size: u64) -> io::Result<Box<dyn StreamSource>> {
        let (reads, taken) = unbounded::<(Request, StreamDone<Vec<u8>>)>();
        let read = move |line: &mut Line, request: &Request| {
            if line.0.is_none() {
                *line = Line::open(&dial, &open)?.0;
            }
            match line.ask(request)? {
                Answer::Data(data) => Ok(data),
                _ => Err(Errno::PROTO.into()),
            }
        };
        let run = move || {
            let mut line = Line(None);
            loop {
                match taken.recv_timeout(IDLE) {
                    Ok((request, done)) => done(match read(&mut line, &request) {
                        Err(_) if line.0.is_none() => read(&mut line, &request),
                        outcome => outcome,
                    }),
                    Err(RecvTimeoutError::Timeout) => line = Line(None),
                    Err(RecvTimeoutError::Disconnected) => return,
                }
            }
        };
        spawn("backup read", run).map_err(io::Error::other)?;
        Ok(Box::new(Source { size, reads }))
    }
}

impl StreamSource for Source {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, offset: u64, length: u32, done: StreamDone<Vec<u8>>) {
        // Its thread outlives it.
        let _ = self.reads.send((Request::Read { offset, length }, done));
    }
}
