//! The removals by which `install`, `tar` and a `mv` from another filesystem begin a replacement.
//!
//! In an atomic directory, the file is gone only for that process. Its new file takes the name when
//! it is whole. If the process does anything else instead, the removal takes place first. It is
//! dropped if somebody has saved the file since, or has begun to: that would have made a new file.

use crate::mount::{Caller, MountCore};
use crate::tree::{Command, Ino, Name, Tree};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A removal that nothing has followed for this long takes place.
const DEFERRED_FOR: Duration = Duration::from_secs(2);
const READS_KEPT: usize = 4096;

#[derive(Default)]
pub(in crate::mount) struct DeferredUnlinks {
    by_thread: Mutex<BTreeMap<u32, DeferredUnlink>>,
    /// The latest readers and their files. `mv` also removes its source, which it has read.
    reads: Mutex<VecDeque<(u32, Ino)>>,
}

pub(in crate::mount) struct DeferredUnlink {
    pub caller: Caller,
    pub parent: Ino,
    pub name: Name,
    pub ino: Ino,
    pub at: Instant,
    /// The file's version at that time.
    pub version: u64,
    /// Whether the file is known to have had a draft at that time.
    pub had_draft: bool,
    /// Whether an earlier daemon has deferred it.
    pub is_inherited: bool,
}

#[derive(Encode, Decode)]
pub(in crate::mount) struct SavedUnlinks {
    unlinks: Vec<SavedUnlink>,
    reads: VecDeque<(u32, Ino)>,
}

#[derive(Encode, Decode)]
struct SavedUnlink {
    uid: u32,
    gid: u32,
    thread: u32,
    parent: Ino,
    name: Name,
    ino: Ino,
    version: u64,
}

impl DeferredUnlinks {
    /// Takes the removals, which this daemon then no longer carries out.
    pub fn save(&self) -> SavedUnlinks {
        let DeferredUnlinks { by_thread, reads } = self;
        let save = |unlink| {
            #[rustfmt::skip]
            let DeferredUnlink {
                caller, parent, name, ino, version, at: _, had_draft: _, is_inherited: _,
            } = unlink;

            let Caller { uid, gid, pid: thread } = caller;
            SavedUnlink { uid, gid, thread, parent, name, ino, version }
        };

        let unlinks = std::mem::take(&mut *by_thread.lock()).into_values().map(save).collect();
        SavedUnlinks { unlinks, reads: reads.lock().clone() }
    }

    /// Their time begins again, because their threads had to wait for this daemon.
    pub fn restore(&self, SavedUnlinks { unlinks, reads }: SavedUnlinks) {
        for SavedUnlink { uid, gid, thread, parent, name, ino, version } in unlinks {
            let caller = Caller { uid, gid, pid: thread };
            let at = Instant::now();

            self.defer(DeferredUnlink {
                caller,
                parent,
                name,
                ino,
                at,
                version,
                had_draft: false,
                is_inherited: true,
            });
        }
        *self.reads.lock() = reads;
    }

    pub fn note_read(&self, thread: u32, ino: Ino) {
        let mut reads = self.reads.lock();
        reads.truncate(READS_KEPT - 1);
        reads.push_front((thread, ino));
    }

    pub fn has_read(&self, thread: u32, ino: Ino) -> bool {
        self.reads.lock().contains(&(thread, ino))
    }

    /// Returns `false` if the thread has another deferred removal, and so is not replacing files.
    pub fn defer(&self, unlink: DeferredUnlink) -> bool {
        let mut all = self.by_thread.lock();
        !all.contains_key(&unlink.caller.pid) && all.insert(unlink.caller.pid, unlink).is_none()
    }

    /// Returns the threads for which the name is gone.
    pub fn removers(&self, parent: Ino, name: &[u8]) -> Vec<u32> {
        let all = self.by_thread.lock();
        let of_name = all.values().filter(|it| it.parent == parent && *it.name == *name);
        of_name.map(|it| it.caller.pid).collect()
    }

    pub fn take(&self, thread: u32) -> Option<DeferredUnlink> {
        self.by_thread.lock().remove(&thread)
    }

    /// An inherited removal that its thread has not followed up is forgotten instead.
    pub fn take_overdue(&self) -> Vec<DeferredUnlink> {
        let mut all = self.by_thread.lock();
        let overdue = all.values().filter(|it| it.at.elapsed() >= DEFERRED_FOR);

        let threads = Vec::from_iter(overdue.map(|it| it.caller.pid));
        let taken = threads.iter().filter_map(|thread| all.remove(thread));
        taken.filter(|it| !it.is_inherited).collect()
    }
}

impl DeferredUnlink {
    /// Returns whether the name still has the file and the version that were removed.
    fn is_due(&self, tree: &Tree) -> bool {
        let has_new_draft = !self.had_draft && tree.drafting_sessions(self.ino).next().is_some();

        tree.lookup(self.parent, &self.name) == Ok(self.ino)
            && tree.attributes(self.ino).is_some_and(|it| it.version == self.version)
            && !has_new_draft
    }
}

impl MountCore {
    /// Carries out a deferred removal if it is still due, which only a current tree can tell.
    pub(in crate::mount) fn finish_unlink(
        self: &Arc<Self>,
        unlink: DeferredUnlink,
        then: Box<dyn FnOnce() + Send>,
    ) {
        // The remover may have exited, which must not end the wait.
        self.read_barrier(self, Caller::KERNEL, move |core, barrier| {
            let is_due = barrier.is_ok() && unlink.is_due(&core.cluster.tree());
            if is_due { core.submit_unlink(unlink, then) } else { then() }
        });
    }

    fn submit_unlink(
        self: &Arc<Self>,
        DeferredUnlink { caller, parent, name, .. }: DeferredUnlink,
        then: Box<dyn FnOnce() + Send>,
    ) {
        // The kernel may have listed the directory again since its request.
        let dir_lock = self.lock_directories([parent, parent]);
        self.invalidation.indeterminate.begin_unrequested();
        let command = Command::Unlink { parent, name };
        self.submit(self, caller, self.cluster.session(), command, move |core, _| {
            core.invalidation.indeterminate.end_unrequested();
            then();
            drop(dir_lock);
        });
    }
}
