//! `keepfs backup`: manages backups through the admin socket, without a mount.
//!
//! Most subcommand functions return `Ok(false)` when the request succeeded but found a problem. The
//! process then exits with 1.

// The doc comments here are `--help` text, in which `[:PATH]` is not a link.
#![allow(rustdoc::broken_intra_doc_links)]

mod check;
mod compare;
mod forget;
mod free;
mod keys;
mod names;
mod rebuild;
mod report;
mod restore;
mod schedule;
mod store;
mod store_script;
mod this_host;
mod times;

pub(super) use restore::progress_bar;

use super::access::TargetArgs;
use crate::admin::{Daemon, JobResult, Verb};
use crate::backup::model::stored_text::report_fields;
use crate::error::Error;
use names::NodeArg;
use serde_json::json;
use std::process::ExitCode;

/// Manage backups and restore files.
///
/// Each subcommand contacts a daemon on this host. All but `store` must be run as root or as the
/// daemon's user.
/// On an observer, or with --cluster, it contacts a remote replica; `forget`, `delete`, `free`,
/// `pause`, `resume`, `rebuild-catalog` and `key` do not support that. `schedule` and `store` need
/// a mount.
///
/// NODE is a name, such as `web1` or `web1/`, or a path that also selects its mount, such as
/// `/keep/backup/node/web1`.
///
/// Exit codes: 0 success; 1 an error or a problem with the backups, such as a failed run, an
/// incomplete restore, or a node whose last backup failed.
#[derive(clap::Args)]
#[command(mut_args = |it| match it.get_id().as_str() {
    "cluster" | "state" | "host_name" => it.global(true),
    _ => it,
})]
#[command(after_help = "\
Examples:
  keepfs backup schedule /etc                    back up /etc of this host every night
  keepfs backup store db1 -- pg_dump app         back up a dump
  keepfs backup status                           show the backup status of all nodes
  keepfs backup list web1                        list the snapshots of web1
  keepfs backup ls web1:/etc                     list /etc in the newest snapshot
  keepfs backup restore web1:/srv/app /srv/back  restore a directory
  keepfs backup restore db1 - | psql             restore a dump to standard output
  keepfs backup run web1                         back up web1 now
  keepfs backup verify web1                      check that the newest snapshot is readable")]
pub struct Args {
    #[command(subcommand)]
    verb: BackupCommand,
    #[command(flatten)]
    site: TargetArgs,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum BackupCommand {
    /// Show each node's last successful backup, its age, the next run, and any problems.
    ///
    /// STORED is the space that the node takes on one replica, and IN GRACE is the part of it that
    /// `keepfs backup free` would free.
    ///
    /// Exits with 1 if a node has failed, has an alarm or has no backup yet, or if there is no
    /// quorum.
    Status {
        /// Name of the backup node [default: all nodes].
        #[arg(value_parser = names::node)]
        node: Option<NodeArg>,
        /// Do not fail for a node or task that only waits for its first backup.
        #[arg(long)]
        allow_waiting: bool,
        /// Show every task, as the node's file `status` does.
        #[arg(short, long)]
        verbose: bool,
    },
    /// List snapshots, oldest first.
    #[command(alias = "snapshots")]
    List {
        /// Name of the backup node [default: all nodes].
        #[arg(value_parser = names::node)]
        node: Option<NodeArg>,
    },
    /// List the files in a snapshot.
    ///
    /// With --json, prints one object per line for each entry.
    Ls {
        /// NODE[@SNAPSHOT][:PATH], as for `keepfs backup restore`.
        #[arg(value_parser = names::target)]
        target: NodeArg,
        /// List subdirectories recursively.
        #[arg(short, long, short_alias = 'R')]
        recursive: bool,
    },
    Diff(compare::DiffArgs),
    Find(compare::FindArgs),
    Restore(restore::Args),
    Schedule(schedule::Args),
    Store(store::Args),
    /// Run a node's backups now and wait for them to finish.
    ///
    /// The backups run on the node's host. Ctrl-C stops waiting but does not cancel the run.
    Run {
        /// Name of the backup node.
        #[arg(value_parser = names::node)]
        node: NodeArg,
        /// One of the node's strategies; otherwise `full`, `increment` or `auto` to run all of them
        /// in that mode; or `cancel` to stop the current run. By default, all of them run.
        what: Option<String>,
        /// Run them although the node belongs to another host that has the name of this one.
        #[arg(long)]
        allow_other_host: bool,
    },
    /// Stop starting a node's scheduled backups, prunes and restore tests.
    ///
    /// A run in progress continues, and requests and streams still work. Alarms stay on, so a pause
    /// that lasts too long is reported.
    Pause {
        /// Name of the backup node.
        #[arg(value_parser = names::node)]
        node: NodeArg,
    },
    /// Resume a paused node. A single run makes up for those that were missed.
    Resume {
        /// Name of the backup node.
        #[arg(value_parser = names::node)]
        node: NodeArg,
    },
    Forget(forget::Args),
    Delete(forget::DeleteArgs),
    /// Delete the snapshots that no retention rule keeps.
    ///
    /// Each strategy has a retention rule, such as keep = "daily 7, weekly 4". Pruning happens
    /// automatically after each run; this command prunes immediately. A pruned snapshot can be
    /// recovered with `keepfs backup hold` during the grace period (one week by default).
    Prune {
        /// Name of the backup node.
        #[arg(value_parser = names::node)]
        node: NodeArg,
        /// Only show which snapshots would be deleted and how much space that would free.
        #[arg(short = 'n', long)]
        dry_run: bool,
    },
    Free(free::Args),
    /// Protect a snapshot from pruning, regardless of retention rules.
    ///
    /// A time or `latest` holds all snapshots that a restore of it reads.
    #[command(after_help = "\
Examples:
  keepfs backup hold web1@2026-12-24             hold the last snapshot of that day
  keepfs backup hold web1@1a2b3c4d --release     allow it to be pruned again")]
    Hold {
        /// NODE@SNAPSHOT, where SNAPSHOT is a name, an id, a time, or `latest`.
        #[arg(value_parser = names::target)]
        snapshot: NodeArg,
        /// Remove the hold, so that the retention rules apply again.
        #[arg(long)]
        release: bool,
    },
    /// Read a whole snapshot and check that its data is intact.
    ///
    /// Only the result is recorded, and `keepfs backup list` shows it. A snapshot that cannot be
    /// read completely is marked `bad`, and the exit code is 1. Data that is damaged on this
    /// replica is fetched from another one. Ctrl-C cancels the verification.
    Verify {
        /// NODE[@SNAPSHOT][:PATH], as for `keepfs backup restore`.
        #[arg(value_parser = names::target)]
        target: NodeArg,
    },
    /// Run a restore test on a node's newest snapshot.
    ///
    /// The node's host reads the whole snapshot and passes a stream backup to the strategy's
    /// `check` command. The strategy's `drill` setting runs the same test on a schedule.
    #[command(visible_alias = "restore-test")]
    Drill {
        /// Name of the backup node.
        #[arg(value_parser = names::node)]
        node: NodeArg,
    },
    /// Show which replicas store each node's backups, and when they were last verified.
    ///
    /// Exits with 1 if a node has no complete snapshot, a replica lacks part of the newest one, or
    /// there is no quorum.
    #[command(visible_alias = "replication")]
    Matrix,
    /// Show errors in strategies, the next runs, and what each exclude matches.
    ///
    /// Exits with 1 if a strategy has an error or a setting without an effect, or a text for one
    /// was refused and the file has not been written since. Paths are searched only on the node's
    /// own host, for up to 10 seconds for each line; other hosts show the matches of the last run.
    /// With --json the errors are an array; with --json and NODE, an object has `faults` and
    /// `tasks`.
    Check {
        /// Check only this node, and the strategies that it names [default: all nodes].
        #[arg(value_parser = names::node)]
        node: Option<NodeArg>,
    },
    /// Accept that a source has shrunk, is not mounted, or is no longer backed up.
    ///
    /// Its snapshot becomes complete: restores use it by default, `keep` counts it, and later runs
    /// are compared with it.
    ///
    /// After an upgrade from 0.1.9, it also confirms that the scripts of NODE do not count on an
    /// empty `backup` directory. That ends the node's warning, and lets its older snapshots expire.
    Accept {
        /// NODE@SNAPSHOT, or NODE for the newest snapshot of each line of the node's strategy.
        #[arg(value_parser = names::target)]
        target: NodeArg,
    },
    RebuildCatalog(rebuild::Args),
    /// Show and change the passwords, recovery keys and logins of a node.
    #[command(subcommand)]
    Key(keys::KeyCommand),
}

impl BackupCommand {
    /// Returns the arguments that name a node.
    fn nodes(&self) -> Vec<&NodeArg> {
        match self {
            Self::Status { node, .. } | Self::List { node } | Self::Check { node } => {
                Vec::from_iter(node)
            }
            Self::Run { node, .. }
            | Self::Pause { node }
            | Self::Resume { node }
            | Self::Prune { node, .. }
            | Self::Drill { node } => vec![node],
            Self::Ls { target, .. }
            | Self::Verify { target }
            | Self::Accept { target }
            | Self::Hold { snapshot: target, .. } => vec![target],
            Self::Diff(args) => [&args.old].into_iter().chain(&args.new).collect(),
            Self::Find(args) => vec![&args.target],
            Self::Forget(args) => Vec::from_iter(&args.snapshots),
            Self::Delete(args) => vec![&args.node],
            Self::Free(args) => vec![&args.node],
            Self::Restore(args) => vec![&args.target],
            Self::Store(args) => vec![&args.node],
            Self::Key(command) => vec![command.node()],
            Self::Schedule(_) | Self::RebuildCatalog(_) | Self::Matrix => Vec::new(),
        }
    }
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    // Another cluster on this host may have a node of the same name.
    let mut site = args.site.clone();
    for node in args.verb.nodes() {
        if let Some(mount) = node.mount()? {
            site.select_mount(mount)?;
        }
    }

    if let BackupCommand::Store(what) = &args.verb {
        return store::run(&site, what, args.json);
    }
    times::show(&args.verb);

    let daemon = site.tree_unless_at().daemon()?;
    run_subcommand(args, daemon.clone()).map_err(|error| daemon.refusal_or(error))
}

fn run_subcommand(args: &Args, daemon: Daemon) -> Result<ExitCode, Error> {
    let success = match &args.verb {
        BackupCommand::Status { node, allow_waiting, verbose } => {
            let is_healthy =
                report::status(&daemon, node.as_deref(), args.json, *allow_waiting, *verbose)?;
            report::check_quorum(&daemon)? && is_healthy
        }
        BackupCommand::List { node } => report::list(&daemon, node.as_deref(), args.json)?,
        BackupCommand::Ls { target, recursive } => {
            report::ls(&daemon, target, *recursive, args.json)?
        }
        BackupCommand::Diff(what) => compare::diff(&daemon, what, args.json)?,
        BackupCommand::Find(what) => compare::find(&daemon, what, args.json)?,
        BackupCommand::Forget(what) => forget::run(&daemon, what, args.json).map(|()| true)?,
        BackupCommand::Delete(what) => forget::delete(&daemon, what, args.json).map(|()| true)?,
        BackupCommand::Free(what) => free::run(&daemon, what, args.json)?,
        BackupCommand::Pause { node } => set_paused(&daemon, node, true, args.json)?,
        BackupCommand::Resume { node } => set_paused(&daemon, node, false, args.json)?,
        BackupCommand::Restore(what) => return restore::run(&daemon, what, args.json),
        BackupCommand::Schedule(what) => schedule::run(&daemon, &args.site, what, args.json)?,
        BackupCommand::Store(_) => unreachable!("it needs no daemon"),
        BackupCommand::Run { node, what, allow_other_host } => {
            if !allow_other_host {
                this_host::check_runs_here(&daemon, node)?;
            }
            run_job(&daemon, Verb::BackupRun, node, what.as_deref(), args.json)?
        }
        BackupCommand::Prune { node, dry_run } => {
            let mode = if *dry_run { "plan" } else { "yes" };
            run_job(&daemon, Verb::BackupPrune, node, Some(mode), args.json)?
        }
        BackupCommand::Hold { snapshot, release } => hold(&daemon, snapshot, *release, args.json)?,
        BackupCommand::Drill { node } => {
            run_job(&daemon, Verb::BackupDrill, node, Some("yes"), args.json)?
        }
        BackupCommand::Verify { target } => report::verify(&daemon, target, args.json)?,
        BackupCommand::RebuildCatalog(how) => rebuild::run(&daemon, how, args.json)?,
        BackupCommand::Check { node } => check::run(&daemon, node.as_deref(), args.json)?,
        BackupCommand::Accept { target } => accept(&daemon, target, args.json)?,
        BackupCommand::Matrix => {
            let is_complete = report::matrix(&daemon, args.json)?;
            report::check_quorum(&daemon)? && is_complete
        }
        BackupCommand::Key(what) => keys::run(&daemon, what, args.json).map(|()| true)?,
    };
    Ok(if success { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Accepts the snapshots that `target` selects, and prints their names.
fn accept(daemon: &Daemon, target: &str, json: bool) -> Result<bool, Error> {
    let (names, _): (Vec<String>, _) =
        daemon.request_stream(Verb::BackupAccept, json!({ "target": target }))?;
    let text = match json {
        true => format!("{:#}\n", json!({ "accepted": names })),
        false => names.iter().map(|name| format!("{name} is accepted\n")).collect(),
    };
    super::print(text.as_bytes())?;
    Ok(true)
}

/// Pauses or resumes a node, and prints its state.
fn set_paused(daemon: &Daemon, node: &str, paused: bool, json: bool) -> Result<bool, Error> {
    let changed: bool =
        daemon.request(Verb::BackupPause, json!({"host": node, "paused": paused}))?;
    let text = match (paused, changed) {
        _ if json => format!("{:#}\n", json!({"node": node, "paused": paused, "changed": changed})),
        (true, _) => format!("{node} is paused\n"),
        (false, true) => format!("{node} is resumed\n"),
        (false, false) => format!("{node} was not paused\n"),
    };
    super::print(text.as_bytes())?;
    Ok(true)
}

/// Places or releases a hold on `selector`, which has the form `NODE@SNAPSHOT`.
fn hold(daemon: &Daemon, selector: &str, release: bool, json: bool) -> Result<bool, Error> {
    // Unix seconds start with an `@` of their own.
    let is_seconds = |at: &usize| selector[at + 2..].bytes().all(|byte| byte.is_ascii_digit());
    let Some(at) = selector.rfind("@@").filter(is_seconds).or(selector.rfind('@')) else {
        return Err(Error::Other(format!("no snapshot given: use {selector}@SNAPSHOT")));
    };
    let node = &selector[..at];
    let snapshot = &selector[at + 1..];
    let request = format!("{}{snapshot}", if release { "release " } else { "" });
    let arguments = json!({"host": node, "what": request});
    let (name, _): (String, _) = daemon.request_stream(Verb::BackupHold, arguments)?;
    let text = match json {
        true => format!("{:#}\n", json!({"node": node, "snapshot": name, "held": !release})),
        false if release => format!("{name} is no longer held\n"),
        false => format!("{name} is held\n"),
    };
    super::print(text.as_bytes())?;
    Ok(true)
}

/// Requests a run, prune or restore test, waits without a timeout, and prints the report. Returns
/// whether the job succeeded.
fn run_job(
    daemon: &Daemon,
    verb: Verb,
    node: &str,
    argument: Option<&str>,
    json: bool,
) -> Result<bool, Error> {
    let arguments = match argument {
        Some(what) => json!({"host": node, "what": what}),
        None => json!({"host": node, "what": "auto", "all_tasks": true}),
    };

    let (result, _): (JobResult, _) =
        report::with_progress(daemon, node, || daemon.request_stream(verb, arguments))?;
    if let Some(why) = result.refusal {
        return Err(Error::Other(why));
    }

    let text = match json {
        true => format!("{:#}\n", report_fields(&result.text)),
        false => result.text,
    };
    super::print(text.as_bytes())?;
    Ok(result.errno == 0)
}
