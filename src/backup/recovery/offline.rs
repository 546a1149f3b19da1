//! A cluster of one tree in memory, so that a recovery can use the catalog's code without a daemon.

use crate::backup::transfer::peers::{Peer, PeerRequest, Peers};
use crate::cluster::feed::{Feed, Reader};
use crate::cluster::{CacheSubscriber, Cluster, Done, Failure, SessionCallback, Status};
use crate::peers::rpc::bulk::BulkHandler;
use crate::tree::{Command, Proposal, ReplicaId, Reply, SessionId, Stamp, Tree};
use parking_lot::{RwLock, RwLockReadGuard};
use std::io::{self, ErrorKind, Read};
use std::sync::Arc;

/// The name under which a recovery appears in manifests.
pub(super) const NAME: &str = "recovery";
const ID: ReplicaId = ReplicaId(1);

/// Applies each command at once, in one session.
pub(crate) struct OfflineCluster {
    tree: RwLock<Tree>,
    session: SessionId,
    pub clock: Box<Clock>,
}

/// Returns the time at which a command is applied. A test can fail the command instead.
type Clock = dyn Fn(&Command) -> Result<Stamp, Failure> + Send + Sync;

impl OfflineCluster {
    pub fn new(mut tree: Tree, now: Stamp) -> OfflineCluster {
        let command = Command::OpenSession {
            host: NAME.as_bytes().into(),
            client: [].into(),
            replica: ID,
            nonce: 1,
            timeout_ms: 1000,
            seen: tree.zxid(),
        };
        let open = Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };
        let opened = tree.apply(tree.zxid() + 1, now, &open).reply;
        assert!(opened.is_ok(), "a tree without sessions opens one: {opened:?}");

        OfflineCluster {
            session: SessionId(tree.zxid()),
            tree: RwLock::new(tree),
            clock: Box::new(move |_| Ok(now)),
        }
    }
}

impl Cluster for OfflineCluster {
    fn tree(&self) -> RwLockReadGuard<'_, Tree> {
        self.tree.read()
    }

    fn session(&self) -> Option<SessionId> {
        Some(self.session)
    }

    fn await_session(&self, callback: SessionCallback) {
        callback(Ok(self.session));
    }

    fn submit(&self, session: SessionId, command: Command, done: Done) {
        let now = match (self.clock)(&command) {
            Ok(now) => now,
            Err(failure) => return done(Err(failure)),
        };

        let mut tree = self.tree.write();
        let zxid = tree.zxid() + 1;
        let sequence = zxid - self.session.0;
        let proposal = Proposal { session, sequence, acknowledged: sequence - 1, command };
        let reply = tree.apply(zxid, now, &proposal).reply;

        drop(tree);
        done(reply.map_err(Failure::Refused));
    }

    fn barrier(&self, done: Done) {
        done(Ok(Reply::Done));
    }

    fn subscribe(&self, _: Option<Arc<dyn CacheSubscriber>>) -> Reader {
        Feed::new(self.tree().zxid(), 0).read()
    }

    fn made_visible(&self, _: u64) {}

    fn status(&self) -> Status {
        unreachable!("the catalog never asks for the status")
    }

    fn metrics(&self) -> String {
        String::new()
    }

    fn set_mounted(&self, _: bool) {}
}

/// The peers of a replica that has none.
pub(crate) struct NoPeers;

impl Peers for NoPeers {
    fn me(&self) -> Peer {
        Peer { id: ID, name: NAME.into() }
    }

    fn others(&self) -> Vec<Peer> {
        Vec::new()
    }

    fn majority(&self) -> usize {
        1
    }

    fn push(&self, _: ReplicaId, _: &PeerRequest, _: u64, _: &mut dyn Read) -> io::Result<Vec<u8>> {
        Err(ErrorKind::NotConnected.into())
    }

    fn fetch(&self, _: ReplicaId, _: &PeerRequest) -> io::Result<(u64, Box<dyn Read + Send>)> {
        Err(ErrorKind::NotConnected.into())
    }

    fn serve(&self, _: Arc<dyn BulkHandler>) {}
}
