//! Root squashing: as with NFS, root on an observer is mapped to the user `nobody`.
//!
//! The kernel checks permissions but lets root do everything, so they are checked again here,
//! twice. The observer checks root's commands as `nobody`. The tree does not trust the user ids
//! that an observer reports, so it allows only what some non-root user could do.
//!
//! Regardless of the setting, observers cannot change backup strategies. Replicas run the commands
//! in a strategy, so a join token would otherwise be as powerful as the cluster key. The one
//! exception is in [`super::own_strategy`].

use super::own_strategy::{OBSERVER_BACKUPS_LEVEL, STRATEGY, UNREVIEWED};
use super::permission::Permission;
use super::{OBSERVER_PREFIX, exempt_from_file_rules};
use crate::tree::inode::set_id::SET_GID;
use crate::tree::txn::Txn;
use crate::tree::{
    Attributes, Command, Create, Ino, Kind, Refusal, Reply, SetAttributes, TimeOrStamp, Tree, Write,
};

/// The user and group id to which root is mapped.
pub const NOBODY: u32 = 65_534;
/// The xattr on the tree's root that enables (`1`) or disables (`0`) root squashing.
pub const SQUASH_XATTR: &[u8] = b"user.keepfs.root_squash";

/// The files of a backup node that determine which commands run, and on which host.
const NODE_POLICY_FILES: [&[u8]; 3] = [STRATEGY, b"host", UNREVIEWED.as_bytes()];

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;

/// The identity for which permissions are checked.
#[derive(Clone, Copy, PartialEq)]
enum Principal {
    Nobody,
    /// Any user other than root.
    AnyUser,
}

impl Principal {
    /// Returns whether `id` can be the principal's user id or one of its group ids.
    fn has_id(self, id: u32) -> bool {
        match self {
            Principal::Nobody => id == NOBODY,
            Principal::AnyUser => id != 0,
        }
    }

    /// Returns whether the principal has the `access` bits. An owner always has: it could change
    /// the mode, or may have opened the file before a mode change.
    fn has_access(self, attributes: &Attributes, access: u32) -> bool {
        let group = if self.has_id(attributes.gid) { attributes.mode >> 3 } else { 0 };
        self.has_id(attributes.uid) || (group | attributes.mode) & access == access
    }
}

impl Txn<'_> {
    /// Enables or disables root squashing.
    ///
    /// # Errors
    /// `Invalid` if `ino` is not the root or the value is not `0` or `1`.
    pub fn set_squash(&mut self, ino: Ino, value: &[u8]) -> Result<Reply, Refusal> {
        let (Ino::ROOT, b"0" | b"1") = (ino, value) else { return Err(Refusal::Invalid) };
        self.update_inode(ino, |inode| {
            inode.update_ext(|rare| match value {
                b"1" => rare.xattrs.insert(SQUASH_XATTR.into(), value.into()),
                _ => rare.xattrs.remove(SQUASH_XATTR),
            })
        });
        self.touch_xattrs(ino);
        Ok(Reply::Done)
    }

    /// Returns `Squashed` if the proposing session is an observer's and may not run `command`.
    /// Otherwise returns the backup node whose strategy an observer edits, if any.
    pub fn check_observer(&self, command: &Command) -> Result<Option<Ino>, Refusal> {
        let client = self.tree.client_of(self.session);
        if client.is_none_or(|(_, name)| !name.starts_with(OBSERVER_PREFIX)) {
            return Ok(None);
        }

        if command.permission() == Permission::ReplicaSessionWhenApplied {
            return Err(Refusal::Squashed);
        }
        self.check_scope(command)?;
        // Under a token's own setting, each znode of a request is checked instead of the command.
        let is_squashed_by_token = !matches!(command, Command::Znodes(_))
            && self.tree.session_scope(self.session).is_some_and(|scope| scope.root_squash);
        if self.tree.squashes_root() || is_squashed_by_token {
            self.tree.check_permission(Principal::AnyUser, command)?;
        }

        if !self.tree.changes_strategy(command, None) {
            return Ok(None);
        }
        let own_node = self.tree.own_node(self.session, command);
        match self.tree.changes_strategy(command, own_node) {
            true => Err(Refusal::Squashed),
            false => Ok(own_node),
        }
    }
}

impl Tree {
    /// Returns whether root squashing is enabled for observers.
    pub fn squashes_root(&self) -> bool {
        let rare = self.inodes.get(Ino::ROOT).and_then(|root| root.ext.as_ref());
        rare.is_some_and(|rare| rare.xattrs.contains_key(SQUASH_XATTR))
    }

    /// Rewrites a command issued by root so that it runs as `nobody`.
    ///
    /// # Errors
    /// `Squashed` if `nobody` may not run it.
    pub fn squash(&self, command: &mut Command) -> Result<(), Refusal> {
        match command {
            Command::Create(create) => (create.uid, create.gid) = (NOBODY, NOBODY),
            Command::JoinQueue { create, .. } => (create.uid, create.gid) = (NOBODY, NOBODY),
            Command::Write(write) => write.clear_set_id = true,
            Command::SetAttributes { set, .. } => set.clear_set_id |= set.size.is_some(),
            _ => {}
        }
        self.check_permission(Principal::Nobody, command)
    }

    /// Returns whether the user `nobody` may open the file with this access.
    pub fn opens_for_nobody(&self, ino: Ino, reads: bool, writes: bool) -> bool {
        self.can_access(Principal::Nobody, ino, u32::from(reads) * READ + u32::from(writes) * WRITE)
    }

    /// Returns whether the principal can search all ancestors of the inode and has `access` to it.
    /// A missing inode passes; the command itself then reports the error.
    fn can_access(&self, principal: Principal, ino: Ino, access: u32) -> bool {
        let allows = |ino, wanted| {
            self.attributes(ino).is_none_or(|stat| principal.has_access(&stat, wanted))
        };
        allows(ino, access) && self.above(ino).all(|directory| allows(directory, SEARCH))
    }

    /// Returns whether a command changes a backup strategy, or the host that runs one. The
    /// strategy of the node `except` does not count.
    fn changes_strategy(&self, command: &Command, except: Option<Ino>) -> bool {
        let is_policy_path = |parent: Ino, name: &[u8]| {
            parent == Ino::BACKUP_STRATEGY
                || NODE_POLICY_FILES.contains(&name)
                    && self.parent(parent) == Some(Ino::BACKUP_NODE)
                    && (name != STRATEGY || except != Some(parent))
                    && (name != UNREVIEWED.as_bytes() || self.level >= OBSERVER_BACKUPS_LEVEL)
        };
        let is_policy_inode = |ino: &Ino| {
            let is_linked_as = |parent: Ino, name: &[u8]| {
                is_policy_path(parent, name) && self.lookup(parent, name) == Ok(*ino)
            };
            self.parents(*ino).chain([*ino]).any(|candidate| {
                candidate == Ino::BACKUP_STRATEGY
                    || NODE_POLICY_FILES.iter().any(|name| is_linked_as(candidate, name))
            })
        };
        match command {
            Command::Create(create) => is_policy_path(create.parent, &create.name),
            Command::JoinQueue { directory, name, create, .. } => {
                is_policy_path(*directory, name) || is_policy_path(create.parent, &create.name)
            }
            Command::Link { ino, parent, name } => {
                is_policy_inode(ino) || is_policy_path(*parent, name)
            }
            Command::Unlink { parent, name } => is_policy_path(*parent, name),
            Command::Rename { from, name, to, new_name, .. } => {
                is_policy_path(*from, name) || is_policy_path(*to, new_name)
            }
            Command::Write(Write { ino, .. }) | Command::DropSetId { ino, .. } => {
                is_policy_inode(ino)
            }
            Command::Store(stored) => is_policy_inode(&stored.ino),
            Command::Allocate { ino, .. } | Command::SetAttributes { ino, .. } => {
                is_policy_inode(ino)
            }
            // The commands that these run are checked in turn.
            Command::AsOwner { .. }
            | Command::Authored(_)
            | Command::Attributed(_)
            | Command::Replace(_)
            | Command::Writer(_)
            | Command::Publication(_)
            | Command::Graft(_) => false,
            Command::RemoveDirectory { .. }
            | Command::SetXattr { .. }
            | Command::RemoveXattr { .. }
            | Command::Lock(_)
            | Command::DropTicket { .. }
            | Command::Znodes(_)
            | Command::Erase(_)
            | Command::ConditionalBreak(_)
            | exempt_from_file_rules!() => false,
        }
    }

    /// Returns whether some non-root user could open the file: for writing if `writes`, otherwise
    /// for reading.
    pub fn opens_for_users(&self, ino: Ino, writes: bool) -> bool {
        self.can_access(Principal::AnyUser, ino, if writes { WRITE } else { READ })
    }

    /// Returns the group that `set` assigns, and whether it sets the set-group-id bit. From level 2
    /// on, restating the current group or a directory's existing bit is not a change; `cp -a` does
    /// both.
    fn group_changes(&self, ino: Ino, set: &SetAttributes) -> (Option<u32>, bool) {
        let has_bit = |mode: u32| mode & SET_GID != 0;
        let current = self.attributes(ino).filter(|_| self.level >= 2);
        let keeps_bit =
            current.is_some_and(|stat| stat.kind == Kind::Directory && has_bit(stat.mode));
        let gid = set.gid.filter(|gid| current.is_none_or(|stat| stat.gid != *gid));
        (gid, set.mode.is_some_and(has_bit) && !keeps_bit)
    }

    /// Returns whether POSIX permissions allow the principal to apply `set` to the inode.
    fn can_set_attributes(&self, principal: Principal, ino: Ino, set: &SetAttributes) -> bool {
        let (set_gid, sets_group_id) = self.group_changes(ino, set);
        let keeps_ownership = set.uid.iter().chain(&set_gid).all(|id| principal.has_id(*id));
        let sets_times =
            [set.atime, set.mtime].iter().any(|time| matches!(time, Some(TimeOrStamp::Time(_))));
        let needs_owner = sets_times || set.mode.or(set.uid).or(set.gid).is_some();

        let current = self.attributes(ino);
        self.can_access(principal, ino, WRITE)
            && keeps_ownership
            && (!needs_owner || current.is_none_or(|stat| principal.has_id(stat.uid)))
            && (!sets_group_id || current.is_none_or(|stat| principal.has_id(stat.gid)))
    }

    /// Returns `Squashed` unless POSIX permissions allow the principal to run `command`.
    fn check_permission(&self, principal: Principal, command: &Command) -> Result<(), Refusal> {
        let can_write = |ino: &Ino| self.can_access(principal, *ino, WRITE);
        let owns = |ino: &Ino| self.attributes(*ino).is_none_or(|stat| principal.has_id(stat.uid));
        let is_sticky =
            |ino: &Ino| self.attributes(*ino).is_some_and(|stat| stat.mode & libc::S_ISVTX != 0);
        let can_remove = |parent: &Ino, name: &[u8]| {
            let owns_entry = self.lookup(*parent, name).iter().all(owns);
            can_write(parent) && (!is_sticky(parent) || owns(parent) || owns_entry)
        };
        let is_in_group =
            |ino: &Ino| self.attributes(*ino).is_none_or(|stat| principal.has_id(stat.gid));
        let can_create = |request: &Create| {
            let set_gid_is_allowed = request.mode & SET_GID == 0
                || principal.has_id(request.gid) && is_in_group(&request.parent);
            principal.has_id(request.uid) && can_write(&request.parent) && set_gid_is_allowed
        };
        let is_allowed = match command {
            Command::Create(create) => can_create(create),
            Command::JoinQueue { directory, create, .. } => {
                can_write(directory) && can_create(create)
            }
            Command::DropTicket { directory, ticket } => {
                owns(ticket) || can_write(directory) && !is_sticky(directory)
            }
            Command::Lock(lock) => {
                can_write(&lock.ino) || self.can_access(principal, lock.ino, READ)
            }
            Command::Link { ino, parent, .. } => can_write(ino) && can_write(parent),
            Command::Unlink { parent, name } | Command::RemoveDirectory { parent, name } => {
                can_remove(parent, name)
            }
            Command::Rename { from, name, to, new_name, .. } => {
                let moved =
                    self.lookup(*from, name).ok().filter(|source| self.parent(*source).is_some());
                can_remove(from, name)
                    && can_remove(to, new_name)
                    && (from == to || moved.iter().all(can_write))
            }
            Command::Write(write) => can_write(&write.ino),
            Command::Store(stored) => can_write(&stored.ino),
            Command::Allocate { ino, .. } | Command::DropSetId { ino, .. } => can_write(ino),
            Command::SetAttributes { ino, set } => self.can_set_attributes(principal, *ino, set),
            Command::SetXattr { ino, name, .. } | Command::RemoveXattr { ino, name } => {
                name[..] != *SQUASH_XATTR && can_write(ino) && (!is_sticky(ino) || owns(ino))
            }
            // A gateway and a graft vouch for their users' identities, which only root may do.
            Command::Znodes(_) | Command::Graft(_) | Command::Erase(_) => false,
            // The tree checks the command inside when it runs. `squash` cannot rewrite that.
            Command::Authored(_) | Command::Attributed(_) | Command::Replace(_) => {
                principal == Principal::AnyUser
            }
            // Only root breaks locks. A malformed break passes, to replay as `Invalid`.
            Command::ConditionalBreak(payload) => {
                principal == Principal::AnyUser && payload.decode().is_err()
            }
            // The tree checks what these stand for, and their hosts squash that beforehand.
            Command::Writer(_) | Command::Publication(_) => true,
            Command::AsOwner { .. } | exempt_from_file_rules!() => true,
        };
        if is_allowed { Ok(()) } else { Err(Refusal::Squashed) }
    }
}
