//! Stops a single thread of a daemon, as a busy host may.

use super::cluster::Replica;
use std::fs;

/// Returns the id of the daemon's thread whose name ends in `name`.
pub fn thread_id(host: &Replica, name: &str) -> libc::pid_t {
    let mut tasks = fs::read_dir(format!("/proc/{}/task", host.pid())).unwrap().flatten();
    let task = tasks.find(|task| {
        fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim().ends_with(name))
    });
    task.expect(name).file_name().to_str().unwrap().parse().unwrap()
}

/// Keeps one thread of a daemon stopped until it is dropped.
pub struct StoppedThread(libc::pid_t);

impl StoppedThread {
    /// Returns `None` if tracing is not permitted.
    pub fn new(thread: libc::pid_t) -> Option<StoppedThread> {
        // SAFETY: these requests access no memory, and `waitpid` accepts a null status.
        let is_stopped = unsafe {
            libc::ptrace(libc::PTRACE_SEIZE, thread, 0usize, 0usize) == 0
                && libc::ptrace(libc::PTRACE_INTERRUPT, thread, 0usize, 0usize) == 0
                && libc::waitpid(thread, std::ptr::null_mut(), libc::__WALL) == thread
        };
        is_stopped.then(|| StoppedThread(thread))
    }

    /// Lets the thread run until it enters `writev`. In a wait, it could be handed a mutex.
    pub fn run_to_writev(&self) {
        let current_call = || fs::read_to_string(format!("/proc/{}/syscall", self.0)).unwrap();
        while !current_call().starts_with(&format!("{} ", libc::SYS_writev)) {
            // SAFETY: this request accesses no memory, and `waitpid` accepts a null status.
            unsafe {
                assert_eq!(libc::ptrace(libc::PTRACE_SYSCALL, self.0, 0usize, 0usize), 0);
                libc::waitpid(self.0, std::ptr::null_mut(), libc::__WALL);
            }
        }
    }
}

impl Drop for StoppedThread {
    fn drop(&mut self) {
        // SAFETY: this request accesses no memory.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, 0usize, 0usize) };
    }
}
