//! The part of a tree that is worth saving: what users made, and what outlasts their sessions.

use super::data_mark::LABEL_XATTR;
use super::txn::Txn;
use super::znodes::{Lifetime, ZnodeCounters};
use super::{
    ATOMIC_XATTR, Attributes, BIND_XATTR, Ino, Kind, LEASE_XATTR, Name, ROLE_XATTR, Role,
    SLOTS_XATTR, SQUASH_XATTR, SessionId, Tree, WRITERS_LEVEL,
};
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The reports that daemons write into `/backup`.
const CLUSTER_REPORTS: [&[u8]; 2] = [b"alarms", b"matrix"];
/// The reports that daemons write into a backup node.
const NODE_REPORTS: [&[u8]; 8] =
    [b"status", b"run", b"prune", b"hold", b"verify", b"drill", b"restore", b"commit"];
/// Pauses a backup node.
pub(crate) const PAUSED: &str = "paused";
/// In `paused`, it follows the text of a pause, if any. Each further line is a restored path.
pub(crate) const HELD: &str = "held: its host is new, and may lack its files";

/// An extended attribute.
#[derive(Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Xattr {
    pub name: Name,
    pub value: Box<[u8]>,
}

impl Tree {
    /// Returns the tree as it would be if all sessions ended: without locks, tickets and ephemeral
    /// entries, and with claimed jobs back in their queues. It follows no ensemble.
    pub(crate) fn without_sessions(&self) -> Tree {
        let mut tree = self.clone();
        tree.stop_following();
        let mut txn = Txn::new(&mut tree, SessionId::NONE);
        txn.end_all_client_sessions();
        tree.end_keepfs_sessions();
        tree
    }

    /// Ends all sessions but those of ZooKeeper clients, in a copy of a cluster's tree.
    pub(crate) fn end_keepfs_sessions(&mut self) {
        let sessions = Vec::from_iter(self.sessions.iter().map(|(session, _)| session));
        let mut txn = Txn::new(self, SessionId::NONE);
        txn.expire_sessions(&sessions).expect("ending sessions cannot fail");
        while txn.tree.has_work() {
            txn.changes.clear();
            txn.run_deferred_work();
        }
    }

    /// Returns whether the inode is a ticket, a claim, or an ephemeral entry or znode.
    pub(crate) fn ends_with_session(&self, ino: Ino) -> bool {
        self.inodes.get(ino).is_some_and(|inode| inode.owner() != SessionId::NONE)
            || self.locks.ticket_place(ino).is_some()
            || self.znode_lifetime(ino) == Some(Lifetime::Ephemeral)
    }

    /// Returns whether keepfs maintains the inode: the backup catalog, the reports and hidden state
    /// beside it, and ZooKeeper's list of servers. All in a `backup` directory counts too, because
    /// it must agree with the node's newest snapshot.
    pub(crate) fn is_generated(&self, ino: Ino) -> bool {
        self.is_generated_entry(ino) || self.above(ino).any(|it| self.is_backup_directory(it))
    }

    /// Like [`Tree::is_generated`], for an entry of a directory that is not generated itself.
    fn is_generated_entry(&self, ino: Ino) -> bool {
        let Some((parent, name)) = self.place(ino) else { return false };
        let is_report = match parent {
            Ino::BACKUP => name.starts_with(b".") || CLUSTER_REPORTS.contains(&name),
            Ino::BACKUP_STRATEGY => name.starts_with(b"."),
            _ if self.parent(parent) == Some(Ino::BACKUP_NODE) => {
                let is_stream = self.attributes(ino).is_some_and(|it| it.kind == Kind::Stream);
                is_stream || name.starts_with(b".") || NODE_REPORTS.contains(&name)
            }
            _ => self.is_backup_directory(parent),
        };
        is_report || self.is_kept(ino) || self.is_server_list(ino)
    }

    fn is_backup_directory(&self, directory: Ino) -> bool {
        let node = self.parent(directory).filter(|it| self.parent(*it) == Some(Ino::BACKUP_NODE));
        node.is_some_and(|node| self.lookup(node, b"backup") == Ok(directory))
    }

    /// Returns whether a file holds a backup node. Only a restore or an operator ends that.
    pub(crate) fn is_hold(&self, ino: Ino) -> bool {
        let is_pause = |(node, name): (Ino, &[u8])| {
            name == PAUSED.as_bytes() && self.parent(node) == Some(Ino::BACKUP_NODE)
        };
        let has_mark = |text: Vec<u8>| String::from_utf8_lossy(&text).contains(HELD);

        self.place(ino).is_some_and(is_pause) && self.read(ino, 0, usize::MAX).is_ok_and(has_mark)
    }

    /// Returns the entries of a directory that are not generated, sorted by name. Other inodes have
    /// none.
    pub(crate) fn saved_entries(&self, directory: Ino) -> Vec<(&[u8], Attributes)> {
        let listed = self.inodes.get(directory).and_then(|inode| inode.directory());
        let mut entries: Vec<_> = (listed.into_iter().flat_map(|it| it.entries.after(0)))
            .filter(|(_, entry)| !self.is_generated_entry(entry.ino))
            .filter_map(|(_, entry)| Some((entry.name.as_bytes(), self.attributes(entry.ino)?)))
            .collect();
        entries.sort_unstable_by_key(|(name, _)| *name);
        entries
    }

    /// Returns an inode's xattrs with its role and that role's options, in an order in which they
    /// can be set. The fence is not among them.
    pub(crate) fn portable_xattrs(&self, ino: Ino) -> Vec<Xattr> {
        let Some(inode) = self.inodes.get(ino) else { return Vec::new() };
        let (role, terms) = (inode.attributes(ino).role, self.terms(ino).unwrap_or_default());
        let settings = [
            (ROLE_XATTR, (role != Role::Plain).then(|| role.name().to_owned())),
            (SLOTS_XATTR, self.slots(ino).filter(|slots| *slots > 1).map(|it| it.to_string())),
            (BIND_XATTR, terms.bound.then(|| "process".to_owned())),
            (LEASE_XATTR, (terms.lease > 0).then(|| terms.lease.to_string())),
        ];
        let settings =
            settings.iter().filter_map(|(name, it)| Some((*name, it.as_ref()?.as_bytes())));
        let stored = inode.ext.iter().flat_map(|ext| &ext.xattrs);
        (stored.map(|(name, value)| (&**name, &**value)).chain(settings))
            .filter(|(name, _)| ![SQUASH_XATTR, LABEL_XATTR].contains(name))
            // An imported `/zk` has this one before its cluster could set it.
            .filter(|(name, _)| *name != ATOMIC_XATTR || self.level >= WRITERS_LEVEL)
            .map(|(name, value)| Xattr { name: name.into(), value: value.into() })
            .collect()
    }

    /// Returns a hash that changes with every entry that is not generated, and with every revoked
    /// token. Visits all of them.
    pub(crate) fn change_mark(&self) -> u64 {
        let mut pending = Vec::from_iter(self.attributes(Ino::ROOT).map(|root| (&b""[..], root)));
        let mut mark = 0;
        while let Some((name, entry)) = pending.pop() {
            let Attributes { ino, version, aversion, .. } = entry;
            let directory = self.inodes.get(ino).and_then(|inode| inode.directory());
            // A directory's times also change with its tickets and reports.
            let ctime = directory.is_none().then_some(entry.ctime);
            let directory = directory.map(|it| (it.state.parent, it.state.counter));
            let znode = ZnodeCounters::of(self, ino);
            let facts = (name, ino, version, aversion, ctime, directory, znode, self.limits);
            let encoded = bincode::encode_to_vec(facts, bincode::config::standard());
            mark = xxh3_64_with_seed(&encoded.expect("encoding into memory cannot fail"), mark);
            pending.extend(self.saved_entries(ino));
        }

        let revoked = self.tokens().filter(|token| token.revoked);
        revoked.fold(mark, |mark, token| xxh3_64_with_seed(&token.id.to_le_bytes(), mark))
    }
}
