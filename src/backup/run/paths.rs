//! Backs up a task's paths and records the snapshot in the catalog.
//!
//! Only [`scan`] looks at the files. It runs on the node's host, which may be an observer.

use super::guards::dropped_directories::DroppedDirectories;
use super::guards::expected_mounts::ExpectedMounts;
use super::outcome::{TaskOutcome, WalkFindings};
use super::progress::RunProgress;
use super::sources::Sources;
use super::status::history::Baseline;
use crate::backup::catalog::Catalog;
use crate::backup::engine::{ArchivedFiles, Engine, Label, Selection};
use crate::backup::excludes;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::ingest::commit::{Committer, SnapshotCommit};
use crate::backup::ingest::gate::{Findings, newest_baseline};
use crate::backup::io::mount_points::is_empty;
use crate::backup::io::priority;
use crate::backup::model::manifest::{Manifest, Missed, Note, Run, timestamp};
use crate::backup::model::origin::Scope;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::model::walk_notes::{Extent, Notes};
use crate::backup::repository::Repository;
use crate::backup::restic::write::filter;
use crate::backup::restic::write::remote::BlobReceiver;
use crate::backup::strategy::Strategy;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use crate::util::daemon_directory;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The maximum number of passes over the paths. Another pass is made if files changed while they
/// were read.
const PASSES_MAX: usize = 3;

const ZNODE_ACL_WARNING: &str = "the ACLs of znodes are not stored: exclude the znodes, and \
                                 restore them from a saved tree, such as those of .keepfs-tree";

/// The findings of earlier runs, for comparison in a [`scan`].
#[derive(Clone, Serialize, Deserialize)]
pub struct Earlier {
    disks: ExpectedMounts,
    /// The newest whole snapshot of the same paths.
    last: Option<Manifest>,
}

/// The findings of one pass over a task's paths.
#[derive(Serialize, Deserialize)]
pub struct Scan {
    run: Run,
    roots: Vec<String>,
    bytes: u64,
    /// The number of files that changed while they were read.
    changed: u64,
    notes: Notes,
    disks: ExpectedMounts,
    absent_disk: Option<String>,
    /// The size of each of the strategy's paths.
    found: Vec<Extent>,
    warnings: Vec<String>,
    scope: Option<Scope>,
    /// The paths that the excludes have emptied, probably by mistake.
    #[serde(default)]
    emptied: Vec<String>,
}

/// A function that makes an observer run [`scan`], and passes its blobs to the receiver.
pub type RemoteScan<'a> = &'a (dyn Fn(&Earlier, &mut BlobReceiver) -> Result<Scan, Error> + Sync);

/// Backs up paths.
pub struct PathBackup {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub committer: Arc<Committer>,
    /// The cluster's key file, which is never backed up.
    pub key_file: PathBuf,
}

impl PathBackup {
    /// Stores the task's paths as a snapshot of `node`. Unreadable files are listed in the manifest
    /// and do not cause an error. The paths are on `host`, which `remote` reads if it is another.
    pub fn run(
        &self,
        node: &str,
        task: &Task,
        host: &str,
        base: &Baseline,
        progress: &RunProgress,
        remote: Option<RemoteScan<'_>>,
    ) -> Result<TaskOutcome, Error> {
        let (started, strategy, tally) = (Timestamp::now(), &task.strategy, &progress.tally);
        let paths: Vec<String> = strategy.paths.iter().map(|path| lossy(path)).collect();
        // Strategies of the same paths see the same disks, but their excludes give them other
        // sizes.
        let has_paths = |it: &Manifest| it.run.as_ref().is_some_and(|run| run.paths == paths);
        let last_of_paths = newest_baseline(&*self.catalog, node, has_paths)?;
        let last_of_task = newest_baseline(&*self.catalog, node, |it| it.is_made_by(task))?;
        let plan = base.choose(strategy.kind, started);
        let recording = self.committer.begin(node, started)?;
        let binding = tally.cluster().and_then(|cluster| cluster.tree().binding(host));
        progress.set_activity(format!("reading ({})", plan.reason));
        // If the parent snapshot is unavailable, every file is read.
        let is_available = |parent: &FileId| {
            let (repository, kind) = (&recording.repository, FileKind::Snapshot);
            repository.store.has(kind, *parent) || repository.fetch(kind, *parent).is_ok()
        };
        let earlier = Earlier { disks: base.disks.clone(), last: last_of_paths };
        tally.set_key_file(Some(self.key_file.clone()));
        let label = Label { host: node.to_owned(), started, form: strategy.form };
        let pass = |parent| match remote {
            Some(remote) => receive(&recording, &label, parent, |it| remote(&earlier, it)),
            None => scan(task, &earlier, tally, |selection| {
                let selection = Selection { parent, ..selection.clone() };
                let (repository, follower) = (&recording.repository, recording.observer());
                self.engine.archive_files(repository, &selection, &label, tally, follower)
            }),
        };
        let parent = plan.parent.filter(is_available);
        let (files, scan) = priority::in_background(|| archive(&recording, parent, pass))
            .inspect_err(|error| recording.roll_back(error))?;
        progress.finish_reading();

        let (dropped, unsaved) =
            self.hold_for_dropped(&recording, &scan, base, last_of_task.as_ref())?;
        let Scan { mut run, notes, disks, absent_disk, found, mut warnings, .. } = scan;
        // The name and the paths select the series, so an observer's claims do not count.
        (run.strategy, run.paths) = (task.name.clone(), paths.clone());
        (run.reason, run.parent, run.read) = (plan.reason, plan.parent, tally.read());
        let mut extents = base.extents.get(&task.name).cloned().unwrap_or_default();
        disks.absent().chain(&disks.removed).for_each(|it| extents.forget_above(Path::new(it)));

        let why = absent_disk.unwrap_or_default();
        let mut losses =
            Vec::from_iter(disks.absent().map(|it| Missed { path: it.clone(), why: why.clone() }));
        losses.extend(extents.update(&paths, &found, last_of_task.as_ref()));
        warnings.extend(self.hold_for_removed(&disks, last_of_task.as_ref())?);
        warnings.extend(unsaved);

        let manifest = recording.finish(&files.archived, files.tree, strategy.copies, |it| {
            it.kind = plan.kind;
            it.writer = host.to_owned();
            it.certificate = binding.map(|binding| binding.key);
            it.run = Some(run);
            Findings { losses, warnings, ..Findings::default() }
        })?;
        let missing_copies =
            strategy.copies.unwrap_or_default().saturating_sub(manifest.holders.len());
        let findings = Some(WalkFindings { notes, disks, extents, dropped });
        let name = manifest.name();
        Ok(TaskOutcome { name, manifest, missing_copies, post_error: None, findings })
    }

    /// Holds the `last` snapshot if a disk has been removed since, and returns a warning then.
    fn hold_for_removed(
        &self,
        disks: &ExpectedMounts,
        last: Option<&Manifest>,
    ) -> Result<Option<String>, Error> {
        let Some((mount, last)) = disks.removed.first().zip(last) else { return Ok(None) };
        let name = last.name();

        self.hold(last)?;
        Ok(Some(format!("the mount point {mount} is gone, so {name} is held until you release it")))
    }

    /// Holds the `last` snapshot if it has the files of a directory that `scan` has left out,
    /// unless one is held for it already. Returns all such directories, and the warnings.
    fn hold_for_dropped(
        &self,
        recording: &SnapshotCommit,
        scan: &Scan,
        base: &Baseline,
        last: Option<&Manifest>,
    ) -> Result<(DroppedDirectories, Vec<String>), Error> {
        let mut dropped = base.dropped.clone();
        let Some((scope, last)) = scan.scope.as_ref().zip(last) else {
            return Ok((dropped, Vec::new()));
        };

        let emptied = Vec::from_iter(scan.emptied.iter().map(PathBuf::from));
        let unsaved = Vec::from_iter(scope.other_filesystems.iter().chain(&emptied));
        dropped.retain(|name| {
            let json = self.catalog.manifest(&last.host, name);
            json.and_then(|json| Manifest::from_json(&json)).is_ok_and(|it| it.held.is_some())
        });
        if dropped.add(&unsaved, last, &*self.engine, &recording.repository) {
            self.hold(last)?;
        }

        let warnings = dropped.warnings(&unsaved, scope);
        Ok((dropped, warnings))
    }

    fn hold(&self, snapshot: &Manifest) -> Result<(), Error> {
        let note = Note { at: timestamp(self.catalog.now()?), by: self.committer.peers.me().name };
        let hold = |manifest: &mut Manifest| {
            manifest.held.get_or_insert_with(|| note.clone());
            manifest.going = None;
        };

        self.catalog.amend(&snapshot.host, &snapshot.name(), &hold).map(drop)
    }
}

/// Repeats `pass`, which takes the parent snapshot, until no file changes during one or
/// `PASSES_MAX` is reached.
fn archive(
    recording: &SnapshotCommit,
    parent: Option<FileId>,
    pass: impl Fn(Option<FileId>) -> Result<(ArchivedFiles, Scan), Error>,
) -> Result<(ArchivedFiles, Scan), Error> {
    let mut previous = PreviousPass { repository: &recording.repository, snapshot: None };
    for number in 1.. {
        let (files, scan) = pass(previous.snapshot.or(parent))?;
        recording.check()?;
        if scan.changed == 0 || number == PASSES_MAX {
            return Ok((files, scan));
        }
        previous.replace(&files)?;
    }
    unreachable!("the last pass returns")
}

/// Stores the blobs of one pass on an observer.
fn receive(
    recording: &SnapshotCommit,
    label: &Label,
    parent: Option<FileId>,
    remote: impl FnOnce(&mut BlobReceiver) -> Result<Scan, Error>,
) -> Result<(ArchivedFiles, Scan), Error> {
    let mut receiver =
        BlobReceiver::new(&recording.repository, label, parent, recording.observer())?;
    let scan = remote(&mut receiver)?;
    let roots: Vec<_> = scan.roots.iter().map(PathBuf::from).collect();
    Ok((receiver.finish(&roots, scan.bytes, scan.scope.as_ref())?, scan))
}

/// Makes one pass over the task's paths on this host. `store` walks and stores the files.
pub fn scan<T>(
    task: &Task,
    earlier: &Earlier,
    tally: &ProgressTracker,
    store: impl FnOnce(&Selection) -> Result<T, Error>,
) -> Result<(T, Scan), Error> {
    let sources = Sources::resolve(&task.strategy)?;
    let strategy = &sources.apply_to(&task.strategy);
    tally.clear();
    tally.set_walk_rules(sources.rules.clone());
    let selection = selection(strategy);
    let mut disks = earlier.disks.before_walk(&selection, &sources.rules, earlier.last.as_ref());
    let stored = store(&selection)?;
    let mut notes = tally.notes().clone();
    sources.add_matches_to(&mut notes);
    disks.after_walk(&selection, &notes, Extent { entries: tally.entries(), bytes: tally.size() });
    let mut extents = selection.named.iter().map(|it| notes.extents.get(it));
    let found = sources
        .matches
        .iter()
        .map(|matches| extents.by_ref().take(matches.len()).flatten().copied().sum::<Extent>());
    let mut warnings = excludes::warnings(&strategy.exclude, &notes);
    warnings.extend(strategy.paths.iter().filter_map(|path| without_contents(path)));
    warnings.extend(task.strategy.paths.iter().filter_map(|path| of_daemon(path)));
    let emptied = Vec::from_iter(sources.matches.iter().flat_map(|it| emptied(it, &notes)));
    warnings.extend(emptied_warning(&emptied));
    warnings.extend(sources.warnings);
    warnings.extend(notes.has_znode_acls.then(|| ZNODE_ACL_WARNING.to_owned()));
    let scan = Scan {
        run: describe(task, &selection, tally)?,
        roots: selection.roots.iter().map(|root| lossy(root)).collect(),
        bytes: tally.size(),
        changed: tally.missing().changed,
        found: found.collect(),
        absent_disk: disks.problem(),
        scope: filter::scope(&selection, tally),
        notes,
        disks,
        warnings,
        emptied,
    };
    Ok((stored, scan))
}

/// Returns those `matches` of one `path` that the excludes have emptied. It is normal for one among
/// several to have only files that are excluded by their names.
fn emptied(matches: &[PathBuf], notes: &Notes) -> Vec<String> {
    let are_all_emptied = matches.iter().all(|path| notes.is_emptied(path));

    matches
        .iter()
        .filter(|path| are_all_emptied || notes.is_barred(path))
        .map(|it| lossy(it))
        .collect()
}

fn emptied_warning(paths: &[String]) -> Option<String> {
    let (first, others) = paths.split_first()?;
    let more = match others.len() {
        0 => String::new(),
        more => format!(" (and {more} more)"),
    };

    Some(format!("the excludes leave out everything in {first}{more}"))
}

/// Returns the files that a strategy selects, without a parent snapshot.
pub fn selection(strategy: &Strategy) -> Selection {
    Selection {
        roots: roots(&strategy.paths),
        named: strategy.paths.iter().map(|path| resolve_file_link(path)).collect(),
        exclude: strategy.exclude.clone(),
        parent: None,
    }
}

/// Describes a finished walk for its manifest, without the plan. Fails if it found nothing.
fn describe(task: &Task, selection: &Selection, tally: &ProgressTracker) -> Result<Run, Error> {
    // Entries may vanish during a run, but the paths that the strategy names may not.
    let reported = tally.missing().named;
    for path in selection.named.iter().filter(|path| reported.iter().all(|(it, _)| it != *path)) {
        path.metadata().err().into_iter().for_each(|error| tally.missed(path, error));
    }
    let missing = tally.missing();
    if tally.entries() == 0 {
        let why = missing.named.first().map(|(path, why)| format!("{}: {why}", path.display()));
        return Err(Error::Backup(why.unwrap_or_else(|| "there is nothing to back up".into())));
    }
    let missed = missing.named.into_iter().map(|(path, why)| Missed { path: lossy(&path), why });
    let paths = task.strategy.paths.iter();
    Ok(Run {
        strategy: task.name.clone(),
        paths: paths.clone().map(|path| lossy(path)).collect(),
        reason: String::new(),
        parent: None,
        entries: tally.entries(),
        read: tally.read(),
        missing: missing.files,
        missed: missed.collect(),
        empty: paths.filter(|path| is_empty(path)).map(|path| lossy(path)).collect(),
    })
}

/// Returns a warning if `path` leads to something whose contents cannot be backed up.
fn without_contents(path: &Path) -> Option<String> {
    let kind = path.metadata().ok()?.file_type();
    let why = "is a pipe, socket or character device: only its name is stored; use `command`";
    (kind.is_fifo() || kind.is_socket() || kind.is_char_device())
        .then(|| format!("{} {why}", path.display()))
}

/// Returns a warning if `path` leads to a directory that a daemon has marked.
fn of_daemon(path: &Path) -> Option<String> {
    let why = "is a keepfs daemon's directory, whose own files are never saved: name the others";
    daemon_directory::is_marked(path).then(|| format!("{} {why}", path.display()))
}

fn lossy(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// The temporary snapshot of the previous pass, which is the parent of the next. It is deleted on
/// drop.
struct PreviousPass<'a> {
    repository: &'a Repository,
    snapshot: Option<FileId>,
}

impl PreviousPass<'_> {
    fn replace(&mut self, files: &ArchivedFiles) -> Result<(), Error> {
        self.discard();
        let archived = &files.archived;
        self.repository.store.write(FileKind::Snapshot, archived.id, &[&archived.snapshot])?;
        self.snapshot = Some(archived.id);
        Ok(())
    }

    fn discard(&mut self) {
        if let Some(id) = self.snapshot.take()
            && let Err(error) = self.repository.store.forget_pending(id)
        {
            log::warn!("backup: {error}; the reconciler will retry");
        }
    }
}

impl Drop for PreviousPass<'_> {
    fn drop(&mut self) {
        self.discard();
    }
}

/// Resolves `path` if it is a symlink to a regular file, and otherwise returns it unchanged.
fn resolve_file_link(path: &Path) -> PathBuf {
    let is_link = path.is_symlink() && path.is_file();
    is_link.then(|| path.canonicalize().ok()).flatten().unwrap_or_else(|| path.to_owned())
}

/// Returns the sorted paths, without duplicates and without those inside another. A link to a
/// file stands for both.
fn roots(paths: &[PathBuf]) -> Vec<PathBuf> {
    let mut sorted: Vec<PathBuf> = paths.iter().map(|path| resolve_file_link(path)).collect();
    sorted.extend_from_slice(paths);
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
