//! Serves each version of an atomic file under its own mode and owner.
//!
//! The kernel keeps one mode for an inode, and checks each `open` against that. While processes see
//! different versions, it may be the mode of any of them, so OPEN checks again.

use crate::mount::drafts::Draft;
use crate::mount::handles::grant::{Access, Grant};
use crate::mount::{Caller, Mount};
use crate::tree::{Attributes, Ino, NOBODY, SetAttributes};
use fuser::Errno;
use std::sync::Arc;

/// The flag with which the kernel opens a program for `execve`, which needs no read permission.
const FMODE_EXEC: i32 = 0x20;

impl Mount {
    /// Fails unless the caller may open the version that it will get. Returns `None` for a file
    /// that has only one.
    pub(in crate::mount) fn check_version_access(
        &self,
        caller: Caller,
        ino: Ino,
        flags: i32,
    ) -> Result<Option<Grant>, Errno> {
        let drafts = self.core.drafts.of_file(ino);
        let has_versions = !drafts.is_empty() || self.core.versions.has_readers(ino);
        if !has_versions && !self.core.is_atomic_file(ino) {
            return Ok(None);
        }

        let tree = self.core.cluster.tree();
        let Some((file, generation)) = tree.attributes(ino).zip(tree.generation(ino)) else {
            return Ok(None);
        };
        drop(tree);

        // The kernel's answer stands for a caller that `/proc` hides, unless a draft has misled it.
        let is_undisputed = !drafts.iter().any(|it| it.sets_access());
        let may_open_file = flags & FMODE_EXEC != 0
            || caller.may_open(&self.core.view.effective(file), flags).unwrap_or(is_undisputed);

        // A writer can take the place of its script's draft before that is written.
        let own = match flags & libc::O_ACCMODE {
            _ if is_undisputed => None,
            libc::O_RDONLY => self.core.drafts.seen_by(caller.pid, ino, None),
            _ => self.core.drafts.newest_of_script(caller.pid, ino),
        };
        let opener = self.acting_as(caller);
        let seen = own.map_or(file, |it| it.progress.lock().overlay(file));
        let is_allowed = match Access::of(&seen) == Access::of(&file) {
            true => may_open_file,
            false => opener.may_open(&self.core.view.effective(seen), flags) == Some(true),
        };
        if !is_allowed {
            return Err(Errno::EACCES);
        }

        Ok(Some(Grant::new(opener, Access::of(&seen), may_open_file.then_some(generation))))
    }

    /// Returns the grant for a CREATE, which has checked the file itself.
    pub(in crate::mount) fn grant_at_create(
        &self,
        caller: Caller,
        file: &Attributes,
    ) -> Option<Grant> {
        let generation = self.core.cluster.tree().generation(file.ino);
        let is_atomic = self.core.is_atomic_file(file.ino);
        is_atomic.then(|| Grant::new(self.acting_as(caller), Access::of(file), generation))
    }

    /// Returns the draft that takes a `chmod` or `chown` from a command that still reads the old
    /// version. The change would reveal that version, or the draft would later undo it.
    pub(in crate::mount) fn draft_for_access(
        &self,
        caller: Caller,
        file: &Attributes,
        set: &SetAttributes,
    ) -> Option<Arc<Draft>> {
        set.mode.or(set.uid).or(set.gid)?;

        let draft = self.core.drafts.newest_of_script(caller.pid, file.ino)?;
        (Access::of(file).is_widened_by(set) || draft.sets_access()).then_some(draft)
    }

    /// The kernel does not know of root squashing.
    fn acting_as(&self, caller: Caller) -> Caller {
        match self.core.cluster.squashes(caller.uid) {
            true => Caller { uid: NOBODY, gid: NOBODY, pid: 0 },
            false => caller,
        }
    }
}
