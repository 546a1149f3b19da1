//! A task of paths: from files of this host to a snapshot in the log.

use super::history::Base;
use super::outcome::{Outcome, shrunk};
use super::progress::Progress;
use crate::backup::Context;
use crate::backup::engine::{ArchivedFiles, Label, Selection};
use crate::backup::files::{FileId, FileKind};
use crate::backup::manifest::{Missed, Run};
use crate::backup::recording::Recording;
use crate::backup::repository::Repository;
use crate::backup::strategy::Strategy;
use crate::error::Error;
use jiff::Timestamp;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What changed while it was read is read again, so often at most.
const PASSES: usize = 3;

/// Stores the strategy's paths as a snapshot of `node`. What could not be read is in the outcome.
pub fn run(
    context: &Arc<Context>,
    node: &str,
    name: &str,
    strategy: &Strategy,
    base: &Base,
    progress: &Progress,
) -> Result<Outcome, Error> {
    let started = Timestamp::now();
    let chosen = base.choose(strategy.kind, started);
    let recording = Recording::begin(context, node, started)?;
    progress.say(format!("reading ({})", chosen.reason));
    // One that is gone is none: then every file is read.
    let is_there = |parent: &FileId| {
        let (repository, kind) = (&recording.repository, FileKind::Snapshot);
        repository.store.has(kind, *parent) || repository.fetch(kind, *parent).is_ok()
    };
    let selection = Selection {
        roots: roots(&strategy.paths),
        named: strategy.paths.iter().map(|path| meant(path)).collect(),
        exclude: strategy.exclude.clone(),
        parent: chosen.parent.filter(is_there),
    };
    let label = Label { host: node.to_owned(), started, form: strategy.form };
    let files = read(context, &recording, &label, selection, progress)
        .inspect_err(|error| recording.take_back(error))?;
    let tally = &progress.tally;
    let warning = shrunk(files.archived.bytes, base.size, "the one before");
    let lossy = |path: &PathBuf| path.to_string_lossy().into_owned();
    let is_empty = |path: &&PathBuf| path.read_dir().is_ok_and(|mut it| it.next().is_none());
    let mut empty: Vec<_> = strategy.paths.iter().filter(is_empty).map(lossy).collect();
    for path in empty.extract_if(.., |path| base.filled.contains(path)) {
        let why = "nothing is left: is its disk mounted? If that is right, touch a file there";
        tally.missed(path.as_ref(), why);
    }
    let missing = tally.missing();
    if tally.entries() == 0 {
        let why = missing.named.first().map(|(path, why)| format!("{}: {why}", path.display()));
        return Err(Error::Backup(why.unwrap_or_else(|| "there is nothing to back up".into())));
    }
    progress.say("copying to the other replicas".into());
    let named =
        missing.named.iter().map(|(path, why)| Missed { path: lossy(path), why: why.clone() });
    let run = Run {
        strategy: name.to_owned(),
        paths: strategy.paths.iter().map(lossy).collect(),
        reason: chosen.reason.clone(),
        parent: chosen.parent,
        entries: tally.entries(),
        read: tally.read(),
        missing: missing.files,
        missed: named.collect(),
        empty,
    };
    let manifest = recording.finish(&files.archived, files.tree, strategy.copies, |it| {
        (it.kind, it.warning, it.reason) = (chosen.kind, warning, run.flaw());
        it.run = Some(run);
    })?;
    let lacking = strategy.copies.unwrap_or_default().saturating_sub(manifest.holders.len());
    Ok(Outcome { name: manifest.name(), manifest, lacking, sequel: None })
}

/// Reads until nothing changes meanwhile, or it is enough.
fn read(
    context: &Context,
    recording: &Recording,
    label: &Label,
    mut selection: Selection,
    progress: &Progress,
) -> Result<ArchivedFiles, Error> {
    let (repository, tally) = (&recording.repository, &progress.tally);
    let mut earlier = Earlier { repository, pass: None };
    for pass in 1.. {
        tally.clear();
        let follower = recording.follower();
        let files = context.engine.archive_files(repository, &selection, label, tally, follower)?;
        recording.check()?;
        if tally.missing().changed == 0 || pass == PASSES {
            return Ok(files);
        }
        earlier.replace(&files)?;
        selection.parent = earlier.pass;
    }
    unreachable!("the last pass returns")
}

/// The snapshot of an earlier pass, there for the next one to compare with.
struct Earlier<'a> {
    repository: &'a Repository,
    pass: Option<FileId>,
}

impl Earlier<'_> {
    fn replace(&mut self, files: &ArchivedFiles) -> Result<(), Error> {
        self.forget();
        let archived = &files.archived;
        self.repository.store.write(FileKind::Snapshot, archived.id, &[&archived.snapshot])?;
        self.pass = Some(archived.id);
        Ok(())
    }

    fn forget(&mut self) {
        if let Some(id) = self.pass.take()
            && let Err(error) = self.repository.store.forget_pending(id)
        {
            log::warn!("backup: {error}; the keeper will try again");
        }
    }
}

impl Drop for Earlier<'_> {
    fn drop(&mut self) {
        self.forget();
    }
}

/// A link to a file stands for that file.
fn meant(path: &Path) -> PathBuf {
    let is_link = path.is_symlink() && path.is_file();
    is_link.then(|| path.canonicalize().ok()).flatten().unwrap_or_else(|| path.to_owned())
}

/// In order, without those below another.
fn roots(paths: &[PathBuf]) -> Vec<PathBuf> {
    let mut sorted: Vec<PathBuf> = paths.iter().map(|path| meant(path)).collect();
    sorted.sort();
    let mut roots: Vec<PathBuf> = Vec::new();
    for path in sorted {
        if !roots.iter().any(|root| path.starts_with(root)) {
            roots.push(path);
        }
    }
    roots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_root_is_below_another() {
        let paths = ["/srv/b", "/etc", "/srv", "/srv-old", "/etc"].map(PathBuf::from);
        assert_eq!(roots(&paths), ["/etc", "/srv", "/srv-old"].map(PathBuf::from));
    }
}
