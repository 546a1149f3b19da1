//! Turns the items of a `backup` directory into the listing and the data of its snapshot.

use super::frozen::FrozenFile;
use super::is_hidden_xattr;
use super::items::{FileItem, Item, Source, path_of};
use super::stored::{SourceReader, StoredFile, StoredFiles};
use crate::backup_api::delivered_files::NameHash;
use crate::backup_api::directory::{Data, DirectoryListing, ListedEntry, Remark, RemarkKind};
use crate::backup_api::streams::StreamSource;
use crate::tree::{Attributes, DataMark, FileVersion, Ino, Kind, StoredData, Tree};
use foldhash::{HashMap, HashSet};
use rustix::io::Errno;
use std::collections::VecDeque;
use std::io::{self, Cursor, ErrorKind, Read};

/// A snapshot begins again if more than this is still to be read of a file that has been removed.
/// Smaller ones must not stop it, or one in a busy directory would never end.
const REMOVED_BYTES_MAX: u64 = 1 << 30;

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
    Local(FrozenFile, Ino),
    Memory(Cursor<Vec<u8>>),
    Stored(Box<StoredFile>),
    Reading(Box<dyn StreamSource>, u64),
}

/// A version of a file, before it has its place in the listing.
struct Version {
    data: Data,
    piece: Option<Piece>,
    owner: Option<usize>,
    /// Set unless it is the file's present version.
    earlier: Option<FileVersion>,
}

/// The version of a file that a snapshot shows, and the one that it keeps aside.
struct Choice {
    shown: Option<Version>,
    other: Option<Version>,
    remark: Option<RemarkKind>,
}

/// What the names of one file show, unless they have stand-ins of their own.
struct Shown {
    /// `None` if it is left out.
    attributes: Option<Attributes>,
    /// The first name that shows it takes it.
    version: Option<Version>,
    /// Each name needs it, because cut files are looked up by their paths.
    remark: Option<RemarkKind>,
    /// Their stand-in, if it is only kept aside.
    hidden: Option<FileVersion>,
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
    let mut linked = HashMap::<Ino, Shown>::default();
    prepared.listing.entries.reserve(items.len());

    for position in 0..items.len() {
        let Item { depth, name, attributes, ref mut file, ref stand_in, .. } = items[position];
        let mut shown =
            Shown { attributes: Some(attributes), version: None, remark: None, hidden: None };

        if let Some(file) = file {
            let present = present_version(tree, &attributes, file, position, lacking);
            let choice = choose(present, &file.mark, lacking, shows_failure);

            shown = Shown::of(choice.shown, attributes, choice.remark);
            shown.hidden = choice
                .other
                .as_ref()
                .and_then(|it| it.earlier)
                .filter(|_| choice.remark == Some(RemarkKind::Failed));
            aside.extend(choice.other);
        }

        let shared = match attributes.is_file() && attributes.links > 1 {
            true => linked.entry(attributes.ino).or_insert(shown),
            false => &mut shown,
        };
        let mut own = earlier(stand_in.as_deref().copied(), lacking);
        let own_aside = own.take_if(|_| shows_failure && shared.attributes.is_some());
        let mut own = own.map(|it| Shown::alone(it, attributes));
        let shown = own.as_mut().unwrap_or(shared);

        let data = shown.version.take().map(|it| prepared.add(it));
        let entry = shown.attributes.map(|it| entry(tree, attributes.ino, depth, name, &it, data));
        prepared.listing.entries.extend(entry);

        let hidden = own_aside.as_ref().map_or(shown.hidden, |it| it.earlier);
        let remark = shown.remark.map(|kind| remark(&path_of(items, position), kind, hidden));
        prepared.listing.remarks.extend(remark);
        aside.extend(own_aside);
    }

    aside.extend(linked.into_values().filter_map(|it| it.version));
    prepared.listing.aside = aside.into_iter().map(|version| prepared.add(version)).collect();
    prepared
}

fn remark(path: &[u8], kind: RemarkKind, stand_in: Option<FileVersion>) -> Remark {
    let stand_in = stand_in.map(|version| (NameHash::of(path), version));
    Remark { path: String::from_utf8_lossy(path).into_owned(), kind, stand_in }
}

/// Chooses for the names of a file that have no stand-in of their own.
fn choose(
    present: Option<Version>,
    mark: &DataMark,
    lacking: &Lacking,
    shows_failure: bool,
) -> Choice {
    let choice = |shown, other, remark| Choice { shown, other, remark: Some(remark) };

    match (present, earlier(mark.stand_in, lacking)) {
        (shown @ Some(_), None) if !mark.has_failed => Choice { shown, other: None, remark: None },
        (shown @ Some(_), good) if shows_failure || good.is_none() => {
            choice(shown, good, RemarkKind::Failed)
        }
        (present, good @ Some(_)) => {
            choice(good, present.or_else(|| earlier(mark.stored, lacking)), RemarkKind::StandIn)
        }
        (_, None) => match earlier(mark.stored, lacking) {
            None if mark.stored.is_some() => choice(None, None, RemarkKind::Lost),
            // It is no stand-in, so it is cut, or it never had these names.
            last => choice(None, last, RemarkKind::NeverStored),
        },
    }
}

/// Returns `None` if there is no `version`, or its data is lost.
fn earlier(version: Option<FileVersion>, lacking: &Lacking) -> Option<Version> {
    Some(Version { earlier: version, ..stored(version?.data, lacking)? })
}

impl Shown {
    fn of(version: Option<Version>, present: Attributes, remark: Option<RemarkKind>) -> Shown {
        let attributes = version.as_ref().map(|it| it.attributes(present));
        Shown { attributes, version, remark, hidden: None }
    }

    /// Shows the stand-in of one hard link as a file of its own. restic would link it to the others
    /// if it had their inode number.
    fn alone(stand_in: Version, present: Attributes) -> Shown {
        let unlinked = Attributes { ino: Ino(0), links: 1, ..present };
        Shown::of(Some(stand_in), unlinked, Some(RemarkKind::StandIn))
    }
}

impl Version {
    fn attributes(&self, present: Attributes) -> Attributes {
        let Some(FileVersion { mtime, mode, uid, gid, .. }) = self.earlier else { return present };

        // A `chmod` since then may have made the file private.
        Attributes { mtime, mode: mode & (present.mode | !0o077), uid, gid, ..present }
    }
}

impl Prepared {
    fn add(&mut self, Version { data, piece, owner, .. }: Version) -> Data {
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
        Source::Snapshot(data) => return stored(data, lacking),
        Source::Spool => {
            let frozen = file.frozen.take().expect("a local copy that is sent is frozen");
            (frozen.size, Piece::Local(frozen, attributes.ino), Some(position))
        }
        Source::Tree => {
            let bytes = tree.read(attributes.ino, 0, usize::MAX).unwrap_or_default();
            (bytes.len() as u64, Piece::Memory(Cursor::new(bytes)), None)
        }
    };
    Some(Version { data: Data::Follows(size), piece: Some(piece), owner, earlier: None })
}

/// Returns `None` if the data is lost.
fn stored(data: StoredData, lacking: &Lacking) -> Option<Version> {
    let piece = lacking.found.get(&data).map(|it| Piece::Stored(Box::new(it.clone())));
    let listed = if piece.is_some() { Data::Follows(data.size) } else { Data::Stored(data) };

    (!lacking.lost.contains(&data)).then_some(Version {
        data: listed,
        piece,
        owner: None,
        earlier: None,
    })
}

/// Lists a name of the inode `ino`, with the attributes `of` the version that it shows.
fn entry(
    tree: &Tree,
    ino: Ino,
    depth: u32,
    name: &[u8],
    of: &Attributes,
    data: Option<Data>,
) -> ListedEntry {
    let xattrs = tree.xattr_entries(ino).filter(|(name, _)| !is_hidden_xattr(name));
    let xattrs = xattrs.map(|(name, value)| (String::from_utf8_lossy(name).into(), value.to_vec()));
    let target = (of.kind == Kind::Symlink).then(|| tree.symlink_target(ino).ok()).flatten();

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
    pub is_removed: &'a dyn Fn(Ino) -> bool,
    /// Whether a change of the directory has ended the reading.
    pub is_overtaken: bool,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(piece) = self.pieces.front_mut() {
            let length = match piece {
                Piece::Local(file, ino) => {
                    let is_in_vain =
                        file.remaining() > REMOVED_BYTES_MAX && (self.is_removed)(*ino);
                    let read =
                        if is_in_vain { Err(Errno::AGAIN.into()) } else { file.read(buffer) };
                    read.inspect_err(|it| self.is_overtaken = it.kind() == ErrorKind::WouldBlock)?
                }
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
