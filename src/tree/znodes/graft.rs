//! The part of a graft that concerns znodes. The order of fields is part of the disk format.

use super::acl::AclList;
use super::built_in::{CONFIG_PATH, ROOT_NAME};
use super::path::{self, DATA_NAME};
use super::request::{Attachment, Lifetime, Namespace};
use super::table::{Origin, Znode};
use super::update::NewZnode;
use crate::limits::ACL_BYTES_MAX;
use crate::tree::txn::Txn;
use crate::tree::{Create, Ino, NewNode, Refusal, SessionId, Tree};
use bincode::{Decode, Encode};

/// The znode state that a graft copies in addition to the inode.
#[derive(Clone, PartialEq, Encode, Decode)]
pub(crate) struct ZnodeState {
    acl: AclList,
    origin: Origin,
    is_null: bool,
    /// The name, if it is too long for a directory entry.
    name: Option<Box<str>>,
}

/// The numbers of a znode that never decrease.
#[derive(Clone, Copy, Default, Encode, Decode)]
pub(crate) struct ZnodeCounters {
    version: i32,
    aversion: i32,
    children_created: i32,
}

impl ZnodeState {
    /// Returns `None` if the inode is not a znode below `/zk`.
    pub fn of(tree: &Tree, ino: Ino) -> Option<ZnodeState> {
        let znode = tree.znode_record(ino)?;
        let origin = if znode.origin == Origin::Mount { Origin::Mount } else { Origin::Client };
        let name = znode.name().map(Box::from);
        Some(ZnodeState { acl: znode.acl.clone(), origin, is_null: znode.is_null, name })
    }

    pub fn has_access_of(&self, other: &ZnodeState) -> bool {
        self.acl == other.acl && self.origin == other.origin
    }
}

impl ZnodeCounters {
    pub fn of(tree: &Tree, ino: Ino) -> ZnodeCounters {
        tree.znode_record(ino).map_or_else(ZnodeCounters::default, |znode| {
            let Znode { version, aversion, children_created, .. } = *znode;
            ZnodeCounters { version, aversion, children_created }
        })
    }

    pub fn max(self, other: ZnodeCounters) -> ZnodeCounters {
        // The counters wrap around, so a negative one is ahead of a positive one.
        let later = |one: i32, other: i32| (one as u32).max(other as u32) as i32;
        ZnodeCounters {
            version: later(self.version, other.version),
            aversion: later(self.aversion, other.aversion),
            children_created: later(self.children_created, other.children_created),
        }
    }

    pub fn next(self) -> ZnodeCounters {
        ZnodeCounters { version: self.version.wrapping_add(1), ..self }
    }

    /// Returns whether `ino` is a znode that has had fewer children.
    pub fn is_ahead_of(self, tree: &Tree, ino: Ino) -> bool {
        let is_behind = |it: &Znode| (it.children_created as u32) < self.children_created as u32;
        tree.znode_record(ino).is_some_and(is_behind)
    }

    pub fn store(self, tree: &mut Tree, ino: Ino) {
        if let Some(znode) = tree.znodes.nodes.get_mut(ino).filter(|_| ino != Ino::BACKUP_LOCK) {
            (znode.version, znode.aversion) = (self.version, self.aversion);
            znode.children_created = self.children_created;
        }
    }
}

impl Tree {
    fn znode_record(&self, ino: Ino) -> Option<&Znode> {
        self.znodes.nodes.get(ino).filter(|_| ino != Ino::BACKUP_LOCK)
    }

    pub(crate) fn znode_lifetime(&self, ino: Ino) -> Option<Lifetime> {
        self.znode_record(ino).map(Znode::lifetime)
    }

    pub(in crate::tree) fn is_znode_root(&self, ino: Ino) -> bool {
        self.znodes.root == Some(ino)
    }

    /// Returns whether `path` is `/zk` and znodes are not enabled yet.
    pub(in crate::tree) fn awaits_znode_root(&self, path: &[u8]) -> bool {
        self.znodes.root.is_none() && path.strip_prefix(b"/") == Some(ROOT_NAME)
    }

    /// Returns whether `name` in `parent` is the place for a znode's data.
    pub(in crate::tree) fn is_znode_data(&self, parent: Ino, name: &[u8]) -> bool {
        name == DATA_NAME && self.znode_record(parent).is_some()
    }

    /// Returns whether the inode is `/zookeeper/config`.
    pub(in crate::tree) fn is_server_list(&self, ino: Ino) -> bool {
        self.znode_record(ino).is_some_and(|znode| znode.origin == Origin::BuiltIn)
            && self.znodes().get(Namespace::Main, CONFIG_PATH).is_some_and(|it| it.ino == ino)
    }
}

impl Txn<'_> {
    pub fn end_all_client_sessions(&mut self) {
        while let Some((session, record)) = self.tree.znodes.sessions.first() {
            self.end_client_session_at_once(Attachment { session, epoch: record.epoch });
        }

        let mut budget = usize::MAX;
        self.clean_up_client_sessions(&mut budget);
    }

    pub fn graft_znode_root(&mut self) -> Result<(), Refusal> {
        let scope = self.tree.session_scope(self.session);
        if scope.is_some_and(|scope| !self.tree.may_enable_znodes(scope)) {
            return Err(Refusal::Squashed);
        }
        self.enable_znodes().map_err(|_| Refusal::NotEmpty)
    }

    /// Creates an empty znode under a free name. It has its ACL from the start, because that
    /// decides whose watches fire.
    pub fn graft_new_znode(&mut self, create: &Create, state: &ZnodeState) -> Result<(), Refusal> {
        self.check_may_write(create.parent)?;
        self.check_not_followed(create.parent)?;
        let parent = self.tree.znodes().of(create.parent).ok_or(Refusal::Stale)?;
        let fits = |name: &&str| *path::entry_name(name).as_bytes() == *create.name;
        let mut names = state.name.as_deref().into_iter().chain(str::from_utf8(&create.name).ok());
        let name = names.find(fits).ok_or(Refusal::Invalid)?;
        let above = parent.location().ok_or(Refusal::NotFound)?.path;
        if name.contains('/') || !path::is_valid_path(&path::join(&above, name)) {
            return Err(Refusal::Invalid);
        }
        if parent.owner() != SessionId::NONE {
            return Err(Refusal::NotPermitted);
        }
        if !self.tree.passes_fences(create.parent, self.session) {
            return Err(Refusal::Fenced);
        }
        self.check_acl_fits(create.parent, &state.acl)?;
        self.check_space(create.parent, 2, name.len() as u64)?;
        self.check_new_znode(create.parent, &create.name)?;
        let new = NewZnode { name, data: None, acl: &state.acl, lifetime: Lifetime::Persistent };
        let file = self.create_znode(create.parent, &new, None);
        let inode = self.inode_mut(file);
        (inode.uid, inode.gid) = (create.uid, create.gid);
        if create.node == NewNode::Directory {
            self.promote_znode(file);
        }
        Ok(())
    }

    /// Gives a znode this state. Does nothing to any other inode.
    pub fn graft_znode(&mut self, ino: Ino, state: &ZnodeState) -> Result<(), Refusal> {
        let Some(znode) = self.tree.znode_record(ino) else { return Ok(()) };
        if znode.acl != state.acl {
            self.check_acl_fits(ino, &state.acl)?;
            self.replace_acl(ino, state.acl.clone());
        }
        if state.is_null && self.tree.znodes().of(ino).is_some_and(|it| it.data_length() > 0) {
            self.set_znode_data(ino, None, None);
        }
        self.tree.edit_znode(ino, |znode| {
            znode.is_null = state.is_null;
            if ![znode.origin, state.origin].contains(&Origin::BuiltIn) {
                znode.origin = state.origin;
            }
        });
        Ok(())
    }

    pub fn graft_lifetime(&mut self, ino: Ino, lifetime: Lifetime) -> Result<(), Refusal> {
        let origin = self.tree.znodes.nodes.get(ino).map(|znode| znode.origin);
        if lifetime == Lifetime::Ephemeral || origin == Some(Origin::BuiltIn) {
            return Err(Refusal::NotPermitted);
        }
        self.tree.edit_znode(ino, |znode| znode.update_ext(|ext| ext.lifetime = lifetime));
        Ok(())
    }

    fn check_acl_fits(&self, at: Ino, acl: &AclList) -> Result<(), Refusal> {
        if acl.bytes() > ACL_BYTES_MAX as u64 {
            return Err(Refusal::Invalid);
        }
        self.check_space(at, 0, acl.bytes())
    }
}
