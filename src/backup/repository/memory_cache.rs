//! An in-memory cache of files fetched from peers. Readers use it when the local disk is full or
//! read-only, or when this replica holds no copy of the repository.

use crate::backup::file_id::FileId;
use crate::backup::store::ledger::FileKey;
use crate::error::Error;
use crate::limits::BACKUP_PACK_BYTES;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io::Read;
use std::sync::Arc;
use std::time::Instant;

/// The size limit of a cached file. keepfs writes much smaller packs, but those of stock restic can
/// reach 128 MiB (`--pack-size`) plus one blob.
const MAX_FILE_BYTES: u64 = 16 * BACKUP_PACK_BYTES;
/// A restore reads a pack of trees beside those of data, and reads ahead.
const MAX_FILES: usize = 4;
/// Above this size in bytes, only one file being read and one being read ahead are kept.
const MAX_BYTES: u64 = (MAX_FILES as u64 + 1) * BACKUP_PACK_BYTES;
const MIN_FILES: usize = 2;

type Content = Arc<Vec<u8>>;

#[derive(Default)]
pub struct MemoryCache {
    /// The most recently used is last.
    files: Mutex<VecDeque<(FileKey, Content)>>,
    /// Held during a fetch, so that the threads of a reader do not each fetch the same file.
    fetching: Mutex<Option<Failure>>,
}

/// The last fetch that has failed. It answers all who were waiting for the same file then, so
/// that a silent peer costs them one timeout together.
struct Failure {
    file: FileKey,
    ended: Instant,
    message: String,
}

impl MemoryCache {
    /// Returns the content of `file`, and calls `fetch` for it unless it is cached.
    pub fn get_or_fetch(
        &self,
        file: FileKey,
        fetch: impl FnOnce() -> Result<Vec<u8>, Error>,
    ) -> Result<Content, Error> {
        if let Some(content) = self.get(file) {
            return Ok(content);
        }

        let asked = Instant::now();
        let mut failure = self.fetching.lock();
        if let Some(content) = self.get(file) {
            return Ok(content);
        }
        if let Some(shared) = failure.as_ref().filter(|it| it.file == file && it.ended > asked) {
            return Err(Error::Backup(shared.message.clone()));
        }

        let fetched = fetch();
        if let Err(Error::Backup(message)) = &fetched {
            *failure = Some(Failure { file, ended: Instant::now(), message: message.clone() });
        }

        let content = Arc::new(fetched?);
        self.insert(file, content.clone());
        Ok(content)
    }

    fn get(&self, file: FileKey) -> Option<Content> {
        let mut files = self.files.lock();
        let position = files.iter().position(|(key, _)| *key == file)?;

        let (_, content) = files.remove(position)?;
        files.push_back((file, content.clone()));
        Some(content)
    }

    fn insert(&self, file: FileKey, content: Content) {
        let mut files = self.files.lock();
        files.push_back((file, content));

        while files.len() > MIN_FILES {
            let bytes: u64 = files.iter().map(|(_, content)| content.len() as u64).sum();
            if files.len() <= MAX_FILES && bytes <= MAX_BYTES {
                break;
            }
            files.pop_front();
        }
    }
}

/// Reads the `length` bytes of the file `id`, and checks their SHA-256.
pub fn receive(id: FileId, length: u64, data: &mut dyn Read) -> Result<Vec<u8>, Error> {
    if length > MAX_FILE_BYTES {
        return Err(Error::Backup(format!(
            "a file of {length} bytes is too large for the memory cache"
        )));
    }

    // Allocate once: a growing vector can take twice the memory.
    let mut content = Vec::with_capacity(length as usize);
    let read = data.take(length).read_to_end(&mut content);
    read.map_err(Error::network("fetch a file from", "a peer"))?;

    if FileId::of(&content) != id {
        return Err(Error::Backup(
            "checksum mismatch: the fetched data has a different SHA-256".into(),
        ));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::file_id::FileKind;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    fn pack(name: u8) -> FileKey {
        (FileKind::Pack, FileId::of(&[name]))
    }

    #[test]
    fn the_largest_restic_pack_is_received() {
        let pack = vec![7; 136 << 20];
        let id = FileId::of(&pack);
        assert!(receive(id, pack.len() as u64, &mut &pack[..]).unwrap() == pack);

        let endless = receive(id, u64::MAX, &mut std::io::repeat(7));
        assert!(endless.unwrap_err().to_string().contains("too large for the memory cache"));
    }

    #[test]
    fn the_file_that_was_unused_for_longest_goes() {
        // The MiB of each file, the files that are read, and those that are fetched.
        for (mebibytes, reads, expected) in [
            (17, "tatbtctdt", "tabcd"),
            (17, "abcdabcd", "abcd"),
            (17, "abcdea", "abcdea"),
            (136, "abab", "ab"),
            (136, "abca", "abca"),
        ] {
            let cache = MemoryCache::default();
            let mut fetched = String::new();
            for name in reads.bytes() {
                let fetch = || {
                    fetched.push(name.into());
                    Ok(vec![0; mebibytes << 20])
                };
                cache.get_or_fetch(pack(name), fetch).unwrap();
            }
            assert_eq!(fetched, expected, "{reads}");
        }
    }

    #[test]
    fn threads_share_one_fetch() {
        let cache = MemoryCache::default();
        let start = Barrier::new(8);
        let fetches = AtomicUsize::new(0);
        let fetch = || {
            fetches.fetch_add(1, Ordering::Relaxed);
            Ok(vec![7; 8 << 20])
        };

        let read = || {
            start.wait();
            cache.get_or_fetch(pack(0), fetch).unwrap();
        };
        std::thread::scope(|scope| (0..8).for_each(|_| drop(scope.spawn(read))));
        assert_eq!(fetches.into_inner(), 1);
    }

    #[test]
    fn a_failure_answers_only_those_who_waited_for_that_file() {
        let hour = Duration::from_secs(3600);
        let now = Instant::now();

        // The file that has failed, when it did, and what a reader of file 0 gets.
        for (failed, ended, expected) in [
            (0, now + hour, "backup: shared"),
            (1, now + hour, "backup: own"),
            (0, now, "backup: own"),
        ] {
            let cache = MemoryCache::default();
            let failure = Failure { file: pack(failed), ended, message: "shared".into() };
            *cache.fetching.lock() = Some(failure);

            let read = cache.get_or_fetch(pack(0), || Err(Error::Backup("own".into())));
            let kept = cache.fetching.lock().take().unwrap();

            assert_eq!(read.unwrap_err().to_string(), expected);
            assert_eq!(format!("backup: {}", kept.message), expected);
        }
    }
}
