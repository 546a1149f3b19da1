//! The protocol between the watchdog and the supervisor.
//!
//! Every message is two bytes. End-of-file means that the other process has exited.

use super::grant::LockLoss;
use nix::sys::signal::Signal;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;

/// A message from the supervisor to the watchdog. `Busy` and all later variants are final.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Report {
    /// The lock is busy, and the supervisor is waiting for it.
    Queued,
    /// The file with this index is locked. The supervisor waits for [`Order::Continue`].
    Granted(u8),
    /// The command has joined the caller's process group and receives the group's signals.
    Started,
    /// The command has exited, and its leftovers will be terminated next. The watchdog answers
    /// [`Order::Continue`] once it has reported every signal so far.
    Ending,
    /// The job was paused because the lease has expired.
    Paused,
    Resumed,
    /// The lock is busy, and the caller does not want to wait.
    Busy,
    /// The path no longer resolves to the locked file.
    Moved,
    /// The `before` hook skipped the command, with this exit code.
    Skipped(u8),
    /// The command exited with this code, and the supervisor has nothing left to wait for.
    Exited(u8),
    /// The command exited with this code and left processes running. The supervisor stays with them
    /// and keeps the lock.
    Detached(u8),
    /// A signal killed the command. The value is the shell-style exit code.
    Killed(u8),
    /// The lock was lost before the command started.
    LostBeforeStart(LockLoss),
    /// The lock was lost while the command ran.
    Lost(LockLoss),
    /// The supervisor failed with this exit code, and has printed the error.
    Failed(u8),
}

/// A message from the watchdog to the supervisor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Continue,
    /// The watchdog has received this signal.
    Signal(Signal, SignalScope),
}

/// The processes that a signal was sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SignalScope {
    /// The watchdog, but no process of the job.
    Watchdog,
    /// The watchdog's process group.
    Group,
    /// Every process of the job, as when a service manager stops it.
    All,
}

impl Report {
    pub fn encode(self) -> [u8; 2] {
        match self {
            Report::Queued => [0, 0],
            Report::Granted(index) => [1, index],
            Report::Busy => [2, 0],
            Report::Moved => [3, 0],
            Report::Skipped(code) => [4, code],
            Report::Exited(code) => [5, code],
            Report::Detached(code) => [6, code],
            Report::Killed(code) => [7, code],
            Report::LostBeforeStart(loss) => [8, loss as u8],
            Report::Lost(loss) => [9, loss as u8],
            Report::Failed(code) => [10, code],
            Report::Started => [11, 0],
            Report::Ending => [12, 0],
            Report::Paused => [13, 0],
            Report::Resumed => [14, 0],
        }
    }

    fn decode([kind, value]: [u8; 2]) -> Option<Report> {
        let losses = [
            LockLoss::Session,
            LockLoss::Superseded,
            LockLoss::Daemon,
            LockLoss::Broken,
            LockLoss::Displaced,
        ];
        let loss = losses.into_iter().find(|loss| *loss as u8 == value);
        Some(match kind {
            0 => Report::Queued,
            1 => Report::Granted(value),
            2 => Report::Busy,
            3 => Report::Moved,
            4 => Report::Skipped(value),
            5 => Report::Exited(value),
            6 => Report::Detached(value),
            7 => Report::Killed(value),
            8 => Report::LostBeforeStart(loss?),
            9 => Report::Lost(loss?),
            10 => Report::Failed(value),
            11 => Report::Started,
            12 => Report::Ending,
            13 => Report::Paused,
            14 => Report::Resumed,
            _ => return None,
        })
    }

    /// Sends the report. Errors are ignored, because the watchdog may have exited.
    pub fn send(self, mut to: &UnixStream) {
        let _ = to.write_all(&self.encode());
    }

    /// Waits for the next report. Returns `None` if the supervisor has exited.
    pub fn receive(mut from: &UnixStream) -> Option<Report> {
        let mut bytes = [0; 2];
        from.read_exact(&mut bytes).ok().and_then(|()| Report::decode(bytes))
    }
}

impl Order {
    pub fn send(self, mut to: &UnixStream) {
        let _ = to.write_all(&match self {
            Order::Continue => [0, 0],
            Order::Signal(signal, scope) => [signal as u8, scope as u8],
        });
    }

    /// Waits for the next order, unless the stream is non-blocking. Fails if the watchdog has
    /// exited.
    pub fn receive(mut from: &UnixStream) -> io::Result<Order> {
        let mut order = [0; 2];
        from.read_exact(&mut order)?;
        let signal = Signal::try_from(i32::from(order[0])).ok();
        let scope = [SignalScope::Watchdog, SignalScope::Group, SignalScope::All]
            .into_iter()
            .nth(order[1].into());
        Ok(signal
            .zip(scope)
            .map_or(Order::Continue, |(signal, reach)| Order::Signal(signal, reach)))
    }

    /// Returns the next order if one is ready. Leaves the stream non-blocking.
    pub fn try_receive(from: &UnixStream) -> io::Result<Option<Order>> {
        from.set_nonblocking(true)?;
        match Order::receive(from) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
            other => other.map(Some),
        }
    }
}
