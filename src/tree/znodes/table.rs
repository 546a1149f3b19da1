//! The stored state of znodes and ZooKeeper sessions. The order of fields is the snapshot encoding.

use super::acl::AclList;
use super::events::EventLog;
use super::following::Following;
use super::request::{Lifetime, PasswordHash};
use crate::tree::space::SubtreeUsage;
use crate::tree::tracked::{BeforeImage, Tracked};
use crate::tree::{Ino, ReplicaId, SessionId, Stamp, Tree, Zxid};
use crate::util::cow_map::CowMap;
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The number of distinct ACLs that are remembered so that new znodes can share them.
const SHARED_ACLS_MAX: usize = 16;

/// The part of the tree's state that only ZooKeeper's data model needs.
#[derive(Clone, Default)]
pub(crate) struct ZnodeTable {
    /// The inode of `/zk`, once it is enabled.
    pub(super) root: Option<Ino>,
    pub(super) client_addresses: BTreeMap<ReplicaId, String>,
    pub(in crate::tree) nodes: Tracked<Znode>,
    pub(super) sessions: Tracked<Arc<ClientSession>, SessionId>,
    /// The sessions that have ended, and still have ephemeral znodes.
    pub(super) ending: BTreeSet<SessionId>,
    /// The gateways that do not attend to their sessions.
    pub(super) absences: BTreeMap<SessionId, Absence>,
    /// The ephemeral znodes of each session. Derived from `nodes`.
    pub(super) ephemerals: CowMap<(SessionId, Ino), (), 64>,
    /// Their number, for each session that has any.
    ephemeral_counts: CowMap<SessionId, usize, 64>,
    /// The container and TTL znodes. Derived from `nodes`.
    pub(super) sweepable: CowMap<Ino, (), 64>,
    /// The usage of some subtrees, for their quotas. Derived from `nodes` and the inodes.
    pub(super) totals: CowMap<Ino, SubtreeUsage, 64>,
    pub(super) events: EventLog,
    /// Set until the cut-over, in a tree that follows an ensemble.
    pub(super) following: Option<Arc<Following>>,
    shared_acls: VecDeque<AclList>,
}

/// A znode's state outside its inode. Times are milliseconds since the Unix epoch.
#[derive(Clone, Default, Encode, Decode)]
pub(crate) struct Znode {
    pub(super) czxid: Zxid,
    pub(super) mzxid: Zxid,
    pub(super) pzxid: Zxid,
    pub(super) ctime: i64,
    pub(super) mtime: i64,
    pub(super) version: i32,
    pub(super) aversion: i32,
    /// The number of children ever created, which is the next sequence suffix.
    pub(super) children_created: i32,
    /// Whether the data is null rather than empty.
    pub(super) is_null: bool,
    pub(super) origin: Origin,
    pub(super) acl: AclList,
    pub(super) ext: Option<Arc<ZnodeExt>>,
}

/// The creator of a znode.
#[derive(Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub(super) enum Origin {
    #[default]
    Client,
    /// A mount. Clients reach the znode only if others may search the mount-made directories above.
    Mount,
    /// keepfs. The znode cannot be deleted.
    BuiltIn,
}

/// The fields that most znodes do not need.
#[derive(Clone, Default, PartialEq, Encode, Decode)]
pub(super) struct ZnodeExt {
    /// The znode's name, if its directory entry has another.
    pub name: Option<Box<str>>,
    /// For a ticket, the name that all sessions but its owner see.
    pub alias: Option<Box<str>>,
    pub lifetime: Lifetime,
    /// The ZooKeeper session of an ephemeral znode.
    pub owner: Option<SessionId>,
}

/// A ZooKeeper client's session.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct ClientSession {
    /// The entry that opened or last resumed the session.
    pub epoch: Zxid,
    /// The keepfs session of the gateway that serves it. It names no live session after an import,
    /// or once the gateway has given it up.
    pub gateway: SessionId,
    pub timeout_ms: u32,
    /// The address of the client's latest connection.
    pub address: String,
    pub opened: Stamp,
    pub password: PasswordHash,
    /// The sequence number of the current connection's next request.
    pub(super) next_sequence: u64,
}

/// The time in which a gateway has not attended to its sessions.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Absence {
    /// The entry that began it.
    pub since: Zxid,
    /// A lower bound of its length, without the time in which there was no quorum.
    pub waited_ms: u64,
}

/// One record of a snapshot's znode section.
#[derive(Encode, Decode)]
pub(crate) enum ZnodeRecord {
    Head {
        root: Ino,
        client_addresses: BTreeMap<ReplicaId, String>,
    },
    Session(SessionId, Arc<ClientSession>),
    Node(Ino, Znode),
    Absence(SessionId, Absence),
    /// From level 4 on.
    Following(Arc<Following>),
    Ending(SessionId),
}

impl BeforeImage for Znode {}

impl Znode {
    pub(in crate::tree) fn has_acl_of(&self, other: &Znode) -> bool {
        self.acl == other.acl
    }

    /// Returns whether the two differ at most in their times and counters.
    pub(in crate::tree) fn has_settings_of(&self, other: &Znode) -> bool {
        self.has_acl_of(other)
            && (self.czxid, self.origin, &self.ext) == (other.czxid, other.origin, &other.ext)
    }

    pub(super) fn name(&self) -> Option<&str> {
        self.ext.as_ref()?.name.as_deref()
    }

    pub(super) fn alias(&self) -> Option<&str> {
        self.ext.as_ref()?.alias.as_deref()
    }

    pub(super) fn owner(&self) -> Option<SessionId> {
        self.ext.as_ref()?.owner
    }

    pub(super) fn lifetime(&self) -> Lifetime {
        self.ext.as_ref().map_or(Lifetime::Persistent, |ext| ext.lifetime)
    }

    /// Runs `change` on the extension, which is stored only if it is not empty afterward.
    pub(super) fn update_ext(&mut self, change: impl FnOnce(&mut ZnodeExt)) {
        let mut ext = self.ext.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        change(&mut ext);
        self.ext = (ext != ZnodeExt::default()).then(|| Arc::new(ext));
    }

    /// Returns the bytes that count toward the tree's size limit.
    fn stored(&self) -> u64 {
        let names: usize = self.name().into_iter().chain(self.alias()).map(str::len).sum();
        self.acl.bytes() + names as u64
    }
}

impl ZnodeTable {
    /// Returns an empty table for a tree that is loaded at `zxid`.
    pub fn starting_after(zxid: Zxid) -> ZnodeTable {
        ZnodeTable { events: EventLog::starting_after(zxid), ..ZnodeTable::default() }
    }

    /// Returns the records of a snapshot. There are none until `/zk` is enabled.
    pub fn records(&self) -> impl Iterator<Item = ZnodeRecord> {
        let client_addresses = self.client_addresses.clone();
        let head = self.root.map(|root| ZnodeRecord::Head { root, client_addresses });
        let sessions = self.sessions.iter().map(|(id, it)| ZnodeRecord::Session(id, it.clone()));
        let nodes = self.nodes.iter().map(|(ino, znode)| ZnodeRecord::Node(ino, znode.clone()));
        let following = self.following.clone().map(ZnodeRecord::Following);
        let absences = self.absences.iter().map(|(id, it)| ZnodeRecord::Absence(*id, *it));
        let ending = self.ending.iter().copied().map(ZnodeRecord::Ending);
        head.into_iter().chain(sessions).chain(absences).chain(ending).chain(nodes).chain(following)
    }

    /// Returns whether ephemeral znodes of ended sessions remain.
    pub fn has_work(&self) -> bool {
        !self.ending.is_empty()
    }

    /// Returns the bytes that count toward the tree's size limit. Visits every znode.
    pub fn stored(&self) -> u64 {
        self.nodes.iter().map(|(_, znode)| znode.stored()).sum()
    }

    /// Returns the share of one inode in [`ZnodeTable::stored`].
    pub fn stored_by(&self, ino: Ino) -> u64 {
        self.nodes.get(ino).map_or(0, Znode::stored)
    }

    /// Returns the ephemeral znodes of all sessions. Visits every znode.
    pub(in crate::tree) fn ephemeral_inodes(&self) -> impl Iterator<Item = Ino> {
        let ephemeral = self.nodes.iter().filter(|(_, it)| it.lifetime() == Lifetime::Ephemeral);
        ephemeral.map(|(ino, _)| ino)
    }

    /// Returns the ephemeral znodes of a session, oldest first.
    pub(super) fn ephemerals_of(&self, session: SessionId) -> impl Iterator<Item = Ino> {
        let owned = self.ephemerals.from((session, Ino(0)));
        owned.map_while(move |((owner, ino), ())| (owner == session).then_some(ino))
    }

    pub(super) fn ephemeral_count(&self, session: SessionId) -> usize {
        self.ephemeral_counts.get(session).copied().unwrap_or(0)
    }

    /// Returns an equal list that is already in memory, if one was stored recently.
    fn share(&mut self, acl: AclList) -> AclList {
        if let Some(shared) = self.shared_acls.iter().find(|shared| **shared == acl) {
            return shared.clone();
        }
        self.shared_acls.truncate(SHARED_ACLS_MAX - 1);
        self.shared_acls.push_front(acl.clone());
        acl
    }
}

impl Tree {
    /// Loads a record of [`ZnodeTable::records`].
    pub(in crate::tree) fn restore_znode_record(&mut self, record: ZnodeRecord) {
        match record {
            ZnodeRecord::Head { root, client_addresses } => {
                (self.znodes.root, self.znodes.client_addresses) = (Some(root), client_addresses);
            }
            ZnodeRecord::Session(id, session) => drop(self.znodes.sessions.insert(id, session)),
            ZnodeRecord::Node(ino, znode) => self.put_znode(ino, znode),
            ZnodeRecord::Absence(id, absence) => _ = self.znodes.absences.insert(id, absence),
            ZnodeRecord::Ending(session) => _ = self.znodes.ending.insert(session),
            ZnodeRecord::Following(following) => self.znodes.following = Some(following),
        }
    }

    /// Stores the znode of an inode that has none, and updates the indexes and the byte count.
    pub(super) fn put_znode(&mut self, ino: Ino, mut znode: Znode) {
        let table = &mut self.znodes;
        if let Some(owner) = znode.owner()
            && table.ephemerals.insert((owner, ino), ()).is_none()
        {
            table.ephemeral_counts.insert(owner, table.ephemeral_count(owner) + 1);
        }
        if matches!(znode.lifetime(), Lifetime::Container | Lifetime::Ttl { .. }) {
            table.sweepable.insert(ino, ());
        }
        self.bytes += znode.stored();
        self.ledger.resize(ino, 0, znode.stored());
        znode.acl = table.share(znode.acl);
        table.nodes.insert(ino, znode);
    }

    /// Reverses [`Tree::put_znode`]. Returns `None` if the inode is not a znode.
    pub(super) fn take_znode(&mut self, ino: Ino) -> Option<Znode> {
        let znode = self.znodes.nodes.remove(ino)?;
        if let Some(owner) = znode.owner() {
            self.znodes.ephemerals.remove((owner, ino));
            match self.znodes.ephemeral_count(owner) {
                0 | 1 => self.znodes.ephemeral_counts.remove(owner),
                count => self.znodes.ephemeral_counts.insert(owner, count - 1),
            };
        }
        self.znodes.sweepable.remove(ino);
        self.bytes -= znode.stored();
        self.ledger.resize(ino, znode.stored(), 0);
        Some(znode)
    }

    /// Gives an inode of a past tree the znode that it had, or none.
    pub(in crate::tree) fn revert_znode(&mut self, ino: Ino, znode: Option<Znode>) {
        self.znodes.totals = CowMap::new();
        self.take_znode(ino);
        match znode {
            Some(znode) => self.put_znode(ino, znode),
            None => drop(self.znodes.root.take_if(|root| *root == ino)),
        }
    }

    /// Runs a change that may affect the indexes or the byte count.
    pub(super) fn edit_znode(&mut self, ino: Ino, change: impl FnOnce(&mut Znode)) {
        if let Some(mut znode) = self.take_znode(ino) {
            change(&mut znode);
            self.put_znode(ino, znode);
        }
    }

    /// Returns the time of the last entry, in milliseconds since the Unix epoch.
    pub(super) fn milliseconds(&self) -> i64 {
        (self.stamp / 1_000_000) as i64
    }
}
