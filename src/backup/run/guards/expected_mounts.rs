//! Detects filesystems that held data in an earlier run and are not mounted now.

use crate::backup::engine::Selection;
use crate::backup::excludes::Excludes;
use crate::backup::io::mount_points::{
    is_mount_point, is_mounted_with_data, is_transient, is_volume, mount_point_of,
};
use crate::backup::model::manifest::Manifest;
use crate::backup::model::shrinkage::ENTRIES_MIN;
use crate::backup::model::walk_notes::{Extent, Notes};
use crate::backup::model::walk_rules::WalkRules;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const TINY_BYTES_MAX: u64 = 32 << 10;
/// Removed mounts are a small part of their source up to `1 / SMALL_DIVISOR` of it.
const SMALL_DIVISOR: u64 = 10;

/// The mount points in and above a task's paths, as its last run found them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ExpectedMounts {
    /// Mounted, and not empty.
    mounted: BTreeSet<String>,
    /// Expected and absent, each with the time (RFC 3339) of the first run that lacked it.
    absent: BTreeMap<String, String>,
    /// Those of `mounted` whose filesystem holds next to nothing, like a container's token.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    tiny: BTreeSet<String>,
    /// What a run has last saved from each of them. Releases up to 0.1.7 do not write it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    saved: BTreeMap<String, Extent>,
    /// The small disks that the last run no longer found, nor their mount points.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed: Vec<String>,
}

impl ExpectedMounts {
    /// Returns the state at the start of a run. `last` is the newest whole snapshot of these paths:
    /// if it was made without a disk, an operator has accepted that.
    pub fn before_walk(
        &self,
        selection: &Selection,
        rules: &WalkRules,
        last: Option<&Manifest>,
    ) -> ExpectedMounts {
        let finished = last.and_then(Manifest::finished_at);
        let mut disks = ExpectedMounts { removed: Vec::new(), ..self.clone() };
        disks.mounted.retain(|path| !is_optional(Path::new(path), selection, rules));
        disks.absent.retain(|path, _| !is_optional(Path::new(path), selection, rules));

        disks.absent.retain(|path, since| {
            let is_back = is_mounted_with_data(Path::new(path));
            disks.mounted.extend(is_back.then(|| path.clone()));
            !is_back && finished <= since.parse().ok()
        });
        disks.refresh();
        disks
    }

    /// Adds the mount points that hold the roots and those in which the walk has found files. A
    /// disk that was unmounted during the walk counts as absent. The walk has found `total`.
    pub(crate) fn after_walk(&mut self, selection: &Selection, notes: &Notes, total: Extent) {
        let above = selection.roots.iter().filter_map(|root| mount_point_of(root));
        for path in above.chain(notes.mount_points.iter().cloned()) {
            let is_new = is_volume(&path);
            let text = path.to_str().filter(|it| is_new && !self.absent.contains_key(*it));
            self.mounted.extend(text.map(str::to_owned));
        }
        self.refresh();
        self.mounted
            .retain(|path| !notes.mounts_without_files.iter().any(|it| it == Path::new(path)));

        self.forget_removed(selection, total);
        self.tiny = self.mounted.iter().filter(|path| is_tiny(path)).cloned().collect();

        self.saved.retain(|path, _| self.absent.contains_key(path));
        let extent = |it: &String| Some((it.clone(), *notes.mount_extents.get(Path::new(it))?));
        self.saved.extend(self.mounted.iter().filter_map(extent));
    }

    /// Stops expecting the mounts whose directory is gone too, if together they held a small part
    /// of the source. A large one may be a volume of udisks or ZFS, which remove the directory.
    fn forget_removed(&mut self, selection: &Selection, rest: Extent) {
        let is_removed = |path: &&String| {
            let is_below = |root: &PathBuf| Path::new(path).starts_with(root) && root.exists();
            selection.roots.iter().any(is_below)
                && Path::new(path).try_exists().is_ok_and(|exists| !exists)
        };
        let removed = self.absent.keys().filter(is_removed).cloned();
        let (tiny, others): (Vec<_>, Vec<_>) = removed.partition(|it| self.tiny.contains(it));

        let part: Option<Extent> = others.iter().map(|it| self.saved.get(it).copied()).sum();
        if part.is_some_and(|part| is_small(part, rest)) {
            self.removed = others;
        }
        self.absent.retain(|path, _| !tiny.contains(path) && !self.removed.contains(path));
    }

    pub(crate) fn absent(&self) -> impl Iterator<Item = &String> {
        self.absent.keys()
    }

    /// Moves mount points that are no longer mounted to `absent`. One that is mounted but empty is
    /// just dropped: a filesystem such as `/tmp` may become empty.
    fn refresh(&mut self) {
        self.mounted.retain(|path| {
            let has_data = is_mounted_with_data(Path::new(path));
            if !has_data && !is_mount_point(Path::new(path)) {
                self.absent.insert(path.clone(), Timestamp::now().to_string());
            }
            has_data
        });
    }

    /// Takes over the mount points in and above `paths` from a task whose paths were edited.
    pub fn inherit(&mut self, former: &ExpectedMounts, paths: &[PathBuf]) {
        let is_relevant = |mount: &String| {
            paths.iter().any(|path| path.starts_with(mount) || Path::new(mount).starts_with(path))
        };
        self.mounted.extend(former.mounted.iter().filter(|it| is_relevant(it)).cloned());
        self.saved.extend(former.saved.clone().into_iter().filter(|(it, _)| is_relevant(it)));
        self.absent.extend(former.absent.clone().into_iter().filter(|(it, _)| is_relevant(it)));
    }

    /// Returns a message that names the first absent mount point, or `None` if all are present.
    pub fn problem(&self) -> Option<String> {
        let first = self.absent.keys().next()?;
        let state = if is_mount_point(Path::new(first)) { "is empty" } else { "is not mounted" };
        let more = match self.absent.len() - 1 {
            0 => String::new(),
            more => format!(" (and {more} more)"),
        };
        Some(format!("the mount point {first}{more} had data in an earlier run and {state} now"))
    }
}

/// Returns whether `part` is a small part of the source that it made up with `rest`.
fn is_small(part: Extent, rest: Extent) -> bool {
    let is_within = |part: u64, rest: u64| part <= part.saturating_add(rest) / SMALL_DIVISOR;

    is_within(part.bytes, rest.bytes)
        && (part.entries < ENTRIES_MIN || is_within(part.entries, rest.entries))
}

/// Some FUSE filesystems report no size at all.
fn is_tiny(mount: &str) -> bool {
    let used = rustix::fs::statvfs(mount)
        .map(|it| it.f_blocks.saturating_sub(it.f_bfree).saturating_mul(it.f_frsize));
    used.is_ok_and(|bytes| (1..=TINY_BYTES_MAX).contains(&bytes))
}

/// Returns whether the mount point `path` may be absent: it is transient, or the walk leaves it out
/// as its strategy asks.
fn is_optional(path: &Path, selection: &Selection, rules: &WalkRules) -> bool {
    let holds_named = selection.named.iter().any(|named| named.starts_with(path));
    selection.roots.iter().filter(|root| path.starts_with(root)).any(|root| {
        let steps = Vec::from_iter(path.ancestors().take_while(|step| step != root));
        let is_excluded = Excludes::new(rules, &selection.exclude, root, &selection.named)
            .is_ok_and(|excludes| steps.iter().any(|step| excludes.excludes(step, true, |_| ())));

        // Only the search for a tag touches the mount, so it comes last.
        let is_tagged = || steps.iter().rev().any(|step| rules.is_tagged(step));
        is_excluded
            || !holds_named && (is_transient(path) || rules.settings.one_file_system || is_tagged())
    })
}
