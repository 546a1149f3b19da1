//! Blobs that indexes name in several places. Whoever has the key can write an index that lies, so
//! one of these places may have other bytes, and another the right ones.

use super::files::RepositoryFiles;
use super::index::{self, Blob, blob};
use super::{file_id, pack};
use crate::backup::files::FileId;
use crate::backup::repository::Repository;
use rustic_core::repofile::{IndexBlob, IndexFile};
use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;
use std::sync::OnceLock;

/// Blobs with their packs, and their places there.
type Places = HashMap<Blob, Vec<(FileId, IndexBlob)>>;

/// Of one reader; looked for when the first blob cannot be read, or a length is asked for.
#[derive(Default)]
pub struct Doubles(OnceLock<Places>);

impl Doubles {
    /// A blob's bytes from the first of its places that has them, if there are several.
    pub fn read(&self, files: &RepositoryFiles, wanted: Blob) -> Option<Vec<u8>> {
        let repository = files.repository();
        let places = self.0.get_or_init(|| of_all(repository)).get(&wanted)?;
        places.iter().find_map(|(pack, found)| {
            let sealed = files.sealed(*pack, found.location.offset, found.location.length).ok()?;
            pack::unseal(repository, &sealed, found).ok()
        })
    }

    /// How long a blob is, of which an index has `said` so. Where another one differs, the blob is
    /// read; `None` if it cannot be.
    pub fn length(&self, files: &RepositoryFiles, wanted: Blob, said: u32) -> Option<u32> {
        let places = self.0.get_or_init(|| of_all(files.repository())).get(&wanted);
        match places.into_iter().flatten().all(|(_, found)| length(found) == said) {
            true => Some(said),
            false => self.read(files, wanted).map(|bytes| bytes.len() as u32),
        }
    }
}

/// How many bytes a blob has, as an index says.
pub fn length(found: &IndexBlob) -> u32 {
    let place = found.location;
    place.uncompressed_length.map_or(place.length.saturating_sub(pack::SEAL), NonZeroU32::get)
}

/// What cannot be read is left out.
fn of_all(repository: &Repository) -> Places {
    let ids = index::ids(repository).unwrap_or_default();
    among(|look| {
        ids.iter().flat_map(|id| index::read_lately(repository, *id)).for_each(|it| look(&it));
    })
}

/// Those of the indexes that `each` shows, twice: for all other blobs, it takes eight bytes each.
fn among(each: impl Fn(&mut dyn FnMut(&IndexFile))) -> Places {
    let short = |found: &IndexBlob| file_id(&found.id).0.first_chunk::<8>().copied();
    let mut all = Vec::new();
    each(&mut |index| all.extend(index.packs.iter().flat_map(|it| &it.blobs).filter_map(short)));
    all.sort_unstable();
    let twice: HashSet<_> = all.windows(2).filter(|it| it[0] == it[1]).map(|it| it[0]).collect();
    let mut places = Places::new();
    each(&mut |index| {
        for pack in &index.packs {
            let id = file_id(&pack.id);
            for found in
                pack.blobs.iter().filter(|it| short(it).is_some_and(|it| twice.contains(&it)))
            {
                let known = places.entry(blob(found)).or_default();
                if !known.contains(&(id, *found)) {
                    known.push((id, *found));
                }
            }
        }
    });
    places.retain(|_, places| places.len() > 1);
    places
}

/// Those of these indexes that say of a pack here what is not so, where they differ on a blob that
/// is `used`. Reads such blobs.
pub fn untrue(
    repository: &Repository,
    indexes: &[(&FileId, &IndexFile)],
    used: &HashSet<Blob>,
) -> HashSet<FileId> {
    let mut wrong = among(|look| indexes.iter().for_each(|(_, index)| look(index)));
    wrong.retain(|blob, places| {
        places.retain(|(pack, found)| {
            used.contains(blob) && pack::is_right(repository, *pack, found) == Some(false)
        });
        !places.is_empty()
    });
    let lies = |index: &IndexFile| {
        index.packs.iter().any(|pack| {
            pack.blobs.iter().any(|found| {
                wrong.get(&blob(found)).is_some_and(|it| it.contains(&(file_id(&pack.id), *found)))
            })
        })
    };
    indexes.iter().filter(|(_, index)| lies(index)).map(|(id, _)| **id).collect()
}
