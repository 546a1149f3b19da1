//! Operations that add a name: CREATE, MKDIR, MKNOD, SYMLINK and LINK.

use super::atomic::Occasion;
use crate::cluster::Failure;
use crate::mount::handles::reply::OpenReply;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::kernel::errno;
use crate::mount::submit::Writer;
use crate::mount::{Caller, Mount};
use crate::tree::{Command, Create, Ino, Kind, Name, NewNode, Refusal, Reply, Role};
use fuser::{Errno, FileHandle, FileType, FopenFlags, ReplyCreate, ReplyEntry};
use std::sync::Arc;

use crate::mount::is_virtual;

impl Mount {
    pub(in crate::mount) fn mkdir(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        mode: u32,
        reply: ReplyEntry,
    ) {
        self.make_node(caller, parent, name, NewNode::Directory, mode, reply);
    }

    pub(in crate::mount) fn symlink(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        target: &[u8],
        reply: ReplyEntry,
    ) {
        let node = NewNode::Symlink { target: target.into() };
        self.make_node(caller, parent, name, node, 0o777, reply);
    }

    pub(in crate::mount) fn mknod(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        (kind, rdev): (FileType, u32),
        mode: u32,
        reply: ReplyEntry,
    ) {
        let node = match kind {
            FileType::RegularFile => NewNode::File,
            FileType::NamedPipe => NewNode::Fifo,
            FileType::Socket => NewNode::Socket,
            FileType::CharDevice => NewNode::CharDevice { rdev },
            FileType::BlockDevice => NewNode::BlockDevice { rdev },
            FileType::Directory | FileType::Symlink => return reply.error(Errno::EINVAL),
        };
        self.make_node(caller, parent, name, node, mode, reply);
    }

    pub(in crate::mount) fn link(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        if is_virtual(parent) || is_virtual(ino) {
            return reply.error(Errno::EPERM);
        }
        self.locks.record_dotlock_holder(caller.pid, ino);
        let dir_lock = self.core.lock_directories([parent, parent]);
        let name = Name::from(name);
        let command = Command::Link { ino, parent, name: name.clone() };

        self.after_own_drafts(caller, ino, Occasion::Naming, move |mount, published| {
            if let Err(errno) = published {
                return reply.error(errno);
            }

            let session = mount.core.cluster.session();
            mount.core.submit(mount, caller, session, command, move |mount, answer| {
                match answer {
                    Ok(_) => mount.reply_new_entry(reply, (parent, &name), ino),
                    Err(failure) => reply.error(errno::of_name_failure(failure)),
                }
                drop(dir_lock);
            });
        });
    }

    /// Creates an inode without opening it, and replies with its entry.
    fn make_node(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        node: NewNode,
        mode: u32,
        reply: ReplyEntry,
    ) {
        if self.is_protected_name(parent, name)
            || self.take_removed_stream(caller, parent, name).is_some()
        {
            return reply.error(Errno::EPERM);
        }
        let dir_lock = self.core.lock_directories([parent, parent]);
        let name = Name::from(name);
        let create = caller.new_entry(parent, name.clone(), node, mode);
        self.core.submit(
            self,
            caller,
            self.core.cluster.session(),
            Command::Create(create),
            move |mount, answer| {
                match answer {
                    Ok(Reply::Created { ino, .. }) => {
                        mount.reply_new_entry(reply, (parent, &name), ino);
                    }
                    Ok(_) => reply.error(Errno::EIO),
                    Err(failure) => reply.error(errno::of_name_failure(failure)),
                }
                drop(dir_lock);
            },
        );
    }

    pub(in crate::mount) fn create(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        mode: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        if self.is_protected_name(parent, name) {
            return reply.error(Errno::EPERM);
        }
        if let Some(stream) = self.take_removed_stream(caller, parent, name) {
            return self.streams.open(caller, stream, flags, OpenReply::Create(reply));
        }
        let role = self.core.cluster.tree().attributes(parent).map(|directory| directory.role);
        if role.is_some_and(Role::has_tickets) {
            return self.tickets.create(caller, parent, name.into(), mode, flags, reply);
        }
        if !self.locks.admit_contender(caller.pid, parent, name) {
            return reply.error(Errno::ENOLCK);
        }

        let requested_name = Name::from(name);
        let create = caller.new_entry(parent, requested_name.clone(), NewNode::File, mode);
        match self.hold_for_new(caller, &create, flags) {
            Ok(Some(hold)) => return self.create_unnamed(caller, create, hold, flags, reply),
            Ok(None) => {}
            Err(errno) => return reply.error(errno),
        }

        let dir_lock = self.core.lock_directories([parent, parent]);
        self.core.submit_for(
            self,
            caller,
            Writer { issuer: None, stays_open: flags & libc::O_ACCMODE != libc::O_RDONLY },
            self.core.cluster.session(),
            Command::Create(create),
            move |mount, answer| {
                match answer {
                    Ok(Reply::Created { ino, name }) => {
                        let created =
                            Created { parent, requested_name, mode, ino, name, is_new: true };
                        mount.open_created(caller, created, flags, reply);
                    }
                    Ok(_) => reply.error(Errno::EIO),
                    Err(Failure::Refused(Refusal::AlreadyExists)) if flags & libc::O_EXCL == 0 => {
                        mount.create_after_race(
                            caller,
                            (parent, requested_name),
                            mode,
                            flags,
                            reply,
                        );
                    }
                    Err(failure) => reply.error(errno::of_name_failure(failure)),
                }
                drop(dir_lock);
            },
        );
    }

    /// Handles a CREATE without `O_EXCL` that lost the race against another host.
    ///
    /// ESTALE makes the kernel look up the name again and open the existing file, with its usual
    /// permission checks. The kernel retries only once. If the race is lost again, the file is
    /// opened here, provided that the caller's uid and gid alone permit it.
    pub(in crate::mount) fn create_after_race(
        self: &Arc<Self>,
        caller: Caller,
        (parent, requested_name): (Ino, Name),
        mode: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let tree = self.core.cluster.tree();
        let is_missing = tree.lookup(parent, &requested_name).is_err();
        let unnamed = tree.reserved_for(parent, &requested_name).filter(|_| is_missing);
        drop(tree);

        let create = caller.new_entry(parent, requested_name.clone(), NewNode::File, mode);
        if let Some(ino) =
            unnamed.filter(|_| matches!(self.hold_for_new(caller, &create, flags), Ok(None)))
        {
            let dir_lock = self.core.lock_directories([parent, parent]);
            return self.reveal(caller, ino, move |mount, revealed| {
                match revealed {
                    Ok(()) => mount.create_after_race(
                        caller,
                        (parent, requested_name),
                        mode,
                        flags,
                        reply,
                    ),
                    Err(errno) => reply.error(errno),
                }
                drop(dir_lock);
            });
        }

        if self.core.cache.retries.try_use_retry(caller.pid, &requested_name) {
            return reply.error(Errno::ESTALE);
        }
        let tree = self.core.cluster.tree();
        let found = tree.lookup(parent, &requested_name).ok();
        let may_open = found.and_then(|ino| tree.attributes(ino)).is_some_and(|current| {
            let is_file = current.kind == Kind::File && tree.ticket(current.ino).is_none();
            is_file
                && !tree.is_kept(current.ino)
                && caller.may_surely_open(&self.core.view.effective(current), flags)
        });
        drop(tree);
        match found {
            Some(ino) if may_open => {
                let created =
                    Created { parent, requested_name, mode, ino, name: None, is_new: false };
                self.open_created(caller, created, flags, reply);
            }
            Some(_) => reply.error(Errno::ESTALE),
            None => self.create(caller, parent, &requested_name, mode, flags, reply),
        }
    }

    /// Opens the file of a CREATE and replies.
    ///
    /// If another host has already removed it, creates it again. Replying ESTALE would only lead to
    /// the same request and use up the kernel's single retry.
    fn open_created(
        self: &Arc<Self>,
        caller: Caller,
        created: Created,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let reply_lock = self.core.lock_replies();
        if !self.core.cluster.is_followed(created.ino) {
            drop(reply_lock);
            return self.core.after_subscribing(self, vec![created.ino], move |mount| {
                mount.open_created(caller, created, flags, reply);
            });
        }
        let tree = self.core.cluster.tree();
        let ino = created.ino;
        let ttl = self.core.entry_ttl(&tree, created.parent, &created.requested_name);
        let attributes = tree.attributes(ino);
        drop(tree);
        let Created { parent, requested_name, mode, name, is_new, .. } = created;
        let retry = move |reply| {
            drop(reply_lock);
            self.create(caller, parent, &requested_name, mode, flags, reply);
        };
        let Some(attributes) = attributes else { return retry(reply) };
        if attributes.kind == Kind::Stream {
            return self.streams.open(caller, attributes, flags, OpenReply::Create(reply));
        }
        if self.spool.is_spooled(&attributes) {
            return self.spool.open(caller, (attributes, is_new), flags, OpenReply::Create(reply));
        }
        let fopen = self.core.fopen_flags(ino, flags);
        let mut handle = Handle::new(ino, flags, self.core.cluster.session(), HandleKind::File);
        self.backup_controls.classify_handle(&mut handle);
        handle.created = name.into();
        if !is_new && self.ephemerals.may_need_takeover(&attributes) {
            *handle.takeover.get_mut() = Some(Default::default());
        }
        handle.opener = caller.pid;
        if !is_new && self.core.is_atomic_file(ino) {
            handle.grant = self.grant_beside_drafts(caller, &attributes, flags);
        }
        self.spool.authorize(caller, &mut handle);
        handle.command = self.core.commands.last_open(caller.pid);
        handle.direct = fopen.contains(FopenFlags::FOPEN_DIRECT_IO);
        let Some(handle) = self.core.insert_handle(handle) else { return retry(reply) };
        if !is_new && flags & libc::O_TRUNC != 0 {
            // The kernel assumes that the file is new and empty, so it sends no SETATTR.
            self.truncate_at_open(caller, &handle, &attributes);
        }
        self.core.cache.inodes.count_lookup(ino);
        let (attr, ttl) = (self.core.attr(&attributes), ttl.min(self.core.attr_ttl(ino)));
        OpenReply::Create(reply).opened(FileHandle(handle.fh), fopen, &attr, ttl);
    }
}

/// The outcome of a CREATE.
struct Created {
    parent: Ino,
    /// The name in the kernel's request.
    requested_name: Name,
    mode: u32,
    ino: Ino,
    /// The name that a `sequential` directory assigned instead.
    name: Option<Name>,
    is_new: bool,
}

impl Caller {
    /// Returns the command that creates `name` with the caller's uid and gid.
    pub(in crate::mount) fn new_entry(
        self,
        parent: Ino,
        name: Name,
        node: NewNode,
        mode: u32,
    ) -> Create {
        let Caller { uid, gid, .. } = self;
        Create { parent, name, node, mode, uid, gid, ticket: None, wait: false }
    }
}
