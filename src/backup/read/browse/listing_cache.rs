//! A cache of directory listings. Directories are content-addressed, so snapshots share the listing
//! of an unchanged one.

use crate::backup_api::snapshots::{DirectoryId, Listing, Snapshot};
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;

/// The maximum number of entries in all listings, at about 300 bytes each.
const ENTRIES_MAX: u64 = 1 << 16;
/// The most that a listing counts for. The cache would refuse one that is about its own size, and
/// each lookup in that directory would read it again. Only one listing of this weight fits.
const WEIGHT_MAX: u64 = ENTRIES_MAX / 4 * 3;

#[derive(PartialEq, Eq, Hash)]
enum Key {
    Top { node: String, manifest: String },
    Directory(DirectoryId),
}

/// Weighs a listing by its entries. An empty listing counts as one.
struct Entries;

impl Weighter<Key, Listing> for Entries {
    fn weight(&self, _: &Key, listing: &Listing) -> u64 {
        WEIGHT_MAX.min(listing.len() as u64 + 1)
    }
}

/// The concurrent cache is not used, because it limits a listing to the size of one shard.
pub struct ListingCache(Mutex<Cache<Key, Listing, Entries>>);

impl Default for ListingCache {
    fn default() -> ListingCache {
        ListingCache(Mutex::new(Cache::with_weighter(ENTRIES_MAX, Entries)))
    }
}

impl ListingCache {
    pub fn get(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>) -> Option<Listing> {
        self.0.lock().get(&key(snapshot, directory)).cloned()
    }

    pub fn insert(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>, listing: &Listing) {
        self.0.lock().insert(key(snapshot, directory), listing.clone());
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

fn key(Snapshot { node, manifest }: &Snapshot, directory: Option<&DirectoryId>) -> Key {
    match directory {
        Some(id) => Key::Directory(*id),
        None => Key::Top { node: node.clone(), manifest: manifest.clone() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup_api::snapshots::SnapshotEntry;

    fn snapshot() -> Snapshot {
        Snapshot { node: "web1".into(), manifest: "one".into() }
    }

    fn id(number: u64) -> DirectoryId {
        let mut id = [0; 32];
        id[..8].copy_from_slice(&number.to_le_bytes());
        id
    }

    fn listing(entries: u64) -> Listing {
        // Zeros decode as an entry without a name or content.
        let decoded = bincode::decode_from_slice(&[0; 32], bincode::config::standard());
        let entry: SnapshotEntry = decoded.unwrap().0;
        vec![entry; entries as usize].into()
    }

    #[test]
    fn keeps_recent_listings_within_the_limit() {
        let snapshot = snapshot();
        let listings = ListingCache::default();
        let empty = listing(0);

        listings.insert(&snapshot, None, &empty);
        for number in 0..3 * ENTRIES_MAX {
            listings.insert(&snapshot, Some(&id(number)), &empty);
            assert!(listings.get(&snapshot, Some(&id(number))).is_some());
            assert!(listings.get(&snapshot, None).is_some(), "{number}");
        }
        assert!(listings.0.lock().len() as u64 <= ENTRIES_MAX);

        listings.clear();
        assert!(listings.get(&snapshot, None).is_none());
    }

    #[test]
    fn a_listing_larger_than_the_cache_is_read_once_while_its_subdirectories_are_walked() {
        let snapshot = snapshot();
        let large = listing(ENTRIES_MAX + 1);
        let small = listing(9);

        for (situation, earlier) in [("the cache is empty", 0), ("it is full", ENTRIES_MAX / 5)] {
            let listings = ListingCache::default();
            let read = |directory: Option<&DirectoryId>, listing| {
                let is_missing = listings.get(&snapshot, directory).is_none();
                if is_missing {
                    listings.insert(&snapshot, directory, listing);
                }
                is_missing
            };
            for number in (0..earlier).flat_map(|number| [number; 2]) {
                read(Some(&id(number)), &small);
            }

            // A walk looks a subdirectory up in its parent, and then lists and searches it.
            let mut reads = u64::from(read(None, &large));
            for number in earlier..earlier + ENTRIES_MAX {
                reads += u64::from(read(None, &large));
                read(Some(&id(number)), &small);
                read(Some(&id(number)), &small);
            }
            assert_eq!(reads, 1, "{situation}");
        }
    }

    #[test]
    fn only_one_listing_larger_than_the_cache_is_kept() {
        let snapshot = snapshot();
        let listings = ListingCache::default();
        let large = listing(ENTRIES_MAX + 1);

        for number in 0..3 {
            listings.insert(&snapshot, Some(&id(number)), &large);
            assert!(listings.get(&snapshot, Some(&id(number))).is_some());
            assert_eq!(listings.0.lock().len(), 1);
        }
    }
}
