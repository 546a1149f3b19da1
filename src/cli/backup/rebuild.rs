//! `keepfs backup rebuild-catalog`: restores the backup catalog from the manifests on disk.

use crate::admin::{Daemon, RebuildHeader, Verb};
use crate::backup::repair::rebuild::succession::Role;
use crate::backup::repair::rebuild::{Action, Step};
use crate::cli::{print, print_error};
use crate::error::Error;
use crate::report::text::table;
use crate::util::escape;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use std::io::BufRead;

/// Rebuild the list of snapshots from the manifests stored with the backup data.
///
/// Use this when the tree is lost but the backups are not. Every replica with a copy also stores
/// the manifests, in DATA/backup/repository. The command queries all replicas and adds the missing
/// snapshots and their nodes to the tree. Strategies and other files come back with the backup of
/// the tree, the node .keepfs-tree.
///
/// Without --yes, it only shows what it would add. It never replaces existing records, and accepts
/// only manifests that this cluster's key has signed.
///
/// After the loss of a whole cluster, `keepfs recover --from` does this and all other steps. Here
/// too, zxids then continue above the lost cluster's, and .keepfs-tree becomes the lost tree's
/// node. Nothing is uploaded into that cluster's repositories in a bucket without --take-over.
///
/// Exits with 1 if a manifest was refused, a replica could not be queried, data is missing, or it
/// is unclear which tree is the lost one.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs backup rebuild-catalog                  show what would be added
  keepfs backup rebuild-catalog --yes
  keepfs backup verify db1                       check that the data is intact")]
pub struct Args {
    /// Apply the changes [default: dry run].
    #[arg(long)]
    yes: bool,
    /// Make this cluster the writer of the repositories in the bucket. The former one stops.
    #[arg(long, requires = "yes")]
    take_over: bool,
    /// Make this cluster a rehearsal: it never writes to the bucket, and starts no backup, prune or
    /// hook by itself.
    #[arg(long, visible_alias = "rehearsal", requires = "yes", conflicts_with = "take_over")]
    rehearse: bool,
}

impl Args {
    fn to_request(&self) -> serde_json::Value {
        match (self.take_over, self.rehearse) {
            (true, _) => json!({"applies": self.yes, "role": Role::Successor}),
            (_, true) => json!({"applies": self.yes, "role": Role::Rehearsal}),
            _ => json!({"acts": self.yes}),
        }
    }
}

/// Runs the rebuild and prints its results. Returns `false` if a manifest was refused or a replica
/// could not be queried.
pub fn run(daemon: &Daemon, args: &Args, json: bool) -> Result<bool, Error> {
    let (header, body): (RebuildHeader, _) =
        daemon.request_stream(Verb::BackupRebuild, args.to_request())?;
    let template = "{bar:30} {pos} of {len} snapshots, {eta} left";
    let style = ProgressStyle::with_template(template).expect("the template is well-formed");
    let bar = ProgressBar::new(header.steps as u64).with_style(style);
    let mut steps: Vec<Step> = Vec::new();
    for line in body.lines() {
        let line = line.map_err(Error::network("read from", "the daemon"))?;
        let parse_error = |error| Error::Other(format!("cannot parse the daemon's reply: {error}"));
        steps.push(serde_json::from_str(&line).map_err(parse_error)?);
        bar.inc(1);
    }
    bar.finish_and_clear();
    if steps.len() < header.steps {
        return Err(Error::Other(format!(
            "the daemon stopped after {} of {} snapshots: run this again",
            steps.len(),
            header.steps
        )));
    }
    header.silent.iter().for_each(|reason| print_error(format!("not queried: {reason}")));
    header.problems.iter().chain(&header.notes).for_each(|line| print_error(escape::message(line)));
    let count = |fate| steps.iter().filter(|step| step.fate == fate).count();
    let success =
        header.silent.is_empty() && header.problems.is_empty() && count(Action::Refused) == 0;
    if json {
        let report = json!({"done": args.yes, "silent": header.silent, "snapshots": steps});
        print(format!("{report:#}\n").as_bytes())?;
        return Ok(success);
    }
    let rows: Vec<_> = steps.iter().filter(|step| step.fate != Action::Known).collect();
    if !rows.is_empty() {
        let text = table(&["NODE", "SNAPSHOT", "", "WHY"], &rows, |step| {
            let fate = match step.fate {
                Action::Refused => "refused",
                _ if args.yes => "added",
                _ => "would be added",
            };
            let reason = step.why.clone().unwrap_or_default();
            vec![step.node.clone(), step.snapshot.clone(), fate.into(), reason]
        });
        print(text.as_bytes())?;
    }
    let (added, known) = (count(Action::Added), count(Action::Known));
    let summary = match (args.yes, added) {
        (_, 0) => format!("nothing to add; {known} are known\n"),
        (true, _) => format!("{added} added; {known} were known\n"),
        (false, _) => format!("{added} would be added, with --yes; {known} are known\n"),
    };
    print(summary.as_bytes())?;
    Ok(success)
}
