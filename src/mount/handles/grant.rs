//! Which versions of an atomic file a handle may read, if it was opened beside a draft.
//!
//! A draft's mode and owner take effect with its contents. Until then, others can open the old
//! version, which a local disk would have refused. Their descriptors must not lead to the new one.
//! Any other descriptor keeps its rights, as on a local disk.

use crate::mount::Caller;
use crate::mount::view::View;
use crate::procfs::capabilities::FileRights;
use crate::tree::{Attributes, Ino, SetAttributes, Tree};
use bincode::{Decode, Encode};
use fuser::Errno;
use std::sync::atomic::{AtomicU64, Ordering};

const READABLE_BY_ALL: u32 = 0o444;

/// The attributes that say who may open a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(in crate::mount) struct Access {
    mode: u32,
    uid: u32,
    gid: u32,
}

impl Access {
    pub fn of(file: &Attributes) -> Access {
        Access { mode: file.mode, uid: file.uid, gid: file.gid }
    }

    pub fn after(self, set: &SetAttributes) -> Access {
        Access {
            mode: set.mode.unwrap_or(self.mode),
            uid: set.uid.unwrap_or(self.uid),
            gid: set.gid.unwrap_or(self.gid),
        }
    }

    /// Returns whether `next` may let someone read who could not before.
    pub fn gains_readers_in(self, next: Access) -> bool {
        let gains_bits = next.mode & !self.mode & READABLE_BY_ALL != 0;
        let changes_hands = next.uid != self.uid || next.gid != self.gid;

        gains_bits || changes_hands && self.mode & READABLE_BY_ALL != READABLE_BY_ALL
    }
}

#[derive(Encode, Decode)]
pub(in crate::mount) struct Grant {
    uid: u32,
    gid: u32,
    thread: u32,
    /// Those of the opener, which may exit before the file is read.
    rights: Option<FileRights>,
    /// What the `open` was checked against.
    access: Access,
    /// The last generation that was found readable, or 0. A later `chmod` does not revoke it.
    generation: AtomicU64,
}

impl Clone for Grant {
    fn clone(&self) -> Grant {
        let generation = self.generation.load(Ordering::Relaxed).into();
        Grant { rights: self.rights.clone(), generation, ..*self }
    }
}

impl Grant {
    /// `generation` is `None` if the opener may read only a draft, which has this `access`.
    pub fn new(opener: Caller, access: Access, generation: Option<u64>) -> Grant {
        let rights = FileRights::of(opener.pid, opener.uid);
        let Caller { uid, gid, pid: thread } = opener;

        Grant { uid, gid, thread, rights, access, generation: generation.unwrap_or(0).into() }
    }

    /// Fails unless the handle may read the file's current version.
    pub fn check(&self, tree: &Tree, view: &View, ino: Ino) -> Result<(), Errno> {
        let Some((file, generation)) = tree.attributes(ino).zip(tree.generation(ino)) else {
            return Ok(());
        };
        if generation == self.generation.load(Ordering::Relaxed) {
            return Ok(());
        }

        // An owner could change the mode, and may have done so through this descriptor.
        let opener = Caller { uid: self.uid, gid: self.gid, pid: self.thread };
        let shown = view.effective(file);
        let is_allowed_by = |rights| opener.may_open_with(rights, &shown, libc::O_RDONLY);
        let is_allowed = Access::of(&file) == self.access
            || file.uid == opener.uid
            || opener.may_surely_open(&shown, libc::O_RDONLY)
            || self.rights.as_ref().is_some_and(is_allowed_by);
        if !is_allowed {
            return Err(Errno::EACCES);
        }

        self.generation.store(generation, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_reader_widens_access() {
        let chmod = |mode| SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        let chown = |uid| SetAttributes { uid: Some(uid), ..SetAttributes::default() };
        let chgrp = |gid| SetAttributes { gid: Some(gid), ..SetAttributes::default() };

        for (mode, set, expected) in [
            (0o600, chmod(0o640), true),
            (0o640, chmod(0o604), true),
            (0o600, chown(2), true),
            (0o640, chgrp(2), true),
            (0o644, chmod(0o600), false),
            (0o644, chmod(0o777), false),
            (0o600, chown(1), false),
            (0o644, chown(2), false),
        ] {
            let access = Access { mode, uid: 1, gid: 1 };
            assert_eq!(access.gains_readers_in(access.after(&set)), expected, "{mode:o} {set:?}");
        }
    }
}
