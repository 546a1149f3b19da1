//! `keepfs backup forget` and `delete`: mark snapshots, or a whole node, for deletion.

use super::names::{self, NodeArg};
use crate::admin::{Daemon, Verb};
use crate::backup::run::deletion::Deleted;
use crate::backup::{ForgetMode, Forgotten};
use crate::cli::print;
use crate::error::Error;
use crate::util::escape;
use serde_json::json;

/// Delete snapshots after the grace period, regardless of retention rules.
///
/// Until the grace period ends (one week by default), a snapshot can still be restored, and --undo
/// keeps it. A held snapshot and the last good backup of a task are refused. This command does not
/// support --cluster.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup forget web1@1a2b3c4d
  keepfs backup forget web1@1a2b3c4d --undo")]
pub struct Args {
    /// NODE@SNAPSHOT, which must select exactly one snapshot.
    #[arg(required = true)]
    #[arg(value_parser = names::target)]
    pub(super) snapshots: Vec<NodeArg>,
    /// Only show which snapshots would be forgotten.
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Take back an earlier `forget`, so that the retention rules apply again.
    #[arg(long, conflicts_with = "dry_run")]
    undo: bool,
}

pub fn run(daemon: &Daemon, args: &Args, json: bool) -> Result<(), Error> {
    let request = |mode: ForgetMode| -> Result<Vec<Forgotten>, Error> {
        let one =
            |target| daemon.request(Verb::BackupForget, json!({"target": target, "mode": mode}));
        args.snapshots.iter().map(one).collect()
    };
    // Check every argument before the first snapshot is marked.
    let mut results = request(if args.undo { ForgetMode::Undo } else { ForgetMode::DryRun })?;
    if !args.undo && !args.dry_run {
        results = request(ForgetMode::Mark)?;
    }
    let verb = if args.dry_run { "would be" } else { "is" };
    let line = |Forgotten { snapshot, recoverable_until, .. }: &Forgotten| match recoverable_until {
        Some(until) => format!("{snapshot} {verb} forgotten; --undo recovers it until {until}\n"),
        None => format!("{snapshot} is no longer forgotten\n"),
    };
    let text = match json {
        true => format!("{:#}\n", json!(results)),
        false => results.iter().map(line).collect(),
    };
    print(text.as_bytes())
}

/// Delete a node with all its snapshots, after the grace period.
///
/// The node is paused. Until the grace period ends (one week by default), its snapshots can still
/// be restored, and --undo keeps it. So does a new stream or a hold. A node that never had a backup
/// is removed at once. This command does not support --cluster.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup delete web1
  keepfs backup delete web1 --undo")]
pub struct DeleteArgs {
    /// Name of the backup node.
    #[arg(value_parser = names::node)]
    pub(super) node: NodeArg,
    /// Only show what would be deleted.
    #[arg(short = 'n', long)]
    dry_run: bool,
    /// Take back an earlier `delete`. The node stays paused.
    #[arg(long, conflicts_with = "dry_run")]
    undo: bool,
}

pub fn delete(daemon: &Daemon, args: &DeleteArgs, json: bool) -> Result<(), Error> {
    let mode = match args {
        DeleteArgs { undo: true, .. } => ForgetMode::Undo,
        DeleteArgs { dry_run: true, .. } => ForgetMode::DryRun,
        _ => ForgetMode::Mark,
    };
    let arguments = json!({"target": args.node, "mode": mode});
    let (deleted, _): (Deleted, _) = daemon.request_stream(Verb::BackupDelete, arguments)?;

    let node = escape::line(&deleted.node);
    let verb = if args.dry_run { "would be" } else { "is" };
    let text = match &deleted.recoverable_until {
        _ if json => format!("{:#}\n", json!(deleted)),
        _ if args.undo => {
            let argument = escape::argument(&deleted.node);
            format!("{node} is kept, and paused until `keepfs backup resume {argument}`\n")
        }
        Some(until) => format!(
            "{node} {verb} deleted with {} snapshots; --undo recovers it until {until}\n",
            deleted.snapshots
        ),
        None => format!("{node} has no backups, and {verb} removed\n"),
    };
    print(text.as_bytes())
}
