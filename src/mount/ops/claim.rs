//! Claims by `open`: who reads a file of a queue that has a directory `.claimed` moves it there.

use crate::cluster::Failure;
use crate::mount::kernel::errno;
use crate::mount::kernel::walks::Claim;
use crate::mount::proc::powers::Powers;
use crate::mount::{Caller, Mount};
use crate::tree::{Attributes, Command, Refusal, RenameHow};
use fuser::{Errno, ReplyOpen};
use std::sync::Arc;

impl Mount {
    /// Opens the file once it is the caller's.
    pub(super) fn open_claiming(
        self: &Arc<Self>,
        caller: Caller,
        (file, claim): (Attributes, Claim),
        flags: i32,
        reply: ReplyOpen,
    ) {
        if let Err(errno) = self.may_claim(caller, &file, &claim) {
            return reply.error(errno);
        }
        let Claim { queue: from, name, claimed: to } = claim;
        let (new_name, how) = (name.clone(), RenameHow::NoReplace);
        let command = Command::Rename { from, name: name.clone(), to, new_name, how };
        self.submit(caller, self.cluster.session(), command, move |mount, answer| {
            let tree = mount.cluster.tree();
            let moved = tree.lookup(to, &name).ok().and_then(|ino| tree.attributes(ino));
            drop(tree);
            match (answer, moved) {
                (Ok(_), Some(it)) if it.ino == file.ino => {
                    mount.open_file(caller, &it, flags, reply)
                }
                // Another one had its name by then, and goes back.
                (Ok(_), other) => {
                    let ours = other.filter(|it| Some(it.owner) == mount.cluster.session());
                    ours.inspect(|it| mount.end_ephemeral(it.owner, it.ino, false));
                    reply.error(Errno::ENOENT);
                }
                (Err(Failure::Refused(Refusal::AlreadyExists)), _) => reply.error(Errno::EBUSY),
                (Err(failure), _) => reply.error(errno::of_name_failure(failure)),
            }
        });
    }

    /// What the kernel would have checked of a `rename`.
    fn may_claim(&self, caller: Caller, file: &Attributes, claim: &Claim) -> Result<(), Errno> {
        if self.view.read_only {
            return Err(Errno::EROFS);
        }
        let Powers { users, groups, .. } = Powers::of(caller.pid, caller.uid, caller.gid);
        let owns = |it: &Attributes| users.iter().any(|users| users.contains(&it.uid));
        let writable = |ino| {
            let found = self.cluster.tree().attributes(ino).ok_or(Errno::ENOENT)?;
            let it = self.view.shown(found);
            let gid = if groups.contains(&it.gid) { it.gid } else { caller.gid };
            let may = Caller { gid, ..caller }.plainly_may(&it, libc::O_WRONLY);
            may.then_some(it).ok_or(Errno::EACCES)
        };
        let queue = writable(claim.claimed).and(writable(claim.queue))?;
        let is_free = queue.mode & libc::S_ISVTX == 0 || owns(&queue);
        (is_free || owns(&self.view.shown(*file))).then_some(()).ok_or(Errno::EPERM)
    }
}
