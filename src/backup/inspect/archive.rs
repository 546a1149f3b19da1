//! Lays out a directory of a snapshot as a tar archive, one member at a time.
//!
//! The layout needs no file data, so the archive's length is known before it is sent.

use super::contents::children;
use super::errors::shown;
use crate::backup::model::entry::is_name;
use crate::backup::read::browse::Browser;
use crate::backup_api::backups::BackupError;
use crate::backup_api::snapshots::{Listing, Snapshot, SnapshotEntry};
use crate::backup_api::tar_header;
use crate::tree::Kind;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use tar::{Builder, EntryType};

const BLOCK_BYTES: u64 = 512;
/// The length of the zeros that end an archive.
pub const END_BYTES: u64 = 2 * BLOCK_BYTES;
const ENTRIES_MAX: usize = 1_000_000;
const PATH_BYTES_MAX: usize = 4096;
/// The memory for the paths of hard-linked files. Links to further files become copies.
const LINK_PATH_BYTES_MAX: usize = 2 << 20;

/// One member: its headers, the data of `file`, and padding.
pub struct Member {
    pub headers: Vec<u8>,
    pub file: Option<SnapshotEntry>,
}

impl Member {
    fn file_bytes(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.size)
    }

    pub fn padding(&self) -> u64 {
        self.file_bytes().wrapping_neg() % BLOCK_BYTES
    }

    pub fn length(&self) -> u64 {
        self.file_bytes().saturating_add(self.headers.len() as u64 + self.padding())
    }
}

/// A depth-first walk, which holds the listings from the top to its current entry.
#[derive(Clone)]
pub struct Layout {
    browser: Arc<Browser>,
    of: Snapshot,
    levels: Vec<Level>,
    entries: usize,
    /// The first path of each hard-linked file, by its device and inode number.
    links: BTreeMap<(u64, u64), PathBuf>,
    link_path_bytes: usize,
}

#[derive(Clone)]
struct Level {
    path: PathBuf,
    listing: Listing,
    next: usize,
}

impl Layout {
    /// Starts an archive that has the entries of `top` at its top level.
    pub fn new(browser: Arc<Browser>, of: Snapshot, top: Listing) -> Layout {
        let levels = vec![Level { path: PathBuf::new(), listing: top, next: 0 }];
        Layout { browser, of, levels, entries: 0, links: BTreeMap::new(), link_path_bytes: 0 }
    }

    /// Returns the length of the archive. Reads every directory.
    pub fn length(mut self) -> Result<u64, BackupError> {
        let mut length = END_BYTES;
        while let Some(member) = self.next_member()? {
            let sum = length.checked_add(member.length()).filter(|sum| *sum <= i64::MAX as u64);
            length = sum.ok_or_else(|| too_large("more than 8 EiB"))?;
        }
        Ok(length)
    }

    pub fn next_member(&mut self) -> Result<Option<Member>, BackupError> {
        while let Some(level) = self.levels.last_mut() {
            let Some(entry) = level.listing.get(level.next).cloned() else {
                self.levels.pop();
                continue;
            };
            level.next += 1;
            // A crafted name, or a link and a directory of one name, could escape on extraction.
            let is_repeated = level.listing.get(level.next).is_some_and(|it| it.name == entry.name);
            if is_repeated || !is_name(&entry.name) {
                let name = shown(&entry.name);
                return Err(BackupError::Invalid(format!("invalid name in the snapshot: {name}")));
            }
            let path = level.path.join(OsStr::from_bytes(&entry.name));
            self.entries += 1;
            if self.entries > ENTRIES_MAX {
                return Err(too_large(&format!("more than {ENTRIES_MAX} entries")));
            }
            if path.as_os_str().len() > PATH_BYTES_MAX {
                return Err(too_large(&format!("a path of more than {PATH_BYTES_MAX} bytes")));
            }
            if entry.kind == Kind::Directory {
                let listing = children(&self.browser, &self.of, Some(&entry))?;
                self.levels.push(Level { path: path.clone(), listing, next: 0 });
            }
            let invalid = |error| BackupError::Invalid(format!("cannot archive an entry: {error}"));
            if let Some(member) = self.member(path, entry).map_err(invalid)? {
                return Ok(Some(member));
            }
        }
        Ok(None)
    }

    /// Returns `None` for a socket.
    fn member(&mut self, path: PathBuf, entry: SnapshotEntry) -> io::Result<Option<Member>> {
        let SnapshotEntry { kind, mode, uid, gid, device, modified: (seconds, nanos), .. } = entry;
        let Some(mut header) = tar_header::header(kind, mode, uid, gid, device)? else {
            return Ok(None);
        };
        header.set_mtime(seconds.try_into().unwrap_or(0));
        let mut pax = vec![tar_header::mtime(seconds, nanos)];
        let attributes = entry.attributes.iter();
        pax.extend(attributes.map(|(name, value)| tar_header::xattr(name, value.clone())));
        if kind == Kind::Symlink && header.set_link_name_literal(&entry.target).is_err() {
            // bsdtar ignores the record if the header has no target.
            header.set_link_name_literal("././@LongSymLink")?;
            pax.push(tar_header::link_target(&entry.target));
        }
        let mut tar = Builder::new(Vec::new());
        tar.append_pax_extensions(pax.iter().map(|(key, value)| (&**key, &**value)))?;
        let mut file = (kind == Kind::File).then_some(entry);
        let identity = file.as_ref().and_then(|file| file.shared);
        if let Some(first) = identity.and_then(|identity| self.links.get(&identity)) {
            header.set_entry_type(EntryType::Link);
            tar.append_link(&mut header, path, first)?;
            file = None;
        } else {
            header.set_size(file.as_ref().map_or(0, |file| file.size));
            tar.append_data(&mut header, &path, io::empty())?;
            if let Some(identity) = identity.filter(|_| self.link_path_bytes < LINK_PATH_BYTES_MAX)
            {
                self.link_path_bytes += path.as_os_str().len();
                self.links.insert(identity, path);
            }
        }
        Ok(Some(Member { headers: std::mem::take(tar.get_mut()), file }))
    }
}

fn too_large(excess: &str) -> BackupError {
    BackupError::TooLarge(format!("the directory has {excess}: use `keepfs backup restore`"))
}
