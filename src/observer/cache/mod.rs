//! `--cache`: the tree on this host's disk, for quick restarts and for starts without a network.
//!
//! The cache is a snapshot, a journal of later entries that is synced every second, and a file
//! that says when the tree was last known to be current.

mod journal;
mod writer;

pub use writer::Writer;

use crate::disk::{SnapshotReader, Snapshots, permissions};
use crate::error::Error;
use crate::peers::identity::Subject;
use crate::tree::{Level, Tree, Zxid};
use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The file that holds an index and the Unix time at which the tree at that index was current.
const CURRENT: &str = "current";

/// A tree loaded from the cache.
pub struct Cached {
    pub tree: Tree,
    /// The time at which the tree was last known to be current.
    pub current_at: Option<SystemTime>,
}

/// Opens the cache in `directory`, which is created if it is missing. It is emptied if it was
/// filled under another token of the cluster, and may thus hold what `host` must not read.
///
/// # Errors
/// The directory cannot be used. Files that cannot be read are skipped with a warning.
pub fn open(
    directory: &Path,
    level: Level,
    host: &Subject,
) -> Result<(Writer, Option<Cached>), Error> {
    permissions::create_directory(directory)?;
    let snapshots = Snapshots::open(directory.to_owned())?;
    let files = snapshots.list().map_err(Error::file("list", directory))?;
    let segments = journal::list(directory).map_err(Error::file("list", directory))?;
    let skip = |path: &Path, error: &std::io::Error| {
        log::warn!("skipping cache file {}: {error}", path.display());
    };
    let paths = Vec::from_iter(files.iter().map(|file| file.path.clone()));
    let loaded = files.into_iter().find_map(|file| {
        let loaded = SnapshotReader::open(&file.path).and_then(|reader| reader.load(level));
        Some((loaded.inspect_err(|error| skip(&file.path, error)).ok()?.1, file))
    });
    let mut writer = Writer::new(directory.to_owned(), snapshots);
    let Some((mut tree, snapshot)) = loaded else { return Ok((writer, None)) };
    for segment in &segments {
        if let Err(error) = segment.replay(&mut tree, level) {
            skip(&segment.path, &error);
        }
    }

    let is_same_cluster = host.cluster.is_none_or(|own| tree.cluster() == Some(own));
    if is_same_cluster && !tree.is_for(host.incarnation) {
        log::info!("emptying the cache in {}: it is of another token", directory.display());
        for path in paths.iter().chain(segments.iter().map(|segment| &segment.path)) {
            fs::remove_file(path).map_err(Error::file("remove", path))?;
        }
        return Ok((writer, None));
    }
    writer.resume(&snapshot, tree.zxid());
    let written = || fs::metadata(&snapshot.path).and_then(|metadata| metadata.modified()).ok();
    let current_at = read_current(directory, tree.zxid()).or_else(written);
    Ok((writer, Some(Cached { tree, current_at })))
}

/// Returns when the tree was last current, if the record is not of a later index than `applied`.
fn read_current(directory: &Path, applied: Zxid) -> Option<SystemTime> {
    let text = fs::read_to_string(directory.join(CURRENT)).ok()?;
    let (index, seconds) = text.trim_end().split_once(' ')?;
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(seconds.parse().ok()?))?;
    (index.parse::<Zxid>().ok()? <= applied).then_some(time)
}
