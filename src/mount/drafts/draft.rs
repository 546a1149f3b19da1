//! One draft, and the edits that its writer makes.

use crate::cluster::health::paths::Paths;
use crate::cluster::issuer::Issuer;
use crate::mount::handles::{Handle, Truncation};
use crate::procfs::producers::Producers;
use crate::procfs::{self, processes};
use crate::tree::{
    Attributes, Content, Data, FuturePlace, Ino, NewContents, Publish, Purpose, Reserve, SET_ID,
    SessionId, SetAttributes, Tree, Zxid,
};
use crate::util::clock::wall_clock;
use bincode::{Decode, Encode};
use fuser::Errno;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

/// For this long, writes rely on the cluster's last answer. A later one asks again, and so meets a
/// new fence or the loss of the quorum.
const TRUSTED_FOR: Duration = Duration::from_millis(100);

pub(in crate::mount) type OnPublished = Box<dyn FnOnce(Result<(), Errno>) + Send>;

pub(in crate::mount) struct Draft {
    pub handle: Arc<Handle>,
    pub progress: Mutex<Progress>,
    /// Set from the start of the publication to its end. Lock it before `progress`.
    pub waiters: Mutex<Option<Vec<OnPublished>>>,
    /// The command that the history names.
    pub issuer: Mutex<Option<Issuer>>,
    /// The number of FLUSH requests so far.
    pub closes: AtomicU64,
    /// Whether its script has opened the file again to read it.
    pub is_read_back: AtomicBool,
    /// Whether it is the standard error of a writer, and not its standard output.
    pub(super) is_error_output: AtomicBool,
    /// Whether the opener is known to have the descriptor still, which saves a search.
    pub(super) opener_holds: AtomicBool,
    /// The exit code by which a shell would report the last background job that was killed.
    pub(super) killed_job_code: Mutex<Option<u8>>,
    pub(super) producers: Mutex<Producers>,
    /// The draft that its script has begun by truncating the file again.
    pub(super) successor: Mutex<Option<Arc<Draft>>>,
    /// The holds of the drafts that have been retired for this one.
    pub retired_holds: Mutex<Vec<Purpose>>,
    pub(super) allowance: Mutex<Option<Allowance>>,
}

/// What a draft may grow to without asking the cluster.
#[derive(Clone, Copy)]
pub(super) struct Allowance {
    size: u64,
    stored: u64,
    since: Instant,
}

/// The part of a draft that passes to the next daemon.
#[derive(Clone, Encode, Decode)]
pub(in crate::mount) struct Progress {
    pub fh: u64,
    pub hold: Purpose,
    /// Whether the tree is known to have the hold.
    pub is_held: bool,
    pub session: Option<SessionId>,
    /// The user who opened the file.
    pub uid: u32,
    /// Set if the file is new.
    pub place: Option<FuturePlace>,
    /// The process that a new ephemeral entry is to end with.
    pub bound_to: Option<u32>,

    pub content: Content,
    pub is_written: bool,
    /// What is published if nothing is written.
    pub truncation: Truncation,
    /// The attributes that the writer has set, and the file's owner before.
    set: SetAttributes,
    owner: u32,
    /// The tree's zxid at the last change, which tells the locks that it was made under.
    pub changed_at: Zxid,

    pub opener: u32,
    /// The opener, the writers, and the processes between them.
    pub(super) involved: BTreeSet<u32>,
    /// The newest process at the start. No older one has inherited the descriptor.
    pub(super) last_pid: u32,
    /// The wall clock at the start.
    pub(super) began: u64,
    /// Whether a command was killed that had the descriptor, and had yet to write.
    pub(super) has_killed_heir: bool,
    /// Whether any descriptor was closed. If none was, the `open` itself has failed.
    pub was_closed: bool,
    pub is_released: bool,
    pub outcome: Option<Result<(), i32>>,
}

pub(in crate::mount) enum Edit {
    /// Without an offset, it appends.
    Write {
        offset: Option<u64>,
        data: Vec<u8>,
        clear_set_id: bool,
    },
    Resize(u64),
    Allocate {
        zeroed: Range<u64>,
        least_size: u64,
    },
}

impl Progress {
    pub fn new(handle: &Handle, file: &Attributes, hold: Purpose, uid: u32, at: Zxid) -> Progress {
        let opener = processes::process_of(handle.opener).unwrap_or(handle.opener);
        Progress {
            fh: handle.fh,
            hold,
            is_held: false,
            session: handle.session,
            uid,
            place: None,
            bound_to: None,
            content: Content::empty(),
            is_written: false,
            truncation: Truncation::of(file, false, handle.session),
            set: SetAttributes::default(),
            owner: file.uid,
            changed_at: at,
            opener,
            involved: BTreeSet::from([opener]),
            last_pid: procfs::last_pid(),
            began: wall_clock(),
            has_killed_heir: false,
            was_closed: false,
            is_released: false,
            outcome: None,
        }
    }

    /// Returns the request for the room that the draft needs after an edit.
    pub fn need(&self, ino: Ino, edit: &Edit) -> Reserve {
        let before = self.content.size();
        let (size, growth) = match *edit {
            Edit::Write { offset, ref data, .. } => {
                let offset = offset.unwrap_or(before);
                let length = data.len() as u64;
                (before.max(offset + length), self.content.growth(offset, length))
            }
            Edit::Resize(size) => (size, 0),
            Edit::Allocate { least_size, .. } => (before.max(least_size), 0),
        };

        let stored = Content::min_stored(size).max(self.content.stored() + growth);
        Reserve { ino, purpose: self.hold, size, stored }
    }

    pub fn apply(&mut self, edit: &Edit) {
        match edit {
            Edit::Write { offset, data, clear_set_id } => {
                self.content.write(offset.unwrap_or(self.content.size()), data);
                if *clear_set_id {
                    self.truncation.clear_set_id = true;
                    self.set.mode = self.set.mode.map(|mode| mode & !SET_ID);
                }
            }
            Edit::Resize(size) => self.content.resize(*size),
            Edit::Allocate { zeroed, least_size } => {
                if !zeroed.is_empty() {
                    self.content.punch(zeroed.clone());
                }
                self.content.resize(self.content.size().max(*least_size));
            }
        }

        self.is_written = true;
        self.set.mtime = None;
    }

    /// Notes attributes that the file is to get with its contents.
    fn set_attributes(&mut self, later: &SetAttributes) {
        let earlier = &self.set;
        let lost = if later.uid.or(later.gid).is_some() { SET_ID } else { 0 };

        self.set = SetAttributes {
            mode: later.mode.or(earlier.mode.map(|mode| mode & !lost)),
            uid: later.uid.or(earlier.uid),
            gid: later.gid.or(earlier.gid),
            size: None,
            atime: later.atime.or(earlier.atime),
            mtime: later.mtime.or(earlier.mtime),
            clear_set_id: true,
        };
    }

    /// Takes over what an earlier draft of the same script was to give the file.
    pub(super) fn inherit(&mut self, earlier: &Progress) {
        self.place.clone_from(&earlier.place);
        self.bound_to = earlier.bound_to;
        self.set = SetAttributes { mtime: None, ..earlier.set.clone() };
    }

    /// Returns the time since the file was opened.
    pub(super) fn age(&self) -> Duration {
        Duration::from_nanos(wall_clock().abs_diff(self.began))
    }

    /// Returns whether it is nothing but the `O_TRUNC` of a file that exists.
    pub fn only_truncates(&self) -> bool {
        !self.is_held
            && self.place.is_none()
            && self.outcome.is_none()
            && self.set == SetAttributes::default()
    }

    /// Returns the file as its writer sees it.
    pub fn overlay(&self, file: Attributes) -> Attributes {
        Attributes {
            size: self.content.size(),
            stored: self.content.stored(),
            mode: self.set.mode.unwrap_or(file.mode),
            uid: self.set.uid.unwrap_or(file.uid),
            gid: self.set.gid.unwrap_or(file.gid),
            atime: self.set.atime.map_or(file.atime, |time| time.resolve(wall_clock())),
            mtime: self.set.mtime.map_or(file.mtime, |time| time.resolve(wall_clock())),
            ..file
        }
    }

    pub fn to_publish(&self, ino: Ino) -> Publish {
        let Truncation { version, size, clear_set_id, .. } = self.truncation;
        let contents = match self.place {
            _ if self.is_written => NewContents::Whole(Data::of(&self.content)),
            Some(_) => NewContents::Unchanged,
            None => NewContents::Truncated { version, size },
        };

        Publish {
            hold: self.is_held.then_some(self.hold),
            contents,
            clear_set_id,
            set: self.set.clone(),
            owner: self.owner,
            ..Publish::name_of(ino)
        }
    }
}

impl Draft {
    pub fn new(handle: Arc<Handle>, progress: Progress) -> Draft {
        Draft {
            issuer: Mutex::new(handle.command.as_ref().map(|it| it.issuer.clone())),
            handle,
            opener_holds: AtomicBool::new(!progress.was_closed),
            progress: Mutex::new(progress),
            waiters: Mutex::default(),
            closes: AtomicU64::new(0),
            is_read_back: false.into(),
            is_error_output: false.into(),
            killed_job_code: Mutex::default(),
            producers: Mutex::default(),
            successor: Mutex::default(),
            retired_holds: Mutex::default(),
            allowance: Mutex::default(),
        }
    }

    pub fn is_being_published(&self) -> bool {
        self.waiters.lock().is_some()
    }

    pub fn overlay(&self, file: Attributes) -> Attributes {
        self.progress.lock().overlay(file)
    }

    /// Notes attributes for the new version. Returns `false` if it is too late for that.
    pub fn set_attributes(&self, set: &SetAttributes) -> bool {
        let waiters = self.waiters.lock();
        let mut progress = self.progress.lock();
        if waiters.is_some() || progress.outcome == Some(Ok(())) {
            return false;
        }

        progress.set_attributes(set);
        true
    }

    pub fn failure(&self) -> Option<Errno> {
        self.progress.lock().outcome?.err().map(Errno::from_i32)
    }

    /// Drops the contents. Returns `false` if the draft has ended before.
    pub fn fail(&self, errno: Errno) -> bool {
        let mut progress = self.progress.lock();
        if progress.outcome.is_some() {
            return false;
        }

        progress.outcome = Some(Err(errno.code()));
        progress.content = Content::empty();
        *self.allowance.lock() = None;
        true
    }

    /// Notes that the tree has its hold, in `session`.
    pub fn note_held(&self, session: Option<SessionId>) {
        let mut progress = self.progress.lock();
        progress.session = session;
        progress.is_held = true;
    }

    /// Notes that the cluster has just granted `need` and `headroom` bytes more.
    pub fn allow(&self, need: &Reserve, headroom: u64) {
        let size = need.size + headroom;
        let stored = need.stored + headroom;
        *self.allowance.lock() = Some(Allowance { size, stored, since: Instant::now() });
    }

    pub fn allows(&self, need: &Reserve) -> bool {
        self.allowance.lock().is_some_and(|it| {
            need.size <= it.size && need.stored <= it.stored && it.since.elapsed() < TRUSTED_FOR
        })
    }

    /// Returns the memory that it may take.
    pub fn allowed_bytes(&self) -> u64 {
        self.allowance.lock().map_or(0, |it| it.stored)
    }

    pub fn content(&self) -> Content {
        self.progress.lock().content.clone()
    }

    pub(in crate::mount) fn paths(&self, tree: &Tree) -> Paths {
        Paths::of(tree, self.handle.ino, self.progress.lock().place.as_ref())
    }
}
