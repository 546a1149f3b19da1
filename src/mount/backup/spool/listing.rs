//! Turns the items of a `backup` directory into the listing and the data of its snapshot.

use super::is_hidden_xattr;
use super::items::{FileItem, Item, Source, path_of};
use super::local::FrozenFile;
use super::stored::{SourceReader, StoredFile, StoredFiles};
use crate::backup_api::directory::{Data, DirectoryListing, ListedEntry, Remark, RemarkKind};
use crate::backup_api::streams::StreamSource;
use crate::tree::{Attributes, FileVersion, Kind, StoredData, Tree};
use foldhash::{HashMap, HashSet};
use std::collections::VecDeque;
use std::io::{self, Cursor, Read};

/// The stored data that the replica lacks.
#[derive(Default)]
pub(super) struct Lacking {
    /// What other replicas have.
    pub found: HashMap<StoredData, StoredFile>,
    pub lost: HashSet<StoredData>,
}

/// A snapshot that is ready to be sent.
#[derive(Default)]
pub(super) struct Prepared {
    pub listing: DirectoryListing,
    pub pieces: VecDeque<Piece>,
    /// For each piece, the position of the item whose new data it is.
    pub owners: Vec<Option<usize>>,
}

/// The data of one [`Data::Follows`].
pub(super) enum Piece {
    Local(FrozenFile),
    Memory(Cursor<Vec<u8>>),
    Stored(Box<StoredFile>),
    Reading(Box<dyn StreamSource>, u64),
}

/// A version of a file, before it has its place in the listing.
struct Version {
    data: Data,
    piece: Option<Piece>,
    owner: Option<usize>,
}

/// Lists the `items`. A file that failed work has overwritten gets its stand-in, unless the
/// snapshot `shows_failure`.
pub(super) fn prepare(
    tree: &Tree,
    items: &mut [Item<'_>],
    lacking: &Lacking,
    shows_failure: bool,
) -> Prepared {
    let mut prepared = Prepared::default();
    let mut aside = Vec::new();
    // What the first name of a hard-linked file has got: its time, or `None` if it is left out.
    let mut linked = HashMap::default();
    prepared.listing.entries.reserve(items.len());

    for position in 0..items.len() {
        let Item { depth, name, attributes, ref mut file, .. } = items[position];
        let mut mtime = linked.get(&attributes.ino).copied().unwrap_or(Some(attributes.mtime));
        let mut data = None;

        if let Some(file) = file {
            let present = present_version(tree, &attributes, file, position, lacking);
            let stand_in = file.mark.stand_in.and_then(|it| Some((stored(it, lacking)?, it.mtime)));
            let last = || file.mark.stored.and_then(|it| Some((stored(it, lacking)?, it.mtime)));

            let (shown, other, remark) = match (present, stand_in) {
                (Some(it), Some((good, _))) if shows_failure => {
                    (Some((it, attributes.mtime)), Some(good), Some(RemarkKind::Failed))
                }
                (Some(it), None) => {
                    let remark = file.mark.has_failed.then_some(RemarkKind::Failed);
                    (Some((it, attributes.mtime)), None, remark)
                }
                (present, Some(good)) => {
                    let other = present.or_else(|| last().map(|(it, _)| it));
                    (Some(good), other, Some(RemarkKind::StandIn))
                }
                (None, None) => match last() {
                    Some(last) => (Some(last), None, Some(RemarkKind::StandIn)),
                    None => (None, None, Some(RemarkKind::LeftOut)),
                },
            };

            mtime = shown.as_ref().map(|(_, mtime)| *mtime);
            data = shown.map(|(version, _)| prepared.add(version));
            aside.extend(other);
            linked.extend((attributes.links > 1).then_some((attributes.ino, mtime)));

            let path = || String::from_utf8_lossy(&path_of(items, position)).into_owned();
            prepared.listing.remarks.extend(remark.map(|kind| Remark { path: path(), kind }));
        }

        let attributes = mtime.map(|mtime| Attributes { mtime, ..attributes });
        prepared.listing.entries.extend(attributes.map(|it| entry(tree, depth, name, &it, data)));
    }

    prepared.listing.aside = aside.into_iter().map(|version| prepared.add(version)).collect();
    prepared
}

impl Prepared {
    fn add(&mut self, Version { data, piece, owner }: Version) -> Data {
        if let Some(piece) = piece {
            self.pieces.push_back(piece);
            self.owners.push(owner);
        }
        data
    }
}

fn present_version(
    tree: &Tree,
    attributes: &Attributes,
    file: &mut FileItem,
    position: usize,
    lacking: &Lacking,
) -> Option<Version> {
    let (size, piece, owner) = match file.source {
        Source::Nowhere => return None,
        Source::Snapshot(data) => {
            return stored(FileVersion { data, mtime: attributes.mtime }, lacking);
        }
        Source::Spool => {
            let frozen = file.frozen.take().expect("a local copy that is sent is frozen");
            (frozen.size, Piece::Local(frozen), Some(position))
        }
        Source::Tree => {
            let bytes = tree.read(attributes.ino, 0, usize::MAX).unwrap_or_default();
            (bytes.len() as u64, Piece::Memory(Cursor::new(bytes)), None)
        }
    };
    Some(Version { data: Data::Follows(size), piece: Some(piece), owner })
}

/// Returns `None` if the data is lost.
fn stored(FileVersion { data, .. }: FileVersion, lacking: &Lacking) -> Option<Version> {
    let piece = lacking.found.get(&data).map(|it| Piece::Stored(Box::new(it.clone())));
    let listed = if piece.is_some() { Data::Follows(data.size) } else { Data::Stored(data) };

    (!lacking.lost.contains(&data)).then_some(Version { data: listed, piece, owner: None })
}

fn entry(tree: &Tree, depth: u32, name: &[u8], of: &Attributes, data: Option<Data>) -> ListedEntry {
    let xattrs = tree.xattr_entries(of.ino).filter(|(name, _)| !is_hidden_xattr(name));
    let xattrs = xattrs.map(|(name, value)| (String::from_utf8_lossy(name).into(), value.to_vec()));
    let target = (of.kind == Kind::Symlink).then(|| tree.symlink_target(of.ino).ok()).flatten();

    ListedEntry {
        depth,
        name: name.to_vec(),
        inode: of.ino.0,
        links: of.links,
        kind: of.kind,
        mode: of.mode,
        uid: of.uid,
        gid: of.gid,
        device: of.rdev,
        modified: (of.mtime.seconds(), of.mtime.nanoseconds()),
        target: target.map_or(Vec::new(), |it| it.to_vec()),
        xattrs: xattrs.collect(),
        data,
    }
}

/// Reads the pieces of a snapshot, one after the other.
pub(super) struct Pieces<'a> {
    pub pieces: VecDeque<Piece>,
    /// Set if a piece is in a snapshot.
    pub stored: Option<&'a StoredFiles>,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(piece) = self.pieces.front_mut() {
            let length = match piece {
                Piece::Local(file) => file.read(buffer)?,
                Piece::Memory(bytes) => bytes.read(buffer)?,
                Piece::Stored(file) => {
                    let stored = self.stored.expect("the piece was found in a snapshot");
                    *piece = Piece::Reading(stored.open(file)?, 0);
                    continue;
                }
                Piece::Reading(source, offset) => {
                    let length =
                        SourceReader { source: &**source, offset: *offset }.read(buffer)?;
                    *offset += length as u64;
                    length
                }
            };

            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            self.pieces.pop_front();
        }
        Ok(0)
    }
}
