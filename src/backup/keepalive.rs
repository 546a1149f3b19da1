//! Keeps a call alive while a replica works on its request, so that the caller can tell a hung
//! replica from an operation that takes hours.

use crate::peers::rpc::call::Call;
use crate::util::threads;
use bincode::Encode;
use crossbeam_channel::{Receiver, RecvTimeoutError, bounded};
use rustix::io::Errno;
use std::io;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work` on another thread, and sends `keepalive` until it has the result.
pub fn run<T: Send>(
    call: &mut Call,
    keepalive: &impl Encode,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let (sender, receiver) = bounded(1);
        threads::spawn_scoped(scope, "backup call", move || drop(sender.send(work())))?;
        await_result(call, keepalive, &receiver)
    })
}

/// Waits for a result, and sends `keepalive` until it arrives. Fails with EIO if its sender is
/// dropped.
pub fn await_result<T>(
    call: &mut Call,
    keepalive: &impl Encode,
    result: &Receiver<T>,
) -> io::Result<T> {
    loop {
        match result.recv_timeout(INTERVAL) {
            Ok(result) => return Ok(result),
            Err(RecvTimeoutError::Timeout) => call.send(keepalive)?,
            Err(RecvTimeoutError::Disconnected) => return Err(Errno::IO.into()),
        }
    }
}
