//! Inspects snapshots written by another program, such as restic: validates their trees, and finds
//! their size and the files that they reference.

use super::blobs::BlobReader;
use crate::backup::engine::{Archived, ArchivedFiles, ExternalSnapshot};
use crate::backup::file_id::FileId;
use crate::backup::model::entry::is_name;
use crate::backup::model::stored_text::ResticOrigin;
use crate::backup::repository::Repository;
use crate::backup::restic::index::BlobKey;
use crate::backup::restic::{clamp_times, file_id, read_snapshot, referenced_files};
use crate::error::Error;
use rustic_core::repofile::{Node, NodeType};
use std::collections::{BTreeSet, HashMap};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;

/// Validates and describes an uploaded snapshot. Implements `Engine::inspect`.
pub fn inspect(
    repository: &Arc<Repository>,
    snapshot: Vec<u8>,
    id: FileId,
) -> Result<ExternalSnapshot, Error> {
    let file = read_snapshot(repository, id)?;
    let blobs = BlobReader::of_local(repository)?;
    let mut walk = TreeWalk { blobs, packs: BTreeSet::new(), sizes: HashMap::new() };
    let size = walk.measure(file_id(&file.tree))?;
    let needs = referenced_files(repository, repository.store.all_indexes()?, &walk.packs, &[])?;
    let archived = Archived { snapshot, id, bytes: size.bytes, unpacked: None, needs };
    Ok(ExternalSnapshot {
        files: ArchivedFiles { archived, tree: file_id(&file.tree) },
        started: file.time.timestamp(),
        paths: file.paths.iter().cloned().collect(),
        by: ResticOrigin::encode(&file.program_version, &file.hostname),
        parent: file.parent.as_ref().map(|parent| file_id(parent)),
        entries: size.entries,
    })
}

/// The recursive totals of a directory.
#[derive(Clone, Copy, Default)]
struct TreeSize {
    bytes: u64,
    entries: u64,
}

impl TreeSize {
    fn add(&mut self, other: TreeSize) {
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.entries = self.entries.saturating_add(other.entries);
    }
}

/// A traversal that reads each distinct tree once, however often it occurs in the snapshot.
struct TreeWalk {
    blobs: BlobReader,
    /// The packs of all blobs seen so far.
    packs: BTreeSet<FileId>,
    /// The totals of completed trees, by tree id.
    sizes: HashMap<FileId, TreeSize>,
}

/// A directory on the traversal stack.
struct Frame {
    tree: FileId,
    size: TreeSize,
    /// Subtrees not yet added to `size`.
    pending: Vec<FileId>,
}

impl TreeWalk {
    /// Returns the totals of `root`. Uses an explicit stack, because the snapshot's depth is
    /// untrusted.
    fn measure(&mut self, root: FileId) -> Result<TreeSize, Error> {
        let mut stack = vec![self.read_tree(root)?];
        loop {
            let last = stack.last_mut().expect("the root is popped last");
            if let Some(next) = last.pending.pop() {
                match self.sizes.get(&next) {
                    Some(size) => last.size.add(*size),
                    None => {
                        last.pending.push(next);
                        let next = self.read_tree(next)?;
                        stack.push(next);
                    }
                }
                continue;
            }
            let Frame { tree, size, .. } = stack.pop().expect("the stack is not empty");
            self.sizes.insert(tree, size);
            if stack.is_empty() {
                return Ok(size);
            }
        }
    }

    /// Reads and validates a tree, and records the packs that hold it and its files.
    fn read_tree(&mut self, id: FileId) -> Result<Frame, Error> {
        self.need((true, id))?;
        let (tree, _) = clamp_times::parse_tree(&self.blobs.read((true, id))?)?;

        let mut frame = Frame { tree: id, size: TreeSize::default(), pending: Vec::new() };
        let mut names = BTreeSet::new();
        for node in &tree.nodes {
            if !is_valid_node(node) || !names.insert(node.name()) {
                return Err(invalid_node_error(node));
            }
            let bytes = if node.node_type == NodeType::File { node.meta.size } else { 0 };
            frame.size.add(TreeSize { bytes, entries: 1 });
            frame.pending.extend(node.subtree.iter().map(|tree| file_id(tree)));
            for blob in node.content.iter().flatten() {
                let blob = (false, file_id(blob));
                self.need(blob)?;
                // Readers interpret 0 as an unknown length.
                if self.blobs.length(blob)? == 0 {
                    return Err(invalid_node_error(node));
                }
            }
        }
        Ok(frame)
    }

    /// Records a pack that has the blob.
    fn need(&mut self, blob: BlobKey) -> Result<(), Error> {
        let (pack, _) = self.blobs.locations(blob).next().ok_or_else(|| {
            Error::Backup(format!("cannot find all blobs of the snapshot: it lacks {}", blob.1))
        })?;
        self.packs.insert(pack);
        Ok(())
    }
}

/// Returns whether a node has a valid name, has content only if it is a file, and has a subtree
/// only if it is a directory. Other nodes can be neither restored nor traversed by a prune.
fn is_valid_node(node: &Node) -> bool {
    let has_bytes = node.content.as_ref().is_some_and(|content| !content.is_empty());
    is_name(node.name().as_bytes())
        && (node.is_file() || !has_bytes)
        && (node.is_dir() || node.subtree.is_none())
}

fn invalid_node_error(node: &Node) -> Error {
    let name: String = node.name.chars().take(100).collect();
    Error::Backup(format!("the snapshot has an invalid directory entry {name:?}"))
}
