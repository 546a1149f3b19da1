//! Changes the owner of a new tree to a non-root daemon's user, who could not write to it
//! otherwise.

use crate::cluster::Cluster;
use crate::tree::{Command, Ino, SessionId, SetAttributes, Tree};
use crate::util::threads::{Shutdown, Spawner};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for a session.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ATTEMPTS_MAX: usize = 2400;

/// Starts a thread that changes the owner, unless the tree has already been used or has another
/// owner. Fails if the thread cannot be started.
pub fn start(threads: &Spawner, cluster: Arc<dyn Cluster>, uid: u32, gid: u32) -> io::Result<()> {
    let run = move || {
        for _ in 0..ATTEMPTS_MAX {
            if let Some(session) = cluster.session() {
                return chown_tree(&*cluster, session, uid, gid);
            }
            if !Shutdown::current().sleep(POLL_INTERVAL) {
                return;
            }
        }
    };
    Ok(threads.spawn_blocking("mount-adopt", run)?)
}

fn chown_tree(cluster: &dyn Cluster, session: SessionId, uid: u32, gid: u32) {
    if !is_untouched(&cluster.tree()) {
        return;
    }

    // A `/zk` that appears after the root has changed hands inherits its owner.
    let znode_root = std::iter::once_with(|| cluster.tree().znodes().root()).flatten();
    for ino in Ino::OWNED_BY_DAEMON.into_iter().chain(znode_root) {
        let set = SetAttributes { uid: Some(uid), gid: Some(gid), ..Default::default() };
        let command = Command::SetAttributes { ino, set };
        if let Err(failure) = cluster.submit_and_wait(session, command) {
            log::warn!(
                "cannot change the tree's owner from root, so user {uid} cannot write to it: \
                 {failure:?}"
            );
            return;
        }
    }
}

/// Returns whether the tree is in its initial state: owned by root, with only built-in entries.
fn is_untouched(tree: &Tree) -> bool {
    let mut only_built_in = true;
    let listed = tree.list(Ino::ROOT, 0, &mut |entry| {
        only_built_in &= entry.ino.is_built_in() || Some(entry.ino) == tree.znodes().root();
        only_built_in
    });
    let root = tree.attributes(Ino::ROOT);
    listed.is_ok() && only_built_in && root.is_some_and(|root| root.uid == 0 && root.aversion == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Create, NewNode, Proposal};

    fn after(command: Command) -> Tree {
        let mut tree = Tree::new();
        let session = SessionId::NONE;
        let proposal = Proposal { session, sequence: 0, acknowledged: 0, command };
        assert!(tree.apply(1, 1, &proposal).reply.is_ok());
        tree
    }

    #[test]
    fn only_a_new_tree_counts_as_untouched() {
        assert!(is_untouched(&Tree::new()));
        let set = SetAttributes { uid: Some(7), ..Default::default() };
        assert!(!is_untouched(&after(Command::SetAttributes { ino: Ino::ROOT, set })));
        let create = Create {
            parent: Ino::ROOT,
            name: b"used"[..].into(),
            node: NewNode::Directory,
            mode: 0o755,
            uid: 0,
            gid: 0,
            ticket: None,
            wait: false,
        };
        assert!(!is_untouched(&after(Command::Create(create))));
    }
}
