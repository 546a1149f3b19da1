//! A command of the operator's that reads a stream and tells whether it is any good.

use crate::backup::shell::{end, kill, shell, until_ready};
use crate::backup::tally::Tally;
use crate::cluster::streams::fate;
use crate::error::Error;
use rustix::event::PollFlags;
use std::io::Write;
use std::process::{Child, ChildStdin, Stdio};
use std::time::Duration;

pub struct Check {
    command: String,
    child: Child,
    /// Until it has read enough.
    input: Option<ChildStdin>,
}

impl Check {
    pub fn start(node: &str, snapshot: &str, command: &str) -> Result<Check, Error> {
        let mut shell = shell(node, command);
        shell.env("KEEPFS_SNAPSHOT", snapshot).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut child = shell.spawn().map_err(Error::file("run", command))?;
        Ok(Check { command: command.to_owned(), input: child.stdin.take(), child })
    }

    /// Gives it more, unless it has had enough, or `tally` is stopped meanwhile.
    pub fn read(&mut self, data: &[u8], tally: &Tally) {
        // A pipe that is ready takes so much without waiting.
        for piece in data.chunks(libc::PIPE_BUF) {
            self.input.take_if(|input| {
                until_ready(input, PollFlags::OUT, tally).is_err()
                    || input.write_all(piece).is_err()
            });
        }
    }

    /// Why it is no good, if so. Fails if `tally` is stopped.
    pub fn end(mut self, tally: &Tally) -> Result<Option<String>, Error> {
        drop(self.input.take());
        let status = end(&mut self.child, tally, Duration::ZERO)?;
        Ok((!status.success()).then(|| format!("`{}` {}", self.command, fate(status))))
    }
}

impl Drop for Check {
    /// If the stream broke off, so does the command.
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            kill(&mut self.child);
        }
    }
}
