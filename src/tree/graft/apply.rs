//! Applies the edits of a graft.
//!
//! An edit runs as ordinary commands, so fences, limits and the rules for observers hold for it.
//! The checks here take the place of the kernel's.

use super::caller::{Caller, SEARCH, WRITE, is_sticky, require};
use super::command::{Edit, EditBatch, Operation, Put, RefusedEdit};
use super::state::{Access, State};
use crate::limits::{WORK_IN_ONE_ENTRY_MAX, XATTR_VALUE_BYTES_MAX};
use crate::tree::level::ORIGIN_LEVEL;
use crate::tree::txn::Txn;
use crate::tree::{
    Attributes, CONTROL_NAME, Command, Create, Data, FENCE_XATTR, Ino, Name, NewNode, Refusal,
    Reply, Role, SetAttributes, Time, TimeOrStamp, Write, WritePosition, Xattr, XattrMode,
};

impl Txn<'_> {
    /// Runs an [`EditBatch`]. The reply is `Done` or a [`RefusedEdit`].
    pub fn execute_graft(&mut self, batch: EditBatch) -> Result<Reply, Refusal> {
        let EditBatch { caller, source, edits } = batch;
        let has_guards = edits.iter().any(|edit| matches!(edit.operation, Operation::Expect(_)));
        if edits.len() > WORK_IN_ONE_ENTRY_MAX || has_guards && self.tree.level < ORIGIN_LEVEL {
            return Err(Refusal::Invalid);
        }
        self.tree.note_graft(caller.uid, source);
        for (index, edit) in edits.iter().enumerate() {
            if let Err(refusal) = self.apply_edit(&caller, edit) {
                return Ok(RefusedEdit { index, refusal }.to_reply());
            }
        }
        Ok(Reply::Done)
    }

    pub(super) fn apply_edit(&mut self, caller: &Caller, edit: &Edit) -> Result<(), Refusal> {
        self.graft_for(caller.uid);
        self.check_may_read_path(&edit.path)?;
        edit.linked_path().map_or(Ok(()), |file| self.check_may_read_path(file))?;

        let (path, found) = (&edit.path[..], caller.find(self.tree, &edit.path)?);
        if found.is_some_and(|found| self.tree.ends_with_session(found.ino)) {
            return Err(Refusal::Busy);
        }
        if let Some(found) = found.filter(|_| !matches!(edit.operation, Operation::Expect(_))) {
            self.check_not_followed(found.ino)?;
        }
        match (&edit.operation, found) {
            (Operation::Put(put), Some(found)) => self.put_state(caller, &found, put),
            (Operation::Put(put), None) => {
                self.create_for_graft(caller, path, &put.state)?;
                let created = caller.find(self.tree, path)?.ok_or(Refusal::Stale)?;
                self.put_state(caller, &created, put)?;
                self.set_mtime(created.ino, Some(put.mtime))
            }
            (Operation::Link(first), _) => {
                let file = caller.find(self.tree, first)?.ok_or(Refusal::NotFound)?;
                require(caller.owns(&file))?;
                let (Attributes { ino: parent, .. }, name) = self.writable_parent(caller, path)?;
                let link = Command::Link { ino: file.ino, parent, name: name.clone() };
                self.as_plain(parent, &name, |txn| txn.execute(&link).map(drop))
            }
            (Operation::Remove, None) => Ok(()),
            (Operation::Remove, Some(found)) => self.remove_path(caller, path, &found),
            (Operation::Finish { mtime, lifetime }, Some(found)) => {
                require(caller.owns(&found))?;
                self.set_mtime(found.ino, *mtime)?;
                lifetime.map_or(Ok(()), |lifetime| self.graft_lifetime(found.ino, lifetime))
            }
            (Operation::Fence(lock), Some(found)) => {
                let is_path = |it: &[u8]| it.starts_with(b"/") && it.len() <= XATTR_VALUE_BYTES_MAX;
                require(may_set_xattrs(caller, &found) && lock.as_deref().is_none_or(is_path))?;
                self.check_space(found.ino, 0, lock.as_ref().map_or(0, |lock| lock.len() as u64))?;
                self.execute(&Command::RemoveXattr { ino: found.ino, name: FENCE_XATTR.into() })?;
                self.store_fence(found.ino, lock.clone());
                Ok(())
            }
            (Operation::EnableZnodes, _) => {
                require(caller.is_root())?;
                self.graft_znode_root()
            }
            (Operation::Expect(guard), _) => guard.check(self.tree, path),
            (Operation::Finish { .. } | Operation::Fence(_), None) => Err(Refusal::NotFound),
        }
    }

    /// Removes the file or empty directory that was `found` at `path`.
    pub(super) fn remove_path(
        &mut self,
        caller: &Caller,
        path: &[u8],
        found: &Attributes,
    ) -> Result<(), Refusal> {
        let (parent, name) = self.writable_parent(caller, path)?;
        require(caller.passes_sticky_bit(&parent, found))?;

        let command = match found.is_directory() {
            true => Command::RemoveDirectory { parent: parent.ino, name },
            false => Command::Unlink { parent: parent.ino, name },
        };
        self.execute(&command).map(drop)
    }

    /// Returns the directory and the last name of `path`, if the caller may change that entry.
    pub(super) fn writable_parent(
        &self,
        caller: &Caller,
        path: &[u8],
    ) -> Result<(Attributes, Name), Refusal> {
        let slash = path.iter().rposition(|byte| *byte == b'/').ok_or(Refusal::Busy)?;
        let parent = caller.find(self.tree, &path[..slash])?.ok_or(Refusal::NotFound)?;
        let name = &path[slash + 1..];
        require(caller.may(WRITE | SEARCH, &parent))?;
        require((parent.ino, name) != (Ino::ROOT, CONTROL_NAME))?;
        Ok((parent, name.into()))
    }

    /// Runs `add` while `parent` has no role, so that the new entry is neither numbered nor tied to
    /// the session.
    fn as_plain(
        &mut self,
        parent: Ino,
        name: &[u8],
        add: impl FnOnce(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let role = self.directory(parent)?.state.role;
        require(role != Role::Snapshots && parent != Ino::BACKUP_ORDERS)?;
        require(!role.has_tickets() || self.tree.is_znode_data(parent, name))?;
        let set_role = |txn: &mut Self, role| {
            txn.tree.directory_mut(parent).into_iter().for_each(|it| it.state.role = role);
        };
        set_role(self, Role::Plain);
        let added = add(self);
        set_role(self, role);
        added
    }

    /// Creates an empty inode that belongs to the caller.
    fn create_for_graft(
        &mut self,
        caller: &Caller,
        path: &[u8],
        state: &State,
    ) -> Result<(), Refusal> {
        let (Attributes { ino: parent, .. }, name) = self.writable_parent(caller, path)?;
        let (node, mode) = (state.node.clone(), state.access.mode & 0o777);
        let is_device = matches!(node, NewNode::CharDevice { .. } | NewNode::BlockDevice { .. });
        require(caller.is_root() || !is_device)?;
        let Caller { uid, gid, .. } = *caller;
        let create = Create { parent, name, node, mode, uid, gid, ticket: None, wait: false };
        self.as_plain(parent, &create.name, |txn| match &state.znode {
            Some(znode) if txn.tree.znodes().of(parent).is_some() => {
                txn.graft_new_znode(&create, znode)
            }
            _ => txn.execute(&Command::Create(create.clone())).map(drop),
        })
    }

    fn put_state(&mut self, caller: &Caller, found: &Attributes, put: &Put) -> Result<(), Refusal> {
        let (ino, wanted, current) = (found.ino, &put.state, State::of(self.tree, found.ino)?);
        let is_shared = found.links > 1 && !found.is_directory();
        if current.node != wanted.node || is_shared && put.seen != Some(ino) {
            return Err(Refusal::AlreadyExists);
        }
        let access = wanted.access.limited_to(caller, found);
        let znodes = wanted.znode.as_ref().zip(current.znode.as_ref());
        let keeps_acl = znodes.is_none_or(|(wanted, current)| wanted.has_access_of(current));
        require(caller.may(WRITE, found))?;
        require(caller.owns(found) || access == current.access && keeps_acl)?;
        require(wanted.xattrs == current.xattrs || may_set_xattrs(caller, found))?;

        if wanted.data != current.data {
            self.put_data(ino, &wanted.data, !caller.owns(found))?;
        }
        let mut set = SetAttributes::default();
        if access != current.access {
            let Access { mode, uid, gid } = access;
            (set.mode, set.uid, set.gid) = (Some(mode), Some(uid), Some(gid));
        }
        // Even without a change, this checks the fences for the steps that are not commands.
        self.execute(&Command::SetAttributes { ino, set })?;
        self.put_xattrs(ino, &wanted.xattrs, &current.xattrs)?;
        wanted.znode.iter().try_for_each(|znode| self.graft_znode(ino, znode))?;
        self.raise_counters(ino, put.counters);
        Ok(())
    }

    fn put_data(&mut self, ino: Ino, data: &Data, clear_set_id: bool) -> Result<(), Refusal> {
        let resize = |size| SetAttributes { size: Some(size), clear_set_id, ..Default::default() };
        if data.extents.is_empty() {
            self.execute(&Command::SetAttributes { ino, set: resize(0) })?;
        }
        for (index, extent) in data.extents.iter().enumerate() {
            let position = if index == 0 { WritePosition::Replace } else { WritePosition::At };
            let (place, data) = (position(extent.offset), extent.bytes[..].into());
            self.execute(&Command::Write(Write { ino, place, data, clear_set_id }))?;
        }
        if self.inode(ino)?.attributes(ino).size != data.size {
            self.execute(&Command::SetAttributes { ino, set: resize(data.size) })?;
        }
        Ok(())
    }

    fn put_xattrs(&mut self, ino: Ino, wanted: &[Xattr], current: &[Xattr]) -> Result<(), Refusal> {
        if wanted == current {
            return Ok(());
        }
        // A role is set before its options, and removed after them.
        for old in current.iter().rev().filter(|old| wanted.iter().all(|it| it.name != old.name)) {
            self.execute(&Command::RemoveXattr { ino, name: old.name.clone() })?;
        }
        for Xattr { name, value } in wanted.iter().cloned() {
            self.execute(&Command::SetXattr { ino, name, value, how: XattrMode::Set })?;
        }
        Ok(())
    }

    fn set_mtime(&mut self, ino: Ino, mtime: Option<Time>) -> Result<(), Refusal> {
        let set = SetAttributes { mtime: mtime.map(TimeOrStamp::Time), ..SetAttributes::default() };
        self.execute(&Command::SetAttributes { ino, set }).map(drop)
    }
}

fn may_set_xattrs(caller: &Caller, inode: &Attributes) -> bool {
    caller.owns(inode) || caller.may(WRITE, inode) && !is_sticky(inode)
}
