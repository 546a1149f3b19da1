//! What a repository on this disk should have, and which of it was proven when: read back from the
//! disk, its SHA-256 its name.
//!
//! A proof holds for the file as it was then: once its inode, size or change time differ, it is
//! unproven, whoever changed it. It grows old, too, for a disk also loses bits that nobody touched.
//!
//! It also has what was removed here, so that it is not fetched again from a peer that is slower.
//!
//! The ledger is a file of lines beside the repository, `KIND ID SIZE INODE CHANGED AT CHECK`, each
//! appended when it becomes true; the last one of a file counts. It is not synced: a line that is
//! lost, or does not fit its check, costs one more reading, never a wrong word.

use super::files::{FileId, FileKind};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// What a file is called within its repository.
pub type Key = (FileKind, FileId);

/// A proof from further ahead than this was made by a clock that was wrong.
const AHEAD_MAX: u64 = 24 * 3600;
/// How long it is known what was removed, seconds. A peer that was away for longer brings it back,
/// until that is swept away too.
const REMEMBERED: u64 = 400 * 24 * 3600;

/// What tells a file that was changed from one that was not, without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Mark {
    size: u64,
    inode: u64,
    /// Its change time, nanoseconds; unlike the time of its content, nobody can set that.
    changed: i128,
}

impl Mark {
    fn of(file: &Metadata) -> Mark {
        let changed = i128::from(file.ctime()) * 1_000_000_000 + i128::from(file.ctime_nsec());
        Mark { size: file.len(), inode: file.ino(), changed }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Proof {
    mark: Mark,
    /// Seconds since 1970, by this host's clock.
    at: u64,
}

/// What a line says of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entry {
    /// It should be here; perhaps it is proven.
    Known(Option<Proof>),
    /// It was removed, then.
    Removed(u64),
    Forgotten,
}

/// One repository's.
pub struct Ledger {
    path: PathBuf,
    /// How long a proof holds.
    trust: Duration,
    /// All that should be here. Without a proof: known, and doubtful.
    known: Mutex<BTreeMap<Key, Option<Proof>>>,
    /// What was removed, and when, seconds since 1970.
    removed: Mutex<BTreeMap<Key, u64>>,
    /// Of what should be here, what no replica has.
    lost: Mutex<BTreeSet<Key>>,
    /// The packs that an index names, once the engine has read it.
    named: Mutex<BTreeMap<FileId, Arc<[FileId]>>>,
}

impl Ledger {
    /// Reads what an earlier process wrote. If that cannot be read, nothing is proven.
    pub fn open(path: PathBuf, trust: Duration) -> Ledger {
        let text = fs::read(&path).unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                log::error!("backup: cannot read {}: {error}", path.display());
            }
            Vec::new()
        });
        let (mut known, mut removed) = (BTreeMap::new(), BTreeMap::new());
        let mut lines = 0;
        for line in text.split(|byte| *byte == b'\n') {
            lines += 1;
            let Some((key, entry)) = std::str::from_utf8(line).ok().and_then(parse) else {
                continue;
            };
            known.remove(&key);
            removed.remove(&key);
            match entry {
                Entry::Known(proof) => drop(known.insert(key, proof)),
                Entry::Removed(at) => drop(removed.insert(key, at)),
                Entry::Forgotten => {}
            }
        }
        let oldest = now().saturating_sub(REMEMBERED);
        removed.retain(|_, at| *at > oldest);
        let is_long = lines > 1000 + 2 * (known.len() + removed.len());
        let (known, removed) = (Mutex::new(known), Mutex::new(removed));
        let (lost, named) = (Mutex::default(), Mutex::default());
        let ledger = Ledger { path, trust, known, removed, lost, named };
        if is_long {
            ledger.rewrite();
        }
        ledger
    }

    /// The file was read back as it is now, and is what its name says.
    pub fn prove(&self, key: Key, file: &Metadata) {
        self.enter(key, Some(Proof { mark: Mark::of(file), at: now() }));
    }

    /// Should be here; nothing is known of its content.
    pub fn expect(&self, key: Key) {
        if !self.known.lock().contains_key(&key) {
            self.enter(key, None);
        }
    }

    /// An index names these packs, so they should be here, if it `counts`.
    pub fn names(&self, index: FileId, packs: &[FileId], counts: bool) {
        if counts {
            packs.iter().for_each(|pack| self.expect((FileKind::Pack, *pack)));
        }
        self.named.lock().insert(index, packs.into());
    }

    /// What [`Ledger::names`] was told of this index, in this process.
    pub fn named_by(&self, index: FileId) -> Option<Arc<[FileId]>> {
        self.named.lock().get(&index).cloned()
    }

    /// Lets the indexes be read again for what they name.
    pub fn forget_names(&self) {
        self.named.lock().clear();
    }

    /// The repository is here no more.
    pub fn clear(&self) {
        self.known.lock().clear();
        self.removed.lock().clear();
        self.lost.lock().clear();
        self.forget_names();
    }

    /// It is not what its name says, or may not be.
    pub fn doubt(&self, key: Key) {
        if self.known.lock().get(&key) != Some(&None) {
            self.enter(key, None);
        }
    }

    /// It need not be here any more.
    pub fn forget(&self, key: Key) {
        if self.known.lock().remove(&key).is_some() {
            self.append(&line(key, Entry::Forgotten));
        }
    }

    /// It goes, for nobody needs it any more.
    pub fn remove(&self, key: Key) {
        self.known.lock().remove(&key);
        self.named.lock().remove(&key.1);
        let at = now();
        self.removed.lock().insert(key, at);
        self.append(&line(key, Entry::Removed(at)));
    }

    /// Whether it was removed, and has not come back.
    pub fn is_removed(&self, key: &Key) -> bool {
        self.removed.lock().contains_key(key)
    }

    /// What was removed no longer ago than this, and has not come back.
    pub fn removed_within(&self, time: Duration) -> BTreeSet<Key> {
        let (removed, oldest) = (self.removed.lock(), now().saturating_sub(time.as_secs()));
        removed.iter().filter(|(_, at)| **at > oldest).map(|(key, _)| *key).collect()
    }

    /// Those of `files` that were removed longer ago than this count as removed just now.
    pub fn remember(&self, files: &BTreeSet<Key>, time: Duration) {
        let oldest = now().saturating_sub(time.as_secs());
        let mut removed = self.removed.lock();
        for (key, at) in
            removed.iter_mut().filter(|(key, at)| **at <= oldest && files.contains(key))
        {
            *at = now();
            self.append(&line(*key, Entry::Removed(*at)));
        }
    }

    /// All replicas were asked, and none has these.
    pub fn lose(&self, files: impl Iterator<Item = Key>) {
        *self.lost.lock() = files.collect();
    }

    /// What [`Ledger::lose`] was told last.
    pub fn lost(&self) -> BTreeSet<Key> {
        self.lost.lock().clone()
    }

    /// When the file, which looks like this now, was proven, in seconds since 1970; `None` if it
    /// was not, was changed since, or that is too long ago.
    pub fn proven(&self, key: Key, file: &Metadata) -> Option<u64> {
        let proof = (*self.known.lock().get(&key)?)?;
        let now = now();
        let holds = proof.mark == Mark::of(file)
            && proof.at <= now + AHEAD_MAX
            && now < proof.at.saturating_add(self.trust.as_secs());
        holds.then_some(proof.at)
    }

    /// How long a proof holds.
    pub fn trust(&self) -> Duration {
        self.trust
    }

    /// Whether it should be here.
    pub fn knows(&self, key: &Key) -> bool {
        self.known.lock().contains_key(key)
    }

    /// All that should be here.
    pub fn known(&self) -> Vec<Key> {
        self.known.lock().keys().copied().collect()
    }

    fn enter(&self, key: Key, proof: Option<Proof>) {
        self.known.lock().insert(key, proof);
        self.removed.lock().remove(&key);
        self.append(&line(key, Entry::Known(proof)));
    }

    /// What cannot be written is known until the end of this process.
    fn append(&self, line: &str) {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(&self.path);
        if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
            log::debug!("backup: cannot note a proof in {}: {error}", self.path.display());
        }
    }

    /// Drops the lines that later ones replaced; a disk that is full keeps them.
    fn rewrite(&self) {
        let (known, removed) = (self.known.lock(), self.removed.lock());
        let known = known.iter().map(|(key, proof)| line(*key, Entry::Known(*proof)));
        let removed = removed.iter().map(|(key, at)| line(*key, Entry::Removed(*at)));
        let text: String = known.chain(removed).collect();
        let aside = self.path.with_extension("new");
        let file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&aside);
        let rewritten = file
            .and_then(|mut file| file.write_all(text.as_bytes()))
            .and_then(|()| fs::rename(&aside, &self.path));
        if let Err(error) = rewritten {
            log::debug!("backup: cannot shorten {}: {error}", self.path.display());
        }
    }
}

/// Seconds since 1970.
pub fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

fn line((kind, id): Key, entry: Entry) -> String {
    let proof = match entry {
        Entry::Known(Some(Proof { mark: Mark { size, inode, changed }, at })) => {
            format!("{size} {inode} {changed} {at}")
        }
        Entry::Known(None) => "?".to_owned(),
        Entry::Removed(at) => format!("removed {at}"),
        Entry::Forgotten => "-".to_owned(),
    };
    let text = format!("{} {id} {proof}", kind.name());
    format!("{text} {:08x}\n", crc32fast::hash(text.as_bytes()))
}

fn parse(line: &str) -> Option<(Key, Entry)> {
    let (text, check) = line.rsplit_once(' ')?;
    if u32::from_str_radix(check, 16).ok()? != crc32fast::hash(text.as_bytes()) {
        return None;
    }
    let words: Vec<_> = text.split(' ').collect();
    let key = (words.first()?.parse().ok()?, words.get(1)?.parse().ok()?);
    let entry = match words[2..] {
        ["-"] => Entry::Forgotten,
        ["?"] => Entry::Known(None),
        ["removed", at] => Entry::Removed(at.parse().ok()?),
        [size, inode, changed, at] => {
            let (size, inode) = (size.parse().ok()?, inode.parse().ok()?);
            let mark = Mark { size, inode, changed: changed.parse().ok()? };
            Entry::Known(Some(Proof { mark, at: at.parse().ok()? }))
        }
        _ => return None,
    };
    Some((key, entry))
}

/// Where the ledger of the repository in `root` lies.
pub fn path(root: &Path) -> PathBuf {
    root.join("proofs")
}

#[cfg(test)]
mod tests {
    use super::*;

    const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

    fn key(content: &[u8]) -> Key {
        (FileKind::Pack, FileId::of(content))
    }

    #[test]
    fn a_proof_outlives_the_process_and_no_change_of_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let (path, file) = (path(directory.path()), directory.path().join("file"));
        fs::write(&file, b"content").unwrap();
        let look = || fs::metadata(&file).unwrap();
        let ledger = Ledger::open(path.clone(), MONTH);
        assert_eq!(ledger.proven(key(b"content"), &look()), None);
        ledger.prove(key(b"content"), &look());
        ledger.expect(key(b"content"));
        ledger.expect(key(b"elsewhere"));
        ledger.prove(key(b"gone"), &look());
        ledger.forget(key(b"gone"));
        ledger.prove(key(b"removed"), &look());
        ledger.remove(key(b"removed"));
        ledger.remove(key(b"back"));
        ledger.expect(key(b"back"));
        let ledger = Ledger::open(path, MONTH);
        assert!(ledger.proven(key(b"content"), &look()).is_some());
        assert!(ledger.is_removed(&key(b"removed")) && !ledger.is_removed(&key(b"back")));
        let mut known = vec![key(b"content"), key(b"elsewhere"), key(b"back")];
        known.sort();
        assert_eq!(ledger.known(), known);
        // Another file under the same name, of the same size and time.
        let before = look();
        fs::write(directory.path().join("other"), b"CONTENT").unwrap();
        fs::rename(directory.path().join("other"), &file).unwrap();
        let times = fs::FileTimes::new().set_modified(before.modified().unwrap());
        fs::File::options().write(true).open(&file).unwrap().set_times(times).unwrap();
        assert_eq!(ledger.proven(key(b"content"), &look()), None);
    }

    #[test]
    fn a_proof_grows_old_and_a_damaged_line_proves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let (path, file) = (path(directory.path()), directory.path().join("file"));
        fs::write(&file, b"content").unwrap();
        let look = fs::metadata(&file).unwrap();
        let ledger = Ledger::open(path.clone(), Duration::ZERO);
        ledger.prove(key(b"content"), &look);
        assert_eq!(ledger.proven(key(b"content"), &look), None);
        let written = fs::read(&path).unwrap();
        for at in 0..written.len() - 1 {
            let mut damaged = written.clone();
            damaged[at] ^= 1;
            fs::write(&path, damaged).unwrap();
            let ledger = Ledger::open(path.clone(), MONTH);
            assert_eq!(ledger.proven(key(b"content"), &look), None, "byte {at}");
        }
        fs::write(&path, written).unwrap();
        let ledger = Ledger::open(path, MONTH);
        assert!(ledger.proven(key(b"content"), &look).is_some());
    }

    #[test]
    fn a_removal_is_remembered_for_as_long_as_it_matters() {
        let directory = tempfile::tempdir().unwrap();
        let long_ago = |name| line(key(name), Entry::Removed(now() - 2 * MONTH.as_secs()));
        fs::write(path(directory.path()), long_ago(b"one") + &long_ago(b"two")).unwrap();
        let open = || Ledger::open(path(directory.path()), MONTH);
        open().remember(&[key(b"one"), key(b"here")].into(), MONTH);
        assert_eq!(open().removed_within(MONTH), [key(b"one")].into());
    }

    #[test]
    fn a_long_ledger_is_written_anew() {
        let directory = tempfile::tempdir().unwrap();
        let path = path(directory.path());
        let look = fs::metadata(directory.path()).unwrap();
        let ledger = Ledger::open(path.clone(), MONTH);
        (0..2000).for_each(|_| ledger.prove(key(b"content"), &look));
        assert_eq!(Ledger::open(path.clone(), MONTH).known(), [key(b"content")]);
        assert_eq!(fs::read_to_string(path).unwrap().lines().count(), 1);
    }
}
