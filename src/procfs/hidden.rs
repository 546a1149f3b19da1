//! Processes that exist but have no entry in `/proc`.
//!
//! With the mount option `hidepid`, `/proc` shows only the processes that the daemon may inspect.
//! Pidfds and the null signal still reach the others.

use super::pidfd::has_exited;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open, test_kill_process};

/// `PID_MAX_LIMIT`: no process id is higher.
const PID_MAX: u32 = 1 << 22;

/// Returns whether a process or thread exists and has not exited. Does not use `/proc`.
pub fn is_alive(id: u32) -> bool {
    let Some(pid) = pid(id) else { return false };
    match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(pidfd) => !has_exited(&pidfd),
        // Only the first thread of a process has a pidfd.
        Err(_) => test_kill_process(pid) != Err(Errno::SRCH),
    }
}

/// Returns whether a process or thread is alive although `/proc` does not show it.
pub fn is_hidden(id: u32) -> bool {
    super::status(id).is_none() && is_alive(id)
}

/// Returns whether `/proc` hides the processes of other users, judged by process 1.
pub fn hides_other_users() -> bool {
    super::status(std::process::id()).is_some() && is_hidden(1)
}

/// Returns the process of a live thread. Does not use `/proc`.
///
/// It costs one system call for each id that was assigned between the process and the thread.
pub fn process_of(thread: u32) -> Option<u32> {
    if !is_alive(thread) {
        return None;
    }
    let is_owner =
        |process: &u32| matches!(probe_thread(*process, thread), Ok(()) | Err(Errno::PERM));
    let candidates = (1..=thread).rev().chain(thread + 1..=PID_MAX);
    // The thread may end during the search.
    candidates.take_while(|process| process % 1024 != 0 || is_alive(thread)).find(is_owner)
}

/// Sends the null signal to a thread. Fails with `SRCH` unless it belongs to `process`.
pub(super) fn probe_thread(process: u32, thread: u32) -> Result<(), Errno> {
    // SAFETY: the arguments are integers, and signal 0 is not delivered.
    match unsafe { libc::syscall(libc::SYS_tgkill, process, thread, 0) } {
        0 => Ok(()),
        _ => Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::SRCH)),
    }
}

fn pid(id: u32) -> Option<Pid> {
    Pid::from_raw(id.try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::event::{PollFd, PollFlags, poll};

    #[test]
    fn threads_and_zombies_are_told_apart_without_proc() {
        let found = std::thread::spawn(|| process_of(crate::procfs::this_thread()));
        assert_eq!(found.join().unwrap(), Some(std::process::id()));
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        assert_eq!(process_of(child.id()), Some(child.id()));
        let pidfd = pidfd_open(pid(child.id()).unwrap(), PidfdFlags::empty()).unwrap();
        child.kill().unwrap();
        rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&pidfd, PollFlags::IN)], None))
            .unwrap();
        assert!(!is_alive(child.id()), "a zombie");
        child.wait().unwrap();
        assert_eq!((process_of(child.id()), process_of(0)), (None, None));
    }
}
