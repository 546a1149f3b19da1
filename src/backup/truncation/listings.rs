//! Reads the listings ("dumpdirs") that `tar -g` stores with each directory.
//!
//! A listing marks each file as saved or as omitted. An unchanged file and an excluded one have the
//! same mark, so only an earlier archive tells them apart: it has saved the unchanged one.

use std::collections::HashSet;
use std::io::{self, BufRead, Read};
use xxhash_rust::xxh3::xxh3_64;

/// This many hashes take 9 MB.
const PATHS_MAX: usize = 900_000;
const FIRST_SAVED_MAX: usize = 10_000;
/// An entry is a letter and a name, or a whole path for a rename.
const ENTRY_BYTES_MAX: u64 = 64 << 10;

/// What an archive shows. The numbers are hashes of paths.
pub enum Seen {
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
    /// The number of files that it does hold.
    saved: usize,
    /// Whether there may be others, or they may have had other paths before.
    pub is_uncertain: bool,
}

impl Omitted {
    pub fn is_empty(&self) -> bool {
        self.paths.is_empty() && !self.is_uncertain
    }

    pub fn are_most(&self) -> bool {
        self.paths.len() >= self.saved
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
            Seen::Saved(_) => omitted.saved += 1,
            Seen::Omitted(path) if omitted.paths.len() < PATHS_MAX => {
                _ = omitted.paths.insert(path)
            }
            _ => omitted.is_uncertain = true,
        }
    }
}

/// Looks for omitted files in an earlier archive. tar writes all directories first, so the search
/// ends at the first file that they have listed.
pub struct Search<'a> {
    sought: &'a Omitted,
    /// More than one, because tar lists sockets as saved, and then leaves them out.
    first_saved: HashSet<u64>,
    is_past_listings: bool,
    pub has_found: bool,
}

impl Search<'_> {
    pub fn new(sought: &Omitted) -> Search<'_> {
        Search { sought, first_saved: HashSet::new(), is_past_listings: false, has_found: false }
    }
}

impl Visitor for Search<'_> {
    fn see(&mut self, seen: Seen) {
        match seen {
            Seen::Saved(path) => {
                if self.first_saved.len() < FIRST_SAVED_MAX {
                    self.first_saved.insert(path);
                }
                self.has_found |= self.sought.paths.contains(&path);
            }
            Seen::Unknown => self.has_found = true,
            Seen::UnlistedDirectory => self.is_past_listings = self.first_saved.is_empty(),
            Seen::File(path) => self.is_past_listings = self.first_saved.contains(&path),
            Seen::Omitted(_) | Seen::Rename => {}
        }
    }

    fn is_done(&self) -> bool {
        self.has_found || self.is_past_listings
    }
}
