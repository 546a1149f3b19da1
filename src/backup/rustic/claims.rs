//! What another program says of what it gave. It has the key, and may be in other hands, so it is
//! believed only once it was looked at: reads go where an index says, and whatever an index says is
//! there as well may go elsewhere.

use super::index;
use super::{file_id, pack, seal};
use crate::backup::files::{FileId, FileKind};
use crate::backup::repository::Repository;
use crate::error::Error;
use parking_lot::Mutex;
use rustic_core::repofile::{IndexFile, IndexPack, SnapshotFile};
use std::collections::BTreeSet;
use std::num::NonZeroU32;

/// The largest blob, bytes: a directory of half a million files. Of a file, restic takes 8 MiB.
const BLOB_MAX: u32 = 256 << 20;
/// What sealing adds, bytes.
const SEAL: u32 = 32;
/// Of packs that were looked at, so many are remembered: who asks again, for the answer took too
/// long, goes on where that was.
const KNOWN_MAX: usize = 100_000;

/// What was said of packs, and is so.
static KNOWN: Mutex<BTreeSet<FileId>> = Mutex::new(BTreeSet::new());

/// See [`crate::backup::engine::Engine::check`].
pub fn check(repository: &Repository, kind: FileKind, content: &[u8]) -> Result<(), Error> {
    let open = || seal::open(repository.key()?, content);
    match kind {
        // Of what is in it, an index has to say so first.
        FileKind::Pack => Ok(()),
        FileKind::Snapshot => index::parse::<SnapshotFile>(&open()?).map(drop),
        FileKind::Index => {
            let index: IndexFile = index::parse(&open()?)?;
            let mut packs = BTreeSet::new();
            index.packs.iter().try_for_each(|pack| match packs.insert(file_id(&pack.id)) {
                true => check_pack(repository, pack),
                false => Err(untrue(pack)),
            })
        }
    }
}

/// Reads all that is said to be in a pack, one blob at a time, and no byte twice.
fn check_pack(repository: &Repository, pack: &IndexPack) -> Result<(), Error> {
    let said = serde_json::to_vec(&(repository.id(), pack)).expect("an index is plain data");
    let said = FileId::of(&said);
    if KNOWN.lock().contains(&said) {
        return Ok(());
    }
    let mut blobs = pack.blobs.clone();
    blobs.sort_unstable();
    let mut end = 0;
    for found in &blobs {
        let place = found.location;
        let unpacked = place.uncompressed_length.map_or(0, NonZeroU32::get);
        let is_possible = u64::from(place.offset) >= end
            && (SEAL..=BLOB_MAX).contains(&place.length)
            && unpacked <= BLOB_MAX;
        if !is_possible {
            return Err(untrue(pack));
        }
        pack::read(repository, file_id(&pack.id), found)?;
        end = u64::from(place.offset) + u64::from(place.length);
    }
    // Nobody has looked whether there is such a pack.
    if blobs.is_empty() {
        return Err(untrue(pack));
    }
    let mut known = KNOWN.lock();
    if known.len() >= KNOWN_MAX {
        known.clear();
    }
    known.insert(said);
    Ok(())
}

fn untrue(pack: &IndexPack) -> Error {
    let pack = file_id(&pack.id);
    Error::Backup(format!("what the index says of pack {pack} is not so"))
}
