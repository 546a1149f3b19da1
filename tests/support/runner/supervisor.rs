//! The parent of one test. It enforces the time limit, and removes what the test leaves behind.

use crate::support::plan::{PLAN, TEST_VARIABLE, TestName};
use rustix::fs::{IFlags, Mode, chmod, ioctl_getflags, ioctl_setflags};
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait};
use signal_hook::consts::{SIGALRM, SIGCHLD, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs};

/// Starts a test program as a supervisor. The test's name follows.
pub const FLAG: &str = "--supervise";

const FAILED: i32 = 101;
pub const EXIT_WAIT: Duration = Duration::from_secs(30);

/// Runs `test`, and returns its exit code.
pub fn run(test: &TestName) -> i32 {
    // A handled signal has its default action after `exec`. So the test can use Ctrl-C even in a
    // background job of a shell, which inherits it as ignored.
    let mut signals = Signals::new([SIGALRM, SIGCHLD, SIGINT, SIGQUIT, SIGTERM]).unwrap();
    set_child_subreaper(Some(getpid())).unwrap();
    let limit = PLAN.time_limit(test);
    // SAFETY: `alarm` takes an integer.
    unsafe { libc::alarm(limit.as_secs().try_into().unwrap()) };

    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", test.as_str(), "--include-ignored", "--nocapture", "--quiet"]);
    // The runner's process group may become orphaned, and Linux then resumes its paused members.
    command.env(TEST_VARIABLE, test.as_str()).process_group(0);
    let pid = Pid::from_child(&command.spawn().unwrap());

    let code = signals.forever().find_map(|signal| match signal {
        SIGCHLD => reap_until(pid),
        SIGALRM => {
            eprintln!("{} exceeded its time limit of {limit:?}", test.as_str());
            Some(FAILED)
        }
        _ => Some(128 + signal),
    });

    clean_up();
    unseal(&env::temp_dir());
    code.unwrap_or(FAILED)
}

/// Reaps the children that have ended. Returns the exit code of `test` if it is among them.
fn reap_until(test: Pid) -> Option<i32> {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == test {
            return status.exit_status().or(status.terminating_signal().map(|it| 128 + it));
        }
    }
    None
}

/// Kills all descendants, and removes the mounts in the test's directory.
fn clean_up() {
    let deadline = Instant::now() + EXIT_WAIT;
    loop {
        // The children of a killed process become ours, and follow in the next round.
        let children = fs::read_to_string("/proc/thread-self/children").unwrap_or_default();
        for pid in children.split_whitespace().flat_map(str::parse).filter_map(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }

        // A process that waits for its own mount outlives SIGKILL until the mount is aborted.
        let table = fs::read("/proc/self/mounts").unwrap();
        let table = String::from_utf8_lossy(&table);
        for line in table.lines().rev() {
            let mount = Path::new(line.split(' ').nth(1).unwrap_or_default());
            if !mount.parent().is_some_and(|parent| parent.starts_with(env::temp_dir())) {
                continue;
            }

            // So does one that waits for a frozen disk. The disk stays mounted until nobody is left
            // who could freeze it again.
            let is_disk = line.starts_with("/dev/loop");
            if is_disk {
                crate::support::disk::thaw(mount);
            }
            if !is_disk || children.is_empty() {
                crate::support::abort(mount);
            }
        }

        while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        if children.is_empty() {
            return;
        }
        assert!(Instant::now() < deadline, "these processes outlive SIGKILL: {children}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Makes the sealed mount points below `directory` removable.
fn unseal(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }

        let path = entry.path();
        if entry.metadata().is_ok_and(|metadata| metadata.permissions().readonly()) {
            if let Ok(file) = fs::File::open(&path)
                && let Ok(flags) = ioctl_getflags(&file)
            {
                let _ = ioctl_setflags(&file, flags - IFlags::IMMUTABLE);
            }
            let _ = chmod(&path, Mode::RWXU);
        }
        unseal(&path);
    }
}
