//! Decides which entries below a root belong in a snapshot.
//!
//! A snapshot records what it left out, so that `--delete` spares it. If that record would exceed 1
//! MiB, it lacks the files of daemons, which then are spared only while their mark is valid.

use crate::backup::engine::Selection;
use crate::backup::excludes::{Excludes, real_path};
use crate::backup::io::mount_points::{
    Directory, cached_status, closed_mount, is_empty, is_mount_point, is_transient, is_virtual,
    is_volume, mount_point_of,
};
use crate::backup::model::origin::{Root, Scope};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::model::walk_notes::Contents;
use crate::backup::model::walk_rules::WalkRules;
use crate::backup::transfer::s3::is_directory_bucket;
use crate::error::Error;
use crate::util::daemon_directory;
use parking_lot::Mutex;
use rustix::fs::makedev;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The size limit of a recorded [`Scope`], in bytes of JSON.
const SCOPE_BYTES_MAX: usize = 1 << 20;

/// A name that only a pattern for all names matches.
const ANY_NAME: &str = "\u{1}";

/// Returns the filter for one of the selection's roots. It skips excluded entries, virtual
/// filesystems, the files of daemons and `backup_dir`, and records matches and mount points
/// in `progress`.
pub(crate) fn for_root(
    selection: &Selection,
    root: &Path,
    backup_dir: Option<&Path>,
    progress: &Arc<ProgressTracker>,
) -> Result<Filter, Error> {
    let rules = progress.walk_rules();
    let filter = Filter {
        excludes: Excludes::new(&rules, &selection.exclude, root, &selection.named)?,
        rules,
        named: selection
            .named
            .iter()
            .filter(|path| path.starts_with(root))
            .filter_map(|path| Some((path.clone(), path.metadata().ok()?.dev())))
            .collect(),
        boundaries: Mutex::default(),
        backup_dir: backup_dir
            .and_then(|own| fs::metadata(own).ok())
            .map(|own| (own.dev(), own.ino())),
        devices: Mutex::default(),
        progress: progress.clone(),
    };
    for path in selection.named.iter().filter(|named| named.starts_with(root) && *named != root) {
        filter
            .unreachable_reason(root, path)
            .into_iter()
            .for_each(|why| progress.missed(path, why));
    }
    Ok(filter)
}

/// Returns the scope of the walk that has just ended, or `None` if it is too large to record.
pub(crate) fn scope(selection: &Selection, progress: &ProgressTracker) -> Option<Scope> {
    let lossy = |path: &PathBuf| PathBuf::from(path.to_string_lossy().into_owned());
    let root = |path| Root { path: lossy(path), real: real_path(path).as_ref().map(lossy) };
    let rules = progress.walk_rules();
    let notes = progress.notes().clone();

    // A path that is empty may be the mount point of a disk that is absent.
    let with_data = selection.named.iter().filter(|path| !is_empty(path));
    let above = selection.roots.iter().filter_map(|root| mount_point_of(root));
    let entered = notes.mount_points.iter().filter_map(|path| path.canonicalize().ok());
    let mut volumes = BTreeSet::from_iter(above.chain(entered.filter(|path| !is_transient(path))));
    volumes.retain(|path| path.to_str().is_some() && is_volume(path));

    let own_patterns = selection.exclude.iter().map(|it| rules.translate(it));
    let mut scope = Scope {
        roots: selection.roots.iter().map(root).collect(),
        named: selection.named.iter().map(lossy).collect(),
        patterns: rules.patterns.iter().cloned().chain(own_patterns).collect(),
        exclude_caches: rules.settings.exclude_caches,
        exclude_if_present: rules.settings.exclude_if_present.clone(),
        left_out: notes.left_out.iter().map(lossy).collect(),
        filesystems: notes.mount_points.iter().chain(with_data).map(lossy).collect(),
        volumes: volumes.into_iter().collect(),
        other_filesystems: notes.mounts_left_out.iter().map(lossy).collect(),
        placeholders: notes.placeholders.iter().map(lossy).collect(),
        emptied: selection.named.iter().filter(|it| notes.is_barred(it)).map(lossy).collect(),
    };

    let without_reserved = scope.left_out.len();
    scope.left_out.extend(notes.reserved.iter().map(lossy));

    // Any user can make reserved entries, so they must not cost the rest of the scope.
    let fits = |it: &Scope| serde_json::to_vec(it).is_ok_and(|json| json.len() <= SCOPE_BYTES_MAX);
    if !fits(&scope) {
        scope.left_out.truncate(without_reserved);
    }
    fits(&scope).then_some(scope)
}

/// Returns whether `path` is a block device or a link to one.
pub(crate) fn is_block_device(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device())
}

/// Why a directory is stored without its contents.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Boundary {
    OtherFilesystem,
    Tagged,
}

#[derive(PartialEq)]
pub(crate) enum Treatment {
    Stored,
    /// A mount point that is stored as an empty directory, without a call to its filesystem.
    Untouched,
    Skipped,
}

pub(crate) struct Filter {
    excludes: Excludes,
    rules: Arc<WalkRules>,
    /// The device of each path that the strategy names in this root.
    named: BTreeMap<PathBuf, u64>,
    boundaries: Mutex<BTreeMap<PathBuf, Boundary>>,
    /// Device and inode of this daemon's own backups.
    backup_dir: Option<(u64, u64)>,
    /// Whether each device seen so far is skipped.
    devices: Mutex<BTreeMap<u64, bool>>,
    progress: Arc<ProgressTracker>,
}

impl Filter {
    /// Returns why the walk from `root` does not reach a path below it, if it does not.
    fn unreachable_reason(&self, root: &Path, path: &Path) -> Option<String> {
        // A device is stored under the name that the strategy gives, even if that is a link.
        let is_device = is_block_device(path);
        // Other links may lead to another place below the root.
        let real = root.canonicalize().ok().zip(path.canonicalize().ok()).filter(|_| !is_device);
        let real = real.and_then(|(top, real)| Some(root.join(real.strip_prefix(top).ok()?)));
        let mut steps =
            real.as_deref().unwrap_or(path).ancestors().take_while(|ancestor| *ancestor != root);
        steps.find_map(|step| {
            let cause = match fs::symlink_metadata(step) {
                Err(error) => return Some(error.to_string()),
                Ok(found) if found.is_symlink() && !(is_device && step == path) => "kept as a link",
                Ok(found) if self.skips(step, found.is_dir()) => "left out",
                Ok(_) => return None,
            };
            Some(format!("{} is {cause}: name this in a line of its own", step.display()))
        })
    }

    pub fn skips(&self, path: &Path, is_directory: bool) -> bool {
        self.judge(path, is_directory) == Treatment::Skipped
    }

    pub fn judge(&self, path: &Path, is_directory: bool) -> Treatment {
        let matched = |pattern: &str| {
            self.progress.notes().matches.entry(pattern.to_owned()).or_default().add(path)
        };
        let is_excluded = self.excludes.excludes(path, is_directory, matched);
        self.note_contents(path, is_excluded);
        if is_excluded {
            if self.excludes.is_reanchored(path, is_directory) {
                self.progress.notes().reanchored.add(path);
            }
            return Treatment::Skipped;
        }

        let inherited = path.parent().and_then(|it| self.boundaries.lock().get(it).copied());
        let leads_to_named = || self.named.keys().any(|named| named.starts_with(path));
        if inherited.is_some() && !leads_to_named() {
            let is_tag = !is_directory && path.file_name().is_some_and(|it| self.rules.is_tag(it));
            let is_stored = is_tag && inherited == Some(Boundary::Tagged);
            return if is_stored { Treatment::Stored } else { Treatment::Skipped };
        }
        if daemon_directory::is_reserved(path) {
            self.progress.notes().daemons.add(path);
            self.progress.notes().reserved.push(path.to_owned());
            return if is_directory { self.skipped_directory(path) } else { Treatment::Skipped };
        }
        if !is_directory {
            self.progress.notes().mounts_without_files.retain(|mount| !path.starts_with(mount));
            return Treatment::Stored;
        }

        if self.rules.settings.one_file_system
            && !leads_to_named()
            && let Ok(found) = cached_status(path)
            && self.is_other_filesystem(path, makedev(found.stx_dev_major, found.stx_dev_minor))
        {
            self.progress.notes().leave_out_mount(path);
            self.progress.notes().left_out.push(path.to_owned());
            return Treatment::Untouched;
        }
        if self.skips_directory(path, inherited) {
            self.skipped_directory(path)
        } else {
            Treatment::Stored
        }
    }

    /// Keeps the directory of a mount point, so that a restored system can mount there again. One
    /// that hides a named path stays out, because that path is missing. So does a user's own mount,
    /// which reveals no owner or mode.
    fn skipped_directory(&self, path: &Path) -> Treatment {
        let hides_named = self.named.keys().any(|named| named.starts_with(path));

        if is_mount_point(path) && !hides_named { Treatment::Untouched } else { Treatment::Skipped }
    }

    /// Notes what has become of `entry`, if it is directly in a named directory.
    fn note_contents(&self, entry: &Path, is_excluded: bool) {
        let Some(directory) = entry.parent().filter(|it| self.named.contains_key(*it)) else {
            return;
        };

        let is_barred = || self.excludes.excludes(&directory.join(ANY_NAME), false, |_| ());
        let contents = match is_excluded {
            false => Contents::Kept,
            true if is_barred() => Contents::Barred,
            true => Contents::Excluded,
        };

        let mut notes = self.progress.notes();
        let best = notes.contents.entry(directory.to_owned()).or_insert(contents);
        *best = contents.max(*best);
    }

    fn skips_directory(&self, path: &Path, inherited: Option<Boundary>) -> bool {
        let leads_to_named = || self.named.keys().any(|named| named.starts_with(path));
        let Some(found) = Directory::at(path) else {
            return !leads_to_named() && self.skips_closed_mount(path);
        };

        let is_skipped = self.backup_dir == Some((found.device, found.inode))
            || is_directory_bucket(path)
            || *self.devices.lock().entry(found.device).or_insert_with(|| is_virtual(path));
        if !is_skipped
            && !self.named.contains_key(path)
            && let Some(boundary) = inherited.or_else(|| self.find_boundary(path, found.device))
        {
            self.boundaries.lock().insert(path.to_owned(), boundary);
            self.progress.notes().left_out.push(path.to_owned());
            if !leads_to_named() {
                // The walk would report a directory that it cannot list as missing.
                return path.read_dir().is_err();
            }
        }
        if is_skipped {
            self.progress.notes().left_out.push(path.to_owned());
        } else if found.is_mount_point {
            self.progress.notes().mount_points.push(path.to_owned());
            self.progress.notes().mounts_without_files.push(path.to_owned());
            self.progress.notes().mount_extents.entry(path.to_owned()).or_default();
        }
        is_skipped
    }

    /// Leaves out a user's own mount. A broken one is missed, except with `one_file_system`.
    fn skips_closed_mount(&self, path: &Path) -> bool {
        let is_skipped = closed_mount(path).is_some_and(|why| {
            why.kind() == ErrorKind::PermissionDenied || self.rules.settings.one_file_system
        });

        if is_skipped {
            self.progress.notes().leave_out_mount(path);
            self.progress.notes().left_out.push(path.to_owned());
        }
        is_skipped
    }

    fn is_other_filesystem(&self, directory: &Path, device: u64) -> bool {
        let expected = directory.ancestors().find_map(|above| self.named.get(above));
        expected.is_some_and(|it| *it != device)
    }

    /// Returns why the contents of a directory are left out, if they are, and notes it.
    fn find_boundary(&self, directory: &Path, device: u64) -> Option<Boundary> {
        if self.rules.settings.one_file_system && self.is_other_filesystem(directory, device) {
            self.progress.notes().leave_out_mount(directory);
            return Some(Boundary::OtherFilesystem);
        }
        self.rules.is_tagged(directory).then(|| {
            self.progress.notes().tagged.add(directory);
            Boundary::Tagged
        })
    }
}
