//! What creating a name in a directory means: its role, and the terms that go with some roles. They
//! are set as xattrs of the tree's own, and so is the fence.

use super::edit::Edit;
use super::fence::FENCE_XATTR;
use super::squash::SQUASH_XATTR;
use super::{Ino, Refusal, Reply, Role, Terms, Tree};
use crate::limits::SLOTS_MAX;
use std::ops::RangeInclusive;

/// A directory's [`Role`], by its name.
pub const ROLE_XATTR: &[u8] = b"user.keepfs.role";
/// How many hold a `lock` at once, or pass a `barrier` together.
pub const SLOTS_XATTR: &[u8] = b"user.keepfs.slots";
/// Whose end ends an `ephemeral` entry: `host` or `process`.
pub const BIND_XATTR: &[u8] = b"user.keepfs.bind";
/// Seconds after which an `ephemeral` entry goes that nobody has touched.
pub const LEASE_XATTR: &[u8] = b"user.keepfs.lease";

/// Longest lease, seconds: a year.
const LEASE_MAX: u32 = 365 * 24 * 3600;

impl Edit<'_> {
    /// Sets an xattr that means something to the tree, or (`None`) what it means without; `None` if
    /// this is another one.
    pub fn set_meaning(
        &mut self,
        ino: Ino,
        name: &[u8],
        value: Option<&[u8]>,
    ) -> Option<Result<Reply, Refusal>> {
        Some(match name {
            ROLE_XATTR => self.set_role(ino, value.unwrap_or(Role::Plain.name().as_bytes())),
            FENCE_XATTR => self.set_fence(ino, value.unwrap_or(b"")),
            SQUASH_XATTR => self.set_squash(ino, value.unwrap_or(b"0")),
            SLOTS_XATTR => self.set_slots(ino, value.unwrap_or(b"1")),
            BIND_XATTR => self.set_terms(ino, |terms| {
                terms.bound = match value.unwrap_or(b"host") {
                    b"process" => true,
                    b"host" => false,
                    _ => return Err(Refusal::Invalid),
                };
                Ok(())
            }),
            LEASE_XATTR => self.set_terms(ino, |terms| {
                terms.lease = number(value.unwrap_or(b"0"), 0..=LEASE_MAX)?;
                Ok(())
            }),
            _ => return None,
        })
    }

    fn set_role(&mut self, ino: Ino, role: &[u8]) -> Result<Reply, Refusal> {
        let role = Role::named(role).ok_or(Refusal::Invalid)?;
        let directory = self.living_directory(ino)?;
        let old = directory.state.role;
        if ino.is_built_in() || old == Role::Snapshots {
            return Err(Refusal::NotPermitted);
        }
        if old == role {
            return Ok(Reply::Done);
        }
        if self.is_backup_host(ino) {
            return Err(Refusal::NotPermitted);
        }
        if (old.has_tickets() || role.has_tickets()) && !directory.entries.is_empty() {
            return Err(Refusal::NotEmpty);
        }
        if let Some(directory) = self.tree.directory_mut(ino) {
            (directory.state.role, directory.state.terms) = (role, Terms::default());
        }
        self.tree.locks.begin_queue(ino, role == Role::Barrier);
        self.touch_meaning(ino);
        Ok(Reply::Done)
    }

    /// More slots let those in who wait for them; fewer take nothing from who holds.
    fn set_slots(&mut self, ino: Ino, slots: &[u8]) -> Result<Reply, Refusal> {
        let slots = number(slots, 1..=SLOTS_MAX)?;
        if !self.living_directory(ino)?.state.role.has_tickets() {
            return Err(Refusal::Invalid);
        }
        if self.tree.slots(ino) == Some(slots) {
            return Ok(Reply::Done);
        }
        let zxid = self.zxid();
        let granted = self.tree.locks.set_slots(ino, slots, zxid);
        self.touch_meaning(ino);
        self.granted(granted);
        Ok(Reply::Done)
    }

    fn set_terms(
        &mut self,
        ino: Ino,
        set: impl FnOnce(&mut Terms) -> Result<(), Refusal>,
    ) -> Result<Reply, Refusal> {
        let state = &self.living_directory(ino)?.state;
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
        self.touch_meaning(ino);
        Ok(Reply::Done)
    }
}

impl Tree {
    /// How many tickets of a `lock` hold at once, or a `barrier` lets in together.
    pub fn slots(&self, directory: Ino) -> Option<u32> {
        let state = &self.inodes.get(directory)?.directory()?.state;
        state.role.has_tickets().then(|| self.locks.slots(directory))
    }

    /// How long entries of an `ephemeral` directory stay.
    pub fn terms(&self, directory: Ino) -> Option<Terms> {
        let state = &self.inodes.get(directory)?.directory()?.state;
        (state.role == Role::Ephemeral).then_some(state.terms)
    }
}

fn number(value: &[u8], within: RangeInclusive<u32>) -> Result<u32, Refusal> {
    let number = std::str::from_utf8(value.trim_ascii()).ok().and_then(|text| text.parse().ok());
    number.filter(|number| within.contains(number)).ok_or(Refusal::Invalid)
}
