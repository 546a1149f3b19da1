//! Reads the listings ("dumpdirs") that `tar -g` stores with each directory.
//!
//! A listing marks each file as saved or as omitted. An unchanged file and an excluded one have the
//! same mark, so only an earlier archive tells them apart: it has saved the unchanged one.

use std::collections::HashSet;
use std::io::{self, BufRead, Read};
use xxhash_rust::xxh3::xxh3_64;

/// This many hashes take 9 MB.
const PATHS_MAX: usize = 900_000;
const DIRECTORIES_MAX: usize = 10_000;
/// An entry is a letter and a name, or a whole path for a rename.
const ENTRY_BYTES_MAX: u64 = 64 << 10;

/// What an archive shows. The numbers are hashes of paths.
pub enum Seen {
    /// A listing begins.
    Directory(u64),
    Saved(u64),
    Omitted(u64),
    /// A directory has another name than in the archive before.
    Rename,
    /// A header that is too large to be read, and may have a listing.
    Unknown,
    UnlistedDirectory,
    /// A member that is no directory.
    File(u64),
}

pub trait Visitor {
    fn see(&mut self, seen: Seen);

    fn is_done(&self) -> bool {
        false
    }
}

pub fn hash(path: &[u8]) -> u64 {
    xxh3_64(path)
}

/// Shows the entries of a listing to `visitor`. `directory` ends with a slash.
pub fn parse(
    directory: &[u8],
    listing: &mut dyn BufRead,
    visitor: &mut dyn Visitor,
) -> io::Result<()> {
    visitor.see(Seen::Directory(hash(directory)));

    let mut entry = Vec::new();
    while listing.take(ENTRY_BYTES_MAX).read_until(0, &mut entry)? > 0 {
        let path = |name| hash(&[directory, name].concat());
        match &entry[..] {
            [b'Y', name @ .., 0] => visitor.see(Seen::Saved(path(name))),
            [b'N', name @ .., 0] => visitor.see(Seen::Omitted(path(name))),
            [b'R', ..] => visitor.see(Seen::Rename),
            _ => {}
        }
        entry.clear();
    }
    Ok(())
}

/// The files that an archive lists, but does not hold.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Omitted {
    paths: HashSet<u64>,
    /// The first directories that it lists, by which an archive of the same source is known.
    directories: HashSet<u64>,
    /// Whether there may be others, or they may have had other paths before.
    pub is_uncertain: bool,
}

impl Omitted {
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty() && !self.is_uncertain
    }
}

/// It stays `None` for an archive without listings.
impl Visitor for Option<Omitted> {
    fn see(&mut self, seen: Seen) {
        if matches!(seen, Seen::UnlistedDirectory | Seen::File(_)) {
            return;
        }

        let omitted = self.get_or_insert_default();
        match seen {
            Seen::Directory(path) if omitted.directories.len() < DIRECTORIES_MAX => {
                _ = omitted.directories.insert(path)
            }
            Seen::Directory(_) | Seen::Saved(_) => {}
            Seen::Omitted(path) if omitted.paths.len() < PATHS_MAX => {
                _ = omitted.paths.insert(path)
            }
            _ => omitted.is_uncertain = true,
        }
    }
}

/// What an earlier archive is to a new one. Each variant says more than those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relation {
    /// It is no archive of `tar -g`.
    NoListings,
    OtherDirectories,
    SameDirectories,
    /// It has saved a file that the new one omits, or may have.
    HoldsOmitted,
}

/// Looks for omitted files in an earlier archive. tar writes all directories first, so the search
/// ends at the first file that they have listed.
pub struct Search<'a> {
    sought: &'a Omitted,
    first_saved: Option<u64>,
    is_past_listings: bool,
    pub relation: Relation,
}

impl Search<'_> {
    pub fn new(sought: &Omitted) -> Search<'_> {
        Search {
            sought,
            first_saved: None,
            is_past_listings: false,
            relation: Relation::NoListings,
        }
    }
}

impl Visitor for Search<'_> {
    fn see(&mut self, seen: Seen) {
        let relation = match seen {
            Seen::Saved(path) if self.sought.paths.contains(&path) => Relation::HoldsOmitted,
            Seen::Unknown => Relation::HoldsOmitted,
            Seen::Directory(path) if self.sought.directories.contains(&path) => {
                Relation::SameDirectories
            }
            Seen::Directory(_) => Relation::OtherDirectories,
            _ => Relation::NoListings,
        };
        self.relation = self.relation.max(relation);

        match seen {
            Seen::Saved(path) => _ = self.first_saved.get_or_insert(path),
            Seen::UnlistedDirectory => self.is_past_listings = self.first_saved.is_none(),
            Seen::File(path) => self.is_past_listings = self.first_saved == Some(path),
            _ => {}
        }
    }

    fn is_done(&self) -> bool {
        self.relation == Relation::HoldsOmitted || self.is_past_listings
    }
}
