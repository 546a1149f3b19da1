//! CREATE in an atomic directory. The file stays unnamed until its first version.

use crate::cluster::Failure;
use crate::mount::drafts::scratch::is_editor;
use crate::mount::drafts::{Draft, Progress, is_atomic_name};
use crate::mount::handles::reply::OpenReply;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::kernel::attr::TTL_NONE;
use crate::mount::kernel::errno;
use crate::mount::submit::Writer;
use crate::mount::{Caller, Mount};
use crate::procfs::acting_process::acting_process;
use crate::procfs::programs::Trait;
use crate::tree::{
    Command, Create, FuturePlace, IfTaken, Ino, NewFile, Publish, Purpose, Refusal, Reply, Role,
    SessionId, WriteCommand,
};
use crate::util::temporary_names;
use fuser::{Errno, FileHandle, FopenFlags, ReplyCreate};
use std::sync::Arc;

/// A CREATE on its way.
struct Creation {
    caller: Caller,
    flags: i32,
    new: NewFile,
    reply: ReplyCreate,
}

impl Mount {
    /// Returns what a new file is held for, or `None` if it appears at once. That is so for one
    /// that is only read or appended to, and if the daemon cannot see the caller.
    pub(in crate::mount) fn hold_for_new(
        &self,
        caller: Caller,
        create: &Create,
        flags: i32,
    ) -> Result<Option<Purpose>, Errno> {
        let has = |wanted| flags & wanted == wanted;
        let only_appends = has(libc::O_APPEND) && !has(libc::O_TRUNC) && !has(libc::O_EXCL);
        let is_writer = flags & libc::O_ACCMODE != libc::O_RDONLY && !only_appends;

        let tree = self.core.cluster.tree();
        if !is_writer || caller.pid == 0 || !is_atomic_name(&tree, create.parent, &create.name) {
            return Ok(None);
        }
        // vim then writes the file itself, instead of renaming it away.
        if temporary_names::is_probe_of_vim(&create.name) && has(libc::O_EXCL | libc::O_NOFOLLOW) {
            return Err(Errno::EPERM);
        }

        let is_mkstemp = has(libc::O_RDWR | libc::O_EXCL) && create.mode == 0o600;
        let is_patch = || Trait::Patcher.applies_to_thread(caller.pid);
        let is_temporary = temporary_names::is_of_editor(&create.name) && is_editor(caller.pid)
            || temporary_names::is_of_patch(&create.name) && is_patch()
            || is_mkstemp && temporary_names::may_be_random(&create.name);
        let is_scratch = is_temporary
            && tree.znodes().of(create.parent).is_some()
            && tree.attributes(create.parent).is_some_and(|it| it.role != Role::Sequential);
        Ok(Some(if is_scratch { Purpose::Scratch } else { self.core.drafts.next_hold() }))
    }

    pub(in crate::mount) fn create_unnamed(
        self: &Arc<Self>,
        caller: Caller,
        mut create: Create,
        purpose: Purpose,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let unlinks = &self.core.deferred_unlinks;
        let if_taken = if unlinks.removers(create.parent, &create.name).contains(&caller.pid) {
            unlinks.take(caller.pid);
            self.inherit_access(&mut create);
            IfTaken::Replace
        } else if flags & libc::O_EXCL != 0 || purpose == Purpose::Scratch {
            IfTaken::Fail
        } else {
            IfTaken::Share
        };

        let create = match self.core.squashed(caller, Command::Create(create)) {
            Ok(Command::Create(create)) => create,
            _ => return reply.error(Errno::EACCES),
        };
        let dir_lock = self.core.lock_directories([create.parent; 2]);
        let creation =
            Creation { caller, flags, new: NewFile { create, purpose, if_taken }, reply };

        self.core.with_session(self, caller, self.core.cluster.session(), move |mount, session| {
            match session {
                Ok(session) => mount.submit_creation(session, creation, dir_lock),
                Err(failure) => creation.reply.error(errno::of_failure(failure)),
            }
        });
    }

    fn submit_creation(
        self: &Arc<Self>,
        session: SessionId,
        creation: Creation,
        dir_lock: impl Send + 'static,
    ) {
        let caller = creation.caller;
        let opener = self.core.records_origins().then(|| self.core.commands.begin_open(caller.pid));
        let writer = Writer { issuer: opener.flatten().map(|it| it.issuer), stays_open: false };
        let command = WriteCommand::Create(creation.new.clone()).to_command();

        self.core.submit_for(self, caller, writer, Some(session), command, move |mount, answer| {
            match answer {
                Ok(Reply::Created { ino, .. }) => {
                    let this = Arc::clone(mount);
                    let open = move || this.open_unnamed(session, ino, creation, dir_lock);
                    mount.core.pending.pool.run(open);
                }
                Err(Failure::Refused(Refusal::AlreadyExists))
                    if creation.new.if_taken == IfTaken::Share =>
                {
                    let Creation { new, flags, reply, .. } = creation;
                    let Create { parent, name, mode, .. } = new.create;
                    mount.create_after_race(caller, (parent, name), mode, flags, reply);
                }
                Ok(_) => creation.reply.error(Errno::EIO),
                Err(failure) => creation.reply.error(errno::of_name_failure(failure)),
            }
        });
    }

    /// Opens the file and replies. May block.
    fn open_unnamed(
        self: &Arc<Self>,
        session: SessionId,
        ino: Ino,
        creation: Creation,
        dir_lock: impl Send + 'static,
    ) {
        let Creation { caller, flags, .. } = creation;
        let terms = self.core.cluster.tree().terms(creation.new.create.parent);
        let bound_to = terms.filter(|it| it.bound).and_then(|_| acting_process(caller.pid));

        let reply_lock = self.core.lock_replies();
        if !self.core.cluster.is_followed(ino) {
            drop(reply_lock);
            return self.core.after_subscribing(self, vec![ino], move |mount| {
                let this = Arc::clone(mount);
                let again = move || this.open_unnamed(session, ino, creation, dir_lock);
                mount.core.pending.pool.run(again);
            });
        }

        // The file may be shared with another user, who has created it first.
        let Creation { new: NewFile { create, purpose, .. }, reply, .. } = creation;
        let file = self.core.cluster.tree().attributes(ino).filter(|file| {
            let creator = Caller { uid: create.uid, ..caller };
            file.uid == create.uid
                || creator.may_surely_open(&self.core.view.effective(*file), flags)
        });

        let mut handle = Handle::new(ino, flags, Some(session), HandleKind::File);
        handle.opener = caller.pid;
        handle.command = self.core.commands.last_open(caller.pid);
        handle.direct = true;
        handle.grant = file.and_then(|file| self.grant_beside_drafts(caller, &file, flags));
        let Some((file, handle)) = file.and_then(|it| Some((it, self.core.insert_handle(handle)?)))
        else {
            self.core.report_close(ino, purpose);
            return reply.error(Errno::EACCES);
        };

        if purpose == Purpose::Scratch {
            self.core.note_scratch_writer(ino, caller.pid, acting_process(caller.pid));
        } else {
            let zxid = self.core.cluster.tree().zxid();
            let mut progress = Progress::new(&handle, &file, purpose, caller.uid, zxid);
            progress.is_held = true;
            progress.place = Some(FuturePlace { parent: create.parent, name: create.name });
            progress.bound_to = bound_to;
            self.core.drafts.insert(Draft::new(Arc::clone(&handle), progress));
        }

        self.core.cache.inodes.count_lookup(ino);
        let fopen = FopenFlags::FOPEN_KEEP_CACHE | FopenFlags::FOPEN_DIRECT_IO;
        let attr = self.core.view.attr(&file);
        OpenReply::Create(reply).opened(FileHandle(handle.fh), fopen, &attr, TTL_NONE);
        drop(dir_lock);
    }

    /// Gives an unnamed file its name without contents, for a process that creates the same name
    /// to lock it or to append. All then have one inode.
    pub(in crate::mount) fn reveal(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        then: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        let publish = Publish { is_unseen: true, ..Publish::name_of(ino) };
        let command = WriteCommand::Publish(publish).to_command();

        self.core.submit(self, caller, self.core.cluster.session(), command, |mount, answer| {
            match answer {
                Ok(_) | Err(Failure::Refused(Refusal::Stale)) => then(mount, Ok(())),
                Err(failure) => then(mount, Err(errno::of_name_failure(failure))),
            }
        });
    }
}
