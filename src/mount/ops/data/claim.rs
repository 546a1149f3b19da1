//! Claiming by `open`: reading a file of a queue that has a `.claimed` directory moves the file
//! there.

use crate::cluster::Failure;
use crate::mount::kernel::errno;
use crate::mount::kernel::queue_lookups::Claim;
use crate::mount::{Caller, Mount};
use crate::procfs::capabilities::Privileges;
use crate::procfs::mountinfo;
use crate::tree::{Attributes, Command, Refusal, RenameMode};
use fuser::{Errno, ReplyOpen};
use std::sync::Arc;

impl Mount {
    /// Claims the file for the caller, then opens it.
    pub(super) fn open_claiming(
        self: &Arc<Self>,
        caller: Caller,
        (file, claim): (Attributes, Claim),
        flags: i32,
        reply: ReplyOpen,
    ) {
        // Backup tools read with `O_NOATIME`, and must not claim jobs.
        if flags & libc::O_NOATIME != 0 {
            return self.open_file(caller, &file, flags, reply);
        }
        if let Err(errno) = self.may_claim(caller, &file, &claim) {
            return reply.error(errno);
        }
        let Claim { queue: from, name, claimed: to } = claim;
        let how = RenameMode::Claim(file.ino);
        let command = Command::Rename { from, name: name.clone(), to, new_name: name.clone(), how };
        self.core.with_session(self, caller, self.core.cluster.session(), move |mount, session| {
            let session = match session {
                Ok(session) => session,
                Err(failure) => return reply.error(errno::of_failure(failure)),
            };
            mount.core.submit(mount, caller, Some(session), command, move |mount, answer| {
                match answer {
                    Ok(_) => {
                        mount.core.confirm_session(mount, caller, session, move |mount, is_ours| {
                            if is_ours {
                                return mount.open_file(caller, &file, flags, reply);
                            }

                            // The session may still resume.
                            mount.ephemerals.return_claim(session, to, name, file.ino);
                            reply.error(Errno::EIO);
                        })
                    }
                    Err(Failure::Refused(Refusal::AlreadyExists)) => reply.error(Errno::EBUSY),
                    Err(failure) => reply.error(errno::of_name_failure(failure)),
                }
            });
        });
    }

    /// Makes the permission checks that the kernel would make for a `rename`.
    fn may_claim(&self, caller: Caller, file: &Attributes, claim: &Claim) -> Result<(), Errno> {
        if self.core.channel.device.get().is_some_and(|device| mountinfo::is_read_only(device)) {
            return Err(Errno::EROFS);
        }
        let Privileges { users, groups, .. } = Privileges::of(caller.pid, caller.uid, caller.gid);
        let owns =
            |attributes: &Attributes| users.iter().any(|users| users.contains(&attributes.uid));
        let writable = |ino| {
            let found = self.core.cluster.tree().attributes(ino).ok_or(Errno::ENOENT)?;
            let directory = self.core.view.effective(found);
            let gid = if groups.contains(&directory.gid) { directory.gid } else { caller.gid };
            let is_allowed = Caller { gid, ..caller }.may_surely_open(&directory, libc::O_WRONLY);
            is_allowed.then_some(directory).ok_or(Errno::EACCES)
        };
        let queue = writable(claim.claimed).and(writable(claim.queue))?;
        let passes_sticky_bit = queue.mode & libc::S_ISVTX == 0 || owns(&queue);
        (passes_sticky_bit || owns(&self.core.view.effective(*file)))
            .then_some(())
            .ok_or(Errno::EPERM)
    }
}
