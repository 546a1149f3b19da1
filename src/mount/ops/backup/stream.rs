//! I/O on the backup stream `/backup/node/NAME/backup`.
//!
//! Streams are rare, so each step that may block, such as finding a snapshot or scanning for other
//! writers, gets its own thread.

use super::errno_of_unfinished;
use super::read_write::{Purpose, ReadWriteOpens};
use crate::backup_api::snapshots::Snapshot;
use crate::backup_api::streams::{StreamSink, StreamSource, StreamStore};
use crate::mount::backup::node_name;
use crate::mount::backup::stream::OpenStream;
use crate::mount::backup::stream::open_writers::Candidates;
use crate::mount::backup::stream::writer::{Seeking, USE_A_FILE, Writer};
use crate::mount::handles::reply::OpenReply;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::kernel::{errno, features};
use crate::mount::pending::waiters::{Wait, WaitOutcome, Waiter};
use crate::mount::{Caller, MountCore};
use crate::procfs::last_close::Verdict;
use crate::procfs::processes;
use crate::procfs::producers::Producers;
use crate::tree::{Attributes, Ino, Kind, SessionId};
use crate::util::threads;
use fuser::{Errno, FileHandle, FopenFlags, ReplyData, ReplyEmpty};
use parking_lot::Mutex;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// How long a new writer waits for the store to clean up an aborted stream.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

const READING_BACK: &str = "reading what was written";

/// The part of a mount that serves backup streams. The state of each stream is in its handle.
pub(crate) struct Streams {
    core: Arc<MountCore>,
    pub(super) store: Option<Arc<dyn StreamStore>>,
    read_write: ReadWriteOpens,
    /// The snapshots that a thread is marking as suspect after a late write.
    pub(super) marking: Mutex<Vec<Weak<Snapshot>>>,
}

impl MountCore {
    /// Fails as the tree would, which does not see the data of a stream or a spooled file.
    pub(in crate::mount) fn check_fences(&self, ino: Ino) -> Result<(), Errno> {
        let session = self.cluster.session().unwrap_or(SessionId::NONE);
        let passes = self.cluster.tree().passes_fences(ino, session);

        if passes { Ok(()) } else { Err(Errno::ENOLCK) }
    }
}

impl Streams {
    pub(crate) fn new(core: &Arc<MountCore>, store: Option<Arc<dyn StreamStore>>) -> Arc<Streams> {
        Arc::new(Streams {
            core: Arc::clone(core),
            store,
            read_write: ReadWriteOpens::default(),
            marking: Mutex::default(),
        })
    }

    /// Returns the host's metrics with those of the store. A daemon's page includes them already.
    /// That of a program which passes a store to its own mount does not.
    pub(crate) fn metrics(&self) -> String {
        let page = self.core.cluster.metrics();
        match &self.store {
            Some(store) if !page.contains("\n# TYPE keepfs_backup_") => page + &store.metrics(),
            _ => page,
        }
    }

    /// Handles OPEN or CREATE of a stream. Fails with EOPNOTSUPP for appending and for `O_RDWR`
    /// that is known to lack `O_TRUNC`, and with EBUSY while another writer has it open.
    pub(crate) fn open(
        self: &Arc<Self>,
        caller: Caller,
        attributes: Attributes,
        flags: i32,
        reply: OpenReply,
    ) {
        let Some(store) = self.store.clone() else { return reply.error(Errno::ENOTSUP) };
        let Some(name) = node_name(&self.core.cluster.tree(), attributes.ino) else {
            return reply.error(Errno::ESTALE);
        };
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if writes && flags & libc::O_APPEND != 0 {
            return reply.error(reject_unsupported(&name, "`>>`", "write all of it with `>`"));
        }
        if !writes {
            self.core.deferred_unlinks.note_read(caller.pid, attributes.ino);
        }

        let this = Arc::clone(self);
        spawn_worker("keepfs-open", move || {
            let creates = reply.is_create();
            let newest = || match this.core.may_read_streams(caller, &attributes) {
                true => open_newest(&*store, &name),
                false => Err(rustix::io::Errno::ACCESS.into()),
            };
            let opened = match this.read_write.purpose(caller, attributes.ino, flags, creates) {
                // The kernel checks no permission on a file that it takes for new.
                Purpose::Read if creates => Ok(OpenStream::Reading(None)),
                Purpose::Read => newest().map(OpenStream::Reading),
                Purpose::Write => this.begin(caller, attributes.ino, name),
                Purpose::Update => {
                    return reply.error(reject_unsupported(&name, READING_BACK, USE_A_FILE));
                }
                Purpose::Unknown => {
                    Ok(OpenStream::Undecided(newest().map_err(|error| errno::of_error(&error))))
                }
            };
            match opened {
                Ok(stream) => this.reply_opened(caller, stream, attributes, flags, reply),
                Err(error) => reply.error(errno::of_error(&error)),
            }
        });
    }

    /// Starts a new stream for the process that opens it.
    fn begin(&self, caller: Caller, ino: Ino, name: String) -> io::Result<OpenStream> {
        let opener = processes::process_of(caller.pid);
        // Find the producers first, because one of them may be about to exit.
        let mut producers = Producers::opened_by(opener);
        producers.set_trusting(self.core.view.trusts_producers);
        if let Err(missing) = features::check_streams(self.core.view.trusts_producers) {
            log::warn!("backup of {name} is refused: {missing}");
            return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        }
        let candidates = Candidates::of_opener(opener);

        let sink = self.begin_sink(ino, &name)?;
        let writer = Writer::new(name, sink, candidates, producers);
        writer.set_file(ino);
        writer.set_seeking(opener.map_or(Seeking::Refused, Seeking::of));
        Ok(OpenStream::Writing(writer))
    }

    /// Waits while the store cleans up an aborted stream, but fails with EBUSY at once if another
    /// writer is active.
    pub(super) fn begin_sink(&self, ino: Ino, name: &str) -> io::Result<Box<dyn StreamSink>> {
        let store = self.store.as_ref().ok_or(rustix::io::Errno::NOTSUP)?;
        self.core.check_fences(ino).map_err(|errno| io::Error::from_raw_os_error(errno.code()))?;
        let deadline = Instant::now() + CLEANUP_TIMEOUT;

        loop {
            match store.begin(name) {
                Err(error)
                    if error.raw_os_error() == Some(libc::EBUSY)
                        && Instant::now() < deadline
                        && !self.is_being_written(ino) =>
                {
                    std::thread::sleep(Duration::from_millis(20));
                }
                result => return result,
            }
        }
    }

    fn is_being_written(&self, ino: Ino) -> bool {
        let writes = |handle: &Handle| match &handle.kind {
            HandleKind::Stream(OpenStream::Writing(writer)) => {
                handle.ino == ino && writer.outcome().is_none()
            }
            _ => false,
        };
        self.core.handles.any(writes)
    }

    pub(crate) fn read(
        self: &Arc<Self>,
        thread: u32,
        stream: &OpenStream,
        (offset, size): (u64, u32),
        reply: ReplyData,
    ) {
        match stream {
            OpenStream::Reading(Some(source)) | OpenStream::Undecided(Ok(Some(source)))
                if offset < source.size() =>
            {
                self.read_source(thread, &**source, (offset, size), reply);
            }
            OpenStream::Reading(_) | OpenStream::Undecided(Ok(_)) => reply.data(&[]),
            OpenStream::Undecided(Err(errno)) => reply.error(*errno),
            OpenStream::Writing(writer) => {
                reply.error(reject_unsupported(&writer.node(), READING_BACK, USE_A_FILE));
            }
        }
    }

    /// Handles WRITE. Writes must be in order, or they fail with ESPIPE. A gap is filled with
    /// zeros.
    pub(crate) fn write(
        &self,
        caller: Caller,
        handle: &Handle,
        stream: &OpenStream,
        (offset, data): (u64, &[u8]),
        reply: WriteReply,
    ) {
        let writer = match stream {
            OpenStream::Writing(writer) => writer,
            OpenStream::Reading(_) => return reply.error(Errno::EBADF),
            OpenStream::Undecided(_) => {
                let name = node_name(&self.core.cluster.tree(), handle.ino).unwrap_or_default();
                return self.refuse_update(name, reply);
            }
        };
        let written = |result: io::Result<u32>| match result {
            Ok(length) => reply.written(length),
            Err(error) => reply.error(errno::of_error(&error)),
        };
        let data = data.to_vec();
        // The writer is usually a main thread, whose id equals its pid, which saves a read of
        // `/proc`.
        let process = match writer.is_known_writer(caller.pid) {
            true => None,
            false => processes::process_of(caller.pid)
                .filter(|process| !writer.is_known_writer(*process)),
        };
        match process {
            None => writer.write(offset, data, Box::new(written)),
            Some(process) => {
                let (writer, stream) = (writer.clone(), handle.ino);
                spawn_worker("keepfs-write", move || {
                    writer.add_writer(process, stream);
                    writer.write(offset, data, Box::new(written));
                });
            }
        }
    }

    /// Refuses a write in place as a failed stream, because SQLite can still report success.
    fn refuse_update(&self, name: String, reply: WriteReply) {
        let store = self.store.clone();
        spawn_worker("keepfs-write", move || {
            if let Some(Ok(sink)) = store.map(|it| it.begin(&name)) {
                sink.abort("a program has tried to change it in place");
            }
            reply.error(reject_unsupported(&name, "a change in place", USE_A_FILE));
        });
    }

    /// See [`ReadWriteOpens::truncate`].
    pub(in crate::mount) fn truncate(&self, caller: Caller, ino: Ino) -> Result<(), Errno> {
        self.read_write.truncate(&self.core.handles, caller, ino)
    }

    /// Handles `ftruncate` of an open stream, which can only append a hole.
    pub(crate) fn grow(
        &self,
        stream: &OpenStream,
        length: u64,
        callback: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        match stream {
            OpenStream::Writing(writer) => {
                let grown = move |result: io::Result<()>| {
                    callback(result.map_err(|error| errno::of_error(&error)))
                };
                writer.grow(length, Box::new(grown));
            }
            OpenStream::Reading(_) => callback(Err(Errno::EINVAL)),
            OpenStream::Undecided(_) => callback(Err(Errno::EOPNOTSUPP)),
        }
    }

    /// Aborts a stream whose lock was lost, and returns the errno for its writer.
    pub(crate) fn abort(&self, stream: &OpenStream) -> Errno {
        if let OpenStream::Writing(writer) = stream {
            writer.abort("the lock on it was lost", libc::EIO);
        }
        Errno::EIO
    }

    /// Handles FLUSH, which is sent when any descriptor of the stream is closed, including at
    /// process exit.
    pub(crate) fn flush(
        self: &Arc<Self>,
        caller: Caller,
        handle: &Arc<Handle>,
        stream: &OpenStream,
        reply: ReplyEmpty,
    ) {
        let OpenStream::Writing(writer) = stream else { return reply.ok() };
        let this = Arc::clone(self);
        let writer = writer.clone();
        let fh = handle.fh;
        let file = self.core.open_file_of(handle);

        spawn_worker("keepfs-close", move || match writer.judge_close(&file, caller.pid) {
            Verdict::Open | Verdict::AwaitsStatus => reply.ok(),
            Verdict::Finished => {
                writer.check_producers(processes::process_of(caller.pid));
                abort_if_displaced(&this.core, &writer);
                this.finish(fh, writer, caller.pid, reply);
            }
            Verdict::Killed | Verdict::Failed(_) => reply.error(Errno::EIO),
        });
    }

    /// Handles RELEASE. Usually a FLUSH has already finished the stream.
    pub(crate) fn release(&self, stream: &OpenStream) {
        let OpenStream::Writing(writer) = stream else { return };
        if writer.outcome().is_some() {
            return;
        }
        // No FLUSH was recognized as the last one, so the producers have not been checked yet.
        let (writer, store) = (writer.clone(), self.store.clone());
        let core = Arc::clone(&self.core);
        spawn_worker("keepfs-close", move || {
            writer.check_producers(None);
            abort_if_displaced(&core, &writer);

            let watched = writer.clone();
            writer.finish(Box::new(move |outcome| {
                if let (Ok(()), Some(store)) = (outcome, store) {
                    spawn_worker("keepfs-watch", move || watched.watch_producers(&*store));
                }
            }));
        });
    }

    /// Finishes the stream and replies with its result. Replies earlier if `thread` gets a fatal
    /// signal, which does not abort the stream.
    fn finish(&self, fh: u64, writer: Writer, thread: u32, reply: ReplyEmpty) {
        let ended = writer.clone();
        let on_end = move |end| match (end, ended.outcome()) {
            (WaitOutcome::Done, Some(Ok(()))) => reply.ok(),
            (WaitOutcome::Done, Some(Err(errno))) => reply.error(Errno::from_i32(errno)),
            _ => reply.error(errno_of_unfinished(end)),
        };
        let deadline = self.core.pending.deadlines.of(thread);
        let waiter = Waiter { session: None, thread, deadline, on_end: Box::new(on_end) };
        self.core.pending.waiters.register(Wait::Close(fh), waiter);
        let (waiters, store) = (Arc::clone(&self.core.pending.waiters), self.store.clone());
        let watched = writer.clone();
        writer.finish(Box::new(move |outcome| {
            waiters.end(Wait::Close(fh), WaitOutcome::Done);
            if let (Ok(()), Some(store)) = (outcome, store) {
                spawn_worker("keepfs-watch", move || watched.watch_producers(&*store));
            }
        }));
    }

    fn reply_opened(
        &self,
        caller: Caller,
        stream: OpenStream,
        attributes: Attributes,
        flags: i32,
        reply: OpenReply,
    ) {
        let is_like_pipe =
            matches!(&stream, OpenStream::Writing(it) if it.seeking() == Seeking::Refused);
        let kind = HandleKind::Stream(stream);
        let mut handle = Handle::new(attributes.ino, flags, self.core.cluster.session(), kind);
        handle.opener = caller.pid;
        let Some(handle) = self.core.handles.open(handle) else {
            return reply.error(Errno::ESTALE);
        };
        if reply.is_create() {
            self.core.cache.inodes.count_lookup(attributes.ino);
        }
        // Bypass the page cache: it could hold another snapshot, and pages waiting for a slow store
        // would block the invalidator.
        let fopen = match is_like_pipe {
            true => FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_NONSEEKABLE,
            false => FopenFlags::FOPEN_DIRECT_IO,
        };
        let attr = self.core.view.attr(&attributes);
        reply.opened(FileHandle(handle.fh), fopen, &attr, Duration::ZERO);
    }

    /// Handles READ from a backup source. Replies EINTR if `thread` is killed while the store is
    /// busy.
    pub(crate) fn read_source(
        self: &Arc<Self>,
        thread: u32,
        source: &dyn StreamSource,
        (offset, size): (u64, u32),
        reply: ReplyData,
    ) {
        let read = move |_: &Arc<Streams>, read: Result<io::Result<Vec<u8>>, _>| match read {
            Ok(Ok(bytes)) => reply.data(&bytes),
            Ok(Err(error)) => reply.error(errno::of_error(&error)),
            Err(_) => reply.error(Errno::EINTR),
        };
        let pending = self.core.register_reply(self, thread, read);
        source.read(offset, size, Box::new(move |read| drop(pending.complete(Ok(read)))));
    }
}

/// Aborts a stream whose file another user has replaced. Its snapshot would belong to the new file,
/// whose owner could read it.
fn abort_if_displaced(core: &MountCore, writer: &Writer) {
    let Some(ino) = writer.file() else { return };
    let node = writer.node();
    let tree = core.cluster.tree();
    let directory = tree.lookup(Ino::BACKUP_NODE, node.as_bytes());
    let current = directory.and_then(|it| tree.lookup(it, b"backup")).ok();
    let current = current.and_then(|it| tree.attributes(it)).filter(|it| it.kind == Kind::Stream);
    let own = tree.attributes(ino);
    drop(tree);

    let Some(current) = current.filter(|it| it.uid != 0) else { return };
    if own.is_none_or(|own| own.uid != current.uid) {
        writer.abort("another user has replaced its `backup`", libc::EIO);
    }
}

/// Opens the node's newest snapshot. Returns `None` if there is none.
fn open_newest(store: &dyn StreamStore, name: &str) -> io::Result<Option<Arc<dyn StreamSource>>> {
    match store.open(name) {
        Ok(source) => Ok(Some(Arc::from(source))),
        Err(error) if error.raw_os_error() == Some(libc::ENODATA) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Logs an unsupported way of writing a stream, with an alternative, and returns the errno for it.
fn reject_unsupported(host: &str, operation: &str, instead: &str) -> Errno {
    log::warn!("backup of {host}: a stream does not support {operation}; {instead}");
    Errno::EOPNOTSUPP
}

/// Runs `work` on a new thread. If none can be started, the reply owned by `work` is dropped, which
/// answers EIO.
pub(super) fn spawn_worker(name: &str, work: impl FnOnce() + Send + 'static) {
    if let Err(error) = threads::spawn_child(name, work) {
        log::error!("cannot serve a backup stream: {error}");
    }
}
