//! Drafts: the contents that writers in atomic directories have not finished yet.
//!
//! A draft belongs to one handle, and lives in this daemon's memory. The tree has only a hold for
//! it, which reserves its space (`tree/writers`). The requests are handled in `ops/atomic`.

pub(super) mod deferred_unlinks;
mod draft;
mod last_close;
mod reports;
pub(super) mod rules;
pub(super) mod saved;
pub(super) mod scratch;
mod script;
pub(super) mod versions;

pub(super) use draft::{Draft, Edit, OnPublished, Progress};

use crate::mount::MountCore;
use crate::mount::handles::Handle;
use crate::procfs::processes::{process_of, with_ancestors};
use crate::tree::{Ino, Purpose, Tree};
use crate::util::clock::wall_clock;
use fuser::Errno;
use parking_lot::Mutex;
use reports::Unsaved;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// SQLite shares these files among processes while it writes them.
const SQLITE_SUFFIXES: [&[u8]; 3] = [b"-journal", b"-wal", b"-shm"];

pub(super) struct Drafts {
    /// By inode and handle. A draft leaves before it ends in success, because a request that finds
    /// it so ended is dispatched again.
    open: Mutex<BTreeMap<(Ino, u64), Arc<Draft>>>,
    /// The numbers of holds start at the daemon's start time, so a resumed session repeats none.
    first_number: u64,
    numbers_used: AtomicU64,
    unsaved: Mutex<VecDeque<Unsaved>>,
    /// Set once the mount cannot wait for a quorum any more.
    pub is_stopping: AtomicBool,
}

impl Drafts {
    pub fn new() -> Drafts {
        Drafts {
            open: Mutex::default(),
            first_number: wall_clock(),
            numbers_used: AtomicU64::new(0),
            unsaved: Mutex::default(),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub fn next_hold(&self) -> Purpose {
        Purpose::Draft(self.first_number + self.numbers_used.fetch_add(1, Ordering::Relaxed))
    }

    pub fn is_of_predecessor(&self, hold: Purpose) -> bool {
        matches!(hold, Purpose::Draft(number) if number < self.first_number)
    }

    pub fn insert(&self, draft: Draft) {
        self.open.lock().insert((draft.handle.ino, draft.handle.fh), Arc::new(draft));
    }

    /// Inserts the draft of a truncation, which takes the place of its script's earlier ones and
    /// of those that they have replaced. So successors form no chain.
    pub fn insert_truncating(&self, draft: Draft) {
        let draft = Arc::new(draft);
        for earlier in self.of_file(draft.handle.ino) {
            let truncates = |it: &Draft| it.is_truncated_by(&draft);
            if truncates(&earlier) || earlier.successor().is_some_and(|it| truncates(&it)) {
                draft.progress.lock().inherit(&earlier.progress.lock());
                *earlier.successor.lock() = Some(Arc::clone(&draft));
            }
        }

        self.open.lock().insert((draft.handle.ino, draft.handle.fh), draft);
    }

    /// Returns the draft that a handle reads and writes: its own, or the successor of that.
    pub fn through(&self, ino: Ino, fh: u64) -> Option<Arc<Draft>> {
        self.get(ino, fh).map(Draft::or_successor)
    }

    /// Like [`Drafts::through`], also for a handle with which a script reads its own file.
    pub fn read_through(&self, handle: &Handle) -> Option<Arc<Draft>> {
        let read_back = || self.through(handle.ino, handle.reads_draft_of?);
        self.through(handle.ino, handle.fh).or_else(read_back)
    }

    /// Returns the drafts of a file that the thread's script has begun, oldest first.
    pub fn of_script(&self, thread: u32, ino: Ino) -> Vec<Arc<Draft>> {
        let mut drafts = self.of_file(ino);
        drafts.retain(|draft| process_of(thread).is_some_and(|it| draft.is_of_script(it)));
        drafts
    }

    /// Returns the newest of those drafts that has not failed.
    pub fn newest_of_script(&self, thread: u32, ino: Ino) -> Option<Arc<Draft>> {
        let newest = self.of_script(thread, ino).into_iter().rfind(|it| it.failure().is_none());
        newest.map(Draft::or_successor)
    }

    pub fn remove(&self, ino: Ino, fh: u64) -> Option<Arc<Draft>> {
        self.open.lock().remove(&(ino, fh))
    }

    pub fn get(&self, ino: Ino, fh: u64) -> Option<Arc<Draft>> {
        self.open.lock().get(&(ino, fh)).cloned()
    }

    /// Returns the drafts of a file, oldest first.
    pub fn of_file(&self, ino: Ino) -> Vec<Arc<Draft>> {
        self.open.lock().range((ino, 0)..=(ino, u64::MAX)).map(|it| Arc::clone(it.1)).collect()
    }

    pub fn all(&self) -> Vec<Arc<Draft>> {
        self.open.lock().values().cloned().collect()
    }

    /// Returns the draft that a request concerns: that of its handle, or the newest of its script.
    pub fn seen_by(&self, thread: u32, ino: Ino, fh: Option<u64>) -> Option<Arc<Draft>> {
        if let Some(fh) = fh {
            return self.through(ino, fh);
        }

        self.named_by(thread, ino).map(Draft::or_successor)
    }

    /// Returns the newest draft that a thread finds under the file's name. It may have a successor.
    pub fn named_by(&self, thread: u32, ino: Ino) -> Option<Arc<Draft>> {
        self.of_file(ino).into_iter().rfind(|draft| {
            draft.failure().is_none() && process_of(thread).is_some_and(|it| draft.is_of_script(it))
        })
    }

    /// Returns the newest draft of the thread's process, or of one that has started it.
    pub fn of_lineage(&self, thread: u32, ino: Ino) -> Option<Arc<Draft>> {
        self.of_file(ino).into_iter().rfind(|draft| {
            let mut lineage = process_of(thread).into_iter().flat_map(with_ancestors);
            draft.failure().is_none() && lineage.any(|it| draft.involves(it))
        })
    }
}

/// Returns whether a file of this name changes only as a whole.
pub(super) fn is_atomic_name(tree: &Tree, parent: Ino, name: &[u8]) -> bool {
    let mut databases = SQLITE_SUFFIXES.iter().filter_map(|suffix| name.strip_suffix(*suffix));

    tree.is_atomic(parent)
        && tree.slots(parent).is_none()
        && !databases.any(|it| tree.lookup(parent, it).is_ok())
}

impl MountCore {
    /// Returns whether the file changes only as a whole.
    pub(super) fn is_atomic_file(&self, ino: Ino) -> bool {
        let tree = self.cluster.tree();
        if let Some(place) = tree.future_place(ino) {
            return tree.reserved_for(place.parent, &place.name).is_some();
        }

        tree.is_atomic(ino)
            && tree.content(ino).is_some()
            && tree.places(ino).any(|(parent, name)| is_atomic_name(&tree, parent, name))
    }

    /// Forgets the draft of a handle, and ends its hold.
    pub(super) fn drop_draft(&self, handle: &Handle) {
        if let Some(draft) = self.drafts.remove(handle.ino, handle.fh) {
            // Otherwise it could stay the successor of another one.
            if !draft.is_being_published() {
                draft.fail(Errno::EIO);
            }

            let hold = draft.progress.lock().hold;
            self.report_close(handle.ino, hold);

            if !draft.is_being_published() && self.drafts.of_file(handle.ino).is_empty() {
                self.handles.note_drafts_ended(handle.ino);
            }
        }
    }

    /// Continues the drafts of a predecessor, whose handles are restored.
    pub(super) fn restore_drafts(&self, saved: Vec<Progress>) {
        for progress in saved.into_iter().filter(|it| it.outcome != Some(Ok(()))) {
            if let Some(handle) = self.handles.get(progress.fh) {
                if progress.place.is_none() && progress.outcome.is_none() {
                    self.handles.note_draft(handle.ino, progress.truncation);
                }
                self.drafts.insert(Draft::new(handle, progress));
            }
        }
    }

    /// Ends a draft without publishing it, because its script has truncated the file again. Its
    /// descriptor then writes in place.
    pub(super) fn retire(&self, draft: &Draft) {
        draft.handle.writes_in_place.store(true, Ordering::Relaxed);
        self.drafts.remove(draft.handle.ino, draft.handle.fh);

        let mut progress = draft.progress.lock();
        progress.outcome.get_or_insert(Ok(()));
        let hold = progress.hold;
        drop(progress);

        let mut holds = std::mem::take(&mut *draft.retired_holds.lock());
        holds.push(hold);
        if let Some(successor) = draft.successor.lock().as_ref() {
            holds.retain(|it| self.has_hold(draft.handle.ino, *it));
            successor.retired_holds.lock().extend(holds);
        }

        self.report_close(draft.handle.ino, hold);
    }

    /// Retires the drafts whose place `draft` has taken, because the file is now written in place.
    pub(super) fn retire_predecessors(&self, draft: &Arc<Draft>) {
        for earlier in self.drafts.of_file(draft.handle.ino) {
            if earlier.successor.lock().as_ref().is_some_and(|it| Arc::ptr_eq(it, draft)) {
                self.retire(&earlier);
            }
        }
    }
}
