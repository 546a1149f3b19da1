//! Builds the first tree of a cluster from ZooKeeper's data.

use super::ZNODE_LEVEL;
use super::acl::AclList;
use super::built_in::CONFIG_PATH;
use super::events::EventLog;
use super::path;
use super::request::{Lifetime, Namespace, PasswordHash, Stat, ZnodeError};
use super::table::{ClientSession, Origin};
use super::update::NewZnode;
use crate::tree::import::ImportHeader;
use crate::tree::txn::Txn;
use crate::tree::{Change, Ino, SessionId, Time, Tree};
use std::sync::Arc;

/// A znode as ZooKeeper stored it.
pub(crate) struct ImportedZnode<'a> {
    pub path: &'a str,
    pub data: Option<&'a [u8]>,
    pub acl: AclList,
    pub lifetime: Lifetime,
    /// `cversion` is the number of children ever created. The data length and the number of
    /// children are ignored.
    pub stat: Stat,
}

/// A tree under construction. Add the sessions first, and each znode after its parent.
pub(crate) struct ZnodeImport(Tree);

impl ZnodeImport {
    /// Starts a tree that belongs to this user and group.
    pub fn new(head: ImportHeader, uid: u32, gid: u32) -> ZnodeImport {
        let ImportHeader { zxid, stamp, members, cluster, limits, name_key, .. } = head;
        let level = ZNODE_LEVEL;
        let mut tree = Tree { zxid, stamp, members, cluster, limits, level, ..Tree::new() };
        tree.rekey(name_key);
        for ino in Ino::OWNED_BY_DAEMON {
            let inode = tree.inodes.get_mut(ino).expect("a new tree has the built-in inodes");
            (inode.uid, inode.gid) = (uid, gid);
        }
        let mut import = ZnodeImport(tree);
        import.txn(SessionId::NONE).enable_znodes().expect("a new tree has no /zk");

        let root = import.0.znodes.root.expect("it was just enabled");
        import.txn(SessionId::NONE).store_atomic(root, Some(b"1"));
        import
    }

    /// Adds a session that no gateway serves yet.
    pub fn add_session(&mut self, id: SessionId, password: PasswordHash, timeout_ms: u32) {
        self.0.add_imported_session(id, password, timeout_ms);
    }

    /// Adds a znode. `/zookeeper/config` loses its data, which names the former servers.
    pub fn add_znode(&mut self, imported: ImportedZnode<'_>) -> Result<(), ZnodeError> {
        let ino = match self.0.znodes().get(Namespace::Main, imported.path) {
            None => self.txn(SessionId::NONE).create_imported(&imported)?,
            Some(view) if view.znode.origin != Origin::BuiltIn => {
                return Err(ZnodeError::NodeExists);
            }
            Some(view) => {
                let (ino, mut txn) = (view.ino, self.txn(SessionId::NONE));
                txn.set_znode_acl(ino, &imported.acl);
                if imported.path != CONFIG_PATH {
                    txn.set_znode_data(ino, imported.data, None);
                }
                ino
            }
        };
        self.txn(SessionId::NONE).set_imported_stat(ino, &imported.stat);
        Ok(())
    }

    /// Checks the tree and returns it. An error describes the first inconsistency.
    pub fn finish(mut self) -> Result<Tree, String> {
        self.0.znodes.events = EventLog::starting_after(self.0.zxid);
        self.0.check().map(|()| self.0)
    }

    fn txn(&mut self, session: SessionId) -> Txn<'_> {
        Txn::new(&mut self.0, session)
    }
}

impl Tree {
    /// Adds a session of ZooKeeper's, which no gateway serves yet.
    pub(super) fn add_imported_session(
        &mut self,
        id: SessionId,
        password: PasswordHash,
        timeout_ms: u32,
    ) {
        let session = ClientSession {
            epoch: self.zxid,
            gateway: SessionId::NONE,
            timeout_ms,
            address: "imported".into(),
            opened: self.stamp,
            password,
            next_sequence: 0,
        };
        self.znodes.sessions.insert(id, Arc::new(session));
    }
}

impl Txn<'_> {
    /// Creates a znode without changing its parent's Stat.
    pub(super) fn create_imported(
        &mut self,
        imported: &ImportedZnode<'_>,
    ) -> Result<Ino, ZnodeError> {
        let ImportedZnode { path, data, ref acl, lifetime, stat } = *imported;
        let parts = path::split(path).filter(|_| path::is_valid_path(path));
        let (parent_path, name) = parts.ok_or(ZnodeError::BadArguments)?;
        let znodes = self.tree.znodes();
        let owner = SessionId(stat.ephemeral_owner);
        let parent = znodes.get(Namespace::Main, parent_path).ok_or(ZnodeError::NoNode)?;
        if parent.owner() != SessionId::NONE {
            return Err(ZnodeError::NoChildrenForEphemerals);
        }
        if lifetime == Lifetime::Ephemeral && znodes.session(owner).is_none() {
            return Err(ZnodeError::SessionExpired);
        }

        let parent_before = parent.znode.clone();
        let parent = parent.ino;
        let proposer = std::mem::replace(&mut self.session, owner);
        let parent = self.promote_znode(parent);
        let mut ino = self.create_znode(parent, &NewZnode { name, data, acl, lifetime }, None);
        if stat.cversion != 0 && lifetime != Lifetime::Ephemeral {
            ino = self.promote_znode(ino);
        }

        self.session = proposer;
        self.tree.edit_znode(parent, |znode| *znode = parent_before);
        Ok(ino)
    }

    /// Gives a znode the Stat of an [`ImportedZnode`]. A new time also becomes that of its inode.
    pub(super) fn set_imported_stat(&mut self, ino: Ino, stat: &Stat) {
        let znode = self.tree.znodes.nodes.get_mut(ino).expect("the znode was just looked up");
        let is_new_time = znode.mtime != stat.mtime;
        (znode.czxid, znode.mzxid, znode.pzxid) = (stat.czxid, stat.mzxid, stat.pzxid);
        (znode.ctime, znode.mtime) = (stat.ctime, stat.mtime);
        (znode.version, znode.aversion) = (stat.version, stat.aversion);
        znode.children_created = stat.cversion;

        if is_new_time {
            let nanoseconds = (stat.mtime.max(0) as u64).saturating_mul(1_000_000);
            self.inode_mut(ino).mtime = Time::of(nanoseconds);
            self.emit(Change::Attributes { ino });
        }
    }
}
