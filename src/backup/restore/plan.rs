//! Assembles the tree that a restore returns: the files of all series of a node, and its dumps.

use super::details::{Details, Wanted};
use super::dumps::Dump;
use super::merged::{Layer, MergedReader};
use super::overlay::Overlay;
use super::search::{Partial, Search, Skipped, Source, search};
use super::target::Target;
use super::{Holes, OpenedTarget, TargetOpener, gaps};
use crate::backup::engine::SnapshotReader;
use crate::backup::file_id::FileId;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::Manifest;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The maximum number of skipped snapshots that are listed by name. The rest are counted.
const SKIPPED_MAX: usize = 20;

/// The form of result that the caller accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Output {
    /// A file or a directory tree.
    Tree,
    /// A single file, such as standard output.
    File,
}

/// The snapshots that a restore reads, and those that it does not.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Provenance {
    /// The snapshots that are read, newest first.
    pub used: Vec<UsedSnapshot>,
    pub skipped: Vec<Skipped>,
    /// How many more were skipped than `skipped` names.
    pub more_skipped: usize,
    /// `None` unless they were wanted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub details: Option<Details>,
}

/// A snapshot that a restore reads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UsedSnapshot {
    pub snapshot: String,
    /// The series: the task that made it.
    pub series: String,
    /// A dump's file name, if it is restored into a directory with other things.
    pub file: Option<String>,
    pub bytes: u64,
}

impl UsedSnapshot {
    fn of(source: &Source) -> UsedSnapshot {
        UsedSnapshot {
            snapshot: source.name.clone(),
            series: source.manifest.series(),
            file: None,
            bytes: source.manifest.bytes,
        }
    }
}

impl Provenance {
    /// Returns false if a snapshot that should have been used cannot be read.
    pub fn is_complete(&self) -> bool {
        !self.skipped.iter().any(|skipped| skipped.unreadable)
    }

    /// Returns why a restore fails if it leaves out files of its night.
    pub fn omission(&self) -> Option<&'static str> {
        self.skipped.iter().any(Skipped::has_omitted_files).then_some(
            "the restore lacks files that were stored in the same night: to get them, restore each \
             skipped snapshot by its name, as NODE@SNAPSHOT",
        )
    }

    /// Drops the reports on the gaps that the result does not include. If there may be more gaps
    /// than it names, all stay.
    pub fn retain_gaps(&mut self, is_included: impl Fn(&Path) -> bool) {
        if self.more_skipped == 0 || self.skipped.iter().any(|it| !it.unreadable) {
            self.skipped.retain(|it| it.gap.as_ref().is_none_or(|gap| is_included(Path::new(gap))));
        }
    }

    /// Returns one sentence for each skipped snapshot.
    pub fn skipped_lines(&self) -> Vec<String> {
        let named = self.skipped.iter().filter(|it| !it.is_remark).map(|it| {
            let part = if it.gap.is_some() { "one entry of " } else { "" };
            format!("{part}{}: {}", it.snapshot, it.why)
        });
        let more = format!("{} more snapshots; see `keepfs backup list`", self.more_skipped);
        let lines = named.chain((self.more_skipped > 0).then_some(more));
        lines.map(|line| line.replace(char::is_control, "?")).collect()
    }

    /// Returns one sentence for each remark on the files of the snapshots that are used.
    pub fn remark_lines(&self) -> impl Iterator<Item = String> {
        let remarks = self.skipped.iter().filter(|it| it.is_remark);
        remarks.map(|it| format!("in {}, {}", it.snapshot, it.why).replace(char::is_control, "?"))
    }

    /// Returns what a command says about the skipped snapshots, and the remarks.
    pub fn messages(&self) -> impl Iterator<Item = String> {
        let skipped = self.skipped_lines().into_iter().map(|line| format!("skipped {line}"));
        skipped.chain(self.remark_lines())
    }

    /// Returns one line for each used snapshot.
    pub fn used_lines(&self) -> Vec<String> {
        let line = |used: &UsedSnapshot| {
            let file = used.file.as_ref().map(|file| format!(" as {file}")).unwrap_or_default();
            format!("{} [{}]{file}", used.snapshot, used.series).replace(char::is_control, "?")
        };
        self.used.iter().map(line).collect()
    }
}

impl TargetOpener {
    /// Opens everything that `target` selects. `tasks` are the node's current tasks.
    pub(crate) fn open_all(
        &self,
        target: &Target,
        output: Output,
        tasks: &[Task],
        wanted: Option<Wanted>,
    ) -> Result<(OpenedTarget, Provenance), Error> {
        let dumps_only = (output == Output::File && target.path.is_none())
            .then(|| search(self, target, Manifest::is_one_file, Partial::Skipped));
        let Search { mut sources, earlier, mut skipped, reader: browsed } = match dumps_only {
            Some(found) if found.is_ok() || target.has_dumps(&*self.catalog) => found?,
            _ => search(self, target, |_| true, Partial::Used)?,
        };
        skip_retired_dumps(target, &mut sources, &mut skipped, tasks);

        let used = sources.iter().map(UsedSnapshot::of).collect();
        let mut provenance = Provenance { used, skipped, ..Provenance::default() };
        let (found, reader): (StoredEntry, Box<dyn SnapshotReader>) = match &mut sources[..] {
            [only] if earlier.is_empty() && !target.is_beside_gaps(&only.manifest) => {
                (only.found.clone(), browsed)
            }
            several => {
                let mut merged = MergedReader::new(browsed);
                for source in several.iter_mut().filter(|it| target.is_beside_gaps(&it.manifest)) {
                    let gaps = gaps::fill(&*self.catalog, target, source, &mut merged)?;
                    provenance.skipped.extend(gaps);
                }
                add_deliveries(several, &earlier, &mut merged, &mut provenance);
                (combine(target, several, &mut merged, &mut provenance)?, Box::new(merged))
            }
        };
        let files = provenance.used.iter().filter_map(|used| used.file.as_deref());
        let files: Vec<_> = files.map(|file| format!("{}:{file}", target.node)).collect();
        if output == Output::File && files.len() > 1 {
            let (node, files) = (&target.node, files.join(", "));
            return Err(Error::Backup(format!(
                "{node} has several dumps: name one ({files}), or restore into a directory"
            )));
        }

        let is_used = |it: &&Source| provenance.used.iter().any(|used| used.snapshot == it.name);
        let used: Vec<_> = sources.iter().chain(&earlier).filter(is_used).collect();
        provenance.details = match wanted {
            Some(Wanted::InPlace) => Some(Details::new(target, &used, &*reader)?),
            Some(Wanted::OwnerNames) => Some(Details::default()),
            None => None,
        };

        provenance.skipped.sort_by_key(|it| (!it.unreadable, !it.has_omitted_files()));
        provenance.more_skipped = provenance.skipped.len().saturating_sub(SKIPPED_MAX);
        provenance.skipped.truncate(SKIPPED_MAX);
        let Source { name, manifest, .. } = sources.swap_remove(0);
        let reader = reader.into();
        let holes = Holes::AsData;
        let has_owner_names = wanted.is_some();
        let opened =
            OpenedTarget { snapshot: name, manifest, found, reader, holes, has_owner_names };
        Ok((opened, provenance))
    }
}

/// Adds the files of the `earlier` deliveries to the one among `sources`.
fn add_deliveries(
    sources: &mut [Source],
    earlier: &[Source],
    merged: &mut MergedReader,
    provenance: &mut Provenance,
) {
    let Some(newest) = sources.iter_mut().find(|it| it.is_delivered_directory()) else { return };
    let Overlay { used, unreadable, .. } = Overlay::apply(merged, newest, earlier);
    provenance.skipped.extend(unreadable);

    for source in earlier.iter().filter(|it| used.contains(&it.name)) {
        provenance.used.push(UsedSnapshot::of(source));
        merged.used.insert(source.name.clone());
    }
}

/// Drops the dumps of commands that were edited or removed, unless the target selects them
/// explicitly or no other dump is left.
fn skip_retired_dumps(
    target: &Target,
    sources: &mut Vec<Source>,
    skipped: &mut Vec<Skipped>,
    tasks: &[Task],
) {
    let mut has_newer_dump = false;
    sources.retain(|Source { name, manifest, .. }| {
        let is_command = manifest.is_one_file() && manifest.strategy.is_some();
        let is_retired = is_command && !tasks.iter().any(|task| manifest.is_made_by(task));
        let is_named = !target.is_latest() && target.names(name);
        if is_retired && has_newer_dump && !is_named {
            let why = format!("[{}] is no longer in the node's strategy", manifest.series());
            skipped.push(Skipped::new(name, why));
            return false;
        }
        has_newer_dump |= manifest.is_one_file();
        true
    });
}

/// Returns the tree of all `sources`. Dumps become files in its top directory.
fn combine(
    target: &Target,
    sources: &[Source],
    merged: &mut MergedReader,
    provenance: &mut Provenance,
) -> Result<StoredEntry, Error> {
    let is_dump = |source: &&Source| target.file_path().is_none() && source.manifest.is_one_file();
    let (dumps, trees): (Vec<_>, Vec<_>) = sources.iter().partition(is_dump);
    let path = target.file_path().unwrap_or(Path::new("/"));
    let roots = trees.iter().map(|source| roots(source, path, merged));
    let roots = roots.collect::<Result<Vec<_>, _>>()?;
    let unsaved = Vec::from_iter(trees.iter().map(|source| unsaved(source, merged)));
    let layers = trees.iter().zip(&roots).zip(&unsaved).map(|((source, roots), unsaved)| Layer {
        snapshot: &source.name,
        roots,
        unsaved,
        found: source.found.clone(),
    });
    let tree = (!trees.is_empty()).then(|| merged.merge(path, layers.collect())).transpose()?;
    for replaced in merged.replaced.drain(..) {
        let why = format!("{} comes from the newer {}", replaced.path.display(), replaced.by);
        provenance.skipped.push(Skipped::new(&replaced.snapshot, why));
    }
    provenance.used.retain(|used| {
        merged.used.contains(&used.snapshot) || dumps.iter().any(|it| it.name == used.snapshot)
    });
    let (top, mut entries) = match tree {
        Some(tree) if dumps.is_empty() => return Ok(tree),
        Some(tree) => (tree.clone(), merged.list(&tree)?),
        None => (StoredEntry::directory(FileId([0; 32])), Vec::new()),
    };
    let names: Vec<_> = dumps.iter().filter_map(|source| Dump::of(&source.manifest)).collect();
    for (source, dump) in dumps.iter().zip(&names) {
        let is_shared = names.iter().filter(|other| other.name() == dump.name()).count() > 1;
        let mut file = if is_shared { dump.slug() } else { dump.name() };
        let is_ambiguous = names.iter().filter(|other| other.is_called(&file)).count() > 1;
        if is_ambiguous || entries.iter().any(|found| found.entry.name == file.as_bytes()) {
            file = dump.unique_name();
        }
        let mut found = source.found.clone();
        found.entry.name = file.clone().into_bytes();
        entries.push(found);
        let used = provenance.used.iter_mut().find(|used| used.snapshot == source.name);
        used.into_iter().for_each(|used| used.file = Some(file.clone()));
    }
    Ok(merged.directory(top, entries))
}

/// Returns the directories that a snapshot has without any of their contents.
fn unsaved(source: &Source, reader: &dyn SnapshotReader) -> Vec<PathBuf> {
    let origin = reader.origin(source.manifest.snapshot).unwrap_or_default();
    let scope = origin.scope.unwrap_or_default();

    let leads_to_named = |path: &PathBuf| scope.named.iter().any(|it| it.starts_with(path));
    let mounts = scope.other_filesystems.iter().filter(|path| !leads_to_named(path));
    mounts.chain(&scope.emptied).cloned().collect()
}

/// Returns the paths that a snapshot backs up, as seen from `path` down.
fn roots(source: &Source, path: &Path, reader: &dyn SnapshotReader) -> Result<Vec<PathBuf>, Error> {
    let Some(run) = &source.manifest.run else {
        // An archive records no paths. Its top directory is not one of the host's.
        if path != Path::new("/") || !source.found.entry.is_directory() {
            return Ok(vec![path.to_owned()]);
        }
        let name =
            |found: StoredEntry| path.join(String::from_utf8_lossy(&found.entry.name).as_ref());
        return Ok(reader.list(&source.found)?.into_iter().map(name).collect());
    };
    Ok(run.paths.iter().map(PathBuf::from).collect())
}
