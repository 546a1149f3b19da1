//! Signal handling: delivers stop signals on a channel, and ties child processes to their parent.

use crate::error::Error;
use crate::procfs::processes;
use crate::util::threads::ThreadGroup;
use crossbeam_channel::{Receiver, bounded};
use nix::sys::signal::{SigHandler, Signal as Named, signal};
use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal,
};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::process::Command;

/// A channel of signals. After its drop they are ignored.
pub struct Subscription {
    receiver: Receiver<i32>,
    _threads: ThreadGroup,
}

impl std::ops::Deref for Subscription {
    type Target = Receiver<i32>;

    fn deref(&self) -> &Receiver<i32> {
        &self.receiver
    }
}

/// Returns a channel that receives SIGINT, SIGTERM and SIGHUP, which no longer terminate the
/// process. Under `nohup`, SIGHUP stays ignored.
pub fn stop_requests() -> Result<Subscription, Error> {
    subscribe(false)
}

/// Like [`stop_requests`]. If `reloads` is set, SIGHUP is delivered even under `nohup`.
pub fn subscribe(reloads: bool) -> Result<Subscription, Error> {
    let hangup = (reloads || !processes::ignores(SIGHUP)).then_some(SIGHUP);
    let mut signals = Signals::new([SIGINT, SIGTERM].into_iter().chain(hangup))
        .map_err(|error| Error::Other(format!("cannot listen for signals: {error}")))?;
    let (sender, receiver) = bounded(4);

    let threads = ThreadGroup::default();
    let handle = signals.handle();
    threads.on_stop(move || handle.close());
    threads.spawn("signals", move || {
        for signal in signals.forever() {
            // If the channel is full, enough signals are already pending.
            let _ = sender.try_send(signal);
        }
    })?;
    Ok(Subscription { receiver, _threads: threads })
}

/// Undoes an inherited `SIG_IGN` for SIGCHLD, under which the kernel discards exit codes.
pub fn keep_exit_codes() {
    // SAFETY: no handler is installed.
    let _ = unsafe { signal(Named::SIGCHLD, SigHandler::SigDfl) };
}

/// Ignores the stop and reload signals, for a helper process that exits only after its clients.
pub fn ignore_stops_and_reloads() {
    use Named::{SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
    for ignored in [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2] {
        // SAFETY: no handler is installed.
        let _ = unsafe { signal(ignored, SigHandler::SigIgn) };
    }
}

/// Makes the child receive SIGTERM when the thread that spawns it exits for any reason.
pub fn terminate_with_parent(command: &mut Command) -> &mut Command {
    use std::os::unix::process::CommandExt;
    let parent = getpid();
    // SAFETY: the closure runs between fork and exec. It makes two system calls, allocates nothing
    // and takes no lock.
    unsafe { command.pre_exec(move || signal_on_parent_exit(parent, Signal::TERM)) }
}

/// Requests `signal` for this process when the thread of `parent` that spawned it exits. Fails with
/// `ESRCH` if the parent has already exited.
pub fn signal_on_parent_exit(parent: Pid, signal: Signal) -> std::io::Result<()> {
    set_parent_process_death_signal(Some(signal))?;
    let orphaned = getppid() != Some(parent);
    // The parent may have exited between fork and prctl.
    if orphaned { Err(std::io::Error::from_raw_os_error(libc::ESRCH)) } else { Ok(()) }
}

/// Sends `signal` to a child process. Ignores errors, because the child may have exited.
pub fn send(pid: u32, signal: i32) {
    if let (Some(pid), Some(signal)) = (Pid::from_raw(pid as i32), Signal::from_named_raw(signal)) {
        let _ = kill_process(pid, signal);
    }
}

/// Returns whether a daemon that stops on `signal` expects a successor.
pub(crate) fn is_restart(signal: i32) -> bool {
    signal == SIGTERM
}
