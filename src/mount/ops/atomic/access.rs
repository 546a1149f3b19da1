//! Serves each version of an atomic file under its own mode and owner.
//!
//! The kernel keeps one mode for an inode, and checks each `open` against that. While processes see
//! different versions, it may be the mode of any of them, so OPEN checks again.
//!
//! A descriptor that was opened while a draft waited fails with EACCES, or its mapping with SIGBUS,
//! once it reaches a version that its user may not read. A draft's `chmod` or `chown` that may take
//! a reader's right away waits for the other hosts, and changes the old version's `ctime`.

use crate::edits::graft::explain;
use crate::mount::drafts::{Draft, Progress};
use crate::mount::handles::grant::{Access, Grant};
use crate::mount::kernel::errno;
use crate::mount::submit::Writer;
use crate::mount::{Caller, Mount};
use crate::tree::{Attributes, Command, Ino, NOBODY, Reserve, SetAttributes, WriteCommand};
use fuser::Errno;
use std::sync::Arc;

/// The flag with which the kernel opens a program for `execve`, which needs no read permission.
const FMODE_EXEC: i32 = 0x20;

impl Mount {
    /// Fails unless the caller may open the version that it will get. Returns the grant of a
    /// handle that may not read every later one.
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

        let file = self.core.cluster.tree().attributes(ino);
        let Some(file) = file else { return Ok(None) };

        // The kernel's answer stands for a caller that `/proc` hides, unless a draft has misled it.
        let access = Access::of(&file);
        let pending = Vec::from_iter(drafts.iter().map(|it| Access::of(&it.overlay(file))));
        let is_undisputed = !pending.iter().any(|it| access.gains_readers_in(*it));
        let may_open_file = flags & FMODE_EXEC != 0
            || caller.may_open(&self.core.view.effective(file), flags).unwrap_or(is_undisputed);

        // A writer can take the place of its script's draft before that is written.
        let own = match flags & libc::O_ACCMODE {
            _ if pending.iter().all(|it| *it == access) => None,
            libc::O_RDONLY => self.core.drafts.seen_by(caller.pid, ino, None),
            _ => self.core.drafts.newest_of_script(caller.pid, ino),
        };
        let opener = self.acting_as(caller);
        let seen = own.map_or(file, |it| it.overlay(file));
        let is_allowed = match Access::of(&seen) == access {
            true => may_open_file,
            false => opener.may_open(&self.core.view.effective(seen), flags) == Some(true),
        };
        if !is_allowed {
            return Err(Errno::EACCES);
        }

        Ok(match may_open_file {
            true => self.grant_beside_drafts(caller, &file, flags),
            false => Some(Grant::new(opener, Access::of(&seen), None)),
        })
    }

    /// Returns a grant if a draft may be about to close the file to a caller who has just opened
    /// it. The mode of another host's draft is unknown here.
    pub(in crate::mount) fn grant_beside_drafts(
        &self,
        caller: Caller,
        file: &Attributes,
        flags: i32,
    ) -> Option<Grant> {
        let opener = self.acting_as(caller);
        if opener.uid == 0 || flags & libc::O_ACCMODE == libc::O_WRONLY {
            return None;
        }

        let shuts_out = |draft: &Arc<Draft>| {
            let next = draft.overlay(*file);
            Access::of(&next) != Access::of(file)
                && opener.may_open(&self.core.view.effective(next), libc::O_RDONLY) != Some(true)
        };
        let is_shut_out = self.core.drafts.of_file(file.ino).iter().any(shuts_out);

        let own = self.core.last_session();
        let tree = self.core.cluster.tree();
        let has_other_draft = tree.drafting_sessions(file.ino).any(|it| Some(it) != own);
        let current = tree.attributes(file.ino);
        let generation = tree.generation(file.ino);
        drop(tree);

        // A draft may have been published since `file` was checked.
        let is_outdated = current.is_some_and(|it| Access::of(&it) != Access::of(file));
        let generation = generation.filter(|_| !is_outdated);
        let is_needed = is_shut_out || has_other_draft || is_outdated;
        is_needed.then(|| Grant::new(opener, Access::of(file), generation))
    }

    /// Returns whether a draft may shut out some user who can open its file now.
    pub(super) fn closes_file(&self, draft: &Draft) -> bool {
        let file = self.core.cluster.tree().attributes(draft.handle.ino);

        draft.progress.lock().place.is_none()
            && file
                .is_some_and(|it| Access::of(&draft.overlay(it)).gains_readers_in(Access::of(&it)))
    }

    /// Calls `done` once every host knows of the draft, so that later opens there get a grant. A
    /// failure ends the draft.
    ///
    /// Only the draft's hold tells them, and nobody waits for a hold to be seen. So a change of the
    /// file's `ctime` follows it.
    pub(super) fn announce_draft(
        self: &Arc<Self>,
        caller: Caller,
        draft: Arc<Draft>,
        done: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        let ino = draft.handle.ino;
        let progress = draft.progress.lock();
        let Progress { is_held, session, hold, .. } = *progress;
        drop(progress);

        let command = match is_held {
            true => Command::SetAttributes { ino, set: SetAttributes::default() },
            false => WriteCommand::Reserve(Reserve { ino, purpose: hold, size: 0, stored: 0 })
                .to_command(),
        };
        let writer = Writer { issuer: draft.issuer.lock().clone(), ..Writer::default() };

        self.core.submit_for(self, caller, writer, session, command, move |mount, answer| {
            match answer {
                Ok(_) if is_held => done(mount, Ok(())),
                Ok(_) => {
                    draft.note_held(session.or_else(|| mount.core.last_session()));
                    mount.announce_draft(caller, draft, done);
                }
                Err(failure) => {
                    mount.core.lose(&draft, errno::of_failure(failure), &explain(failure));
                    done(mount, Err(errno::of_failure(failure)));
                }
            }
        });
    }

    /// The kernel does not know of root squashing.
    fn acting_as(&self, caller: Caller) -> Caller {
        match self.core.cluster.squashes(caller.uid) {
            true => Caller { uid: NOBODY, gid: NOBODY, pid: 0 },
            false => caller,
        }
    }
}
