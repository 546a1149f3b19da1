//! `keepfs backup free`: ends the grace period of one node.

use super::names::{self, NodeArg};
use super::report;
use crate::admin::{Daemon, JobResult, Verb};
use crate::backup::free::{FreePlan, Freed};
use crate::cli::{print, print_error};
use crate::error::Error;
use crate::util::{escape, terminal};
use bytesize::ByteSize;
use serde_json::json;
use std::collections::BTreeMap;

/// Free a node's pruned data now, without waiting for the grace period.
///
/// It prunes the node, lists the snapshots that are marked for deletion, and asks. It then deletes
/// them on every replica, and the bucket follows. They cannot be recovered. A deleted node goes
/// entirely. Nothing is freed while the node is being backed up or read. Exits with 1 if some data
/// still waits, as on a replica that is down. This command does not support --cluster.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs backup free web1
  keepfs backup free web1 --yes")]
pub struct Args {
    /// Name of the backup node.
    #[arg(value_parser = names::node)]
    pub(super) node: NodeArg,
    /// Do not ask. Without a terminal, this flag is required.
    #[arg(short, long)]
    yes: bool,
    /// Also rewrite the files that have only a little unused data, as for a secret that was backed
    /// up by mistake. This can copy most of the node's data, before the command asks.
    #[arg(long)]
    purge: bool,
}

/// Returns whether the prune has succeeded, and no data waits any more.
pub fn run(daemon: &Daemon, args: &Args, json: bool) -> Result<bool, Error> {
    let node: &str = &args.node;
    let request_plan = || -> Result<FreePlan, Error> {
        Ok(daemon.request_stream(Verb::BackupFreePlan, json!({ "host": node }))?.0)
    };

    let mut plan = request_plan()?;
    if !args.yes && !terminal::can_ask() {
        return Err(Error::Other("this cannot be undone: add --yes, or use a terminal".into()));
    }

    // What waits already must go even if a full disk or a dead host stops the prune.
    let mut has_pruned = true;
    if !plan.is_deleted {
        has_pruned = prune(daemon, node, args.purge)?;
        plan = request_plan()?;
    }
    if !args.yes && !confirm(node, &plan)? {
        return Err(Error::Other("nothing was freed".into()));
    }

    let arguments = json!({"host": node, "confirmed": plan});
    let (replicas, _): (BTreeMap<String, Freed>, _) =
        daemon.request_stream(Verb::BackupFree, arguments)?;
    let text = match json {
        true => format!("{:#}\n", json!({"snapshots": plan.snapshots, "replicas": replicas})),
        false => replicas.iter().map(|(replica, freed)| describe(replica, freed)).collect(),
    };
    print(text.as_bytes())?;
    Ok(has_pruned && replicas.values().all(|it| it.problem.is_none()))
}

/// Returns whether the prune has found all unused data. Otherwise it prints why not.
fn prune(daemon: &Daemon, node: &str, purge: bool) -> Result<bool, Error> {
    let what = if purge { "purge" } else { "yes" };
    let arguments = json!({"host": node, "what": what});
    let request = || daemon.request_stream(Verb::BackupPrune, arguments);
    let (result, _): (JobResult, _) = report::with_progress(daemon, node, request)?;

    let is_complaint =
        |line: &&str| line.starts_with("failed: ") || line.starts_with("deferred = ");
    let complaint = result.refusal.as_deref().or(result.text.lines().find(is_complaint));
    complaint.inspect(|why| print_error(format_args!("the prune is incomplete: {why}")));
    Ok(result.errno == 0 && complaint.is_none())
}

fn confirm(node: &str, plan: &FreePlan) -> Result<bool, Error> {
    plan.snapshots.iter().for_each(|name| print_error(format_args!("goes: {name}")));

    let what = if plan.is_deleted { "the whole node" } else { "the pruned data of" };
    let question = format!(
        "delete {what} {node} for good, with {} snapshots, to free about {} on each replica?",
        plan.snapshots.len(),
        ByteSize(plan.waiting_bytes)
    );
    terminal::confirm(&question).map_err(Error::file("read", "standard input"))
}

fn describe(replica: &str, Freed { freed_bytes, problem }: &Freed) -> String {
    let rest = problem.as_ref().map(|why| format!("; the rest waits: {why}")).unwrap_or_default();
    escape::line(format!("{replica}: freed {}{rest}", ByteSize(*freed_bytes))) + "\n"
}
