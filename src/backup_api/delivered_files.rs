//! The list of the files in one *delivery*: a snapshot that a release up to 0.1.9 has made of a
//! `backup` directory. This format is frozen.
//!
//! A mount of 0.1.9 sends the list as a comment at the start of its archive, and the manifest keeps
//! it. Names are hashed, which bounds their size.

use crate::limits::DELIVERY_NAMES_MAX;
use bincode::{Decode, Encode};
use ring::pbkdf2::{self, PBKDF2_HMAC_SHA256};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::os::unix::ffi::OsStrExt;

const COMMENT_KEY: &str = "comment";
const COMMENT_PREFIX: &str = "keepfs files ";
/// A delivery is repeated only if at most this fraction of it is in files that were continued.
const CONTINUED_DIVISOR: u64 = 10;
/// A command line may have a password, so each guess at it must be slow.
const COMMAND_HASH_ROUNDS: NonZeroU32 = NonZeroU32::new(100_000).unwrap();

/// The hash of one or more paths.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Encode, Decode,
)]
#[serde(into = "String", try_from = "String")]
pub struct NameHash(u64);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DeliveredFiles {
    /// The number of entries other than directories.
    pub count: usize,
    /// Their total size.
    pub bytes: u64,
    /// Of all their names.
    pub names: NameHash,
    /// Of all their names without dates.
    pub undated: NameHash,
    /// Those whose names have the lowest hashes, in that order.
    pub listed: Vec<DeliveredFile>,
    /// The names of as many others that were opened to append. Release 0.1.8 records none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_appended: Vec<NameHash>,
    /// The command that has written them under `keepfs backup store`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<CommandHash>,
}

/// The hash of a command line.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Encode, Decode,
)]
pub struct CommandHash(NameHash);

impl CommandHash {
    pub fn of(node: &str, command: &[OsString]) -> CommandHash {
        let line = Vec::from_iter(command.iter().map(|it| it.as_bytes())).join(&0);
        let mut hash = [0; 8];

        pbkdf2::derive(PBKDF2_HMAC_SHA256, COMMAND_HASH_ROUNDS, node.as_bytes(), &line, &mut hash);
        CommandHash(NameHash(u64::from_be_bytes(hash)))
    }

    #[cfg(test)]
    pub fn for_test(name: &str) -> CommandHash {
        CommandHash(NameHash::of(name.as_bytes()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct DeliveredFile {
    pub name: NameHash,
    pub bytes: u64,
    /// Whether it was opened to append. It may then continue a file of an earlier snapshot.
    pub is_appended: bool,
}

#[cfg(test)]
impl DeliveredFile {
    pub fn new(path: &[u8], bytes: u64, is_appended: bool) -> DeliveredFile {
        DeliveredFile { name: NameHash::of(path), bytes, is_appended }
    }
}

impl DeliveredFiles {
    #[cfg(test)]
    pub fn new(mut files: Vec<DeliveredFile>) -> DeliveredFiles {
        let count = files.len();
        let bytes = files.iter().map(|it| it.bytes).fold(0, u64::saturating_add);

        files.sort_by_key(|it| it.name);
        let hashes = Vec::from_iter(files.iter().flat_map(|it| it.name.0.to_be_bytes()));
        let names = NameHash::of(&hashes);
        let undated = names;

        let others = files.split_off(count.min(DELIVERY_NAMES_MAX));
        let appended = others.iter().filter(|it| it.is_appended).map(|it| it.name);
        let more_appended = appended.take(DELIVERY_NAMES_MAX).collect();

        DeliveredFiles { count, bytes, names, undated, listed: files, more_appended, command: None }
    }

    /// Reads the list from the first bytes of an archive. Returns `None` if it has no valid one.
    pub fn from_archive(start: &[u8]) -> Option<DeliveredFiles> {
        let mut archive = tar::Archive::new(start);
        let mut first = archive.entries().ok()?.raw(true).next()?.ok()?;
        let record = first.pax_extensions().ok()??.next()?.ok()?;

        let json = record.value().ok()?.strip_prefix(COMMENT_PREFIX)?;
        let files: DeliveredFiles = serde_json::from_str(json).ok()?;
        let is_valid = record.key() == Ok(COMMENT_KEY)
            && files.listed.len() == files.count.min(DELIVERY_NAMES_MAX)
            && files.more_appended.len() <= DELIVERY_NAMES_MAX;
        is_valid.then_some(files)
    }

    /// Returns whether a file that is not listed may have been opened to append.
    pub fn may_append_to(&self, name: NameHash) -> bool {
        self.more_appended.len() == DELIVERY_NAMES_MAX || self.more_appended.contains(&name)
    }

    pub fn listed_names(&self) -> impl Iterator<Item = NameHash> {
        self.listed.iter().map(|it| it.name)
    }

    pub fn lists_all(&self) -> bool {
        self.listed.len() == self.count
    }
}

/// The names in a number of deliveries.
#[derive(Default)]
pub(crate) struct SeenNames {
    replaced: BTreeSet<NameHash>,
    appended: BTreeSet<NameHash>,
    sets: BTreeSet<NameHash>,
    /// Read from their snapshots, and not known to be appended.
    unlisted: BTreeSet<NameHash>,
}

impl SeenNames {
    pub fn add(&mut self, files: &DeliveredFiles) {
        for file in &files.listed {
            let names = if file.is_appended { &mut self.appended } else { &mut self.replaced };
            names.insert(file.name);
        }
        self.sets.insert(files.names);
    }

    /// Adds names that a manifest has no room for.
    pub fn add_unlisted(&mut self, names: impl IntoIterator<Item = NameHash>) {
        self.unlisted.extend(names);
    }

    /// Returns whether they have a later copy of a listed file. Release 0.1.8 has not recorded how
    /// an unlisted file was opened, so that replaces no log.
    pub fn replace(&self, files: &DeliveredFiles) -> bool {
        files.listed.iter().any(|file| match file.is_appended {
            true => self.replaced.contains(&file.name),
            false => self.replace_name(file.name),
        })
    }

    pub fn replace_name(&self, name: NameHash) -> bool {
        self.replaced.contains(&name) || self.unlisted.contains(&name)
    }

    /// Returns whether each name of `files` is known to be among them.
    pub fn contain(&self, files: &DeliveredFiles) -> bool {
        let is_seen = |it: &DeliveredFile| self.replaced.contains(&it.name) || self.continues(it);
        self.sets.contains(&files.names) || files.lists_all() && files.listed.iter().all(is_seen)
    }

    /// Returns whether they make `files` unnecessary.
    ///
    /// A file that was only appended to has no later copy. That is tolerated for a small share of a
    /// delivery, such as a log beside a dump.
    pub fn cover(&self, files: &DeliveredFiles) -> bool {
        self.contain(files)
            && total(files, |it| self.continues(it)) <= files.bytes / CONTINUED_DIVISOR
    }

    /// Returns whether they have only later parts of `file`.
    pub fn continues(&self, file: &DeliveredFile) -> bool {
        self.appended.contains(&file.name) && !self.replaced.contains(&file.name)
    }
}

/// Returns the size of the listed `files` that are counted.
fn total(files: &DeliveredFiles, is_counted: impl Fn(&DeliveredFile) -> bool) -> u64 {
    files.listed.iter().filter(|it| is_counted(it)).map(|it| it.bytes).fold(0, u64::saturating_add)
}

impl NameHash {
    pub fn of(bytes: &[u8]) -> NameHash {
        let digest = Sha256::digest(bytes);
        NameHash(u64::from_be_bytes(std::array::from_fn(|at| digest[at])))
    }
}

impl From<NameHash> for String {
    fn from(hash: NameHash) -> String {
        format!("{:016x}", hash.0)
    }
}

impl TryFrom<String> for NameHash {
    type Error = String;

    fn try_from(text: String) -> Result<NameHash, String> {
        u64::from_str_radix(&text, 16).map(NameHash).map_err(|_| format!("{text:?} is no hash"))
    }
}

impl From<DeliveredFile> for String {
    fn from(DeliveredFile { name, bytes, is_appended }: DeliveredFile) -> String {
        let mode = if is_appended { " appended" } else { "" };
        format!("{} {bytes}{mode}", String::from(name))
    }
}

impl TryFrom<String> for DeliveredFile {
    type Error = String;

    fn try_from(text: String) -> Result<DeliveredFile, String> {
        let mut words = text.split(' ').map(str::to_owned);
        let mut next = || words.next().unwrap_or_default();

        let name = next().try_into()?;
        let bytes = next().parse().map_err(|_| format!("{text:?} has no size"))?;
        Ok(DeliveredFile { name, bytes, is_appended: next() == "appended" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(names: impl IntoIterator<Item = impl ToString>) -> DeliveredFiles {
        let file = |name: String| DeliveredFile::new(name.as_bytes(), u64::MAX, false);
        let all = names.into_iter().map(|it| file(it.to_string())).collect();
        DeliveredFiles::new(all)
    }

    #[test]
    fn the_hash_of_a_command_is_stable_and_tells_its_words_apart() {
        let hash = |node, words: &[&str]| {
            let words = Vec::from_iter(words.iter().map(OsString::from));
            serde_json::to_string(&CommandHash::of(node, &words)).unwrap()
        };

        assert_eq!(hash("db", &["dump", "-p"]), r#""fea1869c87f24107""#);
        assert_ne!(hash("db", &["dump", "-p"]), hash("db", &["dump -p"]));
    }

    #[test]
    fn names_beyond_the_list_are_covered_only_by_the_same_set() {
        let mut seen = SeenNames::default();
        seen.add(&files(0..DELIVERY_NAMES_MAX));
        assert!(seen.cover(&files(1..DELIVERY_NAMES_MAX)));
        assert!(!seen.cover(&files(1..=DELIVERY_NAMES_MAX)));

        seen.add(&files(0..9000));
        assert!(seen.cover(&files(0..9000)));
        assert!(!seen.cover(&files(0..9001)));
    }

    #[test]
    fn the_longest_list_is_read_from_the_start_of_an_archive() {
        let log = |number: u32| DeliveredFile::new(&number.to_be_bytes(), u64::MAX, true);
        let mut all = DeliveredFiles::new((0..9000).map(log).collect());
        all.command = Some(CommandHash::for_test("dump"));
        let value = format!("{COMMENT_PREFIX}{}", serde_json::to_string(&all).unwrap());
        let mut builder = tar::Builder::new(Vec::new());
        builder.append_pax_extensions([(COMMENT_KEY, value.as_bytes())]).unwrap();

        let archive = builder.into_inner().unwrap();
        assert!(archive.len() <= crate::limits::DELIVERY_LIST_BYTES_MAX);
        assert_eq!(DeliveredFiles::from_archive(&archive), Some(all));
        assert_eq!(DeliveredFiles::from_archive(&archive[..900]), None);
    }
}
