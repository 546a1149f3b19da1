//! A request to restore from a saved tree. A daemon runs it, or a client that has no mount.

use super::graft::{Caller, Extra, Graft, Step, Summary};
use super::saved_tree::SavedTree;
use super::tree_recovery::TreeRecovery;
use crate::cluster::Cluster;
use crate::error::Error;
use crate::tree::{Ino, Tree};
use crate::util::escape;
use serde::{Deserialize, Serialize};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

/// A path in the tree, relative to an inode. A client that sees only part of the tree through its
/// mount does not know the path from the root.
#[derive(Serialize, Deserialize)]
pub(crate) struct TreePlace {
    base: u64,
    below: Vec<u8>,
}

/// The source and the target of a restore.
#[derive(Serialize, Deserialize)]
pub(crate) struct TreeRestore {
    /// The path in the saved tree.
    pub from: Vec<u8>,
    pub to: TreePlace,
    pub extra: Extra,
    pub dry_run: bool,
    #[serde(default)]
    pub allows_new_readers: bool,
}

impl TreePlace {
    pub fn from_root(path: &Path) -> TreePlace {
        TreePlace::new(Ino::ROOT, path)
    }

    pub fn new(base: Ino, path: &Path) -> TreePlace {
        let names =
            path.components().filter(|it| !matches!(it, Component::RootDir | Component::CurDir));
        TreePlace { base: base.0, below: PathBuf::from_iter(names).into_os_string().into_vec() }
    }

    /// Returns the path from the root.
    pub fn resolve(&self, cluster: &dyn Cluster) -> Result<Vec<u8>, Error> {
        let base = cluster.tree().path(Ino(self.base));
        let mut path = base.ok_or_else(|| Error::Other("the directory was removed".into()))?;
        if !path.ends_with(b"/") && !self.below.is_empty() {
            path.push(b'/');
        }
        path.extend(&self.below);
        Ok(path)
    }
}

impl TreeRestore {
    /// Restores from `saved`, and calls `report` after each step. A recovery makes its other
    /// changes through `writer`, which must not be the client of a mount.
    pub fn run(
        &self,
        cluster: &dyn Cluster,
        writer: &dyn Cluster,
        saved: &SavedTree,
        report: &mut dyn FnMut(&Step),
    ) -> Result<Summary, Error> {
        let TreeRestore { ref from, extra, dry_run, .. } = *self;
        let (source, to) = (&saved.tree, &self.to.resolve(cluster)?);
        let is_directory = |tree: &Tree, path| Some(tree.parent(tree.at_path(path)?).is_some());
        let kinds = is_directory(source, from).zip(is_directory(&cluster.tree(), to));
        if kinds.is_some_and(|(saved, current)| saved != current) {
            let problem = "a file and a directory cannot replace each other: name a new path";
            return Err(Error::Other(problem.into()));
        }
        if extra == Extra::Remove {
            check_deletion(source, from, to)?;
        }

        let is_whole = source.at_path(from) == Some(Ino::ROOT);
        let is_in_place = cluster.tree().at_path(to) == Some(Ino::ROOT);
        let recovery = TreeRecovery::of(writer, source, is_whole)?;

        // In a recovery, nobody has chosen the modes that the rebuilt catalog has in `/backup`.
        let is_recovery = recovery.is_some();
        let is_rebuilt =
            |path: &[u8]| is_recovery && [path, b"/"].concat().starts_with(b"/backup/");
        let may_widen = &|path: &[u8]| self.allows_new_readers || is_rebuilt(path);

        let caller = Caller::ROOT;
        let graft = Graft { source, from, to, caller, extra, dry_run, floor: None, may_widen };
        let mut copy = || {
            let copied = graft.run(cluster, report);
            copied.map_err(|error| Error::Other(format!("cannot restore {error}")))
        };

        match recovery {
            Some(recovery) if !dry_run => recovery.run(is_whole && is_in_place, copy),
            _ => copy(),
        }
    }
}

/// Fails if `to` is above the saved path. What is beside that path was never saved.
fn check_deletion(source: &Tree, from: &[u8], to: &[u8]) -> Result<(), Error> {
    let Some((top, target)) = source.at_path(from).zip(source.at_path(to)) else { return Ok(()) };
    if top == target || source.above(top).all(|above| above != target) {
        return Ok(());
    }

    let [from, to] = [from, to].map(|path| escape::message(String::from_utf8_lossy(path)));
    Err(Error::Other(format!(
        "cannot use --delete, and nothing was changed: only {from} is restored, so that all else in \
         {to} would be deleted: give the directory {from} itself"
    )))
}
