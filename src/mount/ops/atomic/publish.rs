//! Publishes a draft, at its last close or when its writer tells others of it.

use crate::cluster::{Answer, Failure};
use crate::edits::graft::explain;
use crate::mount::drafts::{Draft, OnPublished, Progress};
use crate::mount::handles::Closing;
use crate::mount::kernel::errno;
use crate::mount::pending::replies::is_killed;
use crate::mount::submit::Writer;
use crate::mount::{Caller, Mount};
use crate::tree::{Close, Command, FIRST_LEVEL, Publish, Refusal, Reply, WriteCommand};
use fuser::Errno;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The pause before a publication whose outcome is unknown is proposed again.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// A publication with more data than this is not sent again while it may be on its way.
const LARGE_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq)]
pub(in crate::mount) enum Occasion {
    Close,
    /// The kernel has already raised the event for the close.
    Release,
    /// The writer syncs or locks.
    Signal,
    /// Like `Signal`, in a request that cannot wait for the invalidator, because the kernel may
    /// have locked pages or a directory.
    Urgent,
    /// A rename or a link. It is urgent too, and the kernel raises an event for it.
    Naming,
}

impl Mount {
    /// Publishes a draft, or waits for the publication that has begun. A killed caller stops
    /// waiting, and the publication goes on.
    pub(in crate::mount) fn publish_draft(
        self: &Arc<Self>,
        caller: Caller,
        draft: &Arc<Draft>,
        occasion: Occasion,
        then: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        if let Some(successor) = draft.successor().filter(|_| !draft.is_being_published()) {
            if !matches!(occasion, Occasion::Close | Occasion::Release) {
                return self.publish_draft(caller, &successor, occasion, then);
            }
            self.give_way(draft, &successor);
        }

        let on_result = |mount: &Arc<Mount>, result: Result<_, _>| {
            then(mount, result.unwrap_or(Err(Errno::EINTR)));
        };
        let pending = self.core.register_reply_until(self, caller.pid, is_killed, on_result);

        let core = Arc::clone(&self.core);
        let waiter: OnPublished = Box::new(move |result| {
            let complete = move || _ = pending.complete(Ok(result));
            if result.is_err() || matches!(occasion, Occasion::Naming | Occasion::Urgent) {
                return complete();
            }
            let zxid = core.cluster.tree().zxid();
            core.invalidation.watermark.after(zxid, Box::new(complete));
        });

        let mut waiters = draft.waiters.lock();
        let outcome = draft.progress.lock().outcome;
        if let Some(waiting) = &mut *waiters {
            return waiting.push(waiter);
        }
        if let Some(outcome) = outcome {
            drop(waiters);
            return waiter(outcome.map_err(Errno::from_i32));
        }
        *waiters = Some(vec![waiter]);
        drop(waiters);

        let session = self.core.last_session();
        if self.locks.is_unprotected(caller, draft.handle.ino, Some(&draft.handle), session) {
            self.core.lose(draft, Errno::EIO, "its writer has lost a lock");
        }
        self.propose_draft(Arc::clone(draft), occasion, false);
    }

    /// Ends a closed draft whose contents its script has truncated. If only its hold keeps a new
    /// file, it goes on to publish the name.
    fn give_way(&self, draft: &Draft, successor: &Draft) {
        let is_unnamed = self.core.cluster.tree().future_place(draft.handle.ino).is_some();
        if is_unnamed && !successor.progress.lock().is_held {
            draft.progress.lock().is_written = false;
        } else {
            self.core.retire(draft);
        }
    }

    /// Like [`Mount::publish_draft`], one after the other. Passes on the last failure.
    pub(in crate::mount) fn publish_drafts(
        self: &Arc<Self>,
        caller: Caller,
        drafts: Vec<Arc<Draft>>,
        occasion: Occasion,
        then: OnPublished,
    ) {
        self.publish_remaining(caller, drafts, occasion, Ok(()), then);
    }

    fn publish_remaining(
        self: &Arc<Self>,
        caller: Caller,
        mut drafts: Vec<Arc<Draft>>,
        occasion: Occasion,
        so_far: Result<(), Errno>,
        then: OnPublished,
    ) {
        let Some(draft) = drafts.pop() else { return then(so_far) };

        self.publish_draft(caller, &draft, occasion, move |mount, published| {
            let result = published.and(so_far);
            if drafts.is_empty() {
                return then(result);
            }

            // A draft that has ended answers at once, so the stack would grow with their number.
            let this = Arc::clone(mount);
            let rest = move || this.publish_remaining(caller, drafts, occasion, result, then);
            mount.core.pending.pool.run(rest);
        });
    }

    fn propose_draft(self: &Arc<Self>, draft: Arc<Draft>, occasion: Occasion, is_repeated: bool) {
        let progress = draft.progress.lock().clone();
        if progress.outcome.is_some() {
            return self.end_publication(&draft);
        }

        let publish = Publish {
            stays_open: !matches!(occasion, Occasion::Close | Occasion::Release),
            is_unseen: !matches!(occasion, Occasion::Close | Occasion::Naming),
            ..progress.to_publish(draft.handle.ino)
        };
        let command = WriteCommand::Publish(publish).to_command();
        let is_large = command.data_bytes() > LARGE_BYTES && self.shows_hold(&draft) == Some(true);
        let writer = Writer { issuer: draft.issuer.lock().clone(), ..Writer::default() };

        let on_answer = move |mount: &Arc<Mount>, answer: Answer| match answer {
            Ok(reply) => {
                if let Reply::Created { name, .. } = reply {
                    *draft.handle.created.lock() = name;
                }
                mount.on_published(draft);
            }
            // The earlier proposal has ended the hold.
            Err(Failure::Refused(Refusal::Stale)) if is_repeated => mount.on_published(draft),
            Err(failure) if failure.may_take_effect() && mount.may_repeat(&draft) => {
                let next = if is_large { Mount::await_draft } else { Mount::repeat_draft };
                mount.after_pause(move |mount| next(mount, draft, occasion));
            }
            Err(failure) => {
                let why = match failure {
                    Failure::Refused(_) => explain(failure),
                    _ => "this host has lost the cluster before that confirmed it".into(),
                };
                mount.core.lose(&draft, errno::of_failure(failure), &why);
                mount.end_publication(&draft);
            }
        };
        let caller = Caller { uid: progress.uid, ..Caller::KERNEL };
        self.core.submit_for(self, caller, writer, progress.session, command, on_answer);
    }

    fn after_pause(self: &Arc<Self>, step: impl FnOnce(&Arc<Mount>) + Send + 'static) {
        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            std::thread::sleep(RETRY_DELAY);
            step(&mount);
        });
    }

    /// Finds out what has become of a large publication that has timed out. It may still be on a
    /// slow link, which its copies would block for good. So a probe travels behind it instead.
    fn await_draft(self: &Arc<Self>, draft: Arc<Draft>, occasion: Occasion) {
        let session = draft.progress.lock().session.expect("a held draft has a session");
        let mount = Arc::clone(self);

        let done = move |answer: Answer| {
            mount.after_pause(move |mount| match answer {
                Err(failure) if failure.may_take_effect() && mount.may_repeat(&draft) => {
                    mount.await_draft(draft, occasion)
                }
                // The publication has ended the hold.
                Ok(_) if mount.shows_hold(&draft) == Some(false) => mount.on_published(draft),
                _ => mount.repeat_draft(draft, occasion),
            });
        };
        self.core.cluster.submit(session, Command::Probe { level: FIRST_LEVEL }, Box::new(done));
    }

    fn repeat_draft(self: &Arc<Self>, draft: Arc<Draft>, occasion: Occasion) {
        self.propose_draft(draft, occasion, true);
    }

    /// Returns whether the tree has the draft's hold, or `None` if it lacks the draft's session.
    fn shows_hold(&self, draft: &Draft) -> Option<bool> {
        let Progress { session, hold, .. } = *draft.progress.lock();
        let tree = self.core.cluster.tree();

        let session = session.filter(|session| tree.session(*session).is_some())?;
        Some(tree.has_hold(session, draft.handle.ino, hold))
    }

    /// A draft is proposed again for as long as its session may live.
    fn may_repeat(&self, draft: &Draft) -> bool {
        let session = draft.progress.lock().session;
        session.is_some()
            && session == self.core.cluster.session()
            && !self.core.drafts.is_stopping.load(Ordering::Relaxed)
    }

    fn on_published(self: &Arc<Self>, draft: Arc<Draft>) {
        let ino = draft.handle.ino;
        draft.handle.writes_in_place.store(true, Ordering::Relaxed);
        self.core.retire_predecessors(&draft);
        self.core.drafts.remove(ino, draft.handle.fh);
        self.core.note_saved(ino);
        // Only a main thread matches. Another one may save while a reader relies on its `fstat`.
        self.core.versions.refresh_for_writer(ino, draft.handle.opener);

        let mut progress = draft.progress.lock();
        progress.outcome = Some(Ok(()));
        let bound_to = progress.bound_to;
        let is_new = progress.place.is_some();
        drop(progress);

        let is_owned = self.core.cluster.tree().ends_with_session(ino);
        if !is_new || !is_owned {
            return self.finish_publication(draft);
        }
        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            mount.ephemerals.watch_named(ino, bound_to);
            mount.finish_publication(draft);
        });
    }

    fn finish_publication(self: &Arc<Self>, draft: Arc<Draft>) {
        let published = Arc::clone(&draft);
        self.end_holds(&draft, move |mount| mount.end_publication(&published));
    }

    pub(super) fn end_publication(&self, draft: &Draft) {
        let waiters = draft.waiters.lock().take().expect("it is being published");
        let result = draft.failure().map_or(Ok(()), Err);
        waiters.into_iter().for_each(|waiter| waiter(result));
    }

    /// Handles a FLUSH, and passes on what `close` is to return.
    pub(in crate::mount) fn flush_draft(
        self: &Arc<Self>,
        caller: Caller,
        draft: Arc<Draft>,
        then: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        draft.closes.fetch_add(1, Ordering::SeqCst);
        draft.progress.lock().was_closed = true;

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            if mount.core.judge_draft_close(&draft, caller.pid) {
                draft.handle.advance_to(Closing::Finished);
                return mount.publish_draft(caller, &draft, Occasion::Close, then);
            }

            match draft.failure() {
                Some(errno) => mount.end_holds(&draft, move |mount| then(mount, Err(errno))),
                None => then(&mount, Ok(())),
            }
        });
    }

    /// Ends the holds that are left of a draft and of those that were retired for it. The next
    /// command then finds their name and space free, and can append on any host.
    fn end_holds(self: &Arc<Self>, draft: &Draft, then: impl FnOnce(&Arc<Mount>) + Send + 'static) {
        let ino = draft.handle.ino;
        let mut holds = draft.retired_holds.lock().clone();
        holds.push(draft.progress.lock().hold);
        holds.retain(|it| self.core.has_hold(ino, *it));

        let session = self.core.cluster.session().filter(|_| self.core.cluster.has_quorum());
        if session.is_none() || holds.is_empty() {
            return then(self);
        }

        let closes = holds.into_iter().map(|it| Close::last(ino, it)).collect();
        let command = WriteCommand::Close(closes).to_command();
        self.core.submit(self, Caller::KERNEL, session, command, |mount, _| then(mount));
    }

    /// Handles the RELEASE of a draft that no FLUSH has published.
    pub(in crate::mount) fn release_draft(
        self: &Arc<Self>,
        draft: Arc<Draft>,
        then: impl FnOnce(&Arc<Mount>) + Send + 'static,
    ) {
        draft.progress.lock().is_released = true;

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let was_closed = draft.progress.lock().was_closed;
            let doubt = draft.doubt();
            match doubt {
                _ if draft.is_being_published() => {}
                // The `open` has failed, so there never was a writer.
                _ if !was_closed => _ = draft.fail(Errno::EIO),
                Some(why) => mount.core.lose(&draft, Errno::EIO, &why),
                None => {}
            }

            let this = Arc::clone(&draft);
            mount.publish_draft(Caller::KERNEL, &draft, Occasion::Release, move |mount, _| {
                mount.core.drop_draft(&this.handle);
                then(mount);
            });
        });
    }
}
