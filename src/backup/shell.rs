//! Runs the shell commands that operators configure, each in its own process group.

use super::model::progress::ProgressTracker;
use crate::error::Error;
use crate::util::pidfd;
use jiff::SignedDuration;
use nix::unistd::{User, geteuid};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{
    Pid, PidfdFlags, Signal, kill_process_group, pidfd_open, test_kill_process_group,
};
use std::ffi::OsString;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// How long a command may clean up after `SIGTERM` before it gets `SIGKILL`.
const TERM_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a command after `SIGKILL`.
const KILL_WAIT: Duration = Duration::from_secs(5);
/// The interval between checks for a stop request, or for the end of a process group.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A script prefix that makes a pipeline fail if any stage fails, in shells that support it.
const PIPEFAIL: &str = "if (set -o pipefail) 2>/dev/null; then set -o pipefail; fi\n";
/// A script prefix that gives up the daemon's protection from the OOM killer. The shell does it,
/// because code before `exec` would need a `fork` of the daemon with its whole tree.
const UNPROTECT: &str = "{ read -r _oom </proc/self/oom_score_adj && [ $_oom -lt 0 ] && \
                         echo 0 >/proc/self/oom_score_adj; unset _oom; } 2>/dev/null; ";
/// Prefixes of environment variables that commands do not inherit: the bucket's credentials, the
/// cluster's tokens and key, `notify` with its URLs, and the daemon's channels to systemd.
const PRIVATE_VARIABLES: [&str; 10] = [
    "AWS_",
    "KEEPFS_BUCKET",
    "KEEPFS_CLUSTER",
    "KEEPFS_JOIN",
    "KEEPFS_KEY",
    "KEEPFS_NOTIFY",
    "KEEPFS_TOKEN",
    "CREDENTIALS_DIRECTORY",
    "NOTIFY_SOCKET",
    "WATCHDOG_",
];
/// The `PATH` of `/etc/crontab`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns a `Command` that runs `command` in bash, or else `sh`, with no standard input.
pub fn shell(node: &str, command: &str) -> Command {
    let bash = ["/bin/bash", "/usr/bin/bash"].into_iter().find(|it| Path::new(it).exists());
    let mut shell = Command::new(bash.unwrap_or("/bin/sh"));
    for (name, _) in std::env::vars_os() {
        let upper = name.to_string_lossy().to_ascii_uppercase();
        if PRIVATE_VARIABLES.iter().any(|prefix| upper.starts_with(prefix)) {
            shell.env_remove(name);
        }
    }
    add_cron_variables(&mut shell);

    shell
        .args(["-c", &format!("{UNPROTECT}{PIPEFAIL}{command}")])
        .env("KEEPFS_NODE", node)
        .current_dir("/")
        .stdin(Stdio::null())
        .process_group(0);
    shell
}

/// Sets the variables that cron gives a job, where the daemon lacks them. systemd gives a service
/// of root no `HOME`, in which many programs look for their passwords.
fn add_cron_variables(command: &mut Command) {
    let shell = command.get_program().to_owned();
    let mut set_if_missing = |name: &str, value: OsString| {
        if std::env::var_os(name).is_none_or(|own| own.is_empty()) {
            command.env(name, value);
        }
    };

    set_if_missing("PATH", DEFAULT_PATH.into());
    set_if_missing("SHELL", shell);

    // A container's user need not be in the database.
    if let Ok(Some(user)) = User::from_uid(geteuid()) {
        set_if_missing("HOME", user.dir.into());
        set_if_missing("LOGNAME", user.name.clone().into());
        set_if_missing("USER", user.name.into());
    }
}

/// Waits until a command's pipe is ready for `events`. Fails once `progress` is stopped.
pub fn wait_until_ready(
    pipe: &impl AsFd,
    events: PollFlags,
    progress: &ProgressTracker,
) -> Result<(), Error> {
    let interval = Timespec { tv_sec: 0, tv_nsec: POLL_INTERVAL.as_nanos() as i64 };
    loop {
        progress.go_on()?;
        if poll(&mut [PollFd::new(pipe, events)], Some(&interval)) != Ok(0) {
            return Ok(());
        }
    }
}

/// Returns the message for a command or a run that has exceeded `limit`.
pub fn timed_out(limit: Duration) -> String {
    let limit = SignedDuration::try_from(limit).unwrap_or(SignedDuration::MAX);
    format!("timed out after {limit:#} (the strategy's `timeout` sets the limit)")
}

/// Waits for the command to exit. Fails once `progress` has been stopped for `stop_delay`.
pub fn wait_for_exit(
    child: &mut Child,
    progress: &ProgressTracker,
    stop_delay: Duration,
) -> Result<ExitStatus, Error> {
    let status = wait_with_timeout(child, progress, stop_delay, None)?;
    Ok(status.expect("there is no limit to exceed"))
}

/// Like [`wait_for_exit`], but returns `None` if the command still runs after `limit`.
pub fn wait_with_timeout(
    child: &mut Child,
    progress: &ProgressTracker,
    stop_delay: Duration,
    limit: Option<Duration>,
) -> Result<Option<ExitStatus>, Error> {
    let (began, mut stopped) = (Instant::now(), None);
    let pidfd = pidfd_open(Pid::from_child(child), PidfdFlags::empty()).ok();

    loop {
        if progress.is_stopped() && stopped.get_or_insert_with(Instant::now).elapsed() >= stop_delay
        {
            progress.go_on()?;
        }
        match child.try_wait().map_err(Error::file("wait for", "a command"))? {
            Some(status) => return Ok(Some(status)),
            None if limit.is_some_and(|limit| began.elapsed() >= limit) => return Ok(None),
            None => _ = pidfd::wait_for_exit(pidfd.as_ref(), POLL_INTERVAL),
        }
    }
}

/// Terminates the command's process group, whose members may outlive the command. Call it only if
/// [`wait_for_exit`] has not returned an exit status.
pub fn kill(child: &mut Child) {
    let (group, deadline) = (Pid::from_child(child), Instant::now() + TERM_TIMEOUT);
    let _ = kill_process_group(group, Signal::TERM);
    while child.try_wait().is_ok() && test_kill_process_group(group).is_ok() {
        if Instant::now() >= deadline {
            let _ = kill_process_group(group, Signal::KILL);
            // A process that is blocked in the kernel may never end.
            return drop(wait_with_timeout(
                child,
                &ProgressTracker::default(),
                Duration::ZERO,
                Some(KILL_WAIT),
            ));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
