//! The tree on this host's disk: so that a restart needs only what came after, and a host that is
//! cut off when it starts can be read all the same.

use super::shared::Shared;
use crate::cluster::clock;
use crate::disk::{SnapshotReader, Snapshots, private};
use crate::error::Error;
use crate::tree::{Level, Tree, Zxid};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often the tree is written, if it has changed.
const WRITTEN_EVERY: u64 = 600 * 1_000_000_000;
/// How often it is looked whether that is due, or the observer stops.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// What was kept in `directory`, which is made if it is missing.
///
/// # Errors
/// The directory cannot be used. What is in it and cannot be read is not used, with a warning.
pub fn open(directory: &Path, can: Level) -> Result<(Snapshots, Option<Tree>), Error> {
    private::create_directory(directory)?;
    let snapshots = Snapshots::open(directory.to_owned())?;
    let files = snapshots.list().map_err(Error::file("list", directory))?;
    let loaded = files.into_iter().find_map(|file| {
        let loaded = SnapshotReader::open(&file.path).and_then(|reader| reader.load(can));
        let failed = |error: &std::io::Error| {
            log::warn!("{} is not used: {error}", file.path.display());
        };
        loaded.inspect_err(failed).ok().map(|(_, tree)| tree)
    });
    Ok((snapshots, loaded))
}

/// Writes the tree now and then, and when the observer stops.
pub fn keep(shared: &Arc<Shared>, snapshots: &Snapshots) {
    let (mut kept, mut due): (Zxid, u64) = (shared.tree.read().zxid(), 0);
    loop {
        let stops = shared.stopping.load(Ordering::Acquire);
        let is_due = stops || clock::now() >= due;
        if is_due && shared.is_ready() {
            due = clock::now() + WRITTEN_EVERY;
            let tree = shared.tree.read().clone();
            if tree.zxid() > kept {
                kept = tree.zxid();
                if let Err(error) = snapshots.keep(kept, |to| tree.write_snapshot(to)) {
                    log::warn!("the tree is not kept on this host: {error}");
                }
            }
        }
        if stops {
            return;
        }
        std::thread::sleep(LOOK_EVERY);
    }
}
