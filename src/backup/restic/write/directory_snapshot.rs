//! Stores a `backup` directory from its listing.
//!
//! The snapshot has the entries in `/files`. If work has failed, `/aside` has the other versions of
//! its files, and the remarks for a restore.

use super::tar_node::{add_attribute, go_mode};
use super::writer::{BlobWriter, SnapshotWriter, WriteError};
use crate::backup::engine::{
    ASIDE, ArchivedDirectory, DirectorySource, FILES, Label, WriteObserver,
};
use crate::backup::file_id::FileId;
use crate::backup::repository::Repository;
use crate::backup::restic::{draft_snapshot, file_id, read_snapshot, rustic_id};
use crate::backup_api::directory::{
    Data, DirectoryListing, ListedEntry, REMARKS, known_blobs, stored_data,
};
use crate::error::Error;
use crate::tree::{Kind, StoredData};
use foldhash::{HashMap, HashSet};
use rustic_core::repofile::{Metadata, Node, NodeType, SnapshotFile, Tree};
use rustic_core::{DataId, TreeId};
use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// Implements `Engine::archive_directory`.
pub fn archive(
    repository: &Arc<Repository>,
    DirectorySource { listing, data, parents }: DirectorySource<'_>,
    label: &Label,
    follower: Arc<dyn WriteObserver>,
) -> Result<Result<ArchivedDirectory, Vec<StoredData>>, Error> {
    let mut writer = SnapshotWriter::new(repository, label, follower)?;
    let roots = parents.iter().filter_map(|id| Some(read_snapshot(repository, *id).ok()?.tree));
    let found = find_blobs(&mut writer, roots, listing);

    let mut archiver = Archiver { writer, data, found, new_data: Vec::new(), bytes: 0 };
    let lacking = HashSet::from_iter(listing.stored_data().filter(|it| !archiver.reuses(*it)));
    if !lacking.is_empty() {
        return Ok(Err(lacking.into_iter().collect()));
    }

    let files = archiver.store_entries(&listing.entries)?;
    let bytes = archiver.bytes;
    let aside = archiver.store_aside(listing)?;

    let Archiver { mut writer, new_data, .. } = archiver;
    let top = [(ASIDE, aside), (FILES, Some(files))].into_iter().filter_map(|(name, subtree)| {
        let node = Node::new_node(name.as_ref(), NodeType::Dir, Metadata::default());
        subtree.is_some().then_some(Node { subtree, ..node })
    });
    let tree = writer.store_tree(&Tree { nodes: top.collect() })?;

    let draft = draft_snapshot(label, &[Path::new("/").join(FILES)])?;
    let archived = writer.finish(&SnapshotFile { tree, ..draft }, bytes)?;
    let aside = aside.map(|it| file_id(&it));
    Ok(Ok(ArchivedDirectory { archived, tree: file_id(&tree), aside, new_data }))
}

/// Looks up the stored files of several blobs in the snapshots with these `roots`.
fn find_blobs(
    writer: &mut SnapshotWriter,
    mut roots: impl Iterator<Item = TreeId>,
    listing: &DirectoryListing,
) -> HashMap<StoredData, Vec<DataId>> {
    let mut wanted = HashSet::from_iter(listing.stored_data().filter(|it| it.blobs > 1));
    let mut found = HashMap::default();
    let mut seen = HashSet::default();
    let mut pending = Vec::new();

    while !wanted.is_empty()
        && let Some(id) = pending.pop().or_else(|| roots.next())
    {
        let tree = seen.insert(id).then(|| writer.tree(id)).flatten();
        for node in tree.map_or(Vec::new(), |it| it.nodes) {
            pending.extend(node.subtree);

            let Some(blobs) = node.content.filter(|it| it.len() > 1) else { continue };
            let data = name_of(node.meta.size, &blobs);
            if wanted.remove(&data) {
                found.insert(data, blobs);
            }
        }
    }
    found
}

fn name_of(size: u64, blobs: &[DataId]) -> StoredData {
    stored_data(size, &Vec::from_iter(blobs.iter().map(|id| file_id(id).0)))
}

struct Archiver<'a> {
    writer: SnapshotWriter,
    data: &'a mut dyn Read,
    found: HashMap<StoredData, Vec<DataId>>,
    new_data: Vec<StoredData>,
    /// The size of the files so far.
    bytes: u64,
}

impl Archiver<'_> {
    fn blobs_of(&self, data: StoredData) -> Option<Vec<DataId>> {
        match known_blobs(data) {
            Some(ids) => Some(ids.into_iter().map(|id| rustic_id(FileId(id)).into()).collect()),
            None => self.found.get(&data).cloned(),
        }
    }

    fn reuses(&mut self, data: StoredData) -> bool {
        self.blobs_of(data).is_some_and(|blobs| self.writer.reuse_blobs(&blobs))
    }

    /// Returns the blobs of a file, and stores them if its data follows.
    fn content(&mut self, data: Data) -> Result<Vec<DataId>, Error> {
        self.bytes += data.size();
        let size = match data {
            Data::Stored(stored) => return Ok(self.blobs_of(stored).expect("nothing is lacking")),
            Data::Follows(size) => size,
        };

        let (blobs, read) = self.writer.store(&mut self.data.take(size)).map_err(write_error)?;
        if read != size {
            return Err(Error::Backup("the data of its files ends early".into()));
        }

        self.new_data.push(name_of(size, &blobs));
        Ok(blobs)
    }

    fn store_entries(&mut self, entries: &[ListedEntry]) -> Result<TreeId, Error> {
        let invalid = || Error::Backup("the listing of the directory is invalid".into());
        let mut linked = HashMap::<u64, (u64, Vec<DataId>)>::default();
        // The nodes of each directory that is not complete yet, from the top down.
        let mut open = vec![Vec::<Node>::new()];

        for entry in entries {
            self.close_directories(&mut open, entry.depth as usize + 1)?;
            let siblings = open.get_mut(entry.depth as usize).ok_or_else(invalid)?;
            if matches!(&entry.name[..], b"" | b"." | b"..") || entry.name.contains(&b'/') {
                return Err(invalid());
            }

            let mut node = node_of(entry);
            if entry.kind == Kind::File {
                let (size, blobs) = match entry.data {
                    Some(data) => (data.size(), self.content(data)?),
                    None => linked.get(&entry.inode).cloned().ok_or_else(invalid)?,
                };
                if entry.links > 1 {
                    linked.entry(entry.inode).or_insert_with(|| (size, blobs.clone()));
                }
                (node.meta.size, node.content) = (size, Some(blobs));
            } else if entry.data.is_some() {
                return Err(invalid());
            }

            siblings.push(node);
            open.extend((entry.kind == Kind::Directory).then(Vec::new));
        }

        self.close_directories(&mut open, 1)?;
        self.writer.store_tree(&Tree { nodes: open.remove(0) })
    }

    /// Stores the deepest of the `open` directories until only `remaining` are left.
    fn close_directories(
        &mut self,
        open: &mut Vec<Vec<Node>>,
        remaining: usize,
    ) -> Result<(), Error> {
        while open.len() > remaining
            && let Some(nodes) = open.pop()
        {
            let subtree = self.writer.store_tree(&Tree { nodes })?;
            let directory = open.last_mut().and_then(|siblings| siblings.last_mut());
            directory.expect("an open directory is the last node above it").subtree = Some(subtree);
        }
        Ok(())
    }

    fn store_aside(&mut self, listing: &DirectoryListing) -> Result<Option<TreeId>, Error> {
        if listing.aside.is_empty() && listing.remarks.is_empty() {
            return Ok(None);
        }

        let file = |name: &str, size, blobs| {
            let meta = Metadata { mode: Some(0o600), size, ..Metadata::default() };
            Node { content: Some(blobs), ..Node::new_node(name.as_ref(), NodeType::File, meta) }
        };
        let mut nodes = Vec::new();
        for (number, data) in listing.aside.iter().enumerate() {
            nodes.push(file(&format!("{number:06}"), data.size(), self.content(*data)?));
        }

        let json = serde_json::to_vec(&listing.remarks).expect("remarks are plain data");
        let (blobs, size) = self.writer.store(&mut &json[..]).map_err(write_error)?;
        nodes.push(file(REMARKS, size, blobs));
        self.writer.store_tree(&Tree { nodes }).map(Some)
    }
}

fn write_error(error: WriteError) -> Error {
    match error {
        WriteError::Source(error) => Error::Backup(format!("cannot read a file: {error}")),
        WriteError::Repository(error) => error,
    }
}

/// Returns the node of an entry, without its contents.
fn node_of(entry: &ListedEntry) -> Node {
    let device = entry.device.into();
    let node_type = match entry.kind {
        Kind::File | Kind::Stream => NodeType::File,
        Kind::Directory => NodeType::Dir,
        Kind::Symlink => NodeType::from_link(OsStr::from_bytes(&entry.target).as_ref()),
        Kind::Fifo => NodeType::Fifo,
        Kind::Socket => NodeType::Socket,
        Kind::BlockDevice => NodeType::Dev { device },
        Kind::CharDevice => NodeType::Chardev { device },
    };

    let (seconds, nanos) = entry.modified;
    let mut meta = Metadata {
        mode: Some(go_mode(&node_type, entry.mode)),
        mtime: jiff::Timestamp::new(seconds, nanos as i32).ok(),
        uid: Some(entry.uid),
        gid: Some(entry.gid),
        inode: entry.inode,
        links: if entry.kind == Kind::Directory { 1 } else { entry.links.into() },
        ..Metadata::default()
    };
    for (name, value) in &entry.xattrs {
        add_attribute(&mut meta, name.clone(), value.clone());
    }
    Node::new_node(OsStr::from_bytes(&entry.name), node_type, meta)
}
