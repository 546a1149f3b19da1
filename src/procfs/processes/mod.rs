//! Queries about the processes behind FUSE requests, using `/proc` and pidfds.
//!
//! All pids and thread ids are in the daemon's pid namespace, as in FUSE requests. Functions do not
//! block unless documented. A process that `/proc` hides counts as alive and running, with no
//! pending signal, until it has exited.

mod ending;

pub(crate) use ending::{Ending, ends_before_exec};

use super::hidden;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU32, Ordering};

/// Maximum length of a command line shown in `.keepfs/locks`.
const COMMAND_BYTES_MAX: usize = 256;

/// Earlier results of [`process_of`], indexed by the low bits of the thread id. They are only
/// guesses, but confirming one is much cheaper than reading `status`.
static RECENT_PROCESSES: [AtomicU32; 256] = [const { AtomicU32::new(0) }; 256];

/// Returns the process that a thread belongs to, or `None` if the thread has exited.
pub fn process_of(thread: u32) -> Option<u32> {
    let recent = &RECENT_PROCESSES[thread as usize % RECENT_PROCESSES.len()];
    let is_owner = |guess: &u32| *guess != 0 && hidden::probe_thread(*guess, thread).is_ok();
    let process =
        [recent.load(Ordering::Relaxed), thread].into_iter().find(is_owner).or_else(|| {
            Status::read(thread).map_or_else(|| hidden::process_of(thread), |it| it.number("Tgid:"))
        })?;

    recent.store(process, Ordering::Relaxed);
    Some(process)
}

/// Returns the arguments of a process, joined by spaces and truncated to 256 bytes. Empty for a
/// kernel thread or an exited process. May block on the process's memory.
pub fn command_line(process: u32) -> Box<[u8]> {
    let mut command = super::command_line_may_wait(process);
    while command.last() == Some(&0) {
        command.pop();
    }
    command.truncate(COMMAND_BYTES_MAX);
    for byte in &mut command {
        if *byte < b' ' || *byte == 0x7f {
            *byte = b' ';
        }
    }
    command.into_boxed_slice()
}

/// Translates pid `number` from the pid namespace of `caller` into the daemon's.
///
/// Returns `None` if the process does not exist or is ambiguous. Scans all processes if the caller
/// is in a nested namespace, and names neither itself, an ancestor nor a child.
///
/// A namespace is identified by its nesting depth and by its init process among the ancestors,
/// because reading `ns/pid` blocks while a process is in `execve`.
pub fn translate_pid(caller: u32, number: u32) -> Option<u32> {
    let Some(status) = Status::read(caller) else {
        // The namespace of a hidden caller is unknown, so only its own id is certain.
        return (number == caller && hidden::is_alive(caller)).then_some(number);
    };
    let depth = status.numbers("NSpid:").len();
    if depth <= 1 {
        return is_alive(number).then_some(number);
    }
    let is_candidate = |&process: &u32| {
        Status::read(process).is_some_and(|status| {
            let numbers = status.numbers("NSpid:");
            numbers.len() == depth && numbers.last() == Some(&number) && status.is_alive()
        })
    };

    let relative = with_ancestors(caller).find(is_candidate);
    if let found @ Some(_) =
        relative.or_else(|| super::children(caller).into_iter().find(is_candidate))
    {
        return found;
    }

    let candidates: Vec<u32> =
        super::all_processes().map(|process| process.id).filter(is_candidate).collect();
    match candidates[..] {
        [only] => Some(only),
        _ => {
            let init = init_of(caller, depth)?;
            candidates.into_iter().find(|&process| init_of(process, depth) == Some(init))
        }
    }
}

/// Returns the init of a process's pid namespace, if it is an ancestor of the process.
fn init_of(process: u32, depth: usize) -> Option<u32> {
    with_ancestors(process).find(|&ancestor| {
        Status::read(ancestor).is_some_and(|status| {
            let numbers = status.numbers("NSpid:");
            numbers.len() == depth && numbers.last() == Some(&1)
        })
    })
}

/// Returns whether a process or thread exists and has not exited.
pub fn is_alive(id: u32) -> bool {
    Status::read(id).map_or_else(|| hidden::is_alive(id), |status| status.is_alive())
}

/// Returns whether a process is exiting: it has released its memory, but may still be blocked
/// closing files.
pub fn is_dying(id: u32) -> bool {
    Status::read(id).is_some_and(|status| !status.has_memory())
}

/// The scheduler state of a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadState {
    /// Running or runnable (`R`).
    Running,
    /// In uninterruptible sleep (`D`), for example on a directory lock.
    Blocked,
    /// In a sleep that may last indefinitely, or exited.
    Asleep,
}

/// Returns the scheduler state of a thread.
pub fn thread_state(thread: u32) -> ThreadState {
    let status = Status::read(thread);
    match status.as_ref().and_then(|status| field(&status.0, "State:")?.chars().next()) {
        Some('R') => ThreadState::Running,
        Some('D') => ThreadState::Blocked,
        None if hidden::is_alive(thread) => ThreadState::Running,
        _ => ThreadState::Asleep,
    }
}

/// Returns the process followed by its ancestors, nearest first.
pub fn with_ancestors(process: u32) -> impl Iterator<Item = u32> {
    let parent =
        |&process: &u32| Status::read(process)?.number("PPid:").filter(|&parent| parent != 0);
    std::iter::successors(Some(process), parent)
}

/// Returns the POSIX session id of a process.
pub fn session(process: u32) -> Option<u32> {
    Status::read(process)?.numbers("NSsid:").first().copied()
}

/// Returns the process group id of a process.
pub fn group(process: u32) -> Option<u32> {
    Status::read(process)?.numbers("NSpgid:").first().copied()
}

/// Returns the name (`comm`) of a process, normally that of its program.
pub fn name(process: u32) -> Option<String> {
    field(&Status::read(process)?.0, "Name:").map(str::to_owned)
}

/// Returns whether this process ignores `signal`, as under `nohup`.
pub fn ignores(signal: i32) -> bool {
    Status::read(std::process::id())
        .is_some_and(|status| status.signals("SigIgn:") & bit(signal) != 0)
}

/// Returns whether a process ignores or catches `signal`.
pub(crate) fn handles(process: u32, signal: i32) -> bool {
    Status::read(process)
        .is_some_and(|it| (it.signals("SigIgn:") | it.signals("SigCgt:")) & bit(signal) != 0)
}

/// Returns whether a process ignores SIGINT and SIGQUIT, as one does that a script starts with `&`.
pub(crate) fn is_in_background(process: u32) -> bool {
    let both = bit(libc::SIGINT) | bit(libc::SIGQUIT);
    Status::read(process).is_some_and(|it| it.signals("SigIgn:") & both == both)
}

pub(crate) fn is_stopped(process: u32) -> bool {
    Status::read(process).is_some_and(|it| field(&it.0, "State:") == Some("T (stopped)"))
}

/// Returns the real user id of a process.
pub(crate) fn user(process: u32) -> Option<u32> {
    Status::read(process)?.numbers("Uid:").first().copied()
}

/// Whether a blocked request should be interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// No relevant signal is pending.
    None,
    /// A signal is pending for the whole process, but another thread may handle it.
    Perhaps,
    /// A signal is pending for this thread, or the thread has exited.
    Certain,
}

/// Returns whether a thread that is waiting for a reply has a pending signal.
pub fn interruption(thread: u32) -> Interruption {
    match Status::read(thread) {
        Some(status) => status.interruption(),
        None if hidden::is_alive(thread) => Interruption::None,
        None => Interruption::Certain,
    }
}

/// Returns whether a signal waits for this thread. The kernel gives a process's signal to its main
/// thread if it can. Thread 0 has none.
pub(crate) fn has_signal(thread: u32) -> bool {
    thread != 0
        && match interruption(thread) {
            Interruption::None => false,
            Interruption::Perhaps => process_of(thread) == Some(thread),
            Interruption::Certain => true,
        }
}

/// Returns whether SIGTERM waits for a process, even if it is blocked, as for a `signalfd`.
pub(super) fn has_pending_sigterm(process: u32) -> bool {
    Status::read(process).is_some_and(|status| status.signals("ShdPnd:") & bit(libc::SIGTERM) != 0)
}

/// Returns whether SIGALRM waits for a thread. Programs limit a blocking call with it.
pub(crate) fn has_alarm(thread: u32) -> bool {
    Status::read(thread).is_some_and(|status| {
        let pending = status.signals("SigPnd:") | status.signals("ShdPnd:");
        pending & !status.signals("SigBlk:") & bit(libc::SIGALRM) != 0
    })
}

/// Returns whether a signal will kill the thread as soon as its system call returns. Handled
/// signals and signals that dump core do not count.
///
/// A normal exit kills the other threads too, so this says nothing about the process's success.
pub fn is_being_killed(thread: u32) -> bool {
    // To kill a process, the kernel makes SIGKILL pending for each of its threads.
    Status::read(thread).is_some_and(|status| status.signals("SigPnd:") & bit(libc::SIGKILL) != 0)
}

/// Returns whether a thread has exited or has a termination signal pending (SIGHUP, SIGINT,
/// SIGQUIT, SIGTERM or SIGKILL), even a handled one.
pub fn has_termination_signal(thread: u32) -> bool {
    Status::read(thread).map_or_else(|| !hidden::is_alive(thread), |it| it.has_termination_signal())
}

/// Returns a signal's bit in the masks of `/proc/ID/status`.
fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

/// Whether and how a process is exiting at the time it closes a descriptor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCause {
    /// The process is not exiting: it closed the descriptor explicitly.
    NotEnding,
    /// The process is exiting with this code.
    Exits(u8),
    /// The process is being killed by a signal.
    Killed,
}

/// Returns whether and how the thread's process is exiting.
///
/// Call it before replying to the thread's FLUSH, so that the thread cannot advance. Thread 0,
/// which is outside the daemon's pid namespace, counts as not exiting. A process whose wait status
/// is hidden counts as exiting with 0.
pub fn close_cause(thread: u32) -> CloseCause {
    if Status::read(thread).is_some_and(|status| status.has_memory()) {
        return CloseCause::NotEnding;
    }

    match Ending::of(thread) {
        Ending::Lives => CloseCause::NotEnding,
        Ending::Exits(code) => CloseCause::Exits(code),
        Ending::Unknown => CloseCause::Exits(0),
        Ending::Killed(_) | Ending::Gone => CloseCause::Killed,
    }
}

/// The [`stat_field`] that holds the wait status.
pub(super) const STAT_EXIT_CODE: usize = 49;

/// Returns a field of `/proc/PID/stat`, counted from 0 after the parenthesized name. The name may
/// contain spaces and parentheses.
pub(super) fn stat_field(stat: &str, number: usize) -> Option<&str> {
    stat[stat.rfind(')')? + 1..].split_ascii_whitespace().nth(number)
}

/// Returns whether a process has started after `last_pid`. If the ids have gone full circle since,
/// that is right only for a young process.
pub(crate) fn is_newer(process: u32, last_pid: u32) -> bool {
    let now = super::last_pid();
    if last_pid <= now {
        last_pid < process && process <= now
    } else {
        last_pid < process || process <= now
    }
}

/// Returns the processes that have started after `last_pid`, and advances that.
pub(crate) fn started_after(last_pid: &mut u32) -> Vec<u32> {
    /// Trying this many ids is faster than a listing.
    const TRIED_MAX: u32 = 512;

    let before = std::mem::replace(last_pid, super::last_pid());
    let now = *last_pid;
    let all = || super::all_processes().map(|process| process.id);

    match now.checked_sub(before) {
        _ if before == 0 => all().collect(),
        Some(..TRIED_MAX) => {
            let is_process = |id: &u32| hidden::probe_thread(*id, *id) != Err(Errno::SRCH);
            (before + 1..=now).filter(is_process).collect()
        }
        Some(_) => all().filter(|id| (before + 1..=now).contains(id)).collect(),
        None => all().filter(|id| *id > before || *id <= now).collect(),
    }
}

/// Returns the flags of the `open` in which a thread waits for the daemon, with the `O_TRUNC` that
/// FUSE leaves out. Returns `None` for another call, or if the daemon may not trace it. May block.
pub(crate) fn flags_of_open(thread: u32) -> Option<i32> {
    /// The thread may not have gone to sleep yet.
    const ATTEMPTS_MAX: usize = 100;

    for _ in 0..ATTEMPTS_MAX {
        let call = super::system_call_may_wait(thread)?;
        match Vec::from_iter(call.split_ascii_whitespace())[..] {
            ["running"] => std::thread::sleep(std::time::Duration::from_millis(1)),
            [number, _, _, flags, ..] if number.parse() == Ok(libc::SYS_openat) => {
                return i32::from_str_radix(flags.strip_prefix("0x")?, 16).ok();
            }
            // musl prefers the older call where there is one.
            #[cfg(target_arch = "x86_64")]
            [number, _, flags, ..] if number.parse() == Ok(libc::SYS_open) => {
                return i32::from_str_radix(flags.strip_prefix("0x")?, 16).ok();
            }
            _ => break,
        }
    }
    None
}

/// Opens a pidfd, which becomes readable when the process exits.
pub fn pidfd(process: u32) -> std::io::Result<OwnedFd> {
    let process = Pid::from_raw(process as i32).ok_or(Errno::SRCH)?;
    Ok(pidfd_open(process, PidfdFlags::empty())?)
}

/// Returns the value of a `NAME:\tVALUE` line, as in `/proc/PID/status` and `/proc/PID/fdinfo/N`.
pub fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// The contents of `/proc/ID/status` for a process or thread.
struct Status(String);

impl Status {
    fn read(id: u32) -> Option<Status> {
        super::status(id).map(Status)
    }

    fn number(&self, name: &str) -> Option<u32> {
        field(&self.0, name)?.parse().ok()
    }

    fn numbers(&self, name: &str) -> Vec<u32> {
        let numbers = field(&self.0, name).unwrap_or_default().split_ascii_whitespace();
        numbers.filter_map(|number| number.parse().ok()).collect()
    }

    fn signals(&self, name: &str) -> u64 {
        field(&self.0, name).and_then(|mask| u64::from_str_radix(mask, 16).ok()).unwrap_or(0)
    }

    fn has_memory(&self) -> bool {
        field(&self.0, "VmSize:").is_some()
    }

    /// Returns whether the state is neither zombie nor dead.
    fn is_alive(&self) -> bool {
        !field(&self.0, "State:").unwrap_or("X").starts_with(['Z', 'X', 'x'])
    }

    fn has_termination_signal(&self) -> bool {
        let terminating = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGKILL];
        let terminating = terminating.into_iter().map(bit).sum::<u64>();
        let pending = self.signals("SigPnd:") | self.signals("ShdPnd:");
        let masked = self.signals("SigBlk:") | self.signals("SigIgn:");
        !self.is_alive() || pending & terminating & !masked != 0
    }

    fn interruption(&self) -> Interruption {
        if !self.is_alive() {
            return Interruption::Certain;
        }
        let stops =
            bit(libc::SIGSTOP) | bit(libc::SIGTSTP) | bit(libc::SIGTTIN) | bit(libc::SIGTTOU);
        // A stop signal does not interrupt the wait. Ctrl-Z takes effect once the lock is granted,
        // so the process keeps its position in the queue.
        let harmless =
            self.signals("SigBlk:") | self.signals("SigIgn:") | stops & !self.signals("SigCgt:");
        if self.signals("SigPnd:") & !harmless != 0 {
            Interruption::Certain
        } else if self.signals("ShdPnd:") & !harmless == 0 {
            Interruption::None
        } else if self.number("Threads:") == Some(1) {
            Interruption::Certain
        } else {
            Interruption::Perhaps
        }
    }
}

#[cfg(test)]
mod tests;

/// Prepares a child of the daemon to outlive it. Call it before opening anything.
pub(crate) fn detach_self(name: &str) -> std::io::Result<()> {
    // The daemon waits for the name before it serves, and closing a file of its mount needs that.
    start_session(name)?;

    // The daemon may have inherited a pipe or a lock, which must not outlive it.
    // SAFETY: this process has opened nothing yet.
    unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0) };
    Ok(())
}

/// Like [`detach_self`], but returns the inherited files for the caller to close.
pub(crate) fn detach_self_with_files(name: &str) -> std::io::Result<Vec<OwnedFd>> {
    start_session(name)?;

    let entries = std::fs::read_dir("/proc/self/fd")?.flatten();
    let numbers: Vec<RawFd> =
        entries.filter_map(|it| it.file_name().to_str()?.parse().ok()).collect();

    // The listing's own descriptor is closed by now.
    let is_open = |fd: &RawFd| std::fs::symlink_metadata(format!("/proc/self/fd/{fd}")).is_ok();
    let inherited = numbers.into_iter().filter(|fd| *fd > libc::STDERR_FILENO).filter(is_open);
    // SAFETY: this process has opened nothing yet, so nothing else owns them.
    Ok(inherited.map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }).collect())
}

fn start_session(name: &str) -> std::io::Result<()> {
    let _ = rustix::process::setsid();
    Ok(rustix::thread::set_name(&std::ffi::CString::new(name)?)?)
}
