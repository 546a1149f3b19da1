//! Gives every second observer a projection, and checks what it gets.

use super::World;
use crate::sim::layout::{
    self, EPHEMERAL, LOCK_FILES, LOG, MOVE, QUEUE, READY, REGISTERS, RELEASES,
};
use crate::sim::observer::FIRST_HOST;
use crate::tree::projection::Viewer;
use crate::tree::{Subtrees, Tree, Zxid};
use std::sync::Arc;

/// Returns what an observer reads, or `None` if it follows the log.
pub(super) fn viewer(observer: usize) -> Option<Viewer> {
    let mut paths =
        Vec::from_iter([READY, LOG, EPHEMERAL, MOVE[0], RELEASES, "zk"].map(String::from));
    paths.extend((0..LOCK_FILES).map(layout::lock_file));
    paths.extend([layout::register(0), format!("lock/{QUEUE}")]);

    let subtrees = Arc::new(Subtrees::new(paths));
    (observer % 2 == 1).then_some(Viewer {
        token: 1,
        certificate: observer as u64,
        subtrees,
        narrowed: None,
    })
}

/// Returns whether `bytes` contain a name that no viewer may read.
pub(super) fn reveals_secret(bytes: &[u8]) -> bool {
    let secrets = [layout::register(REGISTERS - 1), MOVE[1].into()];
    secrets.iter().any(|name| bytes.windows(name.len()).any(|part| part == name.as_bytes()))
}

impl World {
    pub(super) fn check_secrecy(&mut self, observer: usize, projection: &Tree) {
        let mut bytes = Vec::new();
        projection.write_snapshot(&mut bytes).expect("writing to memory cannot fail");

        if reveals_secret(&bytes) {
            let host = FIRST_HOST + observer;
            self.checker.violation(self.now, format!("the image of h{host} reveals a secret"));
        }
    }

    /// Compares an observer's tree with the projection of a replica's, if it is at that index.
    pub(super) fn check_projection(&mut self, observer: usize, zxid: Zxid, digest: u64) {
        let tree = self.observers.hosts[observer].daemon.shared.tree.read();
        // At index 0 the observer has its initial tree, which no image has replaced yet.
        let differs = zxid > 0 && tree.zxid() == zxid && tree.projection_digest() != digest;
        drop(tree);

        if differs {
            let host = FIRST_HOST + observer;
            self.checker.violation(self.now, format!("h{host} has a wrong projection at {zxid}"));
        }
    }
}
