//! Runs a strategy's `check` command, which validates a snapshot during a drill.

use crate::backup::engine::FILES;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::restore::OpenedTarget;
use crate::backup::shell::{kill, shell, wait_for_exit, wait_until_ready};
use crate::backup_api::streams::describe_failure;
use crate::error::Error;
use crate::util::threads;
use rustix::event::PollFlags;
use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStderr, ChildStdin, Stdio};
use std::time::Duration;

/// The length at which a line of the command's standard error is split for the log.
const LINE_BYTES_MAX: u64 = 4096;

/// A running `check` command. It is killed on drop.
pub struct CheckCommand {
    command: String,
    child: Child,
    /// The command's standard input, until it stops reading.
    input: Option<ChildStdin>,
}

impl CheckCommand {
    /// Starts the command. A stream is piped to its standard input, whereas files are read through
    /// a mount, at `$KEEPFS_FILES`.
    ///
    /// For files, standard input is a directory. A command meant for streams then fails, instead of
    /// accepting empty input.
    pub fn start(
        node: &str,
        opened: &OpenedTarget,
        command: &str,
        is_stream: bool,
    ) -> Result<CheckCommand, Error> {
        let input = match is_stream {
            true => Stdio::piped(),
            false => File::open("/").map_err(Error::file("run", command))?.into(),
        };
        let mut shell = shell(node, command);
        let directory = opened.manifest.directory_name();
        shell.env("KEEPFS_FILES", format!("backup/node/{node}/snapshots/{directory}/{FILES}"));
        shell.env("KEEPFS_SNAPSHOT", &opened.snapshot).stdin(input).stdout(Stdio::null());
        shell.stderr(Stdio::piped());
        let mut child = shell.spawn().map_err(Error::file("run", command))?;
        let (input, errors, node) = (child.stdin.take(), child.stderr.take(), node.to_owned());
        let check = CheckCommand { command: command.to_owned(), input, child };
        if let Some(errors) = errors {
            threads::detach("backup stderr", move || log_errors(&node, errors))?;
        }
        Ok(check)
    }

    /// Writes `data` to the command. Drops the data once the command has closed its input or
    /// `tally` is stopped.
    pub fn feed(&mut self, data: &[u8], tally: &ProgressTracker) {
        // A writable pipe accepts `PIPE_BUF` bytes without blocking.
        for chunk in data.chunks(libc::PIPE_BUF) {
            self.input.take_if(|input| {
                wait_until_ready(input, PollFlags::OUT, tally).is_err()
                    || input.write_all(chunk).is_err()
            });
        }
    }

    /// Closes the input and waits for the command. Returns a message if it failed. Fails if `tally`
    /// is stopped.
    pub fn finish(mut self, tally: &ProgressTracker) -> Result<Option<String>, Error> {
        drop(self.input.take());
        let status = wait_for_exit(&mut self.child, tally, Duration::ZERO)?;
        Ok((!status.success()).then(|| format!("`{}` {}", self.command, describe_failure(status))))
    }
}

/// Passes the command's standard error through the logger, which escapes and formats it.
fn log_errors(node: &str, errors: ChildStderr) {
    let (mut errors, mut line) = (BufReader::new(errors), Vec::new());
    while let Ok(1..) = errors.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line) {
        log::warn!("backup of {node}: check: {}", String::from_utf8_lossy(&line).trim_end());
        line.clear();
    }
}

impl Drop for CheckCommand {
    /// Kills the command if the verification ended early.
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            kill(&mut self.child);
        }
    }
}
