//! `keepfs backup schedule`: registers a backup node, and adds a task to its `strategy`.

use super::this_host;
use crate::admin::{Daemon, Verb, find_mount};
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{self, Strategy};
use crate::cli::access::{TargetArgs, offline};
use crate::cli::{at, print_error, print_line};
use crate::cluster::Status;
use crate::error::Error;
use crate::node::{Binding, ENROLL_AGAIN};
use crate::util::escape;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Back up files of this host on a schedule.
///
/// Adds a line to /backup/node/NODE/strategy in this host's mount, and then reports as `keepfs
/// backup check NODE` does. Edit that file to change or remove the schedule. Repeating the command
/// changes nothing.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup schedule /etc
  keepfs backup schedule /srv /home --period 6h --keep 'daily 7, weekly 4' --exclude '*.tmp'")]
pub struct Args {
    /// Files or directories to back up. They must exist.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Schedule, such as `6h`, `1w at sun 04:00` or a crontab expression.
    #[arg(long, default_value = "1d at 02:00")]
    period: String,
    /// Retention rule, such as `daily 7, weekly 4`.
    #[arg(long, value_name = "RULE", default_value = "all")]
    keep: String,
    /// Leave out the files that match this .gitignore pattern. Repeatable.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<String>,
    /// Name of the backup node [default: this host's name].
    #[arg(long)]
    node: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum ScheduleError {
    #[error("this host has no mount of the whole tree")]
    NoMount,
    #[error("this observer has not offered backups yet; it does so when mounted with --backups")]
    NoAgent,
    #[error("another host runs backups as {name}: {}", Binding::remedy(name))]
    NameTaken { name: String },
    #[error("{0} is also the name of a replica: {ENROLL_AGAIN}")]
    NameOfReplica(String),
    #[error("a strategy cannot hold {0:?}, which has control characters or is not UTF-8")]
    NotText(OsString),
    #[error("{0}")]
    Invalid(String),
    #[error("{0:?} cannot name a node: use 1 to 64 letters, digits, dots, dashes, underscores")]
    NodeName(String),
    #[error("the node {node} backs up the files of {host}: choose another --node")]
    OtherHost { node: String, host: String },
    #[error("line {line} of {file} backs up these paths with other settings: edit that line")]
    OtherSettings { file: PathBuf, line: usize },
    #[error("line {} of {file} must be corrected first: {}", fault.line, fault.why)]
    InvalidFile { file: PathBuf, fault: strategy::Fault },
}

impl From<ScheduleError> for Error {
    fn from(error: ScheduleError) -> Error {
        Error::Other(format!("cannot schedule the backup: {error}"))
    }
}

pub fn run(daemon: &Daemon, site: &TargetArgs, args: &Args, json: bool) -> Result<bool, Error> {
    let line = args.strategy_line()?;
    let Host { name: host, backup } = Host::find(daemon, site, args.node.as_deref())?;
    let parse = |text: &[u8]| -> Result<Vec<Task>, strategy::Fault> {
        let find = |name: &str| offline::read(&backup.join("strategy").join(name)).ok();
        strategy::parse_tasks(text, &find).into_iter().collect()
    };
    let new = parse(line.as_bytes()).map_err(|fault| ScheduleError::Invalid(fault.why))?;
    let new = new.first().expect("a valid line is a task");

    let node = args.node.as_ref().unwrap_or(&host);
    let file = register(&backup, node, &host)?.join("strategy");
    let text = read_or_empty(&file)?;
    let old =
        parse(&text).map_err(|fault| ScheduleError::InvalidFile { file: file.clone(), fault })?;
    let paths = |task: &Task| BTreeSet::from_iter(task.strategy.paths.clone());
    // The command has no flags for timeouts and for the walk, so a line may have any.
    let settings = |task: &Task| Strategy {
        paths: Vec::new(),
        timeouts: Default::default(),
        walk: Default::default(),
        ..task.strategy.clone()
    };
    let is_same = |old: &Task| old.name == new.name && paths(old) == paths(new);
    match old.iter().find(|old| is_same(old) || old.id() == new.id()) {
        Some(old) if is_same(old) && settings(old) == settings(new) => {}
        Some(old) => return Err(ScheduleError::OtherSettings { file, line: old.line }.into()),
        None => append(&file, &text, &line).map_err(Error::file("write", &file))?,
    }
    if !json {
        print_line(escape::line(format_args!("Scheduled in {}.", file.display())));
    }
    if matches!(daemon, Daemon::Remote(..)) && new.strategy.keep.is_some() {
        print_error("an observer's --keep applies once a replica removes the node's `.unreviewed`");
    }
    // This node's strategy is valid. The report may still list an earlier, refused text.
    super::check::run(daemon, Some(node), json)?;
    Ok(true)
}

/// The replica or observer whose files are to be backed up.
struct Host {
    name: String,
    /// `/backup` in its mount.
    backup: PathBuf,
}

impl Host {
    fn find(daemon: &Daemon, site: &TargetArgs, node: Option<&str>) -> Result<Host, Error> {
        let Daemon::Remote(_, certificate) = daemon else {
            let name = daemon.request::<Status>(Verb::Status, Value::Null)?.name;
            let mount = at::mount_of(daemon)?;
            return Ok(Host { name, backup: mount.ok_or(ScheduleError::NoMount)?.join("backup") });
        };

        let mount = site.tree_unless_at().mount()?;
        let Status { name, members, .. } = find_mount::status(&mount)?;
        let backup = mount.join("backup");
        let strategies = backup.join("strategy");
        if at::is_missing(&strategies) {
            return Err(ScheduleError::NoMount.into());
        }

        if members.iter().any(|member| member.name.eq_ignore_ascii_case(&name)) {
            return Err(ScheduleError::NameOfReplica(name).into());
        }
        let binding = strategies.join(Binding::file_name(&name));
        if at::is_missing(&binding) {
            return Err(ScheduleError::NoAgent.into());
        }

        let bound = offline::read(&binding).ok().and_then(|text| Binding::parse(&text));
        if bound.is_some_and(|bound| bound.key != certificate.number())
            && !this_host::runs(daemon, node.unwrap_or(&name))
        {
            return Err(ScheduleError::NameTaken { name }.into());
        }

        Ok(Host { name, backup })
    }
}

impl Args {
    fn strategy_line(&self) -> Result<String, Error> {
        let mut line = String::from("auto");
        let mut add = |key: &str, value: &OsStr| {
            let text = value.to_str().filter(|text| !text.contains(char::is_control));
            let text = text.ok_or_else(|| ScheduleError::NotText(value.to_owned()))?;
            line += &format!(" {key}={}", shell_words::quote(text));
            Ok::<(), ScheduleError>(())
        };
        for path in &self.paths {
            let found = path.metadata().and_then(|_| absolute(path));
            add("path", found.map_err(Error::file("find", path))?.as_os_str())?;
        }
        add("period", self.period.as_ref())?;
        add("keep", self.keep.as_ref())?;
        self.exclude.iter().try_for_each(|pattern| add("exclude", pattern.as_ref()))?;
        Ok(line)
    }
}

/// Returns a normalized path. Links stay unless it has `..`, so that each run follows them anew.
fn absolute(path: &Path) -> io::Result<PathBuf> {
    if path.iter().any(|name| name == "..") {
        return path.canonicalize();
    }
    Ok(std::path::absolute(path)?.components().collect())
}

/// Returns the node's directory, creating it if needed. Fails if another host runs the node.
fn register(backup: &Path, node: &str, this_host: &str) -> Result<PathBuf, Error> {
    crate::node::check_name(node).map_err(|_| ScheduleError::NodeName(node.to_owned()))?;
    let directory = backup.join("node").join(node);
    let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(&directory);
    created.map_err(Error::file("create", &directory))?;
    match strategy::host_name(&read_or_empty(&directory.join("host"))?) {
        Some(host) if host != this_host => {
            Err(ScheduleError::OtherHost { node: node.to_owned(), host }.into())
        }
        _ => Ok(directory),
    }
}

fn read_or_empty(file: &Path) -> Result<Vec<u8>, Error> {
    match offline::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        other => other.map_err(Error::file("read", file)),
    }
}

/// Appends `line` to `file`, which holds `text`. One write cannot undo a concurrent edit.
fn append(file: &Path, text: &[u8], line: &str) -> io::Result<()> {
    let gap = if text.last().is_none_or(|last| *last == b'\n') { "" } else { "\n" };
    // A strategy can run commands as the daemon's user, so a lax umask must not apply.
    let mut file = File::options().create(true).append(true).mode(0o644).open(file)?;
    file.write_all(format!("{gap}{line}\n").as_bytes())
}
