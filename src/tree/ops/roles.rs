//! Directory roles and their options, which users set through `user.keepfs.*` control xattrs.

use crate::limits::SLOTS_MAX;
use crate::tree::access::fence::FENCE_XATTR;
use crate::tree::access::root_squash::SQUASH_XATTR;
use crate::tree::level::DIRECTORY_QUOTA_LEVEL;
use crate::tree::space::QUOTA_XATTR;
use crate::tree::txn::Txn;
use crate::tree::{EphemeralOptions, Ino, Refusal, Reply, Role, Tree, WRITERS_LEVEL};
use std::ops::RangeInclusive;

/// The xattr that holds the name of a directory's [`Role`].
pub const ROLE_XATTR: &[u8] = b"user.keepfs.role";
/// The xattr for the number of concurrent holders of a `lock`, or the group size of a `barrier`.
pub const SLOTS_XATTR: &[u8] = b"user.keepfs.slots";
/// The xattr that binds `ephemeral` entries to the creator's session (`host`) or also to its
/// process (`process`).
pub const BIND_XATTR: &[u8] = b"user.keepfs.bind";
/// The xattr for the number of seconds after which an unchanged `ephemeral` entry expires.
pub const LEASE_XATTR: &[u8] = b"user.keepfs.lease";
/// The xattr that is `1` if hosts create their process-bound entries again after a lost session.
/// Only mounts act on it. It is an ordinary xattr, so that every feature level can store it.
pub(crate) const REREGISTER_XATTR: &[u8] = b"user.keepfs-reregister";
/// `1` makes a directory atomic with all below it, and `0` ends that. The nearest value counts.
pub(crate) const ATOMIC_XATTR: &[u8] = b"user.keepfs.atomic";

/// The longest lease, in seconds: one year.
const LEASE_MAX: u32 = 365 * 24 * 3600;

impl Txn<'_> {
    /// Sets a control xattr, or resets it to its default if `value` is `None`. Returns `None` if
    /// `name` is not a control xattr.
    pub fn set_control_xattr(
        &mut self,
        ino: Ino,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Option<Result<Reply, Refusal>> {
        Some(match name {
            ROLE_XATTR => self.set_role(ino, value.unwrap_or(Role::Plain.name().as_bytes())),
            FENCE_XATTR => self.set_fence(ino, value.unwrap_or(b"")),
            SQUASH_XATTR => self.set_squash(ino, value.unwrap_or(b"0")),
            QUOTA_XATTR if self.tree.level >= DIRECTORY_QUOTA_LEVEL => self.set_quota(ino, value),
            ATOMIC_XATTR if self.tree.level >= WRITERS_LEVEL => self.set_atomic(ino, value),
            SLOTS_XATTR => self.set_slots(ino, value.unwrap_or(b"1")),
            BIND_XATTR => self.set_ephemeral_options(ino, |terms| {
                terms.bound = match value.unwrap_or(b"host") {
                    b"process" => true,
                    b"host" => false,
                    _ => return Err(Refusal::Invalid),
                };
                Ok(())
            }),
            LEASE_XATTR => self.set_ephemeral_options(ino, |terms| {
                terms.lease = parse_number(value.unwrap_or(b"0"), 0..=LEASE_MAX)?;
                Ok(())
            }),
            _ => return None,
        })
    }

    pub fn set_role(&mut self, ino: Ino, role: &[u8]) -> Result<Reply, Refusal> {
        let role = Role::named(role).ok_or(Refusal::Invalid)?;
        let directory = self.linked_directory(ino)?;
        let old = directory.state.role;
        if ino.is_built_in() || old == Role::Snapshots {
            return Err(Refusal::NotPermitted);
        }
        if old == role {
            return Ok(Reply::Done);
        }
        if self.is_backup_node(ino) {
            return Err(Refusal::NotPermitted);
        }
        if (old.has_tickets() || role.has_tickets())
            && !directory.entries.is_empty()
            && !self.can_adopt_children(ino, role)
        {
            return Err(Refusal::NotEmpty);
        }
        self.tree.note_slots(ino);
        self.track_role(ino, role);
        if let Some(directory) = self.tree.directory_mut(ino) {
            (directory.state.role, directory.state.terms) = (role, EphemeralOptions::default());
        }
        self.tree.locks.begin_queue(ino, role == Role::Barrier);
        self.touch_xattrs(ino);
        Ok(Reply::Done)
    }

    /// Sets the number of slots. An increase grants waiters; a decrease does not affect current
    /// holders.
    fn set_slots(&mut self, ino: Ino, slots: &[u8]) -> Result<Reply, Refusal> {
        let slots = parse_number(slots, 1..=SLOTS_MAX)?;
        if !self.linked_directory(ino)?.state.role.has_tickets() {
            return Err(Refusal::Invalid);
        }
        if self.tree.slots(ino) == Some(slots) {
            return Ok(Reply::Done);
        }
        let zxid = self.zxid();
        self.tree.note_slots(ino);
        let granted = self.tree.locks.set_slots(ino, slots, zxid);
        self.touch_xattrs(ino);
        self.emit_grants(granted);
        Ok(Reply::Done)
    }

    fn set_ephemeral_options(
        &mut self,
        ino: Ino,
        set: impl FnOnce(&mut EphemeralOptions) -> Result<(), Refusal>,
    ) -> Result<Reply, Refusal> {
        let state = &self.linked_directory(ino)?.state;
        let mut terms = state.terms;
        set(&mut terms)?;
        if state.role != Role::Ephemeral {
            return Err(Refusal::Invalid);
        }
        if ino.is_built_in() {
            return Err(Refusal::NotPermitted);
        }
        if terms == state.terms {
            return Ok(Reply::Done);
        }
        if let Some(directory) = self.tree.directory_mut(ino) {
            directory.state.terms = terms;
        }
        self.touch_xattrs(ino);
        Ok(Reply::Done)
    }
}

impl Tree {
    /// Returns the number of slots of a `lock` or `barrier` directory, or `None` for other inodes.
    pub fn slots(&self, directory: Ino) -> Option<u32> {
        let state = &self.inodes.get(directory)?.directory()?.state;
        state.role.has_tickets().then(|| self.locks.slots(directory))
    }

    /// Returns the options of an `ephemeral` directory, or `None` for other inodes.
    pub fn terms(&self, directory: Ino) -> Option<EphemeralOptions> {
        let state = &self.inodes.get(directory)?.directory()?.state;
        (state.role == Role::Ephemeral).then_some(state.terms)
    }

    /// Returns whether a directory that still has a name is `--bind process --reregister`.
    pub(crate) fn reregisters(&self, directory: Ino) -> bool {
        self.terms(directory).is_some_and(|terms| terms.bound)
            && self.inodes.get(directory).is_some_and(|inode| inode.links > 0)
            && self.xattr(directory, REREGISTER_XATTR).is_ok_and(|value| value == b"1")
    }
}

fn parse_number(value: &[u8], within: RangeInclusive<u32>) -> Result<u32, Refusal> {
    let number = std::str::from_utf8(value.trim_ascii()).ok().and_then(|text| text.parse().ok());
    number.filter(|number| within.contains(number)).ok_or(Refusal::Invalid)
}
