//! Drafts: the contents that writers in atomic directories have not finished yet.
//!
//! A draft belongs to one handle, and lives in this daemon's memory. The tree has only a hold for
//! it, which reserves its space (`tree/writers`). The requests are handled in `ops/atomic`.

pub(super) mod deferred_unlinks;
mod draft;
mod last_close;
pub(super) mod versions;

pub(super) use draft::{Draft, Edit, OnPublished, Progress};

use crate::cluster::health::Health;
use crate::cluster::health::paths::{Paths, full_path};
use crate::cluster::health::unsaved_files::UnsavedFile;
use crate::mount::MountCore;
use crate::mount::handles::Handle;
use crate::procfs::processes::{process_of, with_ancestors};
use crate::tree::{Ino, Purpose, SessionId, Tree};
use crate::util::clock::wall_clock;
use crate::util::escape;
use fuser::Errno;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The status names this many unsaved files, each for this long.
const UNSAVED_MAX: usize = 16;
const UNSAVED_SHOWN_FOR: Duration = Duration::from_secs(3600);
/// SQLite shares these files among processes while it writes them.
const SQLITE_SUFFIXES: [&[u8]; 3] = [b"-journal", b"-wal", b"-shm"];

pub(super) struct Drafts {
    /// By inode and handle.
    open: Mutex<BTreeMap<(Ino, u64), Arc<Draft>>>,
    /// The numbers of holds start at the daemon's start time, so a resumed session repeats none.
    first_number: u64,
    numbers_used: AtomicU64,
    unsaved: Mutex<VecDeque<Unsaved>>,
    /// Set once the mount cannot wait for a quorum any more.
    pub is_stopping: AtomicBool,
}

struct Unsaved {
    file: UnsavedFile,
    full_path: String,
    at: Instant,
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

    /// Returns the draft that a request concerns: that of its handle, or the newest of its process.
    pub fn seen_by(&self, thread: u32, ino: Ino, fh: Option<u64>) -> Option<Arc<Draft>> {
        if let Some(fh) = fh {
            return self.get(ino, fh);
        }

        self.of_file(ino).into_iter().rfind(|draft| {
            draft.failure().is_none() && process_of(thread).is_some_and(|it| draft.involves(it))
        })
    }

    /// Returns the newest draft of the thread's process, or of one that has started it.
    pub fn of_lineage(&self, thread: u32, ino: Ino) -> Option<Arc<Draft>> {
        self.of_file(ino).into_iter().rfind(|draft| {
            let mut lineage = process_of(thread).into_iter().flat_map(with_ancestors);
            draft.failure().is_none() && lineage.any(|it| draft.involves(it))
        })
    }

    pub fn report(&self, health: &mut Health) {
        let mut unsaved = self.unsaved.lock();
        unsaved.retain(|it| it.at.elapsed() < UNSAVED_SHOWN_FOR);
        health.unsaved_files.extend(unsaved.iter().map(|it| it.file.clone()));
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
            let hold = draft.progress.lock().hold;
            self.report_close(handle.ino, hold);
        }
    }

    /// Continues the drafts of a predecessor, whose handles are restored.
    pub(super) fn restore_drafts(&self, saved: Vec<Progress>) {
        for progress in saved {
            if let Some(handle) = self.handles.get(progress.fh) {
                self.drafts.insert(Draft::new(handle, progress));
            }
        }
    }

    /// Gives up a draft whose writer can know of that. Its further requests fail.
    pub(super) fn discard(&self, draft: &Draft, errno: Errno, why: &str) {
        if draft.fail(errno) {
            let path = draft.paths(&self.cluster.tree()).full;
            log::info!("{} stays as it was: {why}", escape::line(path));
        }
    }

    /// Like [`MountCore::discard`], if only `close` can report it, which a shell ignores.
    pub(super) fn lose(&self, draft: &Draft, errno: Errno, why: &str) {
        // A finished file would have been removed with its directory too.
        let directory = draft.progress.lock().place.as_ref().map(|place| place.parent);
        if directory.is_some_and(|it| self.cluster.tree().path(it).is_none()) {
            return self.discard(draft, errno, why);
        }

        if draft.fail(errno) {
            let paths = draft.paths(&self.cluster.tree());
            self.report_unsaved(paths, why);
        }
    }

    /// Names a file in the log and in the status.
    pub(super) fn report_unsaved(&self, Paths { full: full_path, public }: Paths, why: &str) {
        let file = UnsavedFile { path: public, why: why.into() };
        log::warn!("{}", escape::line(UnsavedFile { path: full_path.clone(), ..file.clone() }));

        let mut unsaved = self.drafts.unsaved.lock();
        unsaved.retain(|it| it.full_path != full_path);
        unsaved.push_front(Unsaved { file, full_path, at: Instant::now() });
        unsaved.truncate(UNSAVED_MAX);
    }

    /// Ends the warning about a file that has now been saved.
    pub(super) fn note_saved(&self, ino: Ino) {
        if !self.drafts.unsaved.lock().is_empty() {
            let path = full_path(&self.cluster.tree(), ino);
            self.drafts.unsaved.lock().retain(|it| it.full_path != path);
        }
    }

    pub(super) fn lose_drafts_of(&self, session: SessionId) {
        for draft in self.drafts.all() {
            let progress = draft.progress.lock();
            let is_lost = progress.is_written && progress.session == Some(session);
            drop(progress);

            if is_lost && !draft.is_being_published() {
                self.lose(&draft, Errno::EIO, "this host has lost its session");
            }
        }
    }
}
