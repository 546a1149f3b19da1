//! Continues a session whose daemon has crashed, or has left before its calls were finished.
//!
//! The holdings say what processes hold or wait for. They keep that. Whatever else the session has
//! in the tree belongs to a call that has failed, or to a release that was never committed, and is
//! released.

use crate::cluster::Failure;
use crate::cluster::release_queue::Key;
use crate::mount::Mount;
use crate::mount::handles::HandleKind;
use crate::mount::holdings::{
    EntryOwner, HeldTicket, Holdings, HoldingsFile, LockKind, Place, Record, RecordId, WaitingCall,
};
use crate::procfs::fd_scan;
use crate::tree::jobs::{self, REGISTRY};
use crate::tree::locks::Owner;
use crate::tree::{Command, Ino, LockView, SessionId, Tree, Zxid};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the handles and waits of a mount account for, before it serves its first request.
#[derive(Default)]
pub(super) struct Accounts {
    pub owners: BTreeSet<Key>,
    pub waiters: BTreeSet<Zxid>,
    pub tickets: BTreeSet<Ino>,
}

/// The records that a successor makes anew.
#[derive(Default)]
pub(super) struct Inherited {
    pub owners: Vec<EntryOwner>,
    pub waits: Vec<WaitingCall>,
}

/// The work that waits until a session has resumed.
pub(super) struct Cleanup {
    session: SessionId,
    accounts: Accounts,
    owners: Vec<EntryOwner>,
}

impl Accounts {
    /// Returns the command that releases a lock or a place in a queue, unless it is accounted for.
    fn release(&self, view: &LockView) -> Option<(Key, Command)> {
        let LockView { ino, owner, start, end, waiter, .. } = *view;
        if let Some((_, ticket)) = view.ticket {
            let command = Command::DropTicket { directory: ino, ticket };
            return (!self.tickets.contains(&ticket)).then_some(((ticket, 0), command));
        }

        let command = match (view.token, self.owners.contains(&(ino, owner))) {
            _ if self.waiters.contains(&waiter) => return None,
            (Some(_), true) => return None,
            (Some(_), false) => Command::Unlock { ino, owner, start, end },
            (None, true) => Command::LeaveQueue { ino, waiter },
            (None, false) => Command::CancelWait { ino, waiter },
        };
        Some(((ino, owner), command))
    }
}

impl Mount {
    /// Keeps the holdings in `file` from now on.
    pub(super) fn continue_holdings(&self, file: &Arc<HoldingsFile>) -> Inherited {
        let mut kept = Holdings::open(file);
        let mut inherited = Inherited::default();
        for record in kept.all() {
            match record {
                Record::Owner(owner) => inherited.owners.push(owner),
                Record::Wait(call) => inherited.waits.push(call),
                _ => continue,
            }
            kept.remove(record.id());
        }

        let mut holdings = self.core.handles.holdings();
        holdings.all().into_iter().for_each(|record| kept.set(record));
        *holdings = kept;
        inherited
    }

    /// Reopens the handles that hold locks, in place of a saved state.
    pub(super) fn recover_locks(&self) {
        let handles = &self.core.handles;
        let records = handles.holdings().all();

        for lock in records.into_iter().filter_map(Record::lock) {
            let file = handles.holdings().get(RecordId::Handle(lock.fh, None));
            let Some(Record::File(file)) = file else { continue };
            let kind = match lock.kind {
                LockKind::Ticket { by_flock: false, .. } => HandleKind::Ticket,
                _ => HandleKind::File,
            };

            handles.recover_locked(file, kind);
            handles.record_lock(lock.fh, lock.session, lock.locker);
            self.locks.recover(&lock, file.is_job);
            self.tickets.recover(&lock);
        }
    }

    /// Keeps the places in queues until the kernel has sent their calls again, as after a handover.
    pub(super) fn recover_waits(&self, calls: &[WaitingCall]) {
        let tree = self.core.cluster.frozen();
        let ranges = BTreeMap::from_iter(tree.locks().into_iter().map(|view| (view.waiter, view)));

        for &call in calls {
            let view = match call.place {
                Place::Range { waiter, .. } => ranges.get(&waiter).cloned(),
                Place::Flock { ticket, .. } => tree.ticket(ticket),
                Place::Open => tree.ticket(call.ino),
                Place::Granted { .. } => None,
            };
            match view {
                Some(view) => self.recover_wait(call, view),
                None if call.place == Place::Open => self.tickets.expect_late_opener(call),
                None => {}
            }
        }
    }

    /// Such a handle may have been reopened as a plain file, whose `flock` would bypass the queue.
    pub(super) fn close_lost_flocks(&self, calls: &[WaitingCall]) {
        for call in calls {
            if let Place::Flock { fh, .. } = call.place
                && !self.tickets.is_in_queue(fh)
            {
                self.core.remove_handle(fh);
            }
        }
    }

    fn recover_wait(&self, call: WaitingCall, view: LockView) {
        if let Place::Range { fh, .. } | Place::Flock { fh, .. } = call.place {
            let file = self.core.handles.holdings().get(RecordId::Handle(fh, None));
            let Some(Record::File(file)) = file else { return };
            self.core.handles.recover_locked(file, HandleKind::File);
        }

        match call.place {
            Place::Range { fh, is_conversion, .. } => {
                self.locks.recover_wait(call.thread, fh, is_conversion, &view)
            }
            _ => self.tickets.recover_wait(call, view),
        }
    }

    /// Notes what `session` keeps. Call it after the handles are restored.
    pub(super) fn plan_cleanup(&self, session: SessionId, owners: Vec<EntryOwner>) {
        let mut accounts = Accounts::default();
        self.locks.account(&mut accounts);
        self.tickets.account(&mut accounts);

        // Another restart may come first. Bindings use no keys as low as these.
        for (key, owner) in (0..).zip(&owners) {
            self.core.handles.holdings().set(Record::Owner(EntryOwner { key, ..*owner }));
        }

        // The kernel was told that the predecessor's last changes have failed.
        self.core.invalidation.indeterminate.failed(Failure::Unknown);
        *self.core.cleanup.lock() = Some(Cleanup { session, accounts, owners });
    }

    /// Carries out a planned cleanup, if the mount has a lease. May block for `op_timeout`.
    pub(super) fn try_cleanup(&self) {
        let cluster = &self.core.cluster;
        let is_planned = self.core.cleanup.lock().is_some();
        let Some(current) = cluster.session().filter(|_| is_planned) else { return };

        // Once a later proposal has committed, those of the predecessor no longer can.
        if cluster.submit_and_wait(current, Command::LetGo { inodes: Vec::new() }).is_err() {
            return;
        }

        self.forget_tickets_of_exited();
        let tree = cluster.frozen();
        let mut planned = self.core.cleanup.lock();
        let Some(cleanup) = planned.take() else { return };

        let owner_keys = 0..cleanup.owners.len() as u64;
        if cleanup.session == current {
            self.clean_up(cleanup, &tree);
        }
        owner_keys.for_each(|key| self.core.handles.holdings().remove(RecordId::Owner(key)));
    }

    /// Their pids may belong to other processes by now.
    fn forget_tickets_of_exited(&self) {
        let records = self.core.handles.holdings().all();
        let ended = fd_scan::all(Box::new(records.into_iter()), |record| match record {
            Record::Ticket(held) if !held.process?.is_running_may_wait() => Some(held.ticket),
            _ => None,
        });

        ended.into_iter().for_each(|ticket| self.core.handles.holdings().end_ticket(ticket));
    }

    fn clean_up(&self, Cleanup { session, mut accounts, owners }: Cleanup, tree: &Tree) {
        let records = self.core.handles.holdings().all();
        for record in records.into_iter().filter(|record| record.session() == Some(session)) {
            self.compare_with_tree(record, tree, &mut accounts);
        }

        let locks = tree.locks().into_iter().filter(|view| view.session == session);
        let registrations = jobs::hidden_owners(tree, session).map(|owner| (REGISTRY, owner));
        let ended_jobs = registrations.filter(|key| !accounts.owners.contains(key));
        let ended_jobs = ended_jobs.map(|key| (key, jobs::unregister(key.1)));

        for (key, command) in ended_jobs.chain(locks.filter_map(|view| accounts.release(&view))) {
            self.core.pending.releases.release(session, key, command, Box::new(|| ()));
        }
        self.ephemerals.recover(tree, session, &owners);
    }

    /// Watches the process of a ticket again, and notices what an operator has broken meanwhile.
    fn compare_with_tree(&self, record: Record, tree: &Tree, accounts: &mut Accounts) {
        match record {
            Record::Ticket(held @ HeldTicket { ticket, process, .. }) => {
                let Some(view) = tree.ticket(ticket) else {
                    return self.tickets.on_unlinked(ticket);
                };
                if self.tickets.is_abandoned(&held) {
                    return;
                }

                accounts.tickets.insert(ticket);
                process.iter().for_each(|seen| self.tickets.drop_at_exit(ticket, &view, seen.pid));
            }
            Record::Lock(lock) => {
                if let LockKind::Range(owner) = lock.kind
                    && lock.is_whole
                    && tree.lock_token(lock.ino, Owner { session: lock.session, owner }).is_none()
                {
                    self.locks.lock_broken(lock.ino, owner);
                }
            }
            Record::File(_) | Record::Owner(_) | Record::Wait(_) => {}
        }
    }
}
