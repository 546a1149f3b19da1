//! Stores a host's files as a snapshot, building its trees during a depth-first [`Walk`].
//!
//! Files that are unchanged since the parent snapshot are not read. Each file that cannot be stored
//! is reported to the [`ProgressTracker`].

use super::owner_names::NameCache;
use super::walk::{Entry, Walk};
use super::writer::{BlobWriter, SnapshotWriter};
use super::{file_archiver, filter};
use crate::backup::engine::{ArchivedFiles, Label, Selection, WriteObserver};
use crate::backup::file_id::FileId;
use crate::backup::model::entry::ANCESTOR_MODE;
use crate::backup::model::origin::Scope;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::repository::Repository;
use crate::backup::restic::{draft_snapshot, read_snapshot, rustic_id};
use crate::error::Error;
use jiff::Timestamp;
use rustic_core::TreeId;
use rustic_core::repofile::{Metadata, Node, NodeType, SnapshotFile, Tree};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Stores the selected files, except for the snapshot file. Implements `Engine::archive_files`.
pub fn archive(
    repository: &Arc<Repository>,
    selection: &Selection,
    label: &Label,
    tally: &Arc<ProgressTracker>,
    follower: Arc<dyn WriteObserver>,
) -> Result<ArchivedFiles, Error> {
    let mut writer = SnapshotWriter::new(repository, label, follower)?;
    let own_data = repository.store.root().ancestors().nth(2);
    let parent_tree = selection.parent.and_then(|parent| root_tree(repository, parent));
    let tree = store_files(&mut writer, selection, parent_tree, own_data, tally)?;
    let scope = filter::scope(selection, tally);
    finish(writer, label, &selection.roots, selection.parent, tree, tally.size(), scope.as_ref())
}

/// Walks the selection, except the directory `own_data`, and stores its blobs. Returns the root
/// tree.
pub(super) fn store_files(
    writer: &mut dyn BlobWriter,
    selection: &Selection,
    parent_tree: Option<TreeId>,
    own_data: Option<&Path>,
    tally: &Arc<ProgressTracker>,
) -> Result<TreeId, Error> {
    let walk = Walk::new(selection, tally.clone(), own_data)?;
    let mut trees = TreeBuilder::new(writer, parent_tree);
    let mut names = NameCache::default();
    for mut entry in walk.entries() {
        names.fill_in(&mut entry.node.meta);
        trees.add(entry, tally)?;
    }
    tally.go_on()?;
    trees.finish()
}

/// Flushes `writer`, and builds the snapshot file for `bytes` of data below `tree`.
pub(super) fn finish(
    writer: SnapshotWriter,
    label: &Label,
    roots: &[PathBuf],
    parent: Option<FileId>,
    tree: TreeId,
    bytes: u64,
    scope: Option<&Scope>,
) -> Result<ArchivedFiles, Error> {
    let parent = parent.map(|parent| rustic_id(parent).into());
    let description = scope.map(|it| serde_json::to_string(it).expect("its paths are UTF-8"));
    let snapshot = SnapshotFile { tree, parent, description, ..draft_snapshot(label, roots)? };
    let archived = writer.finish(&snapshot, bytes)?;
    Ok(ArchivedFiles { archived, tree: crate::backup::restic::file_id(&tree) })
}

/// Returns the root tree of the parent snapshot. Returns `None` if it is unreadable, so that every
/// file is read.
pub(super) fn root_tree(repository: &Repository, snapshot: FileId) -> Option<TreeId> {
    let parsed = read_snapshot(repository, snapshot).inspect_err(|error| {
        log::warn!("backup: cannot read the parent snapshot, reading all files: {error}");
    });
    parsed.ok().map(|snapshot| snapshot.tree)
}

/// Builds a snapshot's trees from entries in walk order.
struct TreeBuilder<'a> {
    writer: &'a mut dyn BlobWriter,
    /// The unfinished directories, from the root to the current one.
    stack: Vec<Directory>,
}

struct Directory {
    path: PathBuf,
    node: Node,
    entries: Vec<Node>,
    /// This directory's nodes in the parent snapshot, by name.
    previous: HashMap<String, Node>,
}

impl TreeBuilder<'_> {
    fn new(writer: &mut dyn BlobWriter, parent_tree: Option<TreeId>) -> TreeBuilder<'_> {
        let mut trees = TreeBuilder { writer, stack: Vec::new() };
        trees.push(PathBuf::from("/"), placeholder_directory("/"), parent_tree);
        trees
    }

    /// Adds the next entry of the walk. Reuses the parent snapshot's blobs if the file is
    /// unchanged.
    fn add(
        &mut self,
        Entry { path, mut node, open }: Entry,
        tally: &ProgressTracker,
    ) -> Result<(), Error> {
        self.enter(path.parent().unwrap_or(Path::new("/")))?;
        let before = self.current().previous.remove(&node.name);
        if node.is_dir() {
            self.push(path, node, before.and_then(|before| before.subtree));
            return Ok(());
        }
        if let Some(opening) = open {
            let content = before.filter(|before| is_unchanged(before, &node));
            let content = content.and_then(|before| before.content);
            if let Some(content) = content.filter(|content| self.writer.reuse_blobs(content)) {
                node.content = Some(content);
            } else if !file_archiver::store(self.writer, &path, &mut node, &opening, tally)? {
                return Ok(());
            }
        }
        self.current().entries.push(node);
        Ok(())
    }

    /// Stores the unfinished directories and returns the id of the root tree.
    fn finish(mut self) -> Result<TreeId, Error> {
        while self.stack.len() > 1 {
            self.close()?;
        }
        let root = std::mem::take(&mut self.current().entries);
        self.writer.store_tree(&Tree { nodes: root })
    }

    fn current(&mut self) -> &mut Directory {
        self.stack.last_mut().expect("the root stays on the stack until the end")
    }

    /// Makes `directory` the current one. Creates placeholder nodes for ancestors whose metadata
    /// could not be read.
    fn enter(&mut self, directory: &Path) -> Result<(), Error> {
        while !directory.starts_with(&self.current().path) {
            self.close()?;
        }
        let depth = self.current().path.components().count();
        for part in directory.components().skip(depth) {
            let path = self.current().path.join(part);
            let node = placeholder_directory(part);
            let previous = self.current().previous.remove(&node.name);
            self.push(path, node, previous.and_then(|before| before.subtree));
        }
        Ok(())
    }

    fn push(&mut self, path: PathBuf, node: Node, previous: Option<TreeId>) {
        let previous = previous.and_then(|before| self.writer.tree(before)).unwrap_or_default();
        let previous = previous.nodes.into_iter().map(|node| (node.name.clone(), node)).collect();
        self.stack.push(Directory { path, node, entries: Vec::new(), previous });
    }

    /// Stores the current directory's tree and adds its node to its parent.
    fn close(&mut self) -> Result<(), Error> {
        let Directory { mut node, entries, .. } =
            self.stack.pop().expect("the root stays on the stack until the end");
        node.subtree = Some(self.writer.store_tree(&Tree { nodes: entries })?);
        self.current().entries.push(node);
        Ok(())
    }
}

fn placeholder_directory(name: impl AsRef<Path>) -> Node {
    let meta = Metadata { mode: Some(ANCESTOR_MODE), ..Metadata::default() };
    Node::new_node(name.as_ref().as_os_str(), NodeType::Dir, meta)
}

/// Returns whether a file's metadata shows that its contents are unchanged.
///
/// A ctime of 0 marks a file that changed just before or while it was read. Such a file never
/// matches.
fn is_unchanged(before: &Node, now: &Node) -> bool {
    let (old, new) = (&before.meta, &now.meta);
    old.ctime != Some(Timestamp::UNIX_EPOCH)
        && before.node_type == now.node_type
        && old.inode == new.inode
        && old.size == new.size
        && old.mtime == new.mtime
        && old.ctime == new.ctime
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files that are written within one clock tick have equal change times.
    #[test]
    fn another_file_with_the_same_size_and_times_is_read() {
        let file = |inode| {
            let time = Timestamp::from_second(1).ok();
            let meta = Metadata { inode, size: 5, mtime: time, ctime: time, ..Metadata::default() };
            Node::new_node("file".as_ref(), NodeType::File, meta)
        };
        assert!(is_unchanged(&file(1), &file(1)));
        assert!(!is_unchanged(&file(1), &file(2)));
    }
}
