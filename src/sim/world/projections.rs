//! Gives every second observer a projection, and checks what it gets.

use super::World;
use super::observer_links::{ToObserver, link_of};
use crate::peers::rpc::observer::Update;
use crate::sim::layout::{self, EPHEMERAL, LOCK_FILES, LOG, MOVE, QUEUE, READY, REGISTERS};
use crate::sim::observer::FIRST_HOST;
use crate::tree::projection::{Feed, Image, Piece, Viewer};
use crate::tree::{Subtrees, Tree, Zxid};
use std::sync::Arc;

/// Returns what an observer reads, or `None` if it follows the log.
pub(super) fn viewer(observer: usize) -> Option<Viewer> {
    let mut paths = Vec::from_iter([READY, LOG, EPHEMERAL, MOVE[0], "zk"].map(String::from));
    paths.extend((0..LOCK_FILES).map(layout::lock_file));
    paths.extend([layout::register(0), format!("lock/{QUEUE}")]);

    let subtrees = Arc::new(Subtrees::new(paths));
    (observer % 2 == 1).then_some(Viewer { token: 1, certificate: observer as u64, subtrees })
}

/// Returns whether `bytes` contain a name that no viewer may read.
fn reveals_secret(bytes: &[u8]) -> bool {
    let secrets = [layout::register(REGISTERS - 1), MOVE[1].into()];
    secrets.iter().any(|name| bytes.windows(name.len()).any(|part| part == name.as_bytes()))
}

impl World {
    /// Sends the images and patches of a connection, and then how far the log has come.
    pub(super) fn flush_projection(&mut self, link: usize, viewer: Viewer, first: Zxid) {
        let (observer, host) = self.observers.ends_of(link);
        let running = self.hosts[host].running.as_mut().expect("the replica runs");
        for (client, feed) in running.replica.viewers.take_feeds() {
            self.observers.feeds.entry(link_of(client)).or_default().push(feed);
        }

        let tree = Arc::new(running.tree.clone());
        let feeds = self.observers.feeds.remove(&link).unwrap_or_default();
        let expected = (!feeds.is_empty()).then(|| Image::new(tree.clone(), viewer).into_tree());
        for feed in feeds {
            match feed {
                Feed::Image(image) => self.send_image(link, image.into_tree()),
                Feed::Patch { zxid, bytes } => self.send_patch(link, zxid, bytes.to_vec()),
            }
        }

        if first <= tree.zxid() {
            self.send_patch(link, tree.zxid(), Piece::progress(tree.zxid()));
        }
        if let Some(expected) = expected {
            self.check_secrecy(observer, &expected);
            let (zxid, digest) = (expected.zxid(), expected.projection_digest());
            self.send_to_observer(link, ToObserver::Expect { link, zxid, digest });
        }
    }

    fn send_image(&mut self, link: usize, tree: Tree) {
        self.check_secrecy(self.observers.ends_of(link).0, &tree);
        self.send_to_observer(link, ToObserver::Image { link, tree: Box::new(tree) });
    }

    fn send_patch(&mut self, link: usize, zxid: Zxid, patch: Vec<u8>) {
        if reveals_secret(&patch) {
            self.checker.violation(self.now, format!("the patch at {zxid} reveals a secret"));
        }

        let updates = vec![Update::Entries { first: zxid, entries: vec![patch] }];
        self.send_to_observer(link, ToObserver::Updates { link, updates });
    }

    fn check_secrecy(&mut self, observer: usize, projection: &Tree) {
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
        let differs = tree.zxid() == zxid && tree.projection_digest() != digest;
        drop(tree);

        if differs {
            let host = FIRST_HOST + observer;
            self.checker.violation(self.now, format!("h{host} has a wrong projection at {zxid}"));
        }
    }
}
