//! Released methods of [`Mount`] that its parts now implement. Nothing in the crate calls them.

use crate::mount::backup::stream::OpenStream;
use crate::mount::blocking_calls::LockReply;
use crate::mount::handles::Handle;
use crate::mount::handles::reply::OpenReply;
use crate::mount::inotify::{ReplayInput, SnapshotDiff};
use crate::mount::kernel::dir_locks::DirLockGuard;
use crate::mount::locks::Range;
use crate::mount::{Caller, Mount};
use crate::tree::{Attributes, Ino, LockOwner, LockView, Name, Zxid};
use crossbeam_channel::Receiver;
use fuser::{
    Errno, ReplyAttr, ReplyCreate, ReplyData, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock,
    ReplyOpen, ReplyWrite,
};
use std::io;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

impl Mount {
    #[doc(hidden)]
    pub fn hold(self: &Arc<Self>, directories: [Ino; 2]) -> DirLockGuard {
        self.core.lock_directories(directories)
    }

    #[doc(hidden)]
    pub fn is_replayed(&self, thread: u32) -> bool {
        self.inotify.is_helper(thread)
    }

    #[doc(hidden)]
    pub fn replayed_entry(&self, reply: ReplyEntry) {
        self.inotify.helper_create(reply)
    }

    #[doc(hidden)]
    pub fn replayed_change(&self, reply: ReplyEmpty) {
        self.inotify.helper_remove_or_rename(reply)
    }

    #[doc(hidden)]
    pub fn replayed_attributes(&self, ino: Ino, reply: ReplyAttr) {
        self.inotify.helper_attributes(ino, reply)
    }

    #[doc(hidden)]
    pub fn is_replayed_gone(&self, thread: u32, ino: Ino) -> bool {
        self.inotify.is_helper_on_deleted(thread, ino)
    }

    #[doc(hidden)]
    pub fn replayed_open(&self, reply: ReplyOpen) {
        self.inotify.helper_open(reply)
    }

    #[doc(hidden)]
    pub fn admits_contender(&self, thread: u32, directory: Ino, name: &[u8]) -> bool {
        self.locks.admit_contender(thread, directory, name)
    }

    #[doc(hidden)]
    pub fn note_holder(&self, thread: u32, ino: Ino) {
        self.locks.record_dotlock_holder(thread, ino)
    }

    #[doc(hidden)]
    pub fn is_living_dotlock(&self, thread: u32, ino: Ino) -> bool {
        self.locks.is_living_dotlock(thread, ino)
    }

    #[doc(hidden)]
    pub fn getlk(self: &Arc<Self>, range: Range, typ: i32, reply: ReplyLock) {
        self.locks.getlk(range, typ, reply)
    }

    #[doc(hidden)]
    pub fn setlk(
        self: &Arc<Self>,
        caller: Caller,
        range: Range,
        typ: i32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        self.locks.setlk(caller, range, typ, sleep, reply)
    }

    #[doc(hidden)]
    pub fn unlock_at_flush(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        owner: LockOwner,
        on_done: impl FnOnce() + Send + 'static,
    ) {
        self.locks.unlock_at_flush(caller, ino, owner, on_done)
    }

    #[doc(hidden)]
    pub fn unlock_at_last_close(self: &Arc<Self>, ino: Ino, fh: u64) {
        self.locks.unlock_at_last_close(ino, fh)
    }

    #[doc(hidden)]
    pub fn ioctl(self: &Arc<Self>, thread: u32, fh: u64, code: u32, reply: ReplyIoctl) {
        self.locks.status_ioctl(thread, fh, code, reply)
    }

    #[doc(hidden)]
    pub fn open_stream(
        self: &Arc<Self>,
        caller: Caller,
        attributes: Attributes,
        flags: i32,
        reply: OpenReply,
    ) {
        self.streams.open(caller, attributes, flags, reply)
    }

    #[doc(hidden)]
    pub fn read_stream(
        self: &Arc<Self>,
        thread: u32,
        stream: &OpenStream,
        range: (u64, u32),
        reply: ReplyData,
    ) {
        self.streams.read(thread, stream, range, reply)
    }

    #[doc(hidden)]
    pub fn write_stream(
        &self,
        caller: Caller,
        handle: &Handle,
        stream: &OpenStream,
        data: (u64, &[u8]),
        reply: ReplyWrite,
    ) {
        self.streams.write(caller, handle, stream, data, reply)
    }

    #[doc(hidden)]
    pub fn grow_stream(
        &self,
        stream: &OpenStream,
        length: u64,
        callback: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        self.streams.grow(stream, length, callback)
    }

    #[doc(hidden)]
    pub fn give_up_stream(&self, stream: &OpenStream) -> Errno {
        self.streams.abort(stream)
    }

    #[doc(hidden)]
    pub fn flush_stream(
        self: &Arc<Self>,
        caller: Caller,
        handle: &Arc<Handle>,
        stream: &OpenStream,
        reply: ReplyEmpty,
    ) {
        self.streams.flush(caller, handle, stream, reply)
    }

    #[doc(hidden)]
    pub fn stream_closed(&self, stream: &OpenStream) {
        self.streams.release(stream)
    }

    #[doc(hidden)]
    pub fn is_in_queue(&self, fh: u64) -> bool {
        self.tickets.is_in_queue(fh)
    }

    #[doc(hidden)]
    pub fn ticket_of(&self, fh: u64) -> Option<Ino> {
        self.tickets.ticket_of(fh)
    }

    #[doc(hidden)]
    pub fn flock_ticket(self: &Arc<Self>, caller: Caller, fh: u64, waits: bool, reply: ReplyEmpty) {
        match self.core.handles.get(fh) {
            Some(handle) => {
                self.tickets.flock(caller, handle.ino, fh, waits, LockReply::once(reply))
            }
            None => reply.error(fuser::Errno::EBADF),
        }
    }

    #[doc(hidden)]
    pub fn unflock_ticket(&self, fh: u64, reply: ReplyEmpty) {
        self.tickets.unflock(fh, reply)
    }

    #[doc(hidden)]
    pub fn flock_closed(&self, fh: u64) {
        self.tickets.flock_closed(fh)
    }

    #[doc(hidden)]
    pub fn create_ticket(
        self: &Arc<Self>,
        caller: Caller,
        directory: Ino,
        name: Name,
        mode: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        self.tickets.create(caller, directory, name, mode, flags, reply)
    }

    #[doc(hidden)]
    pub fn open_ticket(
        self: &Arc<Self>,
        caller: Caller,
        ticket: (Attributes, LockView),
        flags: i32,
        reply: ReplyOpen,
    ) {
        self.tickets.open(caller, ticket, flags, reply)
    }

    #[doc(hidden)]
    pub fn open_lost_ticket(
        self: &Arc<Self>,
        caller: Caller,
        file: (Ino, u32),
        flags: i32,
        reply: ReplyOpen,
    ) -> Option<ReplyOpen> {
        self.tickets.open_lost(caller, file, flags, reply)
    }

    #[doc(hidden)]
    pub fn ticket_gone(&self, ticket: Ino) {
        self.tickets.on_unlinked(ticket)
    }

    #[doc(hidden)]
    pub fn lookup_ticket(&self, caller: Caller, directory: Ino, name: &[u8]) -> Option<Ino> {
        self.tickets.lookup(caller, directory, name)
    }

    #[doc(hidden)]
    pub fn ticket_shown(&self, caller: Caller, directory: Ino, name: &[u8], ticket: Ino) {
        self.tickets.record_lookup(caller, directory, name, ticket)
    }

    #[doc(hidden)]
    pub fn ticket_written(self: &Arc<Self>, ticket: Ino) {
        self.tickets.on_written(ticket)
    }

    #[doc(hidden)]
    pub fn ticket_flushed(&self, caller: Caller, handle: &Handle) {
        self.tickets.on_flush(caller, handle)
    }

    #[doc(hidden)]
    pub fn ticket_closed(&self, handle: &Handle) {
        self.tickets.on_release(handle)
    }
}

/// Released as `mount::replay::start`.
pub fn start_replay(
    mount: &Arc<Mount>,
    program: PathBuf,
    mountpoint: PathBuf,
) -> io::Result<Option<Receiver<()>>> {
    mount.inotify.start(program, mountpoint)
}

/// Released as `mount::replay::missed`.
pub fn missed_events(
    mount: &Mount,
    entries: RangeInclusive<Zxid>,
    diff: Option<&SnapshotDiff>,
) -> Vec<ReplayInput> {
    mount.inotify.missed_events(entries, diff)
}
