//! The state that every client process needs: its mount, a random generator, pacing and the
//! history.

use super::process::Assignment;
use crate::faults::history::{Call, Content, Host, Record, Recorder, Span, Time};
use crate::faults::testbed::WAIT_TIMEOUT;
use crate::support::dice::Rng;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

pub struct Client {
    pub assignment: Assignment,
    pub recorder: Recorder,
    dice: RefCell<Rng>,
}

impl Client {
    pub fn new(assignment: Assignment) -> Client {
        let stream = assignment.role as u64 * 10 + assignment.host.0 as u64;
        let dice = RefCell::new(Rng(assignment.stage.seed ^ (stream << 48)));
        Client { recorder: Recorder::open(&assignment.stage.directory), assignment, dice }
    }

    pub fn host(&self) -> Host {
        self.assignment.host
    }

    /// Returns a path in this client's mount.
    pub fn path(&self, path: &str) -> PathBuf {
        self.path_on(self.host(), path)
    }

    pub fn path_on(&self, host: Host, path: &str) -> PathBuf {
        self.assignment.stage.mounts[host.0].join(path)
    }

    /// Returns a number below `sides`.
    pub fn roll(&self, sides: usize) -> usize {
        self.dice.borrow_mut().below(sides as u64) as usize
    }

    pub fn elapsed(&self) -> Duration {
        Time::now().since(self.assignment.stage.began)
    }

    /// Returns a positive number that no other operation of this workload gets, on any host.
    pub fn unique(&self) -> u64 {
        (self.elapsed().as_micros() as u64 + 1) * 10 + self.host().0 as u64
    }

    /// Calls `step` until the coordinator asks to stop, with random pauses of this mean length.
    pub fn repeat(&self, mean_pause_ms: usize, step: impl Fn(&Client)) {
        let mean_pause_ms = mean_pause_ms * self.assignment.stage.pause_factor as usize;
        // The coordinator waits for a step of each workload, so no pause may use up its time.
        let mean_pause_ms = mean_pause_ms.min(WAIT_TIMEOUT.as_millis() as usize / 4);

        while !self.stops_within(Duration::from_millis(self.roll(2 * mean_pause_ms + 1) as u64)) {
            step(self);
        }
    }

    /// Sleeps, and returns true as soon as the coordinator has closed this client's standard input.
    pub fn stops_within(&self, duration: Duration) -> bool {
        let stdin = io::stdin();
        let timeout = Timespec::try_from(duration).unwrap();
        poll(&mut [PollFd::new(&stdin, PollFlags::IN)], Some(&timeout)).is_ok_and(|ready| ready > 0)
    }

    /// Runs and records one operation, and returns whether it succeeded. `body` adds its results
    /// to `op`.
    pub fn call<T>(&self, op: T, body: impl FnOnce(&mut T) -> io::Result<()>) -> bool
    where
        Call<T>: Into<Record>,
    {
        self.call_on(self.host(), op, body)
    }

    pub fn call_on<T>(
        &self,
        host: Host,
        mut op: T,
        body: impl FnOnce(&mut T) -> io::Result<()>,
    ) -> bool
    where
        Call<T>: Into<Record>,
    {
        let start = Time::now();
        let errno = body(&mut op).err().map(|error| error.raw_os_error().unwrap_or(0));
        self.recorder.record(Call { host, span: Span::until_now(start), errno, op });
        errno.is_none()
    }
}

/// Reads a file that holds one number, with one `read`.
pub fn read_number(file: &File) -> io::Result<Content> {
    let mut bytes = [0; 2 * Content::BYTES];
    let length = file.read_at(&mut bytes, 0)?;
    Ok(Content::decode(&bytes[..length]))
}

pub fn write_number(file: &File, number: u64) -> io::Result<()> {
    file.write_all_at(&Content::encode(number), 0)
}
