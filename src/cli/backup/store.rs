//! `keepfs backup store`: writes a stream to a node's `backup` file, and reports the result. If
//! `backup` is a directory, `store_script` runs the command instead.
//!
//! The mount judges this process like any other writer. A failure before the `close` aborts the
//! stream, and one after it would make the snapshot suspect.

use super::names::{self, NodeArg};
use super::store_script::{BeginError, ScriptEnd, ScriptRun};
use crate::backup::model::manifest::Manifest;
use crate::backup_api::streams::describe_failure;
use crate::cli::access::TargetArgs;
use crate::cli::{at, print_error, print_line};
use crate::error::Error;
use crate::mount::{StoreFlag, abort_stream};
use crate::util::atomic_file::PRIVATE;
use crate::util::escape;
use bytesize::ByteSize;
use serde_json::json;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Write};
use std::mem::ManuallyDrop;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

const BUFFER_BYTES: usize = 512 << 10;

/// Back up standard input, the output of a command, or the files that a script writes.
///
/// Exits with 0 once the snapshot is stored and replicated. It needs a mount, and the permission to
/// write /backup/node/NODE/backup there. If it creates that file, only you can read the node's
/// streams. Prefer COMMAND to a pipe: keepfs cannot see the failure of a program that has ended
/// before this command starts.
///
/// If the node's `backup` is a directory, that becomes one snapshot when COMMAND exits. COMMAND
/// keeps its standard input and output, and finds the directory in $KEEPFS_BACKUP_DIR. If it fails,
/// or writes no file without --add, the snapshot is suspect and the node fails. The exit code is
/// then that of COMMAND, unless that is 0.
///
/// Such a run replaces its own last run: if the directory holds only what the same command line has
/// left, it is emptied first. Otherwise the files stay, and the node warns until the line has --add
/// or --replace.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup store db1 -- pg_dump app
  keepfs backup store db1 < dump.sql
  keepfs backup store app1 -- /usr/local/bin/nightly-backup    if `backup` is a directory")]
pub struct Args {
    /// Name of the backup node. `mkdir` in /backup/node creates one.
    #[arg(value_parser = names::node)]
    pub(super) node: NodeArg,
    /// Keep the files that the `backup` directory has, as for a script that rotates them.
    #[arg(long, conflicts_with = "replace")]
    add: bool,
    /// Empty the `backup` directory first, whoever has written there.
    #[arg(long)]
    replace: bool,
    /// Command to run. What it writes counts only if it succeeds.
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
    #[error("the node's `backup` is a directory: add `-- COMMAND`, which writes files into it")]
    NoScript,
    #[error("--add and --replace are for a node whose `backup` is a directory; `mkdir` creates it")]
    NoDirectory,
    #[error("{0}")]
    Busy(String),
    #[error("{}", explain_for_script(.0))]
    Script(io::Error),
}

impl From<BeginError> for StoreError {
    fn from(error: BeginError) -> StoreError {
        match error {
            BeginError::Busy(why) => StoreError::Busy(why),
            BeginError::Mount(error) => StoreError::Script(error),
        }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        Error::Other(format!("cannot store the backup: {error}"))
    }
}

pub fn run(site: &TargetArgs, args: &Args, json: bool) -> Result<ExitCode, Error> {
    if !at::is_name(Path::new(&*args.node)) {
        return Err(StoreError::NodeName(args.node.to_string()).into());
    }

    let mount = site.tree_unless_at().mount()?;
    let node = mount.join("backup/node").join(&*args.node);
    if at::is_missing(&node) {
        return Err(StoreError::NoNode(node).into());
    }

    match node.join("backup").is_dir() {
        true => store_files(&mount, &node, args, json),
        false if args.add || args.replace => Err(StoreError::NoDirectory.into()),
        false => store_stream(&node, args, json).map(|()| ExitCode::SUCCESS),
    }
}

fn store_files(mount: &Path, node: &Path, args: &Args, json: bool) -> Result<ExitCode, Error> {
    if args.command.is_empty() {
        return Err(StoreError::NoScript.into());
    }

    let name = args.node.trim_end_matches('/');
    let directory = std::path::absolute(node.join("backup")).map_err(Error::file("find", node))?;
    let run = ScriptRun::begin(mount, name, &directory, &args.command);
    let flag = args.add.then_some(StoreFlag::Add).or(args.replace.then_some(StoreFlag::Replace));
    let ScriptEnd { code, snapshot } = run.map_err(StoreError::from)?.finish(flag)?;

    let stored = snapshot.map_err(StoreError::Script).and_then(|it| match it.flaw {
        Some(why) => Err(StoreError::Suspect { snapshot: it.name, why: format!("suspect: {why}") }),
        None => Ok(it),
    });
    match stored {
        Ok(stored) => {
            let manifest = read_manifest(node, &stored.name);
            let line = report(name, stored.bytes, Some(stored.name), manifest.as_ref(), json);
            // Standard output is the command's.
            if json {
                print_line(line)
            } else {
                drop(writeln!(io::stderr(), "{line}"))
            }
            Ok(ExitCode::from(code))
        }
        Err(error) => {
            print_error(Error::from(error));
            Ok(ExitCode::from(code.max(1)))
        }
    }
}

fn store_stream(node: &Path, args: &Args, json: bool) -> Result<(), Error> {
    if args.command.is_empty() && io::stdin().is_terminal() {
        return Err(StoreError::Terminal.into());
    }

    let path = node.join("backup");
    let stream = File::options().write(true).create(true).truncate(true).mode(PRIVATE).open(path);
    // Closing it after an error would commit a part of the data.
    let stream = ManuallyDrop::new(stream.map_err(StoreError::Stream)?);
    let earlier = snapshots(node);
    let bytes = fill(&stream, &args.command).inspect_err(|error| {
        // If this fails, the exit of this process aborts the stream.
        let _ = abort_stream(&stream, &error.to_string());
    })?;

    let closed = nix::unistd::close(ManuallyDrop::into_inner(stream));
    let manifest = find_manifest(node, &earlier, bytes);
    if let Err(errno) = closed {
        let suspect =
            |it: Manifest| Some(StoreError::Suspect { snapshot: it.name(), why: it.complaint()? });
        return Err(manifest.and_then(suspect).unwrap_or(StoreError::Stream(errno.into())).into());
    }

    let snapshot = manifest.as_ref().map(Manifest::name);
    print_line(report(args.node.trim_end_matches('/'), bytes, snapshot, manifest.as_ref(), json));
    Ok(())
}

/// Copies the output of `command`, or else standard input. Returns the number of bytes.
fn fill(stream: &File, command: &[OsString]) -> Result<u64, Error> {
    let bytes = match command.split_first() {
        Some((program, arguments)) => copy_output(program, arguments, stream)?,
        None => copy(io::stdin().lock(), stream)?,
    };

    if bytes == 0 { Err(StoreError::Empty.into()) } else { Ok(bytes) }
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
    catch_up(node)?;

    let read = |it: &PathBuf| Manifest::from_json(&fs::read(it.join("manifest")).ok()?).ok();
    let all = snapshots(node);
    let added = all.difference(earlier).filter_map(read);
    let mut matching = added.filter(|it| it.is_written_stream() && it.bytes == bytes);
    matching.next().filter(|_| matching.next().is_none())
}

/// Returns `None` if this user may not read it.
fn read_manifest(node: &Path, snapshot: &str) -> Option<Manifest> {
    catch_up(node)?;
    Manifest::from_json(&fs::read(node.join("snapshots").join(snapshot)).ok()?).ok()
}

/// Brings a snapshot that a replica has recorded to an observer's mount.
fn catch_up(node: &Path) -> Option<()> {
    File::open(node).and_then(|directory| directory.sync_all()).ok()
}

/// Prints the snapshot's warnings, and returns the line that confirms it.
fn report(
    node: &str,
    bytes: u64,
    snapshot: Option<String>,
    manifest: Option<&Manifest>,
    json: bool,
) -> String {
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
        let report = json!({
            "node": node, "snapshot": snapshot, "bytes": bytes, "copies": copies,
            "outsider": manifest.map(Manifest::is_outsider), "warning": warning,
        });
        return report.to_string();
    }

    let name = snapshot.map(|name| format!("@{name}")).unwrap_or_default();
    let place = copies.map(|all| format!(" on {}", all.join(", "))).unwrap_or_default();
    escape::line(format!("stored {} as {node}{name}{place}", ByteSize(bytes))).to_string()
}

fn explain(error: &io::Error) -> String {
    let cause = match error.raw_os_error() {
        Some(libc::ENOTCONN) => "too few replicas hold it, or the daemon has stopped",
        Some(libc::EROFS) => "there is no quorum, or the mount is read-only",
        Some(libc::ETIMEDOUT) => "it may not have been recorded: see `keepfs backup list`",
        Some(libc::EBUSY) => "another stream of this node is being written",
        Some(libc::EISDIR) => "the node's `backup` is a directory: copy files into it",
        Some(libc::ENOLCK) => "the node's `backup` has a fence, and this host lacks its lock",
        Some(libc::EACCES) => "this user or host may not write the node's `backup`",
        _ => return format!("{error}; the daemon's log has the cause"),
    };
    cause.into()
}

/// Explains an error of the mount at the beginning or the end of a run.
fn explain_for_script(error: &io::Error) -> String {
    let cause = match error.raw_os_error() {
        Some(libc::ESRCH) => "keepfs was restarted while the command ran",
        Some(libc::ENOTDIR) => "the node's `backup` directory is gone: make it again",
        Some(libc::EBUSY) => "another host writes the node's `backup`, or too many copies are open",
        _ => return explain(error),
    };
    cause.into()
}
