//! Resolves the directory to mount in place of the tree's root.

use crate::cluster::{Answer, Cluster};
use crate::tree::{Ino, Refusal, Tree};
use crossbeam_channel::bounded;

/// Returns the inode of the directory at `path`, or the root if `path` is `None`.
///
/// A host that just started or reconnected may not have the directory yet. So a failed lookup is
/// retried after a read barrier, which can take as long as a write.
///
/// # Errors
/// Returns a message if the directory does not exist.
pub fn find(cluster: &dyn Cluster, path: Option<&str>) -> Result<Ino, String> {
    let Some(path) = path else { return Ok(Ino::ROOT) };
    if let Ok(ino) = resolve_directory(&cluster.tree(), path) {
        return Ok(ino);
    }
    let (sender, receiver) = bounded(1);
    let on_barrier = move |answer: Answer| {
        let _ = sender.send(answer.is_ok());
    };
    cluster.barrier(Box::new(on_barrier));
    let is_up_to_date = receiver.recv().unwrap_or(false);
    resolve_directory(&cluster.tree(), path).map_err(|refusal| match (refusal, is_up_to_date) {
        (Refusal::NotADirectory, _) => format!("{path} in the cluster's tree is not a directory"),
        (_, true) => format!("there is no directory {path} in the cluster's tree: create it first"),
        (_, false) => format!(
            "directory {path} is not in this host's copy of the tree, and there is no quorum to \
             check: see `keepfs status`"
        ),
    })
}

/// Returns the directory at `path`. Follows no symbolic link.
pub fn resolve_directory(tree: &Tree, path: &str) -> Result<Ino, Refusal> {
    let names = path.split('/').filter(|name| !name.is_empty());
    let ino = names.map(str::as_bytes).try_fold(Ino::ROOT, |at, name| tree.lookup(at, name))?;
    // Only directories have a known parent.
    tree.parent(ino).map(|_| ino).ok_or(Refusal::NotADirectory)
}
