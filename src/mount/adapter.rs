//! The [`Filesystem`] implementation, which dispatches each FUSE request to one method of
//! [`Mount`].
//!
//! The adapter makes two decisions. Requests from the inotify helper, which re-enacts remote
//! changes, go to separate handlers that submit nothing to the cluster. And other reads wait
//! until their answer is current.

use crate::mount::history::REQUEST_FILE;
use crate::mount::kernel::device;
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::locks::Range;
use crate::mount::read_lease::{Read, Scope, Subject};
use crate::mount::uncached::Needs;
use crate::mount::{Caller, Mount, control, ops};
use crate::tree::Ino;
use crate::util::test_points::Point;
use fuser::{
    AccessFlags, Config, CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType,
    Filesystem, INodeNo, InitFlags, IoctlFlags, KernelConfig, LockOwner, LockType, Mode, Notifier,
    OpenFlags, Owner, PollEvents, PollNotifier, RenameFlags, ReplyAttr, ReplyCopyFileRange,
    ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl,
    ReplyLock, ReplyLseek, ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr,
    Request, RequestId, SecurityContext, Session, SessionACL, SetAttr, StatxMask, Whence,
    WriteFlags, XattrFlags,
};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// The kernel's value for a user or group that it cannot name. It matches no file's owner.
const NO_ID: u32 = u32::MAX;

/// The filesystem that fuser calls for each request.
pub struct Adapter(pub Arc<Mount>);

impl Adapter {
    fn caller(&self, req: &Request) -> Caller {
        self.0.core.pending.deadlines.note(req.request_id().0, req.pid());
        self.0.inotify.likely_watchers.note_call(req.pid());

        let uid = req.uid().unwrap_or(NO_ID);
        let gid = req.gid().unwrap_or(NO_ID);
        Caller { uid, gid, pid: req.pid() }
    }

    /// Translates a FUSE node id to the tree's inode number.
    fn admit(&self, ino: INodeNo) -> Ino {
        // fuser has no hook for the start of its threads.
        self.0.core.threads.adopt_children();
        self.0.core.view.ino(ino)
    }
}

/// Returns fuser's notifier for the connection `device`, for its `resend`. That puts all requests
/// that were read and not answered back at the head of the kernel's queue, and fails before Linux
/// 6.9.
///
/// fuser gives a notifier only to a session. A keeper has none, and a leaving daemon has
/// disconnected its own, so this opens one that never runs.
pub(super) fn notifier(device: &File) -> io::Result<Notifier> {
    struct Unserved;
    impl Filesystem for Unserved {}

    let open = |socket| Session::from_fd(Unserved, socket, SessionACL::Owner, Config::default());
    let session = device::with_init(InitFlags::FUSE_HAS_RESEND.bits(), open)?;

    // SAFETY: `session` owns the number, and its notifier only writes to it.
    unsafe { device::redirect(session.as_fd().as_raw_fd(), device) }?;
    Ok(session.notifier())
}

impl Filesystem for Adapter {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.0.core.negotiate(config)
    }
    fn interrupt(&self, _: &Request, _: RequestId) -> Result<(), Errno> {
        Err(Errno::ENOSYS) // `pending/interrupts.rs` finds the signals, and says why
    }

    fn lookup(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.replayed_lookup(
                self.caller(req),
                self.admit(parent),
                name.as_bytes(),
                reply,
            );
        }
        let name = name.as_bytes().into();
        self.0.lookup_under_lease(self.caller(req), self.admit(parent), name, reply);
    }
    fn forget(&self, _: &Request, ino: INodeNo, lookups: u64) {
        self.0.forget(self.admit(ino), lookups);
    }
    fn getattr(&self, req: &Request, ino: INodeNo, fh: Option<FileHandle>, reply: ReplyAttr) {
        let ino = self.admit(ino);
        if self.0.inotify.is_helper_on_deleted(req.pid(), ino) {
            return self.0.inotify.helper_attributes(ino, reply);
        }

        let caller = self.caller(req);
        let fh = fh.map(u64::from);
        if self.0.inotify.is_helper(caller.pid) {
            return self.0.getattr(caller, ino, fh, reply);
        }

        let scope = if ino == self.0.core.view.root { Scope::Root } else { Scope::Cache };
        // `fstat` sends no handle.
        let is_open = self.0.core.handles.is_open(ino);
        let subject = if is_open { Subject::OpenFile } else { Subject::Path };
        let read = Read { ino, thread: caller.pid, scope, subject };
        self.0.when_current(read, Needs::Names, move |mount, admitted| match admitted {
            Ok(()) => mount.getattr(caller, ino, fh, reply),
            Err(errno) => reply.error(errno),
        });
    }
    fn statx(
        &self,
        _: &Request,
        _: INodeNo,
        _: Option<FileHandle>,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        reply.error(Errno::ENOSYS); // the kernel then sends GETATTR
    }
    fn setattr(
        &self,
        req: &Request,
        ino: INodeNo,
        changes: SetAttr,
        fh: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_attributes(self.admit(ino), reply);
        }

        let SetAttr { mode, uid, gid, size, atime, mtime, .. } = changes;
        let mode = mode.map(|mode| mode.bits().into());
        let args = ops::SetattrArgs { mode, uid, gid, size, atime, mtime };
        self.0.setattr(self.caller(req), self.admit(ino), args, fh.map(u64::from), reply);
    }
    fn readlink(&self, req: &Request, ino: INodeNo, reply: ReplyData) {
        self.0.readlink(self.caller(req), self.admit(ino), reply);
    }
    fn access(&self, _: &Request, _: INodeNo, _: AccessFlags, reply: ReplyEmpty) {
        reply.error(Errno::ENOSYS); // `default_permissions`: the kernel decides
    }

    fn mknod(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        rdev: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_create(reply);
        }

        let caller = self.caller(req);
        let mode = mode.bits().into();
        self.0.mknod(caller, self.admit(parent), name.as_bytes(), (kind, rdev), mode, reply);
    }
    fn mkdir(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_create(reply);
        }

        let mode = mode.bits().into();
        self.0.mkdir(self.caller(req), self.admit(parent), name.as_bytes(), mode, reply);
    }
    fn symlink(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_create(reply);
        }
        self.0.symlink(
            self.caller(req),
            self.admit(parent),
            name.as_bytes(),
            target.as_os_str().as_bytes(),
            reply,
        );
    }
    fn link(&self, req: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let (ino, parent) = (self.admit(ino), self.admit(parent));
        self.0.link(self.caller(req), ino, parent, name.as_bytes(), reply);
    }
    fn unlink(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_remove_or_rename(reply);
        }
        self.0.unlink(self.caller(req), self.admit(parent), name.as_bytes(), reply);
    }
    fn rmdir(&self, req: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_remove_or_rename(reply);
        }
        self.0.rmdir(self.caller(req), self.admit(parent), name.as_bytes(), reply);
    }
    fn rename(
        &self,
        req: &Request,
        from: INodeNo,
        name: &OsStr,
        to: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_remove_or_rename(reply);
        }
        self.0.rename(
            self.caller(req),
            (self.admit(from), name.as_bytes()),
            (self.admit(to), new_name.as_bytes()),
            flags,
            reply,
        );
    }

    fn create(
        &self,
        req: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        flags: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let mode = mode.bits().into();
        self.0.create(self.caller(req), self.admit(parent), name.as_bytes(), mode, flags.0, reply);
        Point::CreateDispatched.reach();
    }
    fn tmpfile(
        &self,
        _: &Request,
        _: INodeNo,
        _: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        reply.error(Errno::ENOSYS); // `O_TMPFILE` then fails with EOPNOTSUPP
    }
    fn open(&self, req: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        if self.0.inotify.is_helper(req.pid()) {
            return self.0.inotify.helper_open(reply);
        }

        let caller = self.caller(req);
        let ino = self.admit(ino);
        let read = Read { ino, thread: caller.pid, scope: Scope::Cache, subject: Subject::Path };
        let open = move |mount: &Arc<Mount>, admitted| match admitted {
            Ok(()) => mount.open_in_turn(caller, ino, flags.0, reply),
            Err(errno) => reply.error(errno),
        };

        match flags.0 & libc::O_ACCMODE {
            // Before Linux 6.6, writes through such a descriptor fill the page cache.
            libc::O_RDWR => self.0.when_current(read, Needs::Pages, open),
            _ => self.0.under_lease(read, open),
        }
    }

    fn read(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let args = ops::ReadArgs { offset, size, thread: req.pid(), into_cache: owner.is_none() };
        let needs = if args.into_cache { Needs::Pages } else { Needs::Tree };
        let ino = self.admit(ino);
        let subject =
            if args.into_cache { Subject::Pages { fh: fh.into() } } else { Subject::Contents };
        let read = Read { ino, thread: req.pid(), scope: Scope::Tree, subject };
        self.0.when_current(read, needs, move |mount, admitted| match admitted {
            Ok(()) => mount.read(ino, fh.into(), args, reply),
            Err(errno) => reply.error(errno),
        });
    }
    fn write(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let args = ops::WriteArgs { offset, data, write_flags, flags: flags.0 };
        let reply = WriteReply::Write(reply);
        self.0.write(self.caller(req), self.admit(ino), fh.into(), args, reply);
        Point::WriteDispatched.reach();
    }
    fn flush(
        &self,
        req: &Request,
        _: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        self.0.flush(self.caller(req), fh.into(), owner.0, reply);
    }
    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        fh: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.last_close(fh.into(), reply);
    }
    fn fsync(&self, req: &Request, ino: INodeNo, fh: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.fsync_file(self.caller(req), self.admit(ino), fh.0, reply);
    }
    fn fsyncdir(&self, req: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.0.fsync(self.caller(req), self.admit(ino), reply);
    }
    fn fallocate(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        length: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        self.0.fallocate(
            self.caller(req),
            self.admit(ino),
            fh.into(),
            (offset, length),
            mode.bits(),
            reply,
        );
    }
    fn lseek(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        let ino = self.admit(ino);
        let read = Read { ino, thread: req.pid(), scope: Scope::Tree, subject: Subject::OpenFile };
        self.0.when_current(read, Needs::Tree, move |mount, admitted| match admitted {
            Ok(()) => mount.lseek(ino, fh.into(), offset, whence, reply),
            Err(errno) => reply.error(errno),
        });
    }
    fn copy_file_range(
        &self,
        req: &Request,
        ino: INodeNo,
        from: FileHandle,
        from_offset: u64,
        _: INodeNo,
        to: FileHandle,
        to_offset: u64,
        length: u64,
        _: CopyFileRangeFlags,
        reply: ReplyCopyFileRange,
    ) {
        let caller = self.caller(req);
        let args = ops::CopyArgs { from: from.0, from_offset, to: to.0, to_offset, length };
        let subject = Subject::Contents;
        let read = Read { ino: self.admit(ino), thread: req.pid(), scope: Scope::Tree, subject };

        self.0.when_current(read, Needs::Tree, move |mount, admitted| match admitted {
            Ok(()) => mount.copy_range(caller, &args, WriteReply::Copy(reply)),
            Err(errno) => reply.error(errno),
        });
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        self.0.opendir(reply);
    }
    fn readdir(
        &self,
        req: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let caller = self.caller(req);
        let ino = self.admit(ino);
        let read = Read { ino, thread: caller.pid, scope: Scope::Tree, subject: Subject::Path };
        self.0.when_current(read, Needs::Pages, move |mount, admitted| match admitted {
            Ok(()) => mount.readdir(caller, ino, offset, reply),
            Err(errno) => reply.error(errno),
        });
    }
    fn readdirplus(
        &self,
        req: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let caller = self.caller(req);
        let ino = self.admit(ino);
        let read = Read { ino, thread: caller.pid, scope: Scope::Tree, subject: Subject::Path };
        self.0.when_current(read, Needs::Pages, move |mount, admitted| match admitted {
            Ok(()) => mount.readdirplus(caller, ino, offset, reply),
            Err(errno) => reply.error(errno),
        });
    }
    fn statfs(&self, req: &Request, ino: INodeNo, reply: ReplyStatfs) {
        let ino = self.admit(ino);
        self.0.parking.answer(req.pid(), || self.0.statfs(ino, reply));
    }

    fn setxattr(
        &self,
        req: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let flags = flags.bits();
        self.0.setxattr(self.caller(req), self.admit(ino), name.as_bytes(), value, flags, reply);
    }
    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        let caller = self.caller(req);
        let ino = self.admit(ino);
        if name.as_bytes() == super::WATCHING_XATTR {
            self.0.inotify.likely_watchers.announce(caller.pid);
            return reply.error(fuser::Errno::ENODATA);
        }
        if !self.0.core.is_uncached() {
            return self.0.getxattr(caller, ino, name.as_bytes(), size, reply);
        }

        let name = name.as_bytes().to_vec();
        self.0.when_caught_up(ino, Needs::Tree, move |mount| {
            mount.getxattr(caller, ino, &name, size, reply)
        });
    }
    fn listxattr(&self, req: &Request, ino: INodeNo, size: u32, reply: ReplyXattr) {
        let caller = self.caller(req);
        let ino = self.admit(ino);
        self.0.when_caught_up(ino, Needs::Tree, move |mount| {
            mount.listxattr(caller, ino, size, reply)
        });
    }
    fn removexattr(&self, req: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.0.removexattr(self.caller(req), self.admit(ino), name.as_bytes(), reply);
    }

    fn getlk(
        &self,
        _: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        typ: LockType,
        reply: ReplyLock,
    ) {
        let range = Range { ino: self.admit(ino), fh: fh.0, owner: owner.0, start, end };
        self.0.core.after_catching_up(&self.0, move |mount| mount.locks.getlk(range, typ, reply));
    }
    fn setlk(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        typ: LockType,
        _: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let range = Range { ino: self.admit(ino), fh: fh.0, owner: owner.0, start, end };
        self.0.setlk_after_drafts(self.caller(req), range, typ, sleep, reply);
    }
    fn flock(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        owner: LockOwner,
        typ: LockType,
        _: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let range = Range::of_flock(self.admit(ino), fh.0, owner.0);
        self.0.locks.note_flock(range);
        self.0.setlk_after_drafts(self.caller(req), range, typ, sleep, reply);
    }

    fn ioctl(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        _: IoctlFlags,
        command: u32,
        data: &[u8],
        _: u32,
        reply: ReplyIoctl,
    ) {
        if ino.0 == REQUEST_FILE.0 {
            return self.0.start_history_request(
                self.caller(request),
                fh.0,
                (command, data),
                reply,
            );
        }
        if control::is_control(Ino(ino.0)) {
            return self.0.store_ioctl(self.caller(request), fh.0, command, data, reply);
        }
        if Mount::is_abort_ioctl(command) {
            return self.0.abort_ioctl(fh.0, data, reply);
        }
        self.0.locks.serve_ioctl(
            self.caller(request),
            (self.0.core.view.ino(ino), fh.0),
            (command, data),
            reply,
        );
    }
    fn poll(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: PollEvents,
        _: Option<PollNotifier>,
        reply: ReplyPoll,
    ) {
        reply.error(Errno::ENOSYS); // always ready, as files are
    }
}
