//! Runs `keepfs mount` in the background, for `mount -t keepfs` on a host that is not a replica.

use crate::config;
use crate::daemon::{logging, signals};
use crate::disk::permissions;
use crate::error::Error;
use crate::mount::options::{Options, split};
use crate::node::TOKEN_PREFIX;
use crate::util::threads;
use crossbeam_channel::{after, bounded, select};
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// Time to wait for the mount. Equals systemd's default mount timeout.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(90);

/// Returns whether a mount(8) source names a cluster (a token or addresses), not a local daemon.
pub fn is_cluster(source: &str) -> bool {
    source.contains(TOKEN_PREFIX) || (!source.starts_with('/') && source.contains(':'))
}

/// Converts the mount options in `text` to arguments of `keepfs mount`.
///
/// Removes the observer-only options from `options.others`, so that they are not rejected as
/// unknown.
pub fn arguments(text: &str, options: &mut Options) -> Vec<String> {
    let is_observer_option = |option: &mut String| {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        option == "backups"
            || (["name", "state", "cache", "feed", "http", "zookeeper", "token-file", "lost-lock"]
                .contains(&name)
                && !value.is_empty())
    };
    let observer_options: Vec<String> = options.others.extract_if(.., is_observer_option).collect();
    let is_common = |option: &&str| {
        !observer_options.iter().chain(options.unknown()).any(|other| other == option)
    };
    let common = split(text).filter(is_common).filter(|option| !option.is_empty());
    let common = common.map(|option| format!("-o{option}"));
    let observer_arguments = observer_options.iter().map(|option| format!("--{option}"));
    common.chain(observer_arguments).collect()
}

/// Starts `keepfs mount` and returns once `cluster` is mounted at `point`. The process keeps
/// running until `umount`. `source` is the name shown in the mount table.
///
/// # Errors
/// Returns the error that `keepfs mount` printed, or a timeout if no replica answered.
pub fn mount(cluster: &str, source: &str, point: &Path, arguments: &[String]) -> Result<(), Error> {
    let stop = signals::stop_requests()?;
    let state = match arguments.iter().find_map(|argument| argument.strip_prefix("--state=")) {
        Some(state) => PathBuf::from(state),
        None => config::default_state(point)?,
    };
    let program = std::env::current_exe().map_err(Error::file("find", "/proc/self/exe"))?;
    let mut command = Command::new(program);
    command.arg0("keepfs").arg("mount").args(arguments);
    // A token is a secret and must not appear in the mount table.
    if !cluster.contains(TOKEN_PREFIX) {
        command.args(["--source", source]);
    }
    command.arg(cluster).arg(point);
    // Start a new session, so that the process outlives the terminal.
    // SAFETY: the closure runs between fork and exec. It makes one system call, allocates nothing
    // and takes no lock.
    unsafe { command.pre_exec(|| rustix::process::setsid().map(drop).map_err(Into::into)) };
    command.stdin(Stdio::null()).stdout(Stdio::piped()).current_dir("/");
    // The child must not report readiness or shutdown on behalf of the service that runs mount(8).
    command.env_remove("NOTIFY_SOCKET");
    // Under systemd the child inherits the journal. Otherwise it logs to a file, because nothing
    // reads standard error after mount(8) exits.
    let log = (!logging::is_journal()).then(|| state.join("log"));
    if let Some(path) = &log {
        permissions::create_directory(&state)?;
        command.stderr(permissions::create(path).map_err(Error::file("create", path))?);
    }
    let mut child = command.spawn().map_err(Error::file("start", command.get_program()))?;
    let stdout = BufReader::new(child.stdout.take().expect("stdout is piped"));
    let (ready_tx, ready_rx) = bounded(1);
    let listen = move || {
        let is_ready = stdout.lines().map_while(Result::ok).any(|line| line == "ready");
        let _ = ready_tx.send(is_ready);
    };
    let listener = threads::detach("ready", listen);
    listener.map_err(|error| terminate(&mut child, error.to_string()))?;
    select! {
        recv(ready_rx) -> ready => match ready {
            Ok(true) => Ok(()),
            _ => Err(Error::Other(failure_reason(&mut child, log.as_deref()))),
        },
        recv(stop) -> _ => Err(terminate(&mut child, "interrupted".into())),
        recv(after(MOUNT_TIMEOUT)) -> _ => {
            let seconds = MOUNT_TIMEOUT.as_secs();
            Err(terminate(&mut child, format!("no replica answered in {seconds} s")))
        }
    }
}

/// Waits for a child that failed before it was ready, and returns its last error message or its
/// exit status.
fn failure_reason(child: &mut Child, log: Option<&Path>) -> String {
    let exit_status =
        child.wait().map_or_else(|error| error.to_string(), |status| status.to_string());
    let log = log.and_then(|path| fs::read_to_string(path).ok()).unwrap_or_default();
    let message = log.lines().rev().find_map(logging::fatal_error_in);
    message.unwrap_or_else(|| format!("`keepfs mount` exited ({exit_status})"))
}

/// Terminates the child and waits for it, so that it cannot mount later. Returns `reason` as an
/// error.
fn terminate(child: &mut Child, reason: String) -> Error {
    signals::send(child.id(), libc::SIGTERM);
    let _ = child.wait();
    Error::Other(reason)
}
