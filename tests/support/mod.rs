//! Shared test fixtures: real clusters, mounts in temporary directories, and shell scripts with
//! time limits.
//!
//! Each fixture stops the processes and mounts that it started when it is dropped, even if the test
//! fails.

// The tests and each benchmark use a part of this.
#![allow(dead_code, unused_imports)]

pub mod aging;
pub mod cluster;
pub mod console;
pub mod delay;
pub mod dice;
pub mod disk;
pub mod events;
pub mod guest;
pub mod host;
pub mod key;
pub mod mounted;
pub mod needs;
pub mod network;
pub mod node;
pub mod plan;
mod ports;
pub mod probe;
pub mod seeds;
pub mod server;
pub mod shell;
pub mod stepping;
pub mod system;
pub mod threads;
pub mod transcript;
pub mod watcher;
pub mod zookeeper;

pub use needs::{can_make_namespaces, can_mount, has_linux, has_programs, is_root, test_name};
pub use ports::{free_address, free_port};

use nix::mount::MntFlags;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

pub const KEEPFS: &str = env!("CARGO_BIN_EXE_keepfs");
/// The value of `LD_PRELOAD` that fakes a program's clock. The `faketime` command would fail if a
/// killed process with the same pid has left its semaphore behind.
pub const LIBFAKETIME: &str = "/usr/$LIB/faketime/libfaketimeMT.so.1";

/// Returns a path that all tests of this run of the program share.
pub fn path_among_tests(name: &str) -> PathBuf {
    std::env::temp_dir().with_file_name(name)
}

/// Waits for the lock `name`, which one test holds at a time. Dropping the file releases it.
pub fn lock_among_tests(name: &str) -> File {
    let file = File::create(path_among_tests(name).with_extension("lock")).unwrap();
    rustix::fs::flock(&file, rustix::fs::FlockOperation::LockExclusive).unwrap();
    file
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
    if nix::mount::umount2(mount, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH).is_err() {
        detach(mount);
    }
}
