//! Submission of commands and barriers to the cluster on behalf of FUSE requests.
//!
//! Nothing here blocks: each function takes a callback that owns the FUSE reply. The callback runs
//! exactly once, with the cluster's result, or with [`Failure::Unknown`] if the caller is killed or
//! the deadline passes first. In that case the command may still take effect.
//!
//! Each function also takes the `owner` of the operation, which is the mount or one of its parts,
//! and passes it to the callback. The table of pending replies refers to the owner weakly, because
//! the owner holds the core, and the core holds the table.

use crate::cluster::issuer::Issuer;
use crate::cluster::operation::OperationLimit;
use crate::cluster::pending_frees::QuotaWait;
use crate::cluster::release_queue::{Key, KeyPermit};
use crate::cluster::{Answer, Done, Failure};
use crate::mount::in_flight::Step;
use crate::mount::pending::replies::{CancelCheck, Cancellable, ReplyId, is_ending};
use crate::mount::{Caller, MountCore};
use crate::procfs::capabilities::Privileges;
use crate::procfs::processes;
use crate::tree::history::Author;
use crate::tree::{Command, Ino, NOBODY, Refusal, Reply, SessionId, TicketInfo};
use parking_lot::Mutex;
use std::cell::Cell;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

thread_local! {
    /// The time limit of the operation whose continuation is running on this thread. A request that
    /// the continuation makes inherits it, so all requests of an operation share one.
    static LIMIT: Cell<Option<OperationLimit>> = const { Cell::new(None) };
}

/// What a change says about its writer.
#[derive(Clone, Default)]
pub(super) struct Writer {
    /// The command for the history, if that is not the caller's.
    pub issuer: Option<Issuer>,
    /// Whether the mount will report the file's close.
    pub stays_open: bool,
}

/// A command with what its submission needs.
#[derive(Clone)]
struct Submission {
    caller: Caller,
    writer: Writer,
    checked: Option<SessionId>,
    command: Command,
    /// Whether the local tree has caught up since the command was made.
    is_current: bool,
}

/// The continuation of an operation. It runs once: when the result arrives or the wait is canceled.
struct Callback<C, O, F, T> {
    core: Weak<C>,
    owner: Weak<O>,
    on_result: Mutex<Option<F>>,
    on_cancel: fn(&C),
    limit: Option<OperationLimit>,
    has_passed: fn(&C, OperationLimit) -> bool,
    result_type: PhantomData<fn(T)>,
}

/// A [`Callback`] with its closure type erased.
trait Completable<O, T>: Send + Sync {
    /// Runs the callback. Returns the result in `Err` if the wait was canceled, and in that case
    /// only after `on_cancel` has returned.
    fn complete(&self, owner: &Arc<O>, answer: Outcome<T>) -> Result<(), Outcome<T>>;

    fn has_run(&self) -> bool;
}

type OnAnswer<O> = Box<dyn FnOnce(&Arc<O>, Answer) + Send>;
type Outcome<T> = Result<T, Failure>;

impl<C, O, F, T> Completable<O, T> for Callback<C, O, F, T>
where
    C: Send + Sync,
    O: Send + Sync,
    F: FnOnce(&Arc<O>, Outcome<T>) + Send,
{
    fn complete(&self, owner: &Arc<O>, answer: Outcome<T>) -> Result<(), Outcome<T>> {
        let on_result = self.on_result.lock().take();
        let Some(on_result) = on_result else { return Err(answer) };
        let outer = LIMIT.replace(self.limit);
        on_result(owner, answer);
        LIMIT.set(outer);
        Ok(())
    }

    fn has_run(&self) -> bool {
        self.on_result.lock().is_none()
    }
}

impl<C, O, F, T> Cancellable for Callback<C, O, F, T>
where
    C: Send + Sync,
    O: Send + Sync,
    F: FnOnce(&Arc<O>, Outcome<T>) + Send,
{
    fn cancel(&self) {
        let Some(core) = self.core.upgrade() else { return };
        let Some(owner) = self.owner.upgrade() else { return };

        // A late result undoes what `on_cancel` records. The lock is therefore held until
        // `on_cancel` returns, which keeps `complete` from returning earlier.
        let mut slot = self.on_result.lock();
        let Some(on_result) = slot.take() else { return };
        (self.on_cancel)(&core);
        drop(slot);

        on_result(&owner, Err(Failure::Unknown));
    }

    fn is_overdue(&self) -> bool {
        self.limit.zip(self.core.upgrade()).is_some_and(|(it, core)| (self.has_passed)(&core, it))
    }
}

/// A FUSE reply that is waiting for its result. See [`MountCore::register_reply`].
pub(crate) struct PendingReply<O, T> {
    core: Arc<MountCore>,
    owner: Arc<O>,
    callback: Arc<dyn Completable<O, T>>,
    id: ReplyId,
    /// Set if the request may change the tree. Other requests can be repeated after a handover.
    _step: Option<Step>,
}

impl<O, T> PendingReply<O, T> {
    /// Passes the result to the callback. Returns it in `Err` if the wait was already canceled.
    pub(super) fn complete(self, answer: Outcome<T>) -> Result<(), Outcome<T>> {
        self.core.pending.replies.remove(self.id);
        self.callback.complete(&self.owner, answer)
    }
}

impl<O: 'static, T: 'static> PendingReply<O, T> {
    /// Returns a function that tells whether the wait has been canceled.
    pub(super) fn cancellation(&self) -> impl Fn() -> bool + Send + use<O, T> {
        let callback = Arc::clone(&self.callback);
        move || callback.has_run()
    }
}

impl MountCore {
    /// Registers a pending FUSE reply for `thread` and returns the handle that completes it.
    ///
    /// `on_result` receives the cluster's result, or [`Failure::Unknown`] if the thread is killed
    /// or exits first. It is called at most once.
    pub(super) fn register_reply<O: Send + Sync + 'static, T: 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        thread: u32,
        on_result: impl FnOnce(&Arc<O>, Result<T, Failure>) + Send + 'static,
    ) -> PendingReply<O, T> {
        self.register_reply_until(owner, thread, is_ending, on_result)
    }

    /// Like [`Self::register_reply`], but cancels the wait when `should_cancel(thread)` is true.
    pub(super) fn register_reply_until<O: Send + Sync + 'static, T: 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        thread: u32,
        should_cancel: CancelCheck,
        on_result: impl FnOnce(&Arc<O>, Result<T, Failure>) + Send + 'static,
    ) -> PendingReply<O, T> {
        self.register(owner, thread, should_cancel, None, on_result, |_| ())
    }

    /// Like [`Self::register_reply`], but also cancels the wait at the operation's deadline. A
    /// canceled wait runs `on_cancel` before `on_result`.
    fn register_reply_with_deadline<O: Send + Sync + 'static, T: 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        thread: u32,
        on_result: impl FnOnce(&Arc<O>, Result<T, Failure>) + Send + 'static,
        on_cancel: fn(&MountCore),
    ) -> PendingReply<O, T> {
        let limit = LIMIT.get().or_else(|| OperationLimit::begin(&*self.cluster));
        let pending = self.register(owner, thread, is_ending, limit, on_result, on_cancel);
        PendingReply { _step: Some(self.pending.in_flight.begin()), ..pending }
    }

    fn register<O: Send + Sync + 'static, T: 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        thread: u32,
        should_cancel: CancelCheck,
        limit: Option<OperationLimit>,
        on_result: impl FnOnce(&Arc<O>, Result<T, Failure>) + Send + 'static,
        on_cancel: fn(&MountCore),
    ) -> PendingReply<O, T> {
        let callback = Arc::new(Callback {
            core: Arc::downgrade(self),
            owner: Arc::downgrade(owner),
            on_result: Mutex::new(Some(on_result)),
            on_cancel,
            limit,
            has_passed: |core: &MountCore, limit| limit.left(&*core.cluster).is_none(),
            result_type: PhantomData,
        });

        let deadline = self.pending.deadlines.of(thread);
        let id = self.pending.replies.register(thread, should_cancel, deadline, callback.clone());
        PendingReply { core: Arc::clone(self), owner: Arc::clone(owner), callback, id, _step: None }
    }

    /// Calls `callback` with `checked`, the session in which the operation was validated. If there
    /// was none, waits for the next session and passes that, or the failure to open one.
    pub(super) fn with_session<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        caller: Caller,
        checked: Option<SessionId>,
        callback: impl FnOnce(&Arc<O>, Result<SessionId, Failure>) + Send + 'static,
    ) {
        if let Some(session) = checked {
            return callback(owner, Ok(session));
        }
        let pending = self.register_reply_with_deadline(owner, caller.pid, callback, |_| ());
        let on_opened = move |opened| {
            let _ = pending.complete(opened);
        };
        self.cluster.await_session(Box::new(on_opened));
    }

    /// Calls `callback` with the permit for `key`, once earlier lock requests and releases under
    /// that key have finished.
    pub(super) fn with_permit<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        caller: Caller,
        key: Key,
        callback: impl FnOnce(&Arc<O>, Result<KeyPermit, Failure>) + Send + 'static,
    ) {
        let pending = self.register_reply_with_deadline(owner, caller.pid, callback, |_| ());
        self.pending.releases.take_turn(key, Box::new(|turn| pending.complete(turn).err()?.ok()));
    }

    /// Calls `callback` with whether `session`, in which `caller` was granted a lock, has a valid
    /// lease.
    ///
    /// The lease can lapse briefly until a renewal that has already arrived is processed. This
    /// function waits out such a gap instead of failing: a caller that gets an error must not hold
    /// the lock, and one that held another lock before must keep it.
    pub(super) fn confirm_session<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        caller: Caller,
        session: SessionId,
        callback: impl FnOnce(&Arc<O>, bool) + Send + 'static,
    ) {
        let is_abandoned = *self.abandoned.lock() == Some(session);
        let core = Arc::clone(self);
        self.with_session(owner, caller, self.cluster.session(), move |owner, current| {
            callback(owner, current == Ok(session) && !is_abandoned && core.publish_lease());
        });
    }

    /// Submits a command in `checked`, the session in which the operation was validated.
    ///
    /// An operation reads [`crate::cluster::Cluster::session`] once, when it begins. If that was
    /// `None`, the command waits for the next session. `on_result` sends the FUSE reply and
    /// normally runs on the cluster's thread.
    pub(super) fn submit<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        caller: Caller,
        checked: Option<SessionId>,
        command: Command,
        on_result: impl FnOnce(&Arc<O>, Result<Reply, Failure>) + Send + 'static,
    ) {
        self.submit_for(owner, caller, Writer::default(), checked, command, on_result);
    }

    /// Like [`Self::submit`], for a change through an open file.
    pub(super) fn submit_for<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        caller: Caller,
        writer: Writer,
        checked: Option<SessionId>,
        command: Command,
        on_result: impl FnOnce(&Arc<O>, Result<Reply, Failure>) + Send + 'static,
    ) {
        let submission = Submission { caller, writer, checked, command, is_current: false };
        let quota_wait = QuotaWait::begin(&*self.cluster);

        if let Some(unlink) = self.deferred_unlinks.take(caller.pid) {
            let core = Arc::clone(self);
            let owner = Arc::clone(owner);
            let again =
                move || core.submit_with_room(&owner, submission, quota_wait, Box::new(on_result));
            return self.finish_unlink(unlink, Box::new(again));
        }

        self.submit_with_room(owner, submission, quota_wait, Box::new(on_result));
    }

    /// Repeats a command that a quota refuses, unless its caller has been answered meanwhile.
    fn submit_with_room<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        submission: Submission,
        quota_wait: Option<QuotaWait>,
        on_result: OnAnswer<O>,
    ) {
        let Some(quota_wait) = quota_wait else {
            return self.submit_now(owner, submission, on_result);
        };

        let core = Arc::downgrade(self);
        let copy = submission.clone();
        let on_answer = move |owner: &Arc<O>, answer: Answer| match core.upgrade() {
            Some(core) if QuotaWait::applies_to(&answer) => {
                core.await_room(owner, copy, quota_wait, on_result)
            }
            _ => on_result(owner, answer),
        };
        self.submit_now(owner, submission, Box::new(on_answer));
    }

    fn await_room<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        submission: Submission,
        quota_wait: QuotaWait,
        on_result: OnAnswer<O>,
    ) {
        let core = Arc::downgrade(self);
        let thread = submission.caller.pid;
        let again = move |owner: &Arc<O>, waited| match (core.upgrade(), waited) {
            (Some(core), Ok(quota_wait)) => {
                core.submit_with_room(owner, submission, quota_wait, on_result)
            }
            _ => on_result(owner, Err(Failure::Refused(Refusal::OVER_QUOTA))),
        };

        let pending = self.register_reply_with_deadline(owner, thread, again, |_| ());
        let cluster = Arc::clone(&self.cluster);
        self.pending.pool.run(move || _ = pending.complete(Ok(quota_wait.wait(&*cluster))));
    }

    fn submit_when_current<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        submission: Submission,
        on_result: OnAnswer<O>,
    ) {
        let core = Arc::clone(self);
        self.read_barrier(owner, submission.caller, move |owner, answer| match answer {
            Ok(_) => {
                let (pool, owner) = (core.pending.pool.clone(), Arc::clone(owner));
                pool.run(move || core.submit_now(&owner, submission, on_result));
            }
            Err(failure) => on_result(owner, Err(failure)),
        });
    }

    fn submit_now<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        Submission { caller, writer, checked, command, is_current }: Submission,
        on_result: OnAnswer<O>,
    ) {
        let command = match self.squashed(caller, command) {
            Ok(command) => command,
            Err(refusal) => return on_result(owner, Err(Failure::Refused(refusal))),
        };
        let hooks = self.hooks();
        let spooled = match hooks.begin_spool_operation(caller, &command) {
            Ok(spooled) => spooled,
            // The other mount may have finished, because an unlock waits for no host.
            Err(Refusal::WouldBlock) if !is_current => {
                let again = Submission { caller, writer, checked, command, is_current: true };
                return self.submit_when_current(owner, again, on_result);
            }
            Err(Refusal::WouldBlock) => {
                return on_result(owner, Err(Failure::Refused(Refusal::Busy)));
            }
            Err(refusal) => return on_result(owner, Err(Failure::Refused(refusal))),
        };
        let ephemeral = hooks.pending_ephemeral(&command);
        if caller.pid == 0 && ephemeral.as_ref().is_some_and(|(_, entry)| entry.terms.bound) {
            // The exit of a process without a pid in this namespace cannot be observed.
            return on_result(owner, Err(Failure::Refused(Refusal::NotPermitted)));
        }
        if (ephemeral.is_some() || takes_lock(&command)) && self.cleanup.lock().is_some() {
            return on_result(owner, Err(Failure::NoQuorum));
        }

        // A former holder may lock again.
        let changer = (!takes_lock(&command)).then_some(caller.pid);
        let mut command = self.with_owner_check(caller, command);
        let issuer = writer.issuer.or_else(|| self.issuer_of(caller.pid, &command));
        let closes = self.add_closes(&mut command, writer.stays_open);
        let command = self.for_the_log(caller, issuer, command);

        let (core, created) = (Arc::clone(self), ephemeral.clone());
        let start = self.invalidation.indeterminate.begin();
        let pending = self.register_reply_with_deadline(owner, caller.pid, on_result, |core| {
            core.invalidation.indeterminate.canceled()
        });
        let done = move |answer: Answer| {
            match &answer {
                Ok(_) => {
                    core.invalidation.indeterminate.succeeded(start, || core.cluster.tree().zxid())
                }
                Err(failure) => {
                    core.invalidation.indeterminate.failed(*failure);
                    closes.into_iter().for_each(|close| core.close_reports.add(close));
                }
            }
            if let (Some(operation), Ok(reply)) = (spooled, &answer) {
                operation.done(&core, reply);
            }
            if let Err(late) = pending.complete(answer) {
                core.invalidation.indeterminate.completed_late();
                created.iter().for_each(|(ephemerals, entry)| ephemerals.undo(entry, &late));
            }
        };
        let done: Done = match ephemeral {
            None => Box::new(done),
            Some((ephemerals, entry)) => Box::new(move |answer| {
                ephemerals.watch_then_reply(caller, entry, checked, answer, Box::new(done));
            }),
        };
        self.propose(checked, changer, command, done);
    }

    /// Rewrites a command of root if this host squashes root. Pid 0 is the kernel finishing an
    /// operation that was already admitted, such as a write-back.
    pub(super) fn squashed(
        &self,
        caller: Caller,
        mut command: Command,
    ) -> Result<Command, Refusal> {
        if caller.pid != 0 && self.cluster.squashes(caller.uid) {
            self.cluster.tree().squash(&mut command)?;
        }
        Ok(command)
    }

    /// Proposes a command, unless the thread `changer` relies on a lock that its session lacks.
    fn propose(
        self: &Arc<Self>,
        checked: Option<SessionId>,
        changer: Option<u32>,
        command: Command,
        done: Done,
    ) {
        let Some(session) = checked else {
            let core = Arc::clone(self);
            return self.cluster.await_session(Box::new(move |opened| match opened {
                Ok(session) => core.propose(Some(session), changer, command, done),
                Err(failure) => done(Err(failure)),
            }));
        };

        if changer.is_some_and(|thread| self.has_lost_lock(thread, session)) {
            return done(Err(Failure::SessionLost));
        }
        self.cluster.submit(session, command, done);
    }

    /// Returns whether the process of `thread`, or one of its ancestors, holds a lock that was
    /// broken or is not of `session`. Reads `/proc` only while some process does.
    pub(super) fn has_lost_lock(&self, thread: u32, session: SessionId) -> bool {
        let former_holders = self.handles.all_lost_lock_holders(session);
        if former_holders.is_empty() {
            return false;
        }

        let mut line =
            processes::process_of(thread).into_iter().flat_map(processes::with_ancestors);
        line.any(|process| former_holders.contains(&process))
    }

    /// Subscribes to changes of `inos`, then calls `callback`, which must read the tree again.
    ///
    /// An observer may show an inode to the kernel only while the inode is in its interest set. Do
    /// not call this while holding the reply lock or the tree.
    pub(super) fn after_subscribing<O: Send + Sync + 'static>(
        &self,
        owner: &Arc<O>,
        inos: Vec<Ino>,
        callback: impl FnOnce(&Arc<O>) + Send + 'static,
    ) {
        let owner = Arc::clone(owner);
        let step = self.pending.in_flight.begin();
        let on_followed = move || {
            callback(&owner);
            drop(step);
        };

        self.cluster.follow(inos, Box::new(on_followed));
    }

    /// Calls `callback` once the local tree has caught up with this host's replica.
    ///
    /// Lock queries need this. No kernel caches lock state, so a lock change does not wait until it
    /// is visible on every mount.
    pub(super) fn after_catching_up<O: Send + Sync + 'static>(
        &self,
        owner: &Arc<O>,
        callback: impl FnOnce(&Arc<O>) + Send + 'static,
    ) {
        self.after_subscribing(owner, Vec::new(), callback);
    }

    /// Runs a read barrier ([`crate::cluster::Cluster::barrier`]) and passes its result to
    /// `on_result`.
    pub(super) fn read_barrier<O: Send + Sync + 'static>(
        self: &Arc<Self>,
        owner: &Arc<O>,
        caller: Caller,
        on_result: impl FnOnce(&Arc<O>, Result<Reply, Failure>) + Send + 'static,
    ) {
        let pending = self.register_reply_with_deadline(owner, caller.pid, on_result, |_| ());
        self.cluster.barrier(Box::new(move |answer| drop(pending.complete(answer))));
    }

    /// Attaches the caller's identity to a command that only an owner may run, so that the tree
    /// checks ownership again when it applies the command.
    fn with_owner_check(&self, caller: Caller, command: Command) -> Command {
        let is_sticky = |directory: &Ino| {
            let found = self
                .cluster
                .tree()
                .attributes(*directory)
                .map(|attributes| self.view.effective(attributes));
            found.is_some_and(|attributes| {
                attributes.mode & libc::S_ISVTX != 0 && attributes.uid != caller.uid
            })
        };
        let is_for_owners = match &command {
            Command::Unlink { parent, .. } | Command::RemoveDirectory { parent, .. } => {
                is_sticky(parent)
            }
            Command::Rename { from, to, .. } => is_sticky(from) || is_sticky(to),
            Command::SetAttributes { set, .. } => set.mode.is_some() && caller.uid != 0,
            _ => false,
        };
        if is_for_owners && self.view.shows_owners() {
            command.by(self.credentials(caller).users)
        } else {
            command
        }
    }

    /// Adds a command's author, for the history and the reserve.
    fn for_the_log(&self, caller: Caller, issuer: Option<Issuer>, command: Command) -> Command {
        let Caller { uid, pid, .. } = caller;
        let tree = self.cluster.tree();

        match (issuer, self.cluster.history()) {
            (Some(issuer), _) => tree.with_origin(command, issuer.origin(uid, tree.zxid())),
            (None, Some(_)) => tree.with_author(command, Author { uid, pid }),
            (None, None) => tree.with_user(command, Author { uid, pid }),
        }
    }

    /// Returns the user's command for which `thread` submits `command`, if the log can record it.
    fn issuer_of(&self, thread: u32, command: &Command) -> Option<Issuer> {
        if thread == 0 || !command.takes_origin() || !self.records_origins() {
            return None;
        }

        match command {
            Command::Create(_) => self.commands.begin_open(thread).map(|opener| opener.issuer),
            _ => self.commands.of(thread),
        }
    }

    pub(super) fn records_origins(&self) -> bool {
        self.cluster.history().is_some()
    }

    /// Returns the ids and capabilities with which the caller acts. May read `/proc`.
    pub(super) fn credentials(&self, caller: Caller) -> Privileges {
        if self.cluster.squashes(caller.uid) {
            Privileges::plain(NOBODY, NOBODY)
        } else {
            Privileges::of(caller.pid, caller.uid, caller.gid)
        }
    }

    /// Calls `callback` with the pid, uid and command line that identify `caller` in a lock
    /// request.
    pub(super) fn identify_caller<O: Send + Sync + 'static>(
        &self,
        owner: &Arc<O>,
        caller: Caller,
        callback: impl FnOnce(&Arc<O>, TicketInfo) + Send + 'static,
    ) {
        let (owner, uid) = (Arc::clone(owner), caller.uid);
        let pid = processes::process_of(caller.pid).unwrap_or(0);
        let on_command = move |command| callback(&owner, TicketInfo { pid, uid, command });
        self.pending.command_line(pid, on_command);
    }
}

fn takes_lock(command: &Command) -> bool {
    match command {
        Command::Create(create) => create.ticket.is_some(),
        command => matches!(command, Command::Lock(_) | Command::JoinQueue { .. }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossbeam_channel::{Sender, unbounded};
    use std::thread;
    use std::time::Duration;

    /// Stands for the mount in a cancellation that pauses before it records anything.
    struct SlowCore {
        began: Sender<()>,
        is_recorded: Mutex<bool>,
    }

    impl SlowCore {
        fn record(&self) {
            self.began.send(()).unwrap();
            thread::sleep(Duration::from_millis(200));
            *self.is_recorded.lock() = true;
        }
    }

    #[test]
    fn a_late_result_waits_until_the_cancellation_is_recorded() {
        let (began, has_begun) = unbounded();
        let core = Arc::new(SlowCore { began, is_recorded: Mutex::new(false) });
        let answers = Arc::new(Mutex::new(Vec::new()));
        let on_result = |answers: &Arc<Mutex<Vec<Outcome<()>>>>, it| answers.lock().push(it);
        let callback = Callback {
            core: Arc::downgrade(&core),
            owner: Arc::downgrade(&answers),
            on_result: Mutex::new(Some(on_result)),
            on_cancel: SlowCore::record,
            limit: None,
            has_passed: |_, _| false,
            result_type: PhantomData,
        };

        thread::scope(|scope| {
            scope.spawn(|| callback.cancel());
            has_begun.recv_timeout(Duration::from_secs(60)).unwrap();

            assert_eq!(callback.complete(&answers, Ok(())), Err(Ok(())));
            assert!(*core.is_recorded.lock());
        });

        assert_eq!(*answers.lock(), [Err(Failure::Unknown)]);
    }
}
