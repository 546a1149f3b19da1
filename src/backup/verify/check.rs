//! A command of the operator's that tells whether a snapshot is any good.

use crate::backup::engine::FILES;
use crate::backup::restore::Opened;
use crate::backup::shell::{end, kill, shell, until_ready};
use crate::backup::tally::Tally;
use crate::cluster::streams::fate;
use crate::error::Error;
use rustix::event::PollFlags;
use std::fs::File;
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
    /// A stream is its input. Files it finds in a mount: then its input is a directory, so that a
    /// command for streams fails, and does not find an empty one good.
    pub fn start(node: &str, of: &Opened, command: &str, is_stream: bool) -> Result<Check, Error> {
        let input = match is_stream {
            true => Stdio::piped(),
            false => File::open("/").map_err(Error::file("run", command))?.into(),
        };
        let mut shell = shell(node, command);
        let directory = of.manifest.directory_name();
        shell.env("KEEPFS_FILES", format!("backup/node/{node}/snapshots/{directory}/{FILES}"));
        shell.env("KEEPFS_SNAPSHOT", &of.snapshot).stdin(input).stdout(Stdio::null());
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
