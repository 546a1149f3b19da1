//! Finds and reads the files of a `backup` directory in the snapshots of its node. All of it blocks
//! on the repository.

use crate::backup_api::delivered_files::NameHash;
use crate::backup_api::directory::{REMARKS, Remark, RemarkKind, known_blobs, stored_data};
use crate::backup_api::snapshots::{
    self, DirectoryId, Listing, Snapshot, SnapshotEntry, SnapshotStore, SnapshotSummary,
};
use crate::backup_api::streams::{StreamSource, wait};
use crate::mount::backup::node_name;
use crate::tree::{Attributes, FileVersion, Ino, Kind, StoredData, Time, Tree};
use foldhash::{HashMap, HashSet};
use rustix::io::Errno;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::sync::Arc;

/// The newest snapshot has all data, unless it was made during an upgrade, or is damaged.
const SEARCHED_MAX: usize = 8;

/// The snapshots of one `backup` directory that are worth a search.
pub(super) struct StoredFiles {
    store: Arc<dyn SnapshotStore>,
    /// Newest first. The last good one is among them.
    snapshots: Vec<(Snapshot, SnapshotSummary)>,
    /// For each of them, its remarks, once they are read. `None` if they are damaged.
    cut: Vec<OnceCell<Option<CutFiles>>>,
}

/// The paths that a snapshot has as failed work has left them, and the stand-ins that it has aside.
#[derive(Clone)]
struct CutFiles {
    paths: HashSet<String>,
    stand_ins: BTreeMap<NameHash, FileVersion>,
}

/// A file in a snapshot.
#[derive(Clone)]
pub(super) struct StoredFile {
    snapshot: Snapshot,
    entry: SnapshotEntry,
}

impl StoredFiles {
    pub fn of(store: &Arc<dyn SnapshotStore>, tree: &Tree, directory: Ino) -> StoredFiles {
        let node = node_name(tree, directory).unwrap_or_default();
        let all = tree.parent(directory).and_then(|node| tree.lookup(node, b"snapshots").ok());
        let all = all.map_or(Vec::new(), |it| snapshots::in_order(tree, it));

        let describe = |(ino, manifest)| {
            let summary = store.describe(&tree.read(ino, 0, usize::MAX).ok()?)?;
            summary.is_directory.then(|| (Snapshot { node: node.clone(), manifest }, summary))
        };
        let mut newest_first = all.into_iter().rev().filter_map(describe);
        let mut snapshots = Vec::from_iter(newest_first.by_ref().take(SEARCHED_MAX));
        if !snapshots.iter().any(|(_, it)| it.is_complete) {
            snapshots.extend(newest_first.find(|(_, it)| it.is_complete));
        }

        let cut = vec![OnceCell::new(); snapshots.len()];
        StoredFiles { store: Arc::clone(store), snapshots, cut }
    }

    /// Returns the version of `path` in the last good snapshot, unless failed work has written it.
    pub fn last_good(&self, path: &[u8]) -> io::Result<Option<FileVersion>> {
        self.last_complete().map_or(Ok(None), |position| self.good_at(position, path))
    }

    fn last_complete(&self) -> Option<usize> {
        self.snapshots.iter().position(|(_, it)| it.is_complete)
    }

    /// Returns the version that stands in for a cut file at `path`, which is below the directories
    /// `above`. A suspect snapshot may have a bad version that is not known as cut. So the newest
    /// counts only for a path that no good one has, as when it was new during a failure.
    pub fn stand_in(&self, path: &[u8], above: &[Attributes]) -> io::Result<Option<FileVersion>> {
        for position in self.last_complete().into_iter().chain([0]) {
            if let found @ Some(_) = self.protected_at(position, path, above)? {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// Like [`Self::good_at`], but the version is for its owner alone if a directory has kept users
    /// away from it, and the one that is `above` the path now has other rights.
    fn protected_at(
        &self,
        position: usize,
        path: &[u8],
        above: &[Attributes],
    ) -> io::Result<Option<FileVersion>> {
        let Some(version) = self.good_at(position, path)? else { return Ok(None) };
        let entries = self.entries_along(&self.snapshots[position].0, path)?;

        let is_exposed = entries.iter().zip(above).any(|(then, now)| {
            let was_closed = then.mode & 0o011 != 0o011;
            was_closed
                && (then.mode & 0o777, then.uid, then.gid) != (now.mode & 0o777, now.uid, now.gid)
        });
        let mode = if is_exposed { version.mode & !0o077 } else { version.mode };
        Ok(Some(FileVersion { mode, ..version }))
    }

    /// Returns the good version that one snapshot has of `path`: the one that it shows, or the
    /// stand-in that it keeps aside.
    fn good_at(&self, position: usize, path: &[u8]) -> io::Result<Option<FileVersion>> {
        let Some((snapshot, _)) = self.snapshots.get(position) else { return Ok(None) };
        let version = self.version_at(snapshot, path)?;
        if version.is_none() || !self.is_cut(position, path)? {
            return Ok(version);
        }

        let cut = self.cut[position].get().and_then(Option::as_ref);
        Ok(cut.and_then(|it| it.stand_ins.get(&NameHash::of(path)).copied()))
    }

    /// Returns whether the snapshot at `position`, from the newest, has `path` as failed work has
    /// left it. Any path may be cut if its remarks are damaged, or if it is suspect and of 0.1.9.
    pub fn is_cut(&self, position: usize, path: &[u8]) -> io::Result<bool> {
        let (snapshot, summary) = &self.snapshots[position];
        let Some(aside) = summary.aside else {
            return Ok(!summary.is_complete && !summary.names_cut_files);
        };

        let cut = &self.cut[position];
        if cut.get().is_none() {
            let files = match self.cut_files(snapshot, &aside) {
                Err(error) if error.raw_os_error() == Some(libc::EIO) => None,
                files => files?,
            };
            cut.get_or_init(|| files);
        }

        let cut = cut.get().and_then(Option::as_ref);
        Ok(cut.is_none_or(|it| it.paths.contains(&*String::from_utf8_lossy(path))))
    }

    fn cut_files(&self, snapshot: &Snapshot, aside: &DirectoryId) -> io::Result<Option<CutFiles>> {
        let listing = self.list(snapshot, Some(aside))?;
        let file = listing.iter().find(|it| it.name == REMARKS.as_bytes());
        let Some(file) = file else { return Ok(None) };

        let source = self.store.open(snapshot, file)?;
        let reader =
            BufReader::with_capacity(1 << 20, SourceReader { source: &*source, offset: 0 });
        let remarks: Vec<Remark> = serde_json::from_reader(reader)?;

        let stand_ins = remarks.iter().filter_map(|it| it.stand_in).collect();
        let cut = remarks.into_iter().filter(|it| it.kind == RemarkKind::Failed);
        Ok(Some(CutFiles { paths: cut.map(|it| it.path).collect(), stand_ins }))
    }

    /// Returns the newest snapshot's version of `path` if it has the time, owner and mode of
    /// `file`. A file is stored before it gets its mark, which can fail.
    pub fn unmarked(&self, path: &[u8], file: &Attributes) -> io::Result<Option<FileVersion>> {
        let Some((snapshot, _)) = self.snapshots.first() else { return Ok(None) };
        let version = self.version_at(snapshot, path)?;

        Ok(version.filter(|it| *it == FileVersion::of(file, it.data)))
    }

    /// Opens `data`, which is probably at `path`. Fails with EIO if no snapshot has it.
    pub fn open_data(&self, data: StoredData, path: &[u8]) -> io::Result<Box<dyn StreamSource>> {
        let (snapshot, _) = self.snapshots.first().ok_or(Errno::IO)?;
        let likely = match known_blobs(data) {
            Some(pieces) => Some(StoredFile::of_blobs(snapshot, path, data.size, pieces)),
            None => self.at_path(snapshot, path)?.filter(|it| it.version().data == data),
        };

        match likely {
            Some(file) => self.open(&file),
            None => {
                self.open(self.search([data].into_iter().collect())?.get(&data).ok_or(Errno::IO)?)
            }
        }
    }

    pub fn open(&self, file: &StoredFile) -> io::Result<Box<dyn StreamSource>> {
        self.store.open(&file.snapshot, &file.entry)
    }

    /// Returns a file for each of the `wanted` data that a snapshot has.
    pub fn search(
        &self,
        mut wanted: HashSet<StoredData>,
    ) -> io::Result<HashMap<StoredData, StoredFile>> {
        let mut found = HashMap::default();
        let mut seen = HashSet::default();

        for (snapshot, summary) in &self.snapshots {
            let mut pending = Vec::from_iter([None].into_iter().chain(summary.aside.map(Some)));
            while !wanted.is_empty()
                && let Some(directory) = pending.pop()
            {
                for entry in self.list(snapshot, directory.as_ref())?.iter() {
                    let id = entry.pieces.first().copied();
                    if entry.kind == Kind::Directory && seen.insert(id) {
                        pending.extend(id.map(Some));
                    }

                    let data = stored_data(entry.size, &entry.pieces);
                    if entry.kind == Kind::File && wanted.remove(&data) {
                        let file = StoredFile { snapshot: snapshot.clone(), entry: entry.clone() };
                        found.insert(data, file);
                    }
                }
            }
        }
        Ok(found)
    }

    /// A host that may not read the snapshot must still be able to make the next one.
    fn version_at(&self, snapshot: &Snapshot, path: &[u8]) -> io::Result<Option<FileVersion>> {
        match self.at_path(snapshot, path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(None),
            found => Ok(found?.map(|it| it.version())),
        }
    }

    fn at_path(&self, snapshot: &Snapshot, path: &[u8]) -> io::Result<Option<StoredFile>> {
        let file = self.entries_along(snapshot, path)?.pop().filter(|it| it.kind == Kind::File);
        Ok(file.map(|entry| StoredFile { snapshot: snapshot.clone(), entry }))
    }

    /// Returns the entry of each name in `path`, or none if one is missing.
    fn entries_along(&self, snapshot: &Snapshot, path: &[u8]) -> io::Result<Vec<SnapshotEntry>> {
        let mut found = Vec::<SnapshotEntry>::new();

        for name in path.split(|byte| *byte == b'/') {
            if found.last().is_some_and(|it| it.kind != Kind::Directory) {
                return Ok(Vec::new());
            }

            let listing = self.list(snapshot, found.last().and_then(|it| it.pieces.first()))?;
            let Ok(at) = listing.binary_search_by(|it| it.name[..].cmp(name)) else {
                return Ok(Vec::new());
            };
            found.push(listing[at].clone());
        }
        Ok(found)
    }

    /// A damaged directory counts as empty, or it would keep every new snapshot from being made.
    fn list(&self, snapshot: &Snapshot, directory: Option<&DirectoryId>) -> io::Result<Listing> {
        let cached = self.store.listed(snapshot, directory);
        match cached.map_or_else(|| self.store.list(snapshot, directory), Ok) {
            Err(error) if error.raw_os_error() == Some(libc::EIO) => Ok(Listing::default()),
            listing => listing,
        }
    }
}

impl StoredFile {
    fn of_blobs(snapshot: &Snapshot, name: &[u8], size: u64, pieces: Vec<[u8; 32]>) -> StoredFile {
        let entry = SnapshotEntry {
            name: name.to_vec(),
            kind: Kind::File,
            mode: 0,
            uid: 0,
            gid: 0,
            modified: (0, 0),
            links: 1,
            shared: None,
            device: 0,
            target: Vec::new(),
            attributes: Vec::new(),
            size,
            holes: Vec::new(),
            pieces,
            lengths: None,
        };
        StoredFile { snapshot: snapshot.clone(), entry }
    }

    fn version(&self) -> FileVersion {
        let SnapshotEntry { size, ref pieces, modified, mode, uid, gid, .. } = self.entry;
        let mtime = Time::new(modified.0, modified.1);
        FileVersion { data: stored_data(size, pieces), mtime, mode, uid, gid }
    }
}

/// Reads a stored file from its start.
pub(super) struct SourceReader<'a> {
    pub source: &'a dyn StreamSource,
    pub offset: u64,
}

impl Read for SourceReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.source.size() - self.offset).min(buffer.len().min(1 << 20) as u64);
        if length == 0 {
            return Ok(0);
        }

        let bytes = wait(|done| self.source.read(self.offset, length as u32, done))?;
        buffer
            .get_mut(..bytes.len())
            .filter(|it| !it.is_empty())
            .ok_or(Errno::IO)?
            .copy_from_slice(&bytes);
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }
}
