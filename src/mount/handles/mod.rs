//! The open-file table of a mount.
//!
//! It maps FUSE handle numbers to [`Handle`]s. For each open inode it also tracks:
//!
//! * a deferred `O_TRUNC`, which the next write or the last close applies;
//! * the locks held through its handles, so that writes are fenced once such a lock is lost;
//! * whether the inode is an orphan: unlinked, but kept in the tree until this session releases it.

pub(super) mod emptying;
mod first_write;
pub(super) mod full_read;
pub(super) mod grant;
mod handle;
mod held_locks;
mod notes;
pub(crate) mod orphans;
pub(crate) mod reply;
pub(crate) mod saved;
pub(crate) mod strategy_save;

use crate::mount::holdings::Holdings;
use crate::mount::journal::Journal;
use crate::tree::{Ino, Name, SessionId};
use bincode::{Decode, Encode};
use foldhash::{HashMap, HashSet};
use held_locks::HeldLock;
use notes::Note;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub(super) use handle::Closing;
pub use handle::{ACCESS, Handle, HandleKind, SnapshotFile, Takeover};

/// The open-file table.
#[derive(Default)]
pub struct Handles {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The handle number that was issued last.
    last_fh: u64,
    handles: HashMap<u64, Arc<Handle>>,
    open: HashMap<Ino, OpenInode>,
    /// The orphans that this session has released. They may be freed at any moment, so they cannot
    /// be opened.
    released: HashSet<Ino>,
    /// The handles that hold a lock, by the session of that lock.
    locked: BTreeMap<(SessionId, u64), held_locks::LockDetails>,
    /// Recent barriers by thread, newest first. See [`Handles::note_barrier`].
    barriers: VecDeque<(u32, Instant)>,
    /// The readers and the notes, while a persistent mount is served.
    journal: Option<Journal>,
    notes: HashMap<Note, u64>,
    /// By thread, the inode that it was opening for writing when the predecessor crashed.
    lost_opens: HashMap<u32, Ino>,
    holdings: Holdings,
    /// What waits for the removal of each handle.
    after_removal: HashMap<u64, Vec<Box<dyn FnOnce() + Send>>>,
    waiting_opens: emptying::WaitingOpens,
}

#[derive(Default)]
struct OpenInode {
    handles: usize,
    /// The number of handles that are open for writing.
    writers: usize,
    truncation: Option<Truncation>,
    emptying: emptying::Emptying,
    orphan: bool,
    /// The handles whose `open` may still send a SETATTR for `O_TRUNC`.
    fresh: Vec<FreshHandle>,
    /// The locks held through the inode's handles.
    locks: Vec<HeldLock>,
}

/// A handle that was just opened for writing, by a thread that has made no request on the inode
/// since.
struct FreshHandle {
    handle: Arc<Handle>,
    since: Instant,
}

/// A session that never exists. Whatever is assigned to it counts as lost.
const NEVER: SessionId = SessionId(u64::MAX);

/// The number of threads whose last barrier is remembered.
const BARRIERS_MAX: usize = 128;
/// The longest expected time from the reply to OPEN until the SETATTR of the same `open`. A later
/// truncation is applied at once.
const TRUNCATE_WINDOW: Duration = Duration::from_secs(1);

impl FreshHandle {
    fn is_fresh(&self) -> bool {
        self.since.elapsed() < TRUNCATE_WINDOW && !self.handle.used.load(Ordering::Relaxed)
    }
}

/// A deferred `O_TRUNC` that no write has applied yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Truncation {
    /// Whether set-id bits are cleared, because the caller is unprivileged.
    pub clear_set_id: bool,
    /// The session in which it was requested. If `None`, there was none and any session may apply
    /// it.
    pub session: Option<SessionId>,
    /// The file's version at `open`. Only the content of that version is removed, not newer writes.
    pub version: u64,
    /// The file's size at `open`, in bytes.
    pub size: u64,
}

impl Handles {
    /// Assigns a handle number and inserts the handle. Returns `None` if this session has already
    /// released the inode.
    pub fn open(&self, mut handle: Handle) -> Option<Arc<Handle>> {
        let mut table = self.table.lock();
        if table.released.contains(&handle.ino) {
            return None;
        }

        table.lost_opens.remove(&handle.opener);
        table.last_fh += 1;
        handle.fh = table.last_fh;
        Some(table.insert(handle))
    }

    /// Returns the handle and marks it as used.
    pub fn get(&self, fh: u64) -> Option<Arc<Handle>> {
        let handle = self.table.lock().handles.get(&fh).cloned()?;
        handle.used.store(true, Ordering::Relaxed);
        Some(handle)
    }

    /// Returns whether any handle satisfies `predicate`.
    pub fn any(&self, predicate: impl Fn(&Handle) -> bool) -> bool {
        self.table.lock().handles.values().any(|handle| predicate(handle))
    }

    /// Records that this thread or process has acquired a lock or called `fsync`.
    pub fn note_barrier(&self, pid: u32) {
        self.table.lock().note_barrier(pid);
    }

    /// Returns the threads and processes that have passed a barrier since `since`, among the last
    /// [`BARRIERS_MAX`].
    pub fn barriers_since(&self, since: Instant) -> Vec<u32> {
        let table = self.table.lock();
        table.barriers.iter().take_while(|(_, at)| *at >= since).map(|(pid, _)| *pid).collect()
    }

    /// Removes a handle. If it was the last handle of an orphan, returns the inode, which must be
    /// passed to [`Handles::try_release`] again.
    pub fn close(&self, fh: u64) -> Option<Ino> {
        let mut table = self.table.lock();
        let orphan = table.remove(fh);
        let waiting = table.after_removal.remove(&fh);
        drop(table);

        waiting.into_iter().flatten().for_each(|then| then());
        orphan
    }

    /// Runs `then` once the handle is removed, which may be at once.
    pub(crate) fn after_removal(&self, fh: u64, then: impl FnOnce() + Send + 'static) {
        let mut table = self.table.lock();
        if table.handles.contains_key(&fh) {
            return table.after_removal.entry(fh).or_default().push(Box::new(then));
        }

        drop(table);
        then();
    }

    /// Records that an OPEN (not a CREATE) made this handle, so a SETATTR for `O_TRUNC` may follow.
    pub fn mark_fresh(&self, handle: &Arc<Handle>) {
        let mut table = self.table.lock();
        let Some(open) = table.open.get_mut(&handle.ino) else { return };
        open.fresh.retain(FreshHandle::is_fresh);
        open.fresh.push(FreshHandle { handle: Arc::clone(handle), since: Instant::now() });

        table.set_note(Note::Opening { thread: handle.opener }, handle.ino.0);
    }

    /// Records that `thread` has requested the inode's attributes. This never happens within an
    /// `open`, so its handles are no longer fresh.
    pub fn note_getattr(&self, ino: Ino, thread: u32) {
        let mut table = self.table.lock();
        table.take_lost_open(ino, thread);

        if let Some(open) = table.open.get_mut(&ino) {
            open.fresh.retain(|fresh| fresh.handle.opener != thread);
            table.note_opened(ino, thread);
        }
    }

    /// Takes the fresh handle that `opener` has on the inode. It identifies a truncation as the
    /// `O_TRUNC` of that `open`.
    pub(crate) fn take_fresh(&self, ino: Ino, opener: u32) -> Option<Arc<Handle>> {
        let mut table = self.table.lock();
        let fresh = &mut table.open.get_mut(&ino)?.fresh;

        let index = fresh.iter().position(|it| it.handle.opener == opener && it.is_fresh())?;
        let handle = fresh.swap_remove(index).handle;

        table.remove_note(Note::Opening { thread: opener });
        Some(handle)
    }

    pub fn defer_truncation(&self, handle: &Handle, truncation: Truncation) {
        self.table.lock().defer_truncation(handle, truncation);
    }

    /// Takes the deferred truncation, which the caller must apply in `session` (`None`: the next
    /// session).
    ///
    /// A truncation requested in another session is discarded, and the handles that requested it
    /// are lost.
    pub fn take_truncation(&self, ino: Ino, session: Option<SessionId>) -> Option<Truncation> {
        let mut table = self.table.lock();
        let truncation = table.open.get_mut(&ino)?.truncation.take()?;
        table.note_taken(ino, truncation);

        if truncation.session.is_some() && truncation.session != session {
            // The session may resume, but a later write would lack the truncation.
            table.bind_truncators(ino, truncation.session, Some(NEVER));
            return None;
        }
        table.bind_truncators(ino, truncation.session, None);
        table.open.get_mut(&ino)?.emptying.taken = Some(truncation.version);
        Some(truncation)
    }

    /// Restores a truncation after the command that should have applied it failed.
    pub fn restore_truncation(&self, ino: Ino, truncation: Truncation) {
        let mut table = self.table.lock();
        if let Some(open) = table.open.get_mut(&ino) {
            open.truncation = Some(truncation);
            open.emptying.taken = None;
            table.bind_truncators(ino, None, truncation.session);
            table.note_deferred(ino, truncation);
        }
    }

    /// Records that `version` resulted from the write-back of a mapping. Such stores count as older
    /// than a deferred truncation.
    pub fn stored_before_truncation(&self, ino: Ino, version: u64) {
        let mut table = self.table.lock();
        let deferred = table.open.get_mut(&ino).and_then(|open| open.truncation.as_mut());
        if let Some(truncation) = deferred.filter(|it| it.version < version) {
            truncation.version += 1;
        }
    }

    pub fn has_deferred_truncation(&self, ino: Ino) -> bool {
        self.table.lock().open.get(&ino).is_some_and(|open| open.truncation.is_some())
    }

    /// Returns whether a truncation requested through this handle is still deferred.
    pub fn is_truncation_deferred_for(&self, handle: &Handle) -> bool {
        let table = self.table.lock();
        handle.truncates()
            && table.open.get(&handle.ino).is_some_and(|open| open.truncation.is_some())
    }

    /// Returns whether a truncation requested by this thread is still deferred.
    pub fn is_truncation_deferred_by(&self, ino: Ino, thread: u32) -> bool {
        self.has_deferred_truncation(ino) && thread != 0 && self.truncators(ino).contains(&thread)
    }

    /// Returns whether the kernel may cache the inode's attributes.
    ///
    /// It may not while a truncation is deferred, because the file is then empty only for the
    /// processes that truncated it, or until that fails. Nor may it while a handle is fresh,
    /// because a GETATTR is what distinguishes `truncate` from `O_TRUNC`.
    pub fn may_cache_attributes(&self, ino: Ino) -> bool {
        let table = self.table.lock();
        let Some(open) = table.open.get(&ino) else { return true };
        open.truncation.is_none()
            && open.emptying.shown.is_none()
            && !open.fresh.iter().any(FreshHandle::is_fresh)
    }

    pub(crate) fn is_open(&self, ino: Ino) -> bool {
        self.table.lock().open.get(&ino).is_some_and(|open| open.handles > 0)
    }

    /// Returns the handles that are open only for reading the inode.
    pub(in crate::mount) fn readers(&self, ino: Ino) -> Vec<Arc<Handle>> {
        let table = self.table.lock();
        if table.open.get(&ino).is_none_or(|open| open.handles == open.writers) {
            return Vec::new();
        }

        table.handles.values().filter(|it| it.ino == ino && !it.is_writable()).cloned().collect()
    }

    /// Returns whether the inode is open for writing on this mount.
    pub fn has_writers(&self, ino: Ino) -> bool {
        self.table.lock().open.get(&ino).is_some_and(|open| open.writers > 0)
    }

    /// Returns the number of the inode's read-only handles on this mount.
    pub fn reader_count(&self, ino: Ino) -> usize {
        self.table.lock().open.get(&ino).map_or(0, |open| open.handles - open.writers)
    }

    /// Returns the inode's other handles that have the same access mode as the writer `handle`.
    pub(crate) fn similar(&self, handle: &Handle) -> Vec<Arc<Handle>> {
        let table = self.table.lock();
        if table.open.get(&handle.ino).is_none_or(|open| open.writers <= 1) {
            return Vec::new();
        }

        let is_similar = |other: &&Arc<Handle>| {
            other.ino == handle.ino
                && other.fh != handle.fh
                && (other.flags ^ handle.flags) & libc::O_ACCMODE == 0
        };
        table.handles.values().filter(is_similar).cloned().collect()
    }

    /// Returns the threads that opened the inode with a deferred `O_TRUNC`.
    pub fn truncators(&self, ino: Ino) -> Vec<u32> {
        let table = self.table.lock();
        let truncating = |handle: &&Arc<Handle>| handle.ino == ino && handle.truncates();
        table.handles.values().filter(truncating).map(|handle| handle.opener).collect()
    }

    /// Releases an unlinked inode unless it is open. Returns `true` if this call released it, after
    /// which it cannot be opened.
    pub fn try_release(&self, ino: Ino) -> bool {
        let mut table = self.table.lock();
        match table.open.get_mut(&ino) {
            Some(open) => {
                open.orphan = true;
                false
            }
            None => table.released.insert(ino),
        }
    }

    /// Marks an unlinked inode as an orphan if it is open, and returns whether it is. It is then
    /// released after its last close.
    pub fn retain_if_open(&self, ino: Ino) -> bool {
        let mut table = self.table.lock();
        table.open.get_mut(&ino).map(|open| open.orphan = true).is_some()
    }

    /// Records that the tree has freed the inode. Its number is never reused.
    pub fn freed(&self, ino: Ino) {
        self.table.lock().released.remove(&ino);
    }

    /// Returns the name that a `sequential` directory assigned to this open file.
    pub fn created_name(&self, ino: Ino) -> Option<Name> {
        let table = self.table.lock();
        table.handles.values().filter(|it| it.ino == ino).find_map(|it| it.created.lock().clone())
    }
}

impl Table {
    fn insert(&mut self, handle: Handle) -> Arc<Handle> {
        let open = self.open.entry(handle.ino).or_default();
        open.handles += 1;
        open.writers += usize::from(handle.is_writable());

        let handle = Arc::new(handle);
        self.handles.insert(handle.fh, Arc::clone(&handle));
        self.note_inserted(&handle);
        if self.has_open_file_records(handle.ino) {
            self.record_open_file(&handle);
        }
        handle
    }

    fn remove(&mut self, fh: u64) -> Option<Ino> {
        self.holdings.close(fh);
        let handle = self.handles.remove(&fh)?;

        let ino = handle.ino;
        self.set_lock(ino, fh, None);

        let open = self.open.get_mut(&ino)?;
        open.writers -= usize::from(handle.is_writable());
        open.fresh.retain(|fresh| fresh.handle.fh != fh);
        open.handles -= 1;

        self.note_removed(&handle);
        if self.open[&ino].handles > 0 {
            return None;
        }

        self.open.remove(&ino)?.orphan.then_some(ino)
    }

    fn defer_truncation(&mut self, handle: &Handle, truncation: Truncation) {
        let Some(open) = self.open.get_mut(&handle.ino) else { return };
        let is_first = open.truncation.replace(truncation).is_none();
        if is_first {
            open.emptying = Default::default();
        }
        if is_first && open.writers > 1 {
            // Their truncations are already applied. Closing them must not apply this one.
            let earlier = self.handles.values().filter(|other| other.ino == handle.ino);
            earlier.for_each(|other| other.truncates.store(false, Ordering::Release));
        }

        let session = truncation.session.map_or(0, |session| session.0);
        handle.truncates.store(true, Ordering::Release);
        handle.truncation_session.store(session, Ordering::Release);
        self.note_deferred(handle.ino, truncation);
    }

    fn note_barrier(&mut self, pid: u32) {
        self.barriers.retain(|(other, _)| *other != pid);
        self.barriers.push_front((pid, Instant::now()));
        self.barriers.truncate(BARRIERS_MAX);
    }

    /// Moves the inode's truncating handles from session `from` to session `to`. `None` means that
    /// no truncation is pending.
    fn bind_truncators(&self, ino: Ino, from: Option<SessionId>, to: Option<SessionId>) {
        let [from, to] = [from, to].map(|session| session.map_or(0, |session| session.0));
        for handle in self.handles.values().filter(|it| it.ino == ino && it.truncates()) {
            let _ = handle.truncation_session.compare_exchange(
                from,
                to,
                Ordering::AcqRel,
                Ordering::Acquire,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(ino: u64, flags: i32) -> Handle {
        Handle::new(Ino(ino), flags, None, HandleKind::File)
    }

    fn defer(handles: &Handles, opener: u32, truncation: Truncation) -> bool {
        handles
            .take_fresh(Ino(20), opener)
            .map(|it| handles.defer_truncation(&it, truncation))
            .is_some()
    }

    #[test]
    fn a_truncation_is_deferred_for_a_fresh_handle_of_the_same_thread_and_taken_once() {
        let handles = Handles::default();
        let session = Some(SessionId(7));
        let truncation = Truncation { session, ..Truncation::default() };
        let mut writer = file(20, libc::O_WRONLY);
        (writer.opener, writer.direct) = (77, true);
        let writer = handles.open(writer).unwrap();
        assert!(!defer(&handles, 77, truncation), "a handle from CREATE is not fresh");
        handles.mark_fresh(&writer);
        assert!(!defer(&handles, 78, truncation));
        assert!(defer(&handles, 77, truncation));
        assert!(writer.truncates());
        assert_eq!(handles.truncators(Ino(20)), [77]);
        assert_eq!(handles.take_truncation(Ino(20), session), Some(truncation));
        assert_eq!(handles.take_truncation(Ino(20), session), None);
        assert!(!writer.is_lost(None), "the handle has no truncation pending in that session");
        handles.restore_truncation(Ino(20), truncation);
        assert!(handles.has_deferred_truncation(Ino(20)));
        handles.mark_fresh(&writer);
        handles.get(writer.fh);
        assert!(
            !defer(&handles, 77, truncation),
            "after the handle is used, it is a plain `truncate`"
        );
    }

    #[test]
    fn getattr_by_the_opener_ends_freshness() {
        let handles = Handles::default();
        let mut writer = file(20, libc::O_WRONLY);
        writer.opener = 77;
        let writer = handles.open(writer).unwrap();
        assert!(handles.may_cache_attributes(Ino(20)));
        handles.mark_fresh(&writer);
        handles.note_getattr(Ino(20), 78);
        assert!(!handles.may_cache_attributes(Ino(20)), "the kernel must not cache attributes yet");
        handles.note_getattr(Ino(20), 77);
        assert!(handles.may_cache_attributes(Ino(20)));
        assert!(!defer(&handles, 77, Truncation::default()));
    }

    #[test]
    fn a_truncation_is_not_applied_in_another_session() {
        let handles = Handles::default();
        let mut writer = file(20, libc::O_WRONLY);
        writer.opener = 77;
        let writer = handles.open(writer).unwrap();
        let truncation = Truncation { session: Some(SessionId(7)), ..Truncation::default() };
        handles.mark_fresh(&writer);
        assert!(defer(&handles, 77, truncation));
        assert!(!writer.is_lost(Some(SessionId(7))));
        assert_eq!(handles.take_truncation(Ino(20), Some(SessionId(9))), None);
        assert!(!handles.has_deferred_truncation(Ino(20)));
        assert!(writer.is_lost(Some(SessionId(9))));
        assert!(writer.is_lost(Some(SessionId(7))), "even if its own session resumes");
    }

    #[test]
    fn an_orphan_is_released_after_its_last_close_and_cannot_be_reopened() {
        let handles = Handles::default();
        let (a, b) = (handles.open(file(20, 0)).unwrap(), handles.open(file(20, 0)).unwrap());
        assert!(!handles.try_release(Ino(20)));
        assert_eq!(handles.close(a.fh), None);
        assert!(handles.open(file(20, 0)).is_some(), "an open orphan can be opened again");
        assert_eq!(handles.close(b.fh), None);
        assert_eq!(handles.close(3), Some(Ino(20)));
        assert!(handles.open(file(20, 0)).is_some(), "an OPEN may follow a recent lookup");
        assert!(!handles.try_release(Ino(20)));
        assert_eq!(handles.close(4), Some(Ino(20)));
        assert!(handles.try_release(Ino(20)));
        assert!(handles.open(file(20, 0)).is_none());
    }

    #[test]
    fn an_orphan_without_handles_is_released_at_once() {
        let handles = Handles::default();
        assert!(handles.try_release(Ino(20)));
        assert!(handles.open(file(20, 0)).is_none());
        handles.freed(Ino(20));
        assert!(handles.table.lock().released.is_empty());
    }
}
