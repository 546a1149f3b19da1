//! The state of one open file, which FUSE requests refer to by its handle number.

use super::Truncation;
use super::full_read::FullRead;
use super::grant::Grant;
use super::strategy_save::StrategySave;
use crate::backup_api::snapshots::Snapshot;
use crate::backup_api::streams::StreamSource;
use crate::mount::backup::spool::open::OpenSpooled;
use crate::mount::backup::spool::spill::SpillRight;
use crate::mount::backup::stream::OpenStream;
use crate::mount::commands::Opener;
use crate::mount::control::Text;
use crate::tree::{Ino, Name, SessionId};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The takeover of an ephemeral entry that is due at the first write through a handle.
#[derive(Clone, Copy, Debug, Default, Encode, Decode)]
pub struct Takeover {
    /// The process on whose behalf the file was opened, or `None` to use the writing process. They
    /// differ in `date >> entry`, where the script opens the file and `date` writes.
    pub process: Option<u32>,
}

/// The mask of the open flags that determine how a file is read and written.
pub const ACCESS: i32 = libc::O_ACCMODE | libc::O_APPEND;

/// One open file description of this host.
pub struct Handle {
    pub fh: u64,
    pub ino: Ino,
    /// The flags given to `open`. `O_APPEND` may have changed since, so the kernel sends the flags
    /// with each write.
    pub flags: i32,
    /// The session in which the file was opened. Its locks belong to that session.
    pub session: Option<SessionId>,
    pub kind: HandleKind,
    /// The name that a `sequential` directory assigned, for `user.keepfs.created`.
    pub created: Mutex<Option<Name>>,
    /// The id of the thread that opened the file; 0 if unknown.
    pub opener: u32,
    /// The command that opened the file for writing, if it is known.
    pub(in crate::mount) command: Option<Opener>,
    /// Set if the file is a backup strategy, whose writes are validated first.
    pub strategy: Option<Box<StrategySave>>,
    /// Whether reads and writes bypass the page cache.
    pub direct: bool,
    /// The last read, if it returned the whole file.
    pub last_full_read: Mutex<Option<FullRead>>,
    /// Whether a single change has covered all of that data since.
    pub(in crate::mount) is_rewritten: AtomicBool,
    /// Set until the first write has transferred an ephemeral entry to the writer.
    pub takeover: Mutex<Option<Takeover>>,
    /// The handle whose draft this one reads, because the same script has opened both.
    pub(in crate::mount) reads_draft_of: Option<u64>,
    /// Set if it was opened beside a draft that its user may not be allowed to read.
    pub(in crate::mount) grant: Option<Grant>,
    /// The version of an atomic file whose size the kernel had at the open, if that is certain.
    pub(in crate::mount) settled_generation: Option<u64>,
    /// Set by its first write, lock or publication. `ftruncate` then starts no draft.
    pub(in crate::mount) writes_in_place: AtomicBool,
    /// The end of its last write, by which `/proc` tells it from other writers.
    pub(in crate::mount) position: AtomicU64,
    /// How many unused descriptors of the file its opener had before. They look like its copies.
    pub(in crate::mount) lookalikes: usize,
    pub(super) closing: Mutex<Closing>,
    /// The snapshot that a rename onto `backup` has made of the open file.
    pub(in crate::mount) stored_as: OnceLock<Snapshot>,
    /// Whether its opener may let the file outgrow the tree.
    pub(in crate::mount) spill_right: SpillRight,
    /// Whether any request has used the handle since it was opened.
    pub(super) used: AtomicBool,
    /// Whether the `O_TRUNC` of this handle was deferred. Cleared when another handle defers one
    /// after this one was applied.
    pub(super) truncates: AtomicBool,
    /// The session of the lock held through this handle; 0 if none is held.
    pub(super) lock_session: AtomicU64,
    /// The session of its deferred truncation until that is applied; 0 if none is pending.
    pub(super) truncation_session: AtomicU64,
    /// Set by the first attempt to apply that truncation with a write.
    pub(super) first_write: OnceLock<FirstWrite>,
}

/// How far the closing of an open file has come. It only advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(in crate::mount) enum Closing {
    #[default]
    Open,
    /// One of its descriptors has been closed.
    Flushed,
    /// A close was judged to be the last. That can be wrong, so RELEASE may never come.
    Finished,
    /// RELEASE has arrived.
    Released,
}

/// What is needed to recognize a repeated first write, and to run it.
#[derive(Clone, Encode, Decode)]
pub(super) struct FirstWrite {
    pub truncation: Truncation,
    pub length: usize,
    pub hash: u64,
}

/// An open file of a backup snapshot. Its content is immutable.
pub struct SnapshotFile {
    /// The content, or `None` if the file is empty.
    pub source: Option<Arc<dyn StreamSource>>,
    /// The size in bytes.
    pub size: u64,
    /// The holes as half-open byte ranges, in ascending order.
    pub holes: Vec<(u64, u64)>,
}

/// The kind of an open file, which determines how its reads and writes are served.
pub enum HandleKind {
    File,
    /// A ticket: a file in a `lock` directory, opened for writing.
    Ticket,
    /// A file of `.keepfs/`, with its text as rendered at `open`.
    Control(Text),
    /// A backup control file such as `/backup/node/NAME/run`, opened for writing. Holds NAME and
    /// the file name.
    BackupControl((String, &'static str)),
    /// `/backup/node/NAME/backup`.
    Stream(OpenStream),
    /// A file in a backup snapshot.
    Snapshot(SnapshotFile),
    /// A file in a `backup` directory, or a spilled one.
    Spooled(Arc<OpenSpooled>),
}

impl Handle {
    pub fn new(ino: Ino, flags: i32, session: Option<SessionId>, kind: HandleKind) -> Handle {
        Handle {
            fh: 0,
            ino,
            flags,
            session,
            kind,
            created: Mutex::default(),
            opener: 0,
            command: None,
            strategy: None,
            direct: false,
            last_full_read: Mutex::default(),
            is_rewritten: AtomicBool::new(false),
            takeover: Mutex::default(),
            reads_draft_of: None,
            grant: None,
            lookalikes: 0,
            settled_generation: None,
            writes_in_place: AtomicBool::new(false),
            position: AtomicU64::new(0),
            closing: Mutex::default(),
            stored_as: OnceLock::new(),
            spill_right: SpillRight::None,
            used: AtomicBool::new(false),
            truncates: AtomicBool::new(false),
            lock_session: AtomicU64::new(0),
            truncation_session: AtomicU64::new(0),
            first_write: OnceLock::new(),
        }
    }

    /// Returns the flags by which `/proc` can tell this open file from others.
    pub fn access(&self) -> i32 {
        self.flags & ACCESS
    }

    pub fn is_writable(&self) -> bool {
        self.flags & libc::O_ACCMODE != libc::O_RDONLY
    }

    pub(in crate::mount) fn has_reached(&self, stage: Closing) -> bool {
        *self.closing.lock() >= stage
    }

    pub(in crate::mount) fn advance_to(&self, stage: Closing) {
        let mut closing = self.closing.lock();
        *closing = stage.max(*closing);
    }

    pub(in crate::mount) fn holds_lock(&self) -> bool {
        self.lock_session.load(Ordering::Acquire) != 0
    }

    /// Returns whether the file can be mapped for writing through this handle.
    pub fn may_map(&self) -> bool {
        let is_file = matches!(self.kind, HandleKind::File | HandleKind::Ticket);
        is_file && self.flags & libc::O_ACCMODE == libc::O_RDWR
    }

    /// Returns whether the handle was opened with an `O_TRUNC` that was deferred.
    pub fn truncates(&self) -> bool {
        self.truncates.load(Ordering::Acquire)
    }

    /// Returns whether the handle's lock or deferred truncation belongs to a session other than
    /// `current`. Its writes would then be unprotected.
    pub fn is_lost(&self, current: Option<SessionId>) -> bool {
        is_other_session(&self.lock_session, current) || self.lost_truncation(current)
    }

    /// Returns whether the handle's deferred truncation belongs to a session other than `current`,
    /// and so will never be applied.
    pub fn lost_truncation(&self, current: Option<SessionId>) -> bool {
        is_other_session(&self.truncation_session, current)
    }
}

fn is_other_session(session: &AtomicU64, current: Option<SessionId>) -> bool {
    let session = session.load(Ordering::Acquire);
    session != 0 && current != Some(SessionId(session))
}
