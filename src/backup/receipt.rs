//! What replicas tell each other of their files: an inventory, for whoever looks for one, and a
//! receipt, for whoever counts copies.
//!
//! A receipt is given for files that are here, durable, and were read back from the disk and right:
//! when they came, or since, within the time that a proof holds. What is doubtful is read for it.

use super::ledger::{Key, now};
use super::manifest::timestamp;
use super::store::Store;
use crate::error::Error;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::io::{self, BufRead, BufReader, Read};
use std::time::{Duration, Instant};

/// How many lacking files are named at once: an answer has 64 KiB.
const LACKS_MAX: usize = 500;
/// How long files are read back before whoever asks hears how far that is.
const PATIENCE: Duration = Duration::from_secs(20);
/// Of an inventory or a question, bytes: three million files.
const TEXT_MAX: u64 = 256 << 20;
/// Of a line: a kind, an id, and a little.
const LINE_MAX: u64 = 100;

/// What a replica has of the files it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Answer {
    /// All of them.
    Has(Receipt),
    /// Not these, nor perhaps others; in the order in which they shall come.
    Lacks(Vec<Key>),
    /// It reads them back. So many are left.
    Reading(usize),
}

/// Times in RFC 3339, UTC, by the replica's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// When it was given.
    pub at: String,
    /// When the file was read back that was read back the longest ago.
    pub verified: String,
}

impl Answer {
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("an answer is plain data")
    }

    pub fn from_json(json: &[u8]) -> Result<Answer, Error> {
        serde_json::from_slice(json)
            .map_err(|error| Error::Backup(format!("a receipt is not as written: {error}")))
    }
}

/// The question for a receipt: a file a line.
pub fn question(files: &[Key]) -> String {
    files.iter().fold(String::with_capacity(files.len() * 74), |mut text, (kind, id)| {
        writeln!(text, "{} {id}", kind.name()).expect("a string takes all that is written");
        text
    })
}

/// What [`question`] asks for.
pub fn asked(question: impl Read) -> Result<Vec<Key>, Error> {
    let attempt = Error::network("read the question of", "a peer");
    Ok(files(question).map_err(attempt)?.into_iter().collect())
}

/// Looks for these files, and reads those that are doubtful.
pub fn vouch(store: &Store, files: &[Key]) -> Result<Answer, Error> {
    let _stays = store.going().receipts.read();
    let began = Instant::now();
    let mut oldest = now();
    let mut lacking = Vec::new();
    for (number, (kind, id)) in files.iter().enumerate() {
        if lacking.len() == LACKS_MAX {
            break;
        }
        if let Some(at) = store.proven(*kind, *id) {
            oldest = oldest.min(at);
        } else if !store.has(*kind, *id) {
            lacking.push((*kind, *id));
        } else if began.elapsed() > PATIENCE {
            if lacking.is_empty() {
                return Ok(Answer::Reading(files.len() - number));
            }
            break;
        } else {
            match store.prove(*kind, *id) {
                Ok(true) => {}
                Ok(false) => lacking.push((*kind, *id)),
                Err(error) if store.has(*kind, *id) => return Err(error),
                // It went meanwhile.
                Err(_) => lacking.push((*kind, *id)),
            }
        }
    }
    if !lacking.is_empty() {
        lacking.sort();
        return Ok(Answer::Lacks(lacking));
    }
    let since = Timestamp::from_second(oldest as i64).unwrap_or_default();
    Ok(Answer::Has(Receipt { at: timestamp(Timestamp::now()), verified: timestamp(since) }))
}

/// The files a replica has, doubtful ones included.
#[derive(Default)]
pub struct Inventory(BTreeSet<Key>);

impl Inventory {
    /// Of what is here.
    pub fn of(store: &Store) -> Result<String, Error> {
        Ok(question(&Vec::from_iter(store.files()?)))
    }

    pub fn read(text: impl Read) -> io::Result<Inventory> {
        files(text).map(Inventory)
    }

    pub fn has(&self, file: &Key) -> bool {
        self.0.contains(file)
    }

    /// In the order in which they may be copied.
    pub fn files(&self) -> impl Iterator<Item = &Key> {
        self.0.iter()
    }
}

/// The files that the lines of a text name; InvalidData if one names none.
fn files(text: impl Read) -> io::Result<BTreeSet<Key>> {
    let mut text = BufReader::new(text.take(TEXT_MAX));
    let mut found = BTreeSet::new();
    let mut line = String::new();
    while (&mut text).take(LINE_MAX).read_line(&mut line)? > 0 {
        let words = line.trim_end_matches('\n').split_once(' ');
        let key = words.and_then(|(kind, id)| Some((kind.parse().ok()?, id.parse().ok()?)));
        let wrong = || io::Error::new(io::ErrorKind::InvalidData, "a line that names no file");
        found.insert(key.ok_or_else(wrong)?);
        line.clear();
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::files::{FileId, FileKind};
    use std::sync::Arc;

    const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);

    #[test]
    fn a_receipt_is_for_what_was_read_back() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path(), MONTH, Arc::default()).unwrap();
        let keys = [b"one", b"two"].map(|content| {
            let id = FileId::of(content);
            store.write(FileKind::Pack, id, &[content]).unwrap();
            (FileKind::Pack, id)
        });
        assert!(matches!(vouch(&store, &keys).unwrap(), Answer::Has(_)));
        let path = |(_, id): Key| {
            let name = id.to_string();
            directory.path().join("data").join(&name[..2]).join(name)
        };
        // Of the same size: only reading tells.
        std::fs::write(path(keys[1]), b"owt").unwrap();
        assert_eq!(vouch(&store, &keys).unwrap(), Answer::Lacks(vec![keys[1]]));
        assert!(!path(keys[1]).exists());
        assert_eq!(store.missing(&[FileKind::Pack]), [keys[1]]);
        store.receive(FileKind::Pack, keys[1].1, 3, &mut &b"two"[..]).unwrap();
        // Touched, and the same: read again.
        std::fs::write(path(keys[0]), b"one").unwrap();
        assert_eq!(store.proven(keys[0].0, keys[0].1), None);
        assert!(matches!(vouch(&store, &keys).unwrap(), Answer::Has(_)));
        assert!(store.proven(keys[0].0, keys[0].1).is_some());
    }

    #[test]
    fn questions_are_read_back_and_nonsense_is_refused() {
        let files = vec![
            (FileKind::Pack, FileId::of(b"a")),
            (FileKind::Index, FileId::of(b"b")),
            (FileKind::Snapshot, FileId::of(b"c")),
        ];
        assert_eq!(asked(question(&files).as_bytes()).unwrap(), files);
        for wrong in ["pack", "pack ../../etc/passwd\n", "\n", &"x".repeat(1000), "pack \u{e9}"] {
            assert!(Inventory::read(wrong.as_bytes()).is_err(), "{wrong} was taken");
        }
        assert!(Inventory::read(&[0xff, 0xfe][..]).is_err());
        for wrong in ["", "{}", "{\"lacks\":[[\"pack\",\"x\"]]}", "[1"] {
            assert!(Answer::from_json(wrong.as_bytes()).is_err(), "{wrong} was taken");
        }
    }
}
