//! Finds the lost cluster's tree among the repositories of `.keepfs-tree`.
//!
//! There can be several. A new cluster saves its own tree until its catalog is rebuilt, and that
//! repository reaches the disks and the bucket too.

use crate::backup::engine::{Engine, StreamReader};
use crate::backup::file_id::FileId;
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repository;
use crate::edits::saved_tree::SavedTree;
use crate::error::Error;
use crate::limits::BACKUP_WINDOW_BYTES;
use crate::tree::{Ino, TREE_NODE, Tree};
use std::collections::BTreeMap;
use std::io::{self, BufReader, Read};
use std::sync::Arc;

/// A repository of saved trees.
pub(crate) struct TreeRepository {
    pub repository: Arc<Repository>,
    /// Oldest first, and never empty.
    pub manifests: Vec<Manifest>,
}

/// Returns the name of a tree's node that is not the cluster's current one.
pub(crate) fn other_name(repository: FileId) -> String {
    format!("{TREE_NODE}-{}", repository.short())
}

impl TreeRepository {
    /// Returns `None` if the manifests are those of another node.
    pub fn of(
        repository: Arc<Repository>,
        manifests: &BTreeMap<String, Manifest>,
    ) -> Option<TreeRepository> {
        let mut manifests = Vec::from_iter(manifests.values().cloned());
        manifests.sort_by_key(Manifest::finished_at);
        (manifests.last()?.host == TREE_NODE).then_some(TreeRepository { repository, manifests })
    }

    /// Returns the newest snapshot, unless a later operator or check has rejected it.
    pub fn newest(&self) -> &Manifest {
        let mut newest_first = self.manifests.iter().rev();
        let good = newest_first.find(|it| it.is_whole() && !it.is_forgotten());
        good.or(self.manifests.last()).expect("there is a manifest")
    }

    pub fn read(&self, engine: &dyn Engine, manifest: &Manifest) -> Result<SavedTree, Error> {
        let stream = engine.open(&self.repository, manifest.snapshot)?;
        let mut reader = BufReader::with_capacity(
            BACKUP_WINDOW_BYTES as usize,
            Sequential { stream, offset: 0 },
        );
        SavedTree::read(&mut reader).map_err(Error::file("read the tree in", manifest.name()))
    }

    /// Returns how an operator selects the newest snapshot once the catalog is rebuilt.
    pub fn describe(&self) -> String {
        format!("{}@{}", other_name(self.repository.id()), self.newest().name())
    }
}

/// Returns the repositories that may hold the lost tree. If there are several, only the operator
/// can tell.
///
/// A tree that nobody has used is not the lost one. Nor is one that another tree lists under its
/// [`other_name`]: that cluster knew of it, and did not continue it.
pub(crate) fn candidates(engine: &dyn Engine, all: Vec<TreeRepository>) -> Vec<TreeRepository> {
    if all.len() < 2 {
        return all;
    }

    let mut rejected = Vec::new();
    for one in &all {
        // An unreadable tree stays a candidate, so that no other silently takes its place.
        let Ok(SavedTree { tree, .. }) = one.read(engine, one.newest()) else { continue };
        let ids = all.iter().map(|other| other.repository.id());
        match tree.is_unused() {
            true => rejected.push(one.repository.id()),
            false => {
                rejected.extend(ids.filter(|id| *id != one.repository.id() && has(&tree, *id)))
            }
        }
    }

    let (unlikely, likely): (Vec<_>, Vec<_>) =
        all.into_iter().partition(|one| rejected.contains(&one.repository.id()));
    if likely.is_empty() { unlikely } else { likely }
}

fn has(tree: &Tree, repository: FileId) -> bool {
    tree.lookup(Ino::BACKUP_NODE, other_name(repository).as_bytes()).is_ok()
}

struct Sequential {
    stream: Box<dyn StreamReader>,
    offset: u64,
}

impl Read for Sequential {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = (self.stream.size() - self.offset).min(buffer.len() as u64) as usize;
        if length == 0 {
            return Ok(0);
        }

        let bytes = self.stream.read_at(self.offset, length).map_err(io::Error::other)?;
        buffer[..bytes.len()].copy_from_slice(&bytes);
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }
}
