//! Receives the watchdog's signals and determines which other processes got them too.
//!
//! The command is in the watchdog's process group. A signal for the group (Ctrl-C, `kill %1`) or
//! for the whole service (systemd) reaches it directly, and must not be forwarded as well.
//!
//! The kernel does not report how a signal was addressed. So a witness, an idle `cat` in the group,
//! keeps these signals blocked: one that is pending there was not sent to the watchdog alone. The
//! witness is a different program so that `pkill keepfs` misses it. Without a witness, only signals
//! from the terminal are recognized as group signals.

use super::ipc::SignalScope;
use crate::procfs::{self, processes};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Signals that ask a job to stop.
const STOPS: [Signal; 3] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGQUIT];
/// Signals that ask a service to reload its settings or reopen its logs.
const RELOADS: [Signal; 3] = [Signal::SIGHUP, Signal::SIGUSR1, Signal::SIGUSR2];
/// The time allowed for a service manager to signal the other processes after the main one.
const SETTLE_TIME: Duration = Duration::from_millis(50);

pub fn is_reload(signal: Signal) -> bool {
    RELOADS.contains(&signal)
}

/// The signal state that this process inherited and passes on to the command.
#[derive(Clone, Copy)]
pub struct InheritedSignals {
    pub mask: SigSet,
    ignores_hangup: bool,
    had_terminal: bool,
    is_service: bool,
}

impl InheritedSignals {
    /// Records the state and blocks SIGUSR1 and SIGUSR2, so that they cannot kill a waiting job.
    pub fn of_job() -> InheritedSignals {
        InheritedSignals::capture(false)
    }

    /// Like [`Self::of_job`], for a standby service. SIGHUP stops it only if its terminal was
    /// closed.
    pub fn of_service() -> InheritedSignals {
        InheritedSignals::capture(true)
    }

    fn capture(is_service: bool) -> InheritedSignals {
        let mask = SigSet::thread_get_mask().unwrap_or_else(|_| SigSet::empty());
        let blocked = RELOADS.into_iter().filter(|it| is_service || *it != Signal::SIGHUP);
        let _ = blocked.collect::<SigSet>().thread_block();
        let ignores_hangup = processes::ignores(libc::SIGHUP);
        InheritedSignals {
            mask,
            ignores_hangup,
            had_terminal: is_service && has_terminal(),
            is_service,
        }
    }

    /// Returns whether the signal asks this process to stop.
    pub fn stops(&self, signal: Signal) -> bool {
        match signal {
            Signal::SIGHUP if self.ignores_hangup => false,
            Signal::SIGHUP => !self.is_service || self.had_terminal && !has_terminal(),
            _ => !is_reload(signal),
        }
    }
}

fn has_terminal() -> bool {
    File::options().read(true).custom_flags(libc::O_NONBLOCK).open("/dev/tty").is_ok()
}

/// Blocks signals until dropped, and reads them from a signalfd.
///
/// Stop signals that the caller ignores stay ignored. Reload signals are read even then, because
/// the command may install its own handler.
pub struct Signals {
    queue: SignalFd,
    old_mask: SigSet,
    witness: Option<Witness>,
    /// Signals that were pending in the witness at the last check, but that the watchdog had not
    /// read yet.
    unmatched: SigSet,
}

impl Signals {
    pub fn block() -> io::Result<Signals> {
        let old_mask = SigSet::thread_get_mask()?;
        let handled = STOPS.into_iter().filter(|signal| !processes::ignores(*signal as i32));
        let blocked: SigSet = handled.chain(RELOADS).collect();
        blocked.thread_block()?;
        let queue = SignalFd::with_flags(&blocked, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?;
        Ok(Signals { queue, old_mask, witness: None, unmatched: SigSet::empty() })
    }

    /// Starts the witness. Call this before the command starts.
    pub fn start_witness(&mut self) {
        // The `/proc` of another pid namespace would describe other processes.
        self.witness = procfs::is_of_this_namespace().then(Witness::start).flatten();
    }

    pub fn stop_witness(&mut self) {
        self.witness = None;
    }

    /// Returns each newly arrived signal with its scope. `is_ready` is whether the signalfd is
    /// readable.
    ///
    /// With a witness, call this regularly, because the witness may get signals that the watchdog
    /// does not.
    pub fn receive(&mut self, is_ready: bool, supervisor: u32) -> Vec<(Signal, SignalScope)> {
        let mut received: Vec<(Signal, SignalScope)> = Vec::new();
        if is_ready && self.witness.is_some() {
            std::thread::sleep(SETTLE_TIME);
        }
        while is_ready && let Ok(Some(info)) = self.queue.read_signal() {
            let is_from_terminal = self.witness.is_none() && info.ssi_code == libc::SI_KERNEL;
            let scope = if is_from_terminal { SignalScope::Group } else { SignalScope::Watchdog };
            received.extend(Signal::try_from(info.ssi_signo as i32).map(|it| (it, scope)));
        }
        let earlier = self.unmatched;
        self.unmatched = self.witnessed();
        for (signal, scope) in &mut received {
            if earlier.contains(*signal) || self.unmatched.contains(*signal) {
                self.unmatched.remove(*signal);
                *scope = if pending(supervisor).contains(*signal) {
                    SignalScope::All
                } else {
                    SignalScope::Group
                };
            }
        }
        received
    }

    /// Returns the witness's pending signals, and clears them by replacing the witness.
    fn witnessed(&mut self) -> SigSet {
        let has_any = |it: &mut Witness| pending(it.0.id()).iter().next().is_some();
        let Some(old) = self.witness.take_if(has_any) else { return SigSet::empty() };
        self.witness = Witness::start();
        pending(old.0.id())
    }
}

impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.queue.as_fd()
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        let _ = self.old_mask.thread_set_mask();
    }
}

/// Returns the stop and reload signals that are pending for a process.
fn pending(process: u32) -> SigSet {
    let status = procfs::status(process).unwrap_or_default();
    let mask = processes::field(&status, "ShdPnd:").and_then(|it| u64::from_str_radix(it, 16).ok());
    let mask = mask.unwrap_or(0);
    STOPS.into_iter().chain(RELOADS).filter(|it| mask >> (*it as i32 - 1) & 1 != 0).collect()
}

/// The witness process. It reads a pipe from the watchdog, and so exits when the watchdog does.
struct Witness(Child);

impl Witness {
    fn start() -> Option<Witness> {
        let blocked: SigSet = STOPS.into_iter().chain(RELOADS).collect();
        let mut cat = Command::new("/bin/cat");
        cat.current_dir("/").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // SAFETY: the closure runs between fork and exec, and makes one system call.
        unsafe { cat.pre_exec(move || Ok(blocked.thread_block()?)) }.spawn().ok().map(Witness)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
