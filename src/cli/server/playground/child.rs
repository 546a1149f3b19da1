//! One `keepfs serve` process of a playground.

use super::layout::Replica;
use super::zookeeper;
use crate::cli::print_error;
use crate::config;
use crate::daemon::logging::fatal_error_in;
use crate::daemon::signals;
use crate::disk::permissions;
use crate::error::Error;
use crate::mount::{clear_dead, seal};
use crossbeam_channel::Receiver;
use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A replica's process.
pub struct Child {
    name: &'static str,
    process: std::process::Child,
    /// The shell command that restarts the replica by hand.
    command: String,
    log: PathBuf,
    mount: PathBuf,
    /// Whether the process's exit has been reported.
    reported: bool,
}

impl Child {
    /// Starts the replica, appending its output to its log. The process ends when the calling
    /// thread exits.
    pub fn start(replica: &Replica, founders: &str, key: &Path) -> Result<Child, Error> {
        let program = std::env::current_exe().map_err(Error::file("find", "/proc/self/exe"))?;
        let path = replica.log();
        let log = permissions::options().create(true).append(true).open(&path);
        let log = log.map_err(Error::file("open", &path))?;
        let errors = log.try_clone().map_err(Error::file("open", &path))?;
        let mut command = Command::new(program);
        command.arg("serve").args(["--name", replica.name]).arg("--data").arg(&replica.data);
        command.args(["--listen", &replica.address]).arg("--key").arg(key);
        if !replica.is_bootstrapped() {
            command.args(["--bootstrap", founders]);
        }
        command.arg("--mount").arg(&replica.mount).args(["--http", &replica.http]);
        if Path::new(config::DEFAULT_FILE).exists() && std::env::var_os("KEEPFS_CONFIG").is_none() {
            // The default settings file belongs to this host's own daemon.
            command.args(["--config", "/dev/null"]);
        }
        command.env("KEEPFS_NOTIFY", "off");
        zookeeper::configure(replica, &mut command);
        let line = shell_line(&command);
        // Use a separate process group, so that Ctrl-C reaches only the playground, which then
        // stops its replicas.
        command.process_group(0).stdin(Stdio::null()).stdout(log).stderr(errors);
        let process = signals::terminate_with_parent(&mut command).spawn();
        Ok(Child {
            name: replica.name,
            process: process.map_err(Error::file("start", command.get_program()))?,
            command: line,
            log: path,
            mount: replica.mount.clone(),
            reported: false,
        })
    }

    /// Returns a line with the exit status and its cause, once, after the process has exited.
    pub fn take_exit_report(&mut self) -> Option<String> {
        if self.reported {
            return None;
        }
        let status = self.process.try_wait().ok()??;
        self.reported = true;
        Some(format!(
            "replica {} has exited ({status}){}; its log is {}",
            self.name,
            self.last_error(),
            self.log.display()
        ))
    }

    pub fn restart_command(&self) -> &str {
        &self.command
    }

    pub fn is_reported(&self) -> bool {
        self.reported
    }

    /// Returns `: MESSAGE` for the last error near the end of the log, or an empty string.
    fn last_error(&self) -> String {
        let text = std::fs::read(&self.log).unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let error = text.lines().rev().take(20).find_map(fatal_error_in);
        error.map(|error| format!(": {error}")).unwrap_or_default()
    }

    fn is_running(&mut self) -> bool {
        matches!(self.process.try_wait(), Ok(None))
    }
}

/// Stops all replicas and removes their dead mounts and seals. Sends SIGTERM, and then SIGKILL
/// after `timeout` or when another signal arrives on `stop`.
pub fn stop_all(children: &mut [Child], timeout: Duration, stop: &Receiver<i32>) {
    for child in children.iter_mut().filter(|child| !child.reported) {
        signals::send(child.process.id(), libc::SIGTERM);
        // A stopped process would not handle SIGTERM.
        signals::send(child.process.id(), libc::SIGCONT);
    }
    let deadline = Instant::now() + timeout;
    let mut keep_waiting = true;
    while keep_waiting && children.iter_mut().any(Child::is_running) {
        keep_waiting =
            stop.recv_timeout(super::POLL_INTERVAL).is_err() && Instant::now() < deadline;
    }
    for child in children.iter_mut() {
        if child.is_running() {
            print_error(format_args!("replica {} did not exit in time and was killed", child.name));
            let _ = child.process.kill();
        }
        let _ = child.process.wait();

        clear_dead(&child.mount, None);
        if let Err(error) = seal::remove(&child.mount) {
            print_error(format_args!("cannot unseal {}: {error}", child.mount.display()));
        }
    }
}

/// Formats a command with shell quoting.
fn shell_line(command: &Command) -> String {
    let assignment =
        |(name, value): (&OsStr, Option<&OsStr>)| Some([name, value?].join("=".as_ref()));
    let mut prefix: Vec<OsString> = command.get_envs().filter_map(assignment).collect();
    if !prefix.is_empty() {
        prefix.insert(0, "env".into());
    }
    let prefix = prefix.iter().map(OsString::as_os_str);
    let words = prefix.chain([command.get_program()]).chain(command.get_args());
    let quote = |word: &OsStr| {
        let word = word.to_string_lossy();
        let plain = |c: char| c.is_ascii_alphanumeric() || "/._-=:,".contains(c);
        match !word.is_empty() && word.chars().all(plain) {
            true => word.into_owned(),
            false => format!("'{}'", word.replace('\'', r"'\''")),
        }
    };
    words.map(quote).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_can_be_pasted_into_a_shell() {
        let mut command = Command::new("/bin/printf");
        command.args(["%s|", "plain", "a b", "it's", ""]);
        let output = Command::new("sh").arg("-c").arg(shell_line(&command)).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "plain|a b|it's||");
    }
}
