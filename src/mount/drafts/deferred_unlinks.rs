//! The removals by which `install`, `tar` and a `mv` from another filesystem begin a replacement.
//!
//! In an atomic directory, the file is gone only for that process. Its new file takes the name when
//! it is whole. If the process does anything else instead, the removal takes place first.

use crate::mount::{Caller, MountCore};
use crate::tree::{Command, Ino, Name};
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
    /// Whether an earlier daemon has deferred it. Other hosts may have saved the file since, and
    /// that must not be undone.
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
        let save =
            |DeferredUnlink { caller, parent, name, ino, version, at: _, is_inherited: _ }| {
                SavedUnlink {
                    version,
                    uid: caller.uid,
                    gid: caller.gid,
                    thread: caller.pid,
                    parent,
                    name,
                    ino,
                }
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

impl MountCore {
    /// Carries out a deferred removal, unless the name has another file by now.
    pub(in crate::mount) fn finish_unlink(
        self: &Arc<Self>,
        DeferredUnlink { caller, parent, name, ino, version, is_inherited, .. }: DeferredUnlink,
        then: Box<dyn FnOnce() + Send>,
    ) {
        let current = self.cluster.tree().attributes(ino).map(|it| it.version);
        let is_saved_since = is_inherited && current != Some(version);
        if is_saved_since || self.cluster.tree().lookup(parent, &name) != Ok(ino) {
            return then();
        }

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
