//! Backs up the output of a command, and runs a strategy's hooks.
//!
//! The output is stored like a stream written to `backup`, but becomes a snapshot only if the
//! command exits successfully.

mod stderr_excerpt;

use super::outcome::TaskOutcome;
use super::progress::RunProgress;
use crate::backup::catalog::Catalog;
use crate::backup::error::error_text;
use crate::backup::ingest::sink::Origin;
use crate::backup::ingest::stream::StreamIngest;
use crate::backup::ingest::writer::Writer;
use crate::backup::io::priority;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::shell::{
    kill, shell, timed_out, wait_for_exit, wait_until_ready, wait_with_timeout,
};
use crate::backup::strategy::task::Task;
use crate::backup_api::streams::{StoredStream, describe_failure, wait};
use crate::error::Error;
use rustix::event::PollFlags;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;
use stderr_excerpt::StderrExcerpt;

/// The size of each read from the command's output, in bytes.
const READ_BYTES: usize = 128 << 10;
/// The variable of a hook that becomes its standard input. That is how a text reaches an observer.
pub(crate) const INPUT_VARIABLE: &str = "KEEPFS_INPUT";

/// A function that takes the next part of a command's output.
pub type Output<'a> = &'a mut dyn FnMut(Vec<u8>) -> Result<(), Error>;

/// Backs up the output of commands.
pub struct CommandBackup {
    pub catalog: Arc<dyn Catalog>,
    pub ingest: Arc<StreamIngest>,
}

impl CommandBackup {
    /// Stores what the task's command prints as a snapshot of `node`, if it succeeds. `produce`
    /// runs the command on `host`.
    pub fn run(
        &self,
        node: &str,
        task: &Task,
        host: &str,
        progress: &RunProgress,
        produce: impl FnOnce(Output<'_>) -> Result<(), Error>,
    ) -> Result<TaskOutcome, Error> {
        let command = task.strategy.command.as_deref().unwrap_or_default();
        let mut sink = loop {
            let origin = Origin::Command(task.id());
            let writer = Writer::entitled(host);
            match self.ingest.begin_for(writer, node, origin, task.strategy.form, true) {
                Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                    progress.wait_for_stream()?
                }
                begun => break begun.map_err(Error::file("begin a backup of", node))?,
            }
        };
        progress.set_activity(format!("storing what `{command}` prints"));
        let mut offset = 0;
        let produced = produce(&mut |data| {
            let length = data.len() as u64;
            wait(|done| sink.write(offset, data, done))
                .map_err(Error::file("store", "its output"))?;
            offset += length;
            progress.tally.has_read(length);
            Ok(())
        });
        if let Err(error) = produced {
            sink.abort(&error_text(&error));
            return Err(error);
        }
        progress.finish_reading();
        let kept = wait(|done| sink.finish(done));
        let kept = kept.map_err(Error::file("store the output of", command))?;
        self.outcome(node, kept, task.strategy.copies)
    }

    fn outcome(
        &self,
        node: &str,
        kept: StoredStream,
        copies: Option<usize>,
    ) -> Result<TaskOutcome, Error> {
        let name = kept.snapshot;
        let manifest = Manifest::from_json(&self.catalog.manifest(node, &name)?)?;
        let missing_copies = copies.unwrap_or_default().saturating_sub(manifest.holders.len());
        Ok(TaskOutcome { name, manifest, missing_copies, post_error: None, findings: None })
    }
}

/// Runs `command` on this host, and passes what it prints to `sink`. Fails if the command fails.
pub fn produce(
    node: &str,
    command: &str,
    tally: &ProgressTracker,
    sink: Output<'_>,
) -> Result<(), Error> {
    let mut child = priority::in_background(|| start(node, command))?;
    let errors = StderrExcerpt::capture(&mut child);
    let status = copy_output(&mut child, sink, tally)
        .and_then(|()| wait_for_exit(&mut child, tally, Duration::ZERO))
        .inspect_err(|_| kill(&mut child))?;
    if status.success() { Ok(()) } else { Err(failure(node, command, status, &errors)) }
}

/// Runs a hook with the given environment variables. Kills it after `limit`, or `stop_grace` after
/// `tally` is stopped.
pub fn hook(
    node: &str,
    command: &str,
    env: &[(&str, &str)],
    tally: &ProgressTracker,
    stop_grace: Duration,
    limit: Option<Duration>,
) -> Result<(), Error> {
    match run_with_variables(shell(node, command), env, tally, stop_grace, limit)? {
        Some((status, _)) if status.success() => Ok(()),
        Some((status, errors)) => Err(failure(node, command, status, &errors)),
        None => Err(Error::Backup(format!("`{command}` {}", timed_out(limit.unwrap_or_default())))),
    }
}

/// Runs a command like a [`hook`], and returns how it has ended, or `None` if it has timed out.
pub(crate) fn run_with_variables(
    mut shell: Command,
    env: &[(&str, &str)],
    tally: &ProgressTracker,
    stop_grace: Duration,
    limit: Option<Duration>,
) -> Result<Option<(ExitStatus, StderrExcerpt)>, Error> {
    for (name, value) in env {
        match *name {
            INPUT_VARIABLE => shell.stdin(in_memory(value).map_err(Error::file("pass", "a text"))?),
            _ => shell.env(name, value),
        };
    }

    shell.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = shell.spawn().map_err(Error::file("run", shell.get_program()))?;
    let errors = StderrExcerpt::capture(&mut child);

    let status = wait_with_timeout(&mut child, tally, stop_grace, limit);
    if !matches!(status, Ok(Some(_))) {
        kill(&mut child);
    }
    Ok(status?.map(|status| (status, errors)))
}

/// Unlike a pipe, such a file needs no reader, and unlike others no space on a disk.
fn in_memory(text: &str) -> io::Result<File> {
    let file = File::from(memfd_create("input", MemfdFlags::CLOEXEC)?);
    file.write_all_at(text.as_bytes(), 0)?;
    Ok(file)
}

/// Builds the error for a failed command from its exit status and its standard error.
fn failure(node: &str, command: &str, status: ExitStatus, errors: &StderrExcerpt) -> Error {
    let message = errors.report(node);
    let separator = if message.is_empty() { "" } else { ": " };
    Error::Backup(format!("`{command}` {}{separator}{message}", describe_failure(status)))
}

fn start(node: &str, command: &str) -> Result<Child, Error> {
    let mut shell = shell(node, command);
    shell.stdout(Stdio::piped()).stderr(Stdio::piped());
    shell.spawn().map_err(Error::file("run", command))
}

/// Copies the command's standard output to `sink` until end of file.
fn copy_output(child: &mut Child, sink: Output<'_>, tally: &ProgressTracker) -> Result<(), Error> {
    let mut output = child.stdout.take().expect("its output is a pipe");
    loop {
        wait_until_ready(&output, PollFlags::IN, tally)?;
        let mut buffer = vec![0; READ_BYTES];
        let length = match output.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => length,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(Error::file("read the output of", "a command")(error)),
        };
        buffer.truncate(length);
        sink(buffer)?;
    }
}
