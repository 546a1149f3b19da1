//! Prints the result of a restore.

use super::Args;
use crate::admin::ReadHeader;
use crate::backup::restore::{Action, Fate, Leftover, Owners, Restored};
use crate::cli::{print, print_error};
use crate::error::Error;
use crate::util::escape;
use bytesize::ByteSize;
use serde::Serialize;
use serde_json::{Value, json};
use std::path::Path;

/// The most leftovers of one kind that the text names. JSON has them all.
const NAMED_MAX: usize = 20;

/// A restore's actions on existing files, and the planned actions of a dry run.
#[derive(Default)]
pub(super) struct Actions {
    replaced: u64,
    kept: u64,
    /// Filled only in a dry run.
    changes: Vec<Change>,
}

#[derive(Serialize)]
struct Change {
    action: Action,
    path: String,
}

impl Actions {
    pub fn add(&mut self, action: Action, path: &Path, is_dry_run: bool) {
        self.replaced += u64::from(action == Action::Replace);
        self.kept += u64::from(action == Action::Keep);
        if is_dry_run && action != Action::Keep {
            self.changes.push(Change { action, path: path.to_string_lossy().into_owned() });
        }
    }
}

pub(super) struct Summary<'a> {
    pub args: &'a Args,
    pub header: &'a ReadHeader,
    pub dest: &'a Path,
    pub restored: Restored,
    pub actions: Actions,
    pub leftovers: Vec<Leftover>,
    pub owners: Owners,
}

impl Summary<'_> {
    /// Returns whether everything that was asked for was done.
    pub fn is_complete(&self) -> bool {
        let has_failed = |leftover: &Leftover| matches!(leftover.fate, Fate::Failed(_));
        let deleted = self.leftovers.iter().filter(|leftover| leftover.fate == Fate::Deleted);
        let deleted = Vec::from_iter(deleted.map(|leftover| Path::new(&leftover.path)));
        let dest = std::path::absolute(self.dest).unwrap_or_default();

        self.restored.missing.is_empty()
            && self.header.provenance.is_complete()
            && self.owners.is_complete()
            && self.header.unmatched.includes_match(&deleted, &dest)
            && !(self.args.delete && self.leftovers.iter().any(has_failed))
    }

    pub fn to_json(&self) -> Value {
        let Summary { args, header, restored, actions, leftovers, .. } = self;
        json!({
            "snapshot": header.snapshot, "state": header.manifest.state,
            "reason": header.manifest.reason, "entries": restored.entries, "bytes": restored.bytes,
            "missing": restored.missing, "used": header.provenance.used,
            "skipped": header.provenance.skipped, "replaced": actions.replaced,
            "kept": actions.kept, "changes": args.dry_run.then_some(&actions.changes),
            "leftovers": leftovers, "owners": Vec::from_iter(self.owners.changed()),
            "unmatched": header.unmatched,
        })
    }

    pub fn print(&self) -> Result<(), Error> {
        let Summary { args, header, restored, actions, .. } = self;
        for Change { action, path } in &actions.changes {
            let verb = if *action == Action::Create { "create " } else { "replace" };
            print(format!("{verb} {}\n", escape::line(path)).as_bytes())?;
        }
        for deleted in self.leftovers.iter().filter(|leftover| leftover.fate == Fate::Deleted) {
            print(format!("delete  {}\n", escape::line(&deleted.path)).as_bytes())?;
        }
        restored.missing.iter().for_each(|it| print_error(format!("{}: {}", it.path, it.why)));

        let verb = if args.dry_run { "would restore" } else { "restored" };
        let amount = format!("{verb} {} entries, {}", restored.entries, ByteSize(restored.bytes));
        let dest = escape::line(self.dest.display());
        let used = header.provenance.used_lines();
        let summary = match used.len() {
            0 | 1 => format!("{amount}, from {} to {dest}\n", header.snapshot),
            count => format!(
                "{amount}, from {count} snapshots to {dest}\n  {}\n",
                used.iter().map(escape::line).collect::<Vec<_>>().join("\n  ")
            ),
        };
        print(summary.as_bytes())?;

        if args.in_place {
            let Actions { replaced, kept, .. } = actions;
            print(format!("existing files: {replaced} replaced, {kept} kept\n").as_bytes())?;
        }
        self.print_leftovers()?;
        self.print_owners();
        restored.problem().into_iter().for_each(print_error);
        Ok(())
    }

    fn print_leftovers(&self) -> Result<(), Error> {
        if self.leftovers.is_empty() {
            return Ok(());
        }

        let mut kept = Vec::new();
        let mut unsaved = Vec::new();
        let mut deleted = 0;
        for Leftover { path, fate } in &self.leftovers {
            match fate {
                Fate::Kept => kept.push(format!("{path} is not in the snapshot, and stays")),
                Fate::Unsaved(why) => unsaved.push(format!("{path} stays: {}", why.describe())),
                Fate::Failed(why) => print_error(format!("cannot search or delete {path}: {why}")),
                Fate::Deleted => deleted += 1,
            }
        }

        for lines in [&kept, &unsaved] {
            lines.iter().take(NAMED_MAX).for_each(print_error);
            if lines.len() > NAMED_MAX {
                print_error(format!("and {} more; --json lists all", lines.len() - NAMED_MAX));
            }
        }
        let stay = self.leftovers.len() - deleted;
        let verb = if self.args.dry_run { "to delete" } else { "deleted" };
        let advice = if kept.is_empty() || self.args.delete { "" } else { "; see --delete" };
        print(format!("not in the snapshot: {deleted} {verb}, {stay} kept{advice}\n").as_bytes())
    }

    fn print_owners(&self) {
        self.owners.changed().for_each(|changed| print_error(changed.to_string()));
        self.owners.acl_warning().into_iter().for_each(print_error);

        if let Some(refusal) = self.owners.check().err().filter(|_| self.args.dry_run) {
            print_error(refusal);
        } else if self.owners.could_map() {
            print_error("--owners-by-name gives files the ids that their owners have here");
        }
        if !self.owners.is_complete() {
            print_error("some owners cannot be mapped by name: create them, and restore again");
        }
    }
}
