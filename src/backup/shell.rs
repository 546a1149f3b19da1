//! How commands are run that operators name.

use super::tally::Tally;
use crate::error::Error;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// What a command has to clean up after SIGTERM, before SIGKILL.
const GRACE: Duration = Duration::from_secs(10);
/// How often it is looked whether a command has ended, or shall.
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A pipe is as good as its worst part, in shells that can tell.
const STRICT: &str = "if (set -o pipefail) 2>/dev/null; then set -o pipefail; fi\n";

/// A command of an operator's, with nothing to read.
pub fn shell(node: &str, command: &str) -> Command {
    let shell = ["/bin/bash", "/usr/bin/bash"].into_iter().find(|shell| Path::new(shell).exists());
    let mut shell = Command::new(shell.unwrap_or("/bin/sh"));
    shell
        .args(["-c", &format!("{STRICT}{command}")])
        .env("KEEPFS_NODE", node)
        .current_dir("/")
        .stdin(Stdio::null())
        .process_group(0);
    shell
}

/// Waits for a pipe to or from a command; fails once `tally` is stopped.
pub fn until_ready(pipe: &impl AsFd, what: PollFlags, tally: &Tally) -> Result<(), Error> {
    let every = Timespec { tv_sec: 0, tv_nsec: LOOK_EVERY.as_nanos() as i64 };
    loop {
        tally.go_on()?;
        if poll(&mut [PollFd::new(pipe, what)], Some(&every)) != Ok(0) {
            return Ok(());
        }
    }
}

/// Waits for its end; fails once `tally` has been stopped for as long as `respite`.
pub fn end(child: &mut Child, tally: &Tally, respite: Duration) -> Result<ExitStatus, Error> {
    let mut stopped = None;
    loop {
        if tally.is_stopped() && stopped.get_or_insert_with(Instant::now).elapsed() >= respite {
            tally.go_on()?;
        }
        match child.try_wait().map_err(Error::file("wait for", "a command"))? {
            Some(status) => return Ok(status),
            None => std::thread::sleep(LOOK_EVERY),
        }
    }
}

/// Ends all that it has started, which may outlive it. For one whose [`end`] was not seen.
pub fn kill(child: &mut Child) {
    let (group, deadline) = (Pid::from_child(child), Instant::now() + GRACE);
    let _ = kill_process_group(group, Signal::TERM);
    while child.try_wait().is_ok() && test_kill_process_group(group).is_ok() {
        if Instant::now() >= deadline {
            let _ = kill_process_group(group, Signal::KILL);
            return drop(child.wait());
        }
        std::thread::sleep(LOOK_EVERY);
    }
}
