//! Publishes what was written under a lock, before that lock passes on.

use super::publish::Occasion;
use crate::mount::drafts::Draft;
use crate::mount::locks::Range;
use crate::mount::{Caller, Mount};
use crate::procfs::processes::{process_of, with_ancestors};
use crate::procfs::programs::Trait;
use crate::tree::{Ino, LockOwner};
use fuser::{LockType, ReplyEmpty};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The end of a lock or ticket.
pub(in crate::mount) struct Unlock {
    pub ino: Ino,
    /// `None` if it may be any owner's.
    pub owner: Option<LockOwner>,
    /// The thread that opened the descriptor, or 0.
    pub opener: u32,
}

impl Mount {
    /// Handles SETLK. A descriptor that takes a lock writes in place, as for a pid file.
    pub(in crate::mount) fn setlk_after_drafts(
        self: &Arc<Self>,
        caller: Caller,
        range: Range,
        typ: LockType,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let Range { ino, fh, owner, .. } = range;
        let handle = self.core.handles.get(fh);
        handle.iter().for_each(|it| it.writes_in_place.store(true, Ordering::Relaxed));

        if typ == LockType::Unlock {
            let unlock =
                Unlock { ino, owner: Some(owner), opener: handle.map_or(0, |it| it.opener) };
            return self.before_unlock(caller, &unlock, move |mount| {
                mount.locks.setlk(caller, range, typ, sleep, reply);
            });
        }

        self.core.versions.refresh(ino, fh, caller.pid);
        match self.core.drafts.through(ino, fh).filter(|it| !self.defer_instead(it)) {
            None => self.locks.setlk(caller, range, typ, sleep, reply),
            Some(draft) => {
                self.publish_draft(caller, &draft, Occasion::Signal, move |mount, result| {
                    match result {
                        Ok(()) => mount.locks.setlk(caller, range, typ, sleep, reply),
                        Err(errno) => reply.error(errno),
                    }
                });
            }
        }
    }

    /// Turns the draft of `exec 9>f; flock 9` into a deferred truncation, as in a plain directory.
    /// The file's holder keeps its contents, and the lock can be awaited in an outage.
    fn defer_instead(&self, draft: &Arc<Draft>) -> bool {
        let mut waiters = draft.waiters.lock();
        let progress = draft.progress.lock();
        if waiters.is_some() || !progress.only_truncates() {
            return false;
        }

        // Other requests wait for the change as for a publication.
        *waiters = Some(Vec::new());
        let truncation = progress.truncation;
        drop((progress, waiters));

        self.core.handles.defer_truncation(&draft.handle, truncation);
        self.core.retire_predecessors(draft);
        self.core.retire(draft);
        self.end_publication(draft);
        true
    }

    /// Calls `then` once the drafts are published that the lock's holder has written under it.
    pub(in crate::mount) fn before_unlock(
        self: &Arc<Self>,
        caller: Caller,
        unlock: &Unlock,
        then: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        let mut drafts = self.drafts_under(caller, unlock);
        if drafts.is_empty() {
            return then(self);
        }

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            // A process that is killed may close its lock first.
            drafts.retain(|draft| !draft.has_dying_writer(None) && draft.doubt().is_none());

            let this = Arc::clone(&mount);
            mount.publish_drafts(caller, drafts, Occasion::Urgent, Box::new(move |_| then(&this)));
        });
    }

    fn drafts_under(&self, caller: Caller, unlock: &Unlock) -> Vec<Arc<Draft>> {
        let mut drafts = self.core.drafts.all();
        if drafts.is_empty() {
            return drafts;
        }

        let session = self.core.last_session();
        let tree = self.core.cluster.tree();
        let mut locks = tree.locks_of(unlock.ino);
        locks.retain(|lock| unlock.owner.is_none_or(|owner| owner == lock.owner));
        locks.extend(tree.ticket(unlock.ino));
        locks.retain(|lock| Some(lock.session) == session && lock.token.is_some());
        drop(tree);
        let Some(granted) = locks.iter().filter_map(|lock| lock.token).min() else {
            return Vec::new();
        };

        // The opener may have exited. `flock -u` acts for its shell.
        let mut holders = vec![process_of(unlock.opener).unwrap_or(unlock.opener)];
        let is_wrapper = Trait::Wrapper.applies_to_thread(caller.pid);
        let callers = process_of(caller.pid).into_iter().flat_map(with_ancestors);
        holders.extend(callers.take(1 + usize::from(is_wrapper)));
        holders.extend(locks.iter().filter(|it| it.ticket.is_some()).map(|lock| lock.pid));

        drafts.retain(|draft| {
            let is_of_holder = holders.iter().any(|it| draft.involves(*it));
            let progress = draft.progress.lock();
            let is_finished = progress.is_released && progress.was_closed;
            progress.changed_at >= granted && (is_finished || is_of_holder && progress.is_written)
        });
        drafts
    }
}
