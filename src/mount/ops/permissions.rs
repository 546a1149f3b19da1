//! The permission checks that the kernel leaves to the filesystem.
//!
//! These are which set-id bits a change clears, whether the caller still owns the file when the
//! change is applied, and whether it may open a file that the kernel has not checked. The caller's
//! credentials are read from `/proc` only if its ids leave that in question.

use crate::cluster::Failure;
use crate::mount::{Caller, Mount};
use crate::procfs::capabilities::{FileRights, Privileges};
use crate::tree::{Attributes, Command, Ino, Kind, SessionId, set_id_lost};
use std::sync::Arc;

const READ: u32 = 0o4;
const WRITE: u32 = 0o2;

impl Mount {
    pub(super) fn owns(&self, caller: Caller, file: &Attributes) -> bool {
        let owner = self.core.view.effective(*file).uid;
        self.core.credentials(caller).users.iter().any(|users| users.contains(&owner))
    }

    /// Returns the set-id bits that a `chown` by this caller clears.
    pub(super) fn set_id_cleared_by_chown(&self, caller: Caller, file: &Attributes) -> u32 {
        if file.kind == Kind::Directory {
            return 0;
        }
        let is_in_group =
            |powers: Privileges| powers.keeps_set_id || powers.groups.contains(&file.gid);
        set_id_lost(file.mode, || is_in_group(self.core.credentials(caller)))
    }

    /// Returns the set-id bits that a data change by this caller clears.
    pub(super) fn set_id_cleared_by_write(&self, caller: Caller, ino: Ino) -> u32 {
        let file = self.core.cluster.tree().attributes(ino);
        let bits = file.map_or(0, |file| self.set_id_cleared_by_chown(caller, &file));
        if bits != 0 && self.core.credentials(caller).keeps_set_id { 0 } else { bits }
    }

    /// Clears these set-id bits of the file, then calls `callback`. Calls it at once if `bits` is
    /// 0.
    pub(super) fn drop_set_id(
        self: &Arc<Self>,
        caller: Caller,
        checked: Option<SessionId>,
        (ino, bits): (Ino, u32),
        callback: impl FnOnce(&Arc<Mount>, Result<(), Failure>) + Send + 'static,
    ) {
        if bits == 0 {
            return callback(self, Ok(()));
        }
        self.core.submit(
            self,
            caller,
            checked,
            Command::DropSetId { ino, bits },
            move |mount, answer| {
                // The kernel expects a write to change the size and times, but not the mode.
                mount.core.invalidate_attributes(ino);
                callback(mount, answer.map(drop));
            },
        );
    }
}

impl Caller {
    /// Returns whether the caller may open the file with `flags`, whatever its supplementary groups
    /// and capabilities are.
    pub(in crate::mount) fn may_surely_open(self, file: &Attributes, flags: i32) -> bool {
        let required = required_bits(flags);
        let (group, others) = (file.mode >> 3, file.mode);
        let granted = match self.uid {
            0 => 0o7,
            uid if uid == file.uid => file.mode >> 6,
            _ if self.gid == file.gid => group,
            _ => group & others,
        };
        granted & required == required
    }

    /// Returns whether the kernel would let the caller open the file with `flags`, or `None` if
    /// that depends on groups or capabilities that `/proc` does not show.
    pub(in crate::mount) fn may_open(self, file: &Attributes, flags: i32) -> Option<bool> {
        if self.may_surely_open(file, flags) {
            return Some(true);
        }

        let rights = FileRights::of(self.pid, self.uid)?;
        Some(self.may_open_with(&rights, file, flags))
    }

    /// Like [`Caller::may_open`], for a caller whose `rights` are known.
    pub(in crate::mount) fn may_open_with(
        self,
        rights: &FileRights,
        file: &Attributes,
        flags: i32,
    ) -> bool {
        let is_member = self.gid == file.gid || rights.groups.contains(&file.gid);
        let granted = match self.uid == file.uid {
            true => file.mode >> 6,
            false if is_member => file.mode >> 3,
            false => file.mode,
        };

        let required = required_bits(flags);
        let overridden = if required == READ { &rights.reads } else { &rights.writes };
        granted & required == required || overridden.iter().any(|it| it.contains(&file.uid))
    }
}

fn required_bits(flags: i32) -> u32 {
    match flags & libc::O_ACCMODE {
        libc::O_RDONLY => READ,
        libc::O_WRONLY => WRITE,
        _ => READ | WRITE,
    }
}
