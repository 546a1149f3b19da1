//! The restrictions on a mount's commands that keep everything below `/zk` a valid znode.

use super::path::{self, DATA_NAME};
use super::table::Origin;
use super::view::ZnodeView;
use crate::tree::access::exempt_from_file_rules;
use crate::tree::txn::Txn;
use crate::tree::{Command, Ino, NewNode, ROLE_XATTR, Refusal, RenameMode, Role, SessionId};

impl Txn<'_> {
    /// Rejects a command whose result ZooKeeper's data model cannot express.
    pub fn check_znode_rules(&self, command: &Command) -> Result<(), Refusal> {
        if !self.tree.znodes().is_enabled() {
            return Ok(());
        }
        match command {
            Command::Create(create) => match create.node {
                NewNode::File => self.check_znode_name(create.parent, &create.name, false),
                NewNode::Directory => self.check_znode_name(create.parent, &create.name, true),
                _ if self.main_znode(create.parent).is_some() => Err(Refusal::NotPermitted),
                _ => Ok(()),
            },
            Command::JoinQueue { directory, name, .. } => {
                self.check_znode_name(*directory, name, false)
            }
            Command::Link { ino, parent, .. } => {
                let source = self.tree.directory_of(*ino).and_then(|from| self.main_znode(from));
                match (source, self.main_znode(*parent)) {
                    (None, None) => Ok(()),
                    (Some(_), Some(_)) => Err(Refusal::NotPermitted),
                    _ => Err(Refusal::CrossDevice),
                }
            }
            Command::Unlink { parent, name } | Command::RemoveDirectory { parent, name } => {
                self.check_not_built_in_znode(*parent, name)
            }
            Command::Rename { from, name, to, new_name, how } => {
                self.check_not_built_in_znode(*from, name)?;
                self.check_not_built_in_znode(*to, new_name)?;
                self.check_znode_rename((*from, name), (*to, new_name), *how)
            }
            Command::SetXattr { ino, name, value, .. } if name[..] == *ROLE_XATTR => {
                self.check_znode_role(*ino, value)
            }
            // The commands that these run are checked in turn.
            Command::AsOwner { .. }
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Replace(_)
            | Command::Writer(_)
            | Command::Publication(_)
            | Command::Graft(_) => Ok(()),
            Command::Write(_)
            | Command::Store(_)
            | Command::Allocate { .. }
            | Command::SetAttributes { .. }
            | Command::DropSetId { .. }
            | Command::SetXattr { .. }
            | Command::RemoveXattr { .. }
            | Command::Lock(_)
            | Command::DropTicket { .. }
            | Command::Znodes(_)
            | Command::Erase(_)
            | Command::ConditionalBreak(_)
            | exempt_from_file_rules!() => Ok(()),
        }
    }

    /// Rejects `barrier`, which clients could not take part in, and any role of a built-in znode.
    pub(super) fn check_znode_role(&self, ino: Ino, role: &[u8]) -> Result<(), Refusal> {
        let Some(view) = self.main_znode(ino) else { return Ok(()) };
        match Role::named(role).ok_or(Refusal::Invalid)? {
            Role::Barrier => Err(Refusal::NotPermitted),
            _ if view.znode.origin == Origin::BuiltIn => Err(Refusal::NotPermitted),
            _ => Ok(()),
        }
    }

    /// Returns whether these rules let a claim in `parent` return to `queue`, which may have moved
    /// or changed its role since.
    pub fn may_requeue_znode(&self, parent: Ino, queue: Ino, name: &[u8]) -> bool {
        match (self.main_znode(parent), self.main_znode(queue)) {
            (Some(_), Some(view)) => {
                !view.role().has_tickets() && self.check_znode_name(queue, name, false).is_ok()
            }
            (from, to) => from.is_none() && to.is_none(),
        }
    }

    /// Returns the znode of an inode, except for `/backup/lock`, where mounts are not restricted.
    fn main_znode(&self, ino: Ino) -> Option<ZnodeView<'_>> {
        self.tree.znodes().of(ino).filter(|_| ino != Ino::BACKUP_LOCK)
    }

    fn znode_at(&self, parent: Ino, name: &[u8]) -> Option<ZnodeView<'_>> {
        self.main_znode(self.tree.lookup(parent, name).ok()?)
    }

    fn check_not_built_in_znode(&self, parent: Ino, name: &[u8]) -> Result<(), Refusal> {
        match self.znode_at(parent, name) {
            Some(view) if view.znode.origin == Origin::BuiltIn => Err(Refusal::Busy),
            _ => Ok(()),
        }
    }

    /// Checks that a file or directory may get the name `name` in `parent`.
    fn check_znode_name(
        &self,
        parent: Ino,
        name: &[u8],
        is_directory: bool,
    ) -> Result<(), Refusal> {
        let Some(directory) = self.main_znode(parent) else { return Ok(()) };
        if name == DATA_NAME {
            // The other roles would rename the file, or tie it to a session.
            let is_plain = matches!(directory.role(), Role::Plain | Role::Locks) && !is_directory;
            return if is_plain { Ok(()) } else { Err(Refusal::NotPermitted) };
        }
        if directory.owner() != SessionId::NONE {
            return Err(Refusal::NotPermitted);
        }
        // The entry of a long name is not a valid name itself, but can be replaced.
        if self.znode_at(parent, name).is_some() {
            return Ok(());
        }
        let name = str::from_utf8(name).ok().filter(|name| name.chars().all(path::is_valid_char));
        let parent = directory.location().ok_or(Refusal::NotFound)?;
        let path = path::join(&parent.path, name.ok_or(Refusal::Invalid)?);
        if path::is_valid_path(&path) { Ok(()) } else { Err(Refusal::NameTooLong) }
    }

    /// Returns whether the inode `moved` may become the znode `target`. If a client has protected
    /// that, its ACL must not end up on a file that another local user can read or write.
    fn may_take_over(&self, moved: Ino, target: ZnodeView<'_>) -> bool {
        !target.is_protected()
            || self.main_znode(moved).is_some_and(|moved| {
                moved.znode.origin == Origin::Mount
                    && [0, target.inode.uid].contains(&moved.inode.uid)
            })
    }

    /// Like [`Txn::may_take_over`], for an unnamed file that is to replace `old`.
    pub fn check_successor(&self, old: Ino, new: Ino) -> Result<(), Refusal> {
        let owner = self.inode(new)?.uid;
        let protected = self.main_znode(old).filter(|it| it.is_protected());

        let is_trusted = protected.is_none_or(|it| [0, it.inode.uid].contains(&owner));
        if is_trusted { Ok(()) } else { Err(Refusal::NotPermitted) }
    }

    /// Checks that a rename deletes one znode and creates or sets one. On EXDEV, `mv` copies.
    fn check_znode_rename(
        &self,
        (from, name): (Ino, &[u8]),
        (to, new_name): (Ino, &[u8]),
        how: RenameMode,
    ) -> Result<(), Refusal> {
        match (self.main_znode(from), self.main_znode(to)) {
            (None, None) => return Ok(()),
            (Some(_), Some(_)) if how == RenameMode::Exchange => return Err(Refusal::Invalid),
            (Some(_), Some(_)) => {}
            _ => return Err(Refusal::CrossDevice),
        }
        if name == DATA_NAME || new_name == DATA_NAME {
            self.check_znode_name(from, DATA_NAME, false)?;
        }
        if let Some(target) = self.znode_at(to, new_name)
            && !self.may_take_over(self.entry(from, name)?.1, target)
        {
            return Err(Refusal::NotPermitted);
        }
        match self.znode_at(from, name) {
            Some(moved) if moved.child_count() > 0 => Err(Refusal::CrossDevice),
            moved => {
                self.check_znode_name(to, new_name, moved.is_some_and(ZnodeView::is_directory))
            }
        }
    }
}
