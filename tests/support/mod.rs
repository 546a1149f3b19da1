//! Shared test fixtures: real clusters, mounts in temporary directories, and shell scripts with
//! time limits.
//!
//! Each fixture stops the processes and mounts that it started when it is dropped, even if the test
//! fails.

// Each test program uses a part of this.
#![allow(dead_code, unused_imports)]

pub mod aging;
pub mod cluster;
pub mod console;
pub mod dice;
pub mod guest;
pub mod host;
pub mod key;
pub mod mounted;
pub mod needs;
pub mod network;
mod ports;
pub mod seeds;
pub mod server;
pub mod shell;
pub mod system;
mod watchdog;
pub mod watcher;
pub mod zookeeper;

pub use needs::{
    can_make_namespaces, can_mount, has_linux, has_programs, is_root, previous_release,
};
pub use ports::{free_address, free_port};

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub const KEEPFS: &str = env!("CARGO_BIN_EXE_keepfs");
/// The value of `LD_PRELOAD` that fakes a program's clock. The `faketime` command would fail if a
/// killed process with the same pid has left its semaphore behind.
pub const LIBFAKETIME: &str = "/usr/$LIB/faketime/libfaketimeMT.so.1";

/// Returns the current test's name, which the harness gives to its thread.
pub fn test_name() -> String {
    std::thread::current().name().unwrap_or("a test").to_owned()
}

/// Runs the current test again in a process of its own, and returns true once it has passed there.
/// In that process it returns false, and the test goes on.
///
/// A test needs this if it measures its own memory, or if it holds files open on a daemon that it
/// pauses: every `exec` of another test would close those files, and wait for that daemon.
pub fn passed_in_own_process() -> bool {
    const CHILD: &str = "KEEPFS_TEST_OWN_PROCESS";
    if std::env::var_os(CHILD).is_some() {
        return false;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &test_name()]).env(CHILD, "1");
    let output = command.stderr(std::process::Stdio::inherit()).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && printed.contains(" 1 passed;"), "{printed}");
    true
}

/// Polls until `condition` is true. Panics with `description` after `timeout`.
pub fn eventually(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + timeout;
    while !condition() {
        assert!(Instant::now() < deadline, "not within {timeout:?}: {description}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Sets a flag when it is dropped. Threads that wait for the flag then end even if the test panics,
/// so that joining them does not turn a failure into a hang.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

/// Sends a signal to a process this test started.
pub fn send(pid: u32, signal: i32) {
    // SAFETY: kill takes two integers.
    unsafe { libc::kill(pid as libc::pid_t, signal) };
    // Threads keep running until one of them has been scheduled to take a SIGSTOP. One that is
    // blocked in a mount may never take it, so the wait is bounded.
    let deadline = Instant::now() + Duration::from_secs(1);
    let status = || std::fs::read_to_string(format!("/proc/{pid}/status"));
    while signal == libc::SIGSTOP
        && status().is_ok_and(|status| !status.contains("(stopped)"))
        && Instant::now() < deadline
    {
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// Unmounts lazily, even if the mount is in use. Errors are ignored.
pub fn detach(mount: &Path) {
    let quiet = std::process::Stdio::null;
    let unmount = |program: &str, flags: &[&str]| {
        let mut command = std::process::Command::new(program);
        command.args(flags).arg(mount).stdout(quiet()).stderr(quiet()).status()
    };
    let done = unmount("umount", &["-l"]).is_ok_and(|status| status.success());
    if !done {
        let _ = unmount("fusermount3", &["-u", "-z"]);
    }
}

/// Aborts a mount's FUSE connection, which fails all pending requests, and unmounts it.
pub fn abort(mount: &Path) {
    let _ = std::process::Command::new("umount").arg("-f").arg(mount).status();
    detach(mount);
}
