//! `keepfs zookeeper export`: writes the znodes as ZooKeeper's data.

use super::at::AtArgs;
use crate::admin::Verb;
use crate::backup::transfer::peers::is_backup_running;
use crate::error::Error;
use crate::node::offline::{self, StoppedReplica};
use crate::util::escape;
use crate::util::terminal::{print_error, print_line};
use crate::zookeeper::export::{Activity, Destination, Report, Snapshot};
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Write a snapshot from which ZooKeeper starts.
///
/// Creates DIR/version-2 with all znodes and sessions at one zxid. It is not encrypted, so only you
/// can read it. Existing data is never replaced.
///
/// From a running cluster, it has every write that was acknowledged before the command started. A
/// warning says if clients are still connected, or have changed znodes since. To lose no write,
/// stop the clients or the listeners first.
///
/// The output lists the settings that ZooKeeper needs, and what is left out.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs zookeeper export /var/lib/zookeeper
  chown -R zookeeper: /var/lib/zookeeper

  From a stopped replica:
    keepfs zookeeper export /var/lib/zookeeper --data /var/lib/keepfs")]
pub struct Args {
    /// ZooKeeper's `dataDir`. Its `version-2` must be missing or empty.
    dir: PathBuf,
    /// Read the data directory of a stopped replica, with its whole log.
    #[arg(long, value_name = "DIR", conflicts_with = "at")]
    data: Option<PathBuf>,
    #[command(flatten)]
    at: AtArgs,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let destination = Destination::check(&args.dir)?;

    match &args.data {
        Some(data) => export_stopped(data, &destination)?,
        None => export_running(&args.at, &destination)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn export_running(at: &AtArgs, destination: &Destination) -> Result<(), Error> {
    let daemon = at.daemon()?;
    let (report, mut body) = daemon.request_stream::<Report>(Verb::ExportZookeeper, Value::Null)?;
    let file = destination.store(&report, |to| io::copy(&mut body, to).map(drop))?;
    describe(&report, &file);

    let now: Activity = daemon.request(Verb::ExportActivity, Value::Null).map_err(|error| {
        Error::Other(format!("the export is written, but may lack later writes: {error}"))
    })?;
    if now.change_mark == report.activity.change_mark {
        print_line("no znode has changed since");
    } else {
        print_error(
            "warning: znodes have changed since, and the export lacks those writes; stop what \
             writes them, and export again",
        );
    }
    if now.served_sessions > 0 {
        print_error(format_args!(
            "warning: clients are still connected, or have left without closing their sessions \
             (sessions: {}). The export lacks what they write from now on; stop them or the \
             listeners, and export again",
            now.served_sessions
        ));
    }
    Ok(())
}

fn export_stopped(data: &Path, destination: &Destination) -> Result<(), Error> {
    let StoppedReplica { tree, last_term, unconfirmed, other_voters } = offline::replay(data)?;
    // A replica ends this session when it stops.
    let has_stopped_last = other_voters.iter().all(|name| !is_backup_running(&tree, name));
    let snapshot = Snapshot::of(tree)?;
    let file = destination.store(&snapshot.report, |to| snapshot.write(to))?;
    describe(&snapshot.report, &file);

    if unconfirmed > 0 {
        print_line(format!(
            "log entries that are included, although this replica had not recorded their commit: \
             {unconfirmed}"
        ));
    }
    if has_stopped_last && !other_voters.is_empty() {
        print_line(format!(
            "{} had stopped before this replica, so no write is missing unless they have run since",
            other_voters.join(" and ")
        ));
    } else if !other_voters.is_empty() {
        print_error(format_args!(
            "warning: this replica cannot know whether {} acknowledged later writes. Its log ends \
             in term {last_term} at zxid {:#x}. With all replicas stopped, export a majority of \
             them, and use the export with the highest term and, among those, the highest zxid",
            other_voters.join(" and "),
            snapshot.report.zxid
        ));
    }
    Ok(())
}

fn describe(report: &Report, file: &Path) {
    let file = escape::line(file.display());
    print_line(format!("exported {} znodes at zxid {:#x} to {file}", report.znodes, report.zxid));
    for difference in report.differences() {
        print_line(format!("  {difference}"));
    }

    print_line("ZooKeeper needs:");
    print_line(
        "  a copy of version-2 in the dataDir of every member, and nothing in its dataLogDir",
    );
    print_line("  to own that copy, which only you can read now: use `chown -R`");
    for need in report.needs() {
        print_line(format!("  {need}"));
    }

    if report.is_rehearsal {
        print_error("warning: this is the data of a rehearsal; do not use it for production");
    }
}
