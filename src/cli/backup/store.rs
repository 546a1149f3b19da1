//! `keepfs backup store`: writes a stream to a node's `backup` file, and reports the result.
//!
//! The mount judges this process like any other writer. A failure before the `close` aborts the
//! stream, and one after it would make the snapshot suspect.

use super::names::{self, NodeArg};
use crate::backup::model::manifest::Manifest;
use crate::cli::access::TargetArgs;
use crate::cli::{at, print_error, print_line};
use crate::cluster::streams::describe_failure;
use crate::error::Error;
use crate::util::atomic_file::PRIVATE;
use crate::util::{escape, size};
use serde_json::json;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

const BUFFER_BYTES: usize = 512 << 10;

/// Back up standard input, or the output of a command, and report the result.
///
/// Exits with 0 once the snapshot is stored and replicated. It needs a mount, and the permission to
/// write /backup/node/NODE/backup there. If it creates that file, only you can read the node's
/// streams. Prefer COMMAND to a pipe: keepfs cannot see the failure of a program that has ended
/// before this command starts.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup store db1 -- pg_dump app
  keepfs backup store db1 < dump.sql")]
pub struct Args {
    /// Name of the backup node. `mkdir` in /backup/node creates one.
    #[arg(value_parser = names::node)]
    pub(super) node: NodeArg,
    /// Command to run. Its output counts only if it succeeds.
    #[arg(last = true)]
    command: Vec<OsString>,
}

#[derive(Debug, thiserror::Error)]
enum StoreError {
    #[error("{0:?} is not the name of a node")]
    NodeName(String),
    #[error("there is no such node; `mkdir {}` creates it", escape::argument(.0))]
    NoNode(PathBuf),
    #[error("standard input is a terminal: redirect it, or add `-- COMMAND`")]
    Terminal,
    #[error("the input is empty")]
    Empty,
    #[error("{program:?} {failure}")]
    Command { program: OsString, failure: String },
    #[error("{snapshot} is {why}")]
    Suspect { snapshot: String, why: String },
    #[error("{}", explain(.0))]
    Stream(io::Error),
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        Error::Other(format!("cannot store the backup: {error}"))
    }
}

pub fn run(site: &TargetArgs, args: &Args, json: bool) -> Result<(), Error> {
    let node = find_node(site, &args.node)?;
    if args.command.is_empty() && io::stdin().is_terminal() {
        return Err(StoreError::Terminal.into());
    }

    let path = node.join("backup");
    let stream = File::options().write(true).create(true).truncate(true).mode(PRIVATE).open(path);
    // Closing it after an error would commit a part of the data.
    let stream = ManuallyDrop::new(stream.map_err(StoreError::Stream)?);
    let earlier = snapshots(&node);
    let bytes = match args.command.split_first() {
        Some((program, arguments)) => copy_output(program, arguments, &stream)?,
        None => copy(io::stdin().lock(), &stream)?,
    };
    if bytes == 0 {
        return Err(StoreError::Empty.into());
    }

    let closed = nix::unistd::close(ManuallyDrop::into_inner(stream));
    let manifest = find_manifest(&node, &earlier, bytes);
    if let Err(errno) = closed {
        let suspect =
            |it: Manifest| Some(StoreError::Suspect { snapshot: it.name(), why: it.complaint()? });
        return Err(manifest.and_then(suspect).unwrap_or(StoreError::Stream(errno.into())).into());
    }

    report(args.node.trim_end_matches('/'), bytes, manifest.as_ref(), json);
    Ok(())
}

fn find_node(site: &TargetArgs, name: &str) -> Result<PathBuf, Error> {
    if !at::is_name(Path::new(name)) {
        return Err(StoreError::NodeName(name.into()).into());
    }

    let node = site.tree_unless_at().mount()?.join("backup/node").join(name);
    if at::is_missing(&node) { Err(StoreError::NoNode(node).into()) } else { Ok(node) }
}

fn copy_output(program: &OsString, arguments: &[OsString], stream: &File) -> Result<u64, Error> {
    let child = Command::new(program).args(arguments).stdout(Stdio::piped()).spawn();
    let mut child = child.map_err(Error::file("run", program))?;

    let copied = copy(child.stdout.take().expect("its output is a pipe"), stream);
    let status = child.wait().map_err(Error::file("wait for", program))?;
    if copied.is_ok() && !status.success() {
        let failure = describe_failure(status);
        return Err(StoreError::Command { program: program.clone(), failure }.into());
    }
    copied
}

/// Returns the number of bytes. Unlike `io::copy`, it tells which side has failed.
fn copy(mut input: impl Read, mut stream: &File) -> Result<u64, Error> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut bytes = 0;

    loop {
        let length = input.read(&mut buffer).map_err(Error::file("read", "the input"))?;
        if length == 0 {
            return Ok(bytes);
        }
        stream.write_all(&buffer[..length]).map_err(StoreError::Stream)?;
        bytes += length as u64;
    }
}

fn snapshots(node: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(node.join("snapshots")).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

/// Returns the manifest of the only new stream of this length. Other hosts may add streams too.
fn find_manifest(node: &Path, earlier: &BTreeSet<PathBuf>, bytes: u64) -> Option<Manifest> {
    // A replica has recorded the snapshot. This barrier brings it to an observer's mount.
    File::open(node).and_then(|directory| directory.sync_all()).ok()?;

    let read = |it: &PathBuf| Manifest::from_json(&fs::read(it.join("manifest")).ok()?).ok();
    let all = snapshots(node);
    let added = all.difference(earlier).filter_map(read);
    let mut matching = added.filter(|it| it.is_written_stream() && it.bytes == bytes);
    matching.next().filter(|_| matching.next().is_none())
}

fn report(node: &str, bytes: u64, manifest: Option<&Manifest>, json: bool) {
    let snapshot = manifest.map(Manifest::name);
    let copies = manifest.map(|it| Vec::from_iter(it.holders.iter().map(|it| &*it.replica)));
    let warning = manifest.and_then(|it| it.warning.as_ref());

    if let Some(warning) = warning {
        print_error(format_args!("warning: {warning}"));
    }
    if let Some(Manifest { writer, .. }) = manifest.filter(|it| it.is_outsider()) {
        print_error(format_args!(
            "warning: {writer} is an outsider in {node}, so this snapshot is restored only by its \
             name; see --trust in `keepfs role --help`"
        ));
    }

    if json {
        return print_line(json!({
            "node": node, "snapshot": snapshot, "bytes": bytes, "copies": copies,
            "outsider": manifest.map(Manifest::is_outsider), "warning": warning,
        }));
    }
    let place = snapshot.zip(copies).map(|(name, all)| format!("@{name} on {}", all.join(", ")));
    let size = size::bytes(bytes);
    print_line(escape::line(format!("stored {size} as {node}{}", place.unwrap_or_default())));
}

fn explain(error: &io::Error) -> String {
    let cause = match error.raw_os_error() {
        Some(libc::ENOTCONN) => "too few replicas hold it, or the daemon has stopped",
        Some(libc::EROFS) => "there is no quorum, or the mount is read-only",
        Some(libc::ETIMEDOUT) => "it may not have been recorded: see `keepfs backup list`",
        Some(libc::EBUSY) => "another stream of this node is being written",
        Some(libc::EISDIR) => "the node's `backup` is a directory: copy files into it",
        Some(libc::EACCES) => "this user or host may not write the node's `backup`",
        _ => return format!("{error}; the daemon's log has the cause"),
    };
    cause.into()
}
