//! The FUSE requests within `.keepfs/history`.
//!
//! The kernel checks the modes of the past. The present ones are checked here, for each caller, so
//! the kernel may cache no name. Nor may it cache the attributes of a directory, whose GETATTR is
//! the only request before a cached listing. It caches those of other files, which a caller reaches
//! only by its own LOOKUP or by a descriptor. An erasure invalidates the files that are open.

use super::dir_reply::{DirReply, tree_cookie};
use crate::cluster::history::When;
use crate::edits::graft;
use crate::edits::history::Viewer;
use crate::mount::control::Text;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::history::{DIRECTORY, PastInode, REQUEST_FILE, requests};
use crate::mount::kernel::attr::{self, GENERATION, TTL_BRIEF, TTL_NONE};
use crate::mount::kernel::errno;
use crate::mount::{Caller, Mount};
use crate::tree::history::{Focus, Past};
use crate::tree::{Attributes, Ino, Kind, MarkedSize, NOBODY, Tree};
use fuser::{Errno, FileAttr, FileHandle, FileType, FopenFlags, INodeNo};
use fuser::{ReplyAttr, ReplyData, ReplyEntry, ReplyIoctl, ReplyOpen};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

impl Mount {
    /// Returns the ids with which the caller reads the history and the control files.
    pub(super) fn acting_user(&self, caller: Caller) -> graft::Caller {
        let (uid, gid) = match self.core.cluster.squashes(caller.uid) {
            true => (NOBODY, NOBODY),
            false => (caller.uid, caller.gid),
        };
        let groups = if uid == 0 { Vec::new() } else { self.core.credentials(caller).groups };
        graft::Caller { uid, gid, groups }
    }

    /// Fails unless the caller has the `access` bits for an inode, both then and now.
    fn check_past(&self, caller: Caller, past: &Past, ino: Ino, access: u32) -> Result<(), Errno> {
        let (view, inode) = (&self.core.view, past.tree.attributes(ino).ok_or(Errno::ENOENT)?);
        let effective = &|inode| view.effective(inode);
        let viewer = Viewer { caller: self.acting_user(caller), root: view.root, effective };
        // The kernel serves a cached listing to anyone who reaches the directory and passes its
        // past mode.
        let could_list = inode.is_directory() && viewer.is_granted(Viewer::READ, inode);
        let access = if could_list { access | Viewer::READ } else { access };
        viewer.may(access, ino, past, &self.core.cluster.tree()).then_some(()).ok_or(Errno::EACCES)
    }

    /// Calls `callback` with the tree of a past inode, if the caller has the `access` bits for it.
    /// A caller that is killed while the tree is built is answered at once.
    pub(super) fn with_past(
        self: &Arc<Self>,
        caller: Caller,
        (at, access): (PastInode, Option<u32>),
        callback: impl FnOnce(&Mount, Result<&Past, Errno>) + Send + 'static,
    ) {
        self.with_past_of(caller, (at, access), Focus::on_inode(at.ino), callback);
    }

    /// Like [`Mount::with_past`], with a tree that is also right for `focus`, which starts at the
    /// inode.
    fn with_past_of(
        self: &Arc<Self>,
        caller: Caller,
        (at, access): (PastInode, Option<u32>),
        focus: Focus,
        callback: impl FnOnce(&Mount, Result<&Past, Errno>) + Send + 'static,
    ) {
        let on_loaded = move |mount: &Mount, past: Result<Arc<Past>, Errno>| {
            let checked = past.as_deref().map_err(|errno| *errno).and_then(|past| {
                access.map_or(Ok(()), |access| mount.check_past(caller, past, at.ino, access))?;
                Ok(past)
            });
            callback(mount, checked);
        };
        if let Some(past) = self.past_views.get(&*self.core.cluster, at.view, &focus) {
            return on_loaded(self, Ok(past));
        }
        let pending = self.core.register_reply(self, caller.pid, move |mount, loaded| {
            on_loaded(mount, loaded.unwrap_or(Err(Errno::EINTR)));
        });
        let (views, cluster) = (Arc::clone(&self.past_views), Arc::clone(&self.core.cluster));
        let to_errno = |error: io::Error| match error.kind() {
            ErrorKind::NotFound => Errno::ENOENT,
            _ => errno::of_error(&error),
        };
        self.past_views.pool.run(move || {
            drop(pending.complete(Ok(views.load(&*cluster, at.view, &focus).map_err(to_errno))));
        });
    }

    fn past_attr(&self, past: &Past, at: PastInode) -> Result<FileAttr, Errno> {
        let inode = past.tree.attributes(at.ino).filter(|inode| is_shown(&past.tree, inode));
        let ino = INodeNo(at.number().ok_or(Errno::EOVERFLOW)?.0);
        let inode = inode.ok_or(Errno::ENOENT)?;

        // A directory's size counts its entries, which would take all of their records.
        let inode =
            if inode.is_directory() { Attributes { size: 0, stored: 0, ..inode } } else { inode };
        // With a size of 0, the kernel would take a marked file for empty without asking.
        let size = inode.marked_size.map_or(inode.size, MarkedSize::bytes);
        Ok(FileAttr { ino, size, ..self.core.view.attr(&inode) })
    }

    pub(super) fn history_lookup(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyEntry,
    ) {
        let (at, name) = match PastInode::of(parent) {
            Some(parent) => (parent, Some(name.to_vec())),
            None if name == requests::FILE_NAME.as_bytes() => {
                return reply.entry(&TTL_NONE, &fixed_attr(REQUEST_FILE), GENERATION);
            }
            None => {
                let when = str::from_utf8(name).ok().and_then(When::parse_absolute);
                let Some(when) = when else { return reply.error(Errno::ENOENT) };
                let view = self.past_views.id_of(&*self.core.cluster, when);
                (PastInode { view, ino: self.core.view.root }, None)
            }
        };
        let focus = Focus { base: at.ino, path: name.clone().unwrap_or_default(), depth: 0 };
        self.with_past_of(caller, (at, Some(Viewer::SEARCH)), focus, move |mount, past| {
            let found = past.and_then(|past| {
                let ino = name.map_or(Ok(at.ino), |name| past.tree.lookup(at.ino, &name));
                let ino = ino.map_err(errno::of_refusal)?;
                mount.check_past(caller, past, ino, 0)?;
                mount.past_attr(past, PastInode { ino, ..at })
            });
            match found {
                Ok(attr) => reply.entry_with_ttls(&attr_ttl(&attr), &TTL_NONE, &attr, GENERATION),
                Err(errno) => reply.error(errno),
            }
        });
    }

    pub(super) fn history_getattr(self: &Arc<Self>, caller: Caller, ino: Ino, reply: ReplyAttr) {
        let Some(at) = PastInode::of(ino) else { return reply.attr(&TTL_NONE, &fixed_attr(ino)) };
        self.with_past(caller, (at, Some(0)), move |mount, past| {
            match past.and_then(|past| mount.past_attr(past, at)) {
                Ok(attr) => reply.attr(&attr_ttl(&attr), &attr),
                Err(errno) => reply.error(errno),
            }
        });
    }

    pub(super) fn past_readlink(self: &Arc<Self>, caller: Caller, at: PastInode, reply: ReplyData) {
        self.with_past(caller, (at, Some(0)), move |_, past| {
            let target = |past: &Past| past.tree.symlink_target(at.ino).map_err(errno::of_refusal);
            reply_data(reply, past.and_then(target));
        });
    }

    /// Lists a past directory. `.keepfs/history` itself is empty: its names can only be looked up.
    pub(super) fn history_readdir(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        offset: u64,
        mut page: DirReply,
    ) {
        let dot = FileAttr { ino: INodeNo(ino.0), ..fixed_attr(DIRECTORY) };
        let is_full = page.add_dots(offset, [&dot, &dot]);
        let Some(at) = PastInode::of(ino).filter(|_| !is_full) else { return page.ok() };

        // A copy goes on to all that is below, and must not build a tree for each directory.
        let focus = Focus { depth: usize::MAX, ..Focus::on_inode(at.ino) };
        self.with_past_of(caller, (at, Some(Viewer::READ)), focus, move |mount, past| {
            let listed = past.and_then(|past| {
                let listed = past.tree.list(at.ino, tree_cookie(offset), &mut |entry| {
                    let attr = mount.past_attr(past, PastInode { ino: entry.ino, ..at });
                    !attr.is_ok_and(|attr| page.add(entry.cookie, entry.name, &attr, TTL_NONE))
                });
                listed.map_err(errno::of_refusal)
            });
            match listed {
                Ok(()) => page.ok(),
                Err(errno) => page.error(errno),
            }
        });
    }

    pub(super) fn history_open(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        flags: i32,
        reply: ReplyOpen,
    ) {
        // Reads go by inode number, so the handle holds no data.
        let open = move |mount: &Mount, caching: FopenFlags, reply: ReplyOpen| {
            let (session, kind) =
                (mount.core.cluster.session(), HandleKind::Control(Text::default()));
            match mount.core.handles.open(Handle::new(ino, flags, session, kind)) {
                Some(open) => {
                    reply.opened(FileHandle(open.fh), caching | FopenFlags::FOPEN_NOFLUSH)
                }
                None => reply.error(Errno::ESTALE),
            }
        };
        let Some(at) = PastInode::of(ino) else {
            return open(self, FopenFlags::FOPEN_DIRECT_IO, reply);
        };
        if flags & (libc::O_ACCMODE | libc::O_TRUNC) != libc::O_RDONLY {
            return reply.error(Errno::EPERM);
        }
        self.with_past(caller, (at, Some(Viewer::READ)), move |mount, past| match past {
            Ok(_) => open(mount, FopenFlags::empty(), reply),
            Err(errno) => reply.error(errno),
        });
    }

    pub(super) fn history_read(
        self: &Arc<Self>,
        thread: u32,
        handle: &Handle,
        (offset, size): (u64, usize),
        reply: ReplyData,
    ) {
        let Some(at) = PastInode::of(handle.ino) else {
            let (mount, fh) = (Arc::clone(self), handle.fh);
            let read = move || reply_data(reply, mount.history_requests.read(fh, size));
            return self.core.pending.pool.run(read);
        };
        self.with_past(Caller { pid: thread, ..Caller::KERNEL }, (at, None), move |_, past| {
            let read = |past: &Past| {
                past.tree.read_unmarked(at.ino, offset, size).map_err(errno::of_refusal)
            };
            reply_data(reply, past.and_then(read));
        });
    }

    /// Handles an ioctl on the request file.
    pub(in crate::mount) fn start_history_request(
        &self,
        caller: Caller,
        fh: u64,
        ioctl: (u32, &[u8]),
        reply: ReplyIoctl,
    ) {
        let may_change = self.core.handles.get(fh).is_some_and(|handle| handle.is_writable());
        let session = self.core.last_session().filter(|_| may_change);
        if session.is_some_and(|session| self.core.has_lost_lock(caller.pid, session)) {
            return reply.error(Errno::EIO);
        }

        let user = self.acting_user(caller);
        match self.history_requests.start(&self.core, user, caller.pid, fh, ioctl) {
            Ok(()) => reply.ioctl(0, &[]),
            Err(errno) => reply.error(errno),
        }
    }
}

/// Returns the attributes of the directory or of its request file.
pub(super) fn fixed_attr(ino: Ino) -> FileAttr {
    let (kind, perm) = match ino {
        DIRECTORY => (FileType::Directory, 0o555),
        _ => (FileType::RegularFile, 0o666),
    };
    FileAttr { ino: INodeNo(ino.0), kind, perm, nlink: 1, ..attr::negative_entry() }
}

/// Returns how long the kernel may cache the attributes of a past inode.
fn attr_ttl(attr: &FileAttr) -> Duration {
    if attr.kind == FileType::Directory { TTL_NONE } else { TTL_BRIEF }
}

/// Returns `false` for tickets and backup streams, whose queues and data the history lacks.
fn is_shown(tree: &Tree, inode: &Attributes) -> bool {
    let directory = tree.directory_of(inode.ino).and_then(|parent| tree.attributes(parent));
    inode.kind != Kind::Stream && directory.is_none_or(|directory| !directory.role.has_tickets())
}

fn reply_data(reply: ReplyData, data: Result<impl AsRef<[u8]>, Errno>) {
    match data {
        Ok(data) => reply.data(data.as_ref()),
        Err(errno) => reply.error(errno),
    }
}
