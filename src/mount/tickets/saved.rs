//! A mount's ticket state across a handover or a crash.
//!
//! The kernel sends a waiting request again. An `flock` finds its ticket by its handle. An OPEN is
//! expected like one that follows ESTALE, so its ticket is dropped if the caller has gone.

use super::flocks::{Flock, TicketRef};
use super::pending_opens::{Lookups, OpenerKey};
use super::{Tickets, flocks};
use crate::mount::holdings::{FileLock, LockKind, Place, Record, RecordId, WaitingCall};
use crate::mount::pending::waiters::{Wait, WaiterInfo};
use crate::mount::recovery::Accounts;
use crate::tree::{Ino, LockView, SessionId};
use bincode::{Decode, Encode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Encode, Decode)]
pub(crate) struct SavedTickets {
    flocks: flocks::Table,
    closed_by_exit: BTreeSet<u64>,
    /// The process whose exit removes each ticket.
    processes: BTreeMap<Ino, u32>,
    opens: BTreeMap<Ino, SavedOpen>,
    lookups: Lookups,
}

#[derive(Encode, Decode)]
struct SavedOpen {
    session: SessionId,
    opener: OpenerKey,
}

impl Tickets {
    /// Restores a ticket's lock of the holdings, whose handle is open again.
    pub(in crate::mount) fn recover(&self, &FileLock { fh, kind, session, .. }: &FileLock) {
        let LockKind::Ticket { directory, ticket, by_flock } = kind else { return };
        let entry = TicketRef { session, ticket };

        let named = self.core.cluster.tree().ticket(ticket).and_then(|view| view.ticket);
        let name = named.map(|(name, _)| name).unwrap_or_default();
        self.flocks.insert(fh, Flock { directory, name, mode: 0o644, ticket: Some(entry) });

        let held = self.core.handles.holdings().get(RecordId::Ticket(ticket));
        if by_flock {
            self.flocks.hold(fh, entry);
        } else if matches!(held, Some(Record::Ticket(held)) if held.closed_by_exit) {
            self.closed_by_exit.lock().insert(fh);
        }
    }

    /// Restores only the queues of the open handles. An `flock` would otherwise bypass them.
    pub(in crate::mount) fn restore_queues(&self, mut saved: SavedTickets) {
        for handle in self.core.handles.all() {
            if let Some(flock) = saved.flocks.by_handle.remove(&handle.fh) {
                self.flocks.insert(handle.fh, Flock { ticket: None, ..flock });
            }
        }
    }

    /// Expects a call that waited for the ticket `view` under a daemon that has crashed.
    pub(in crate::mount) fn recover_wait(self: &Arc<Self>, call: WaitingCall, view: LockView) {
        let (name, ticket) = view.ticket.expect("the call waits for a ticket");
        let Place::Flock { fh, .. } = call.place else {
            if !self.pending_opens.has_opener(ticket) {
                self.expect_opener(view.session, ticket, (call.thread, view.ino, name));
            }
            return;
        };

        // A handle that was recovered with its lock keeps it, even if the caller has gone.
        if !self.is_in_queue(fh) {
            let entry = TicketRef { session: view.session, ticket };
            self.flocks
                .insert(fh, Flock { directory: view.ino, name, mode: 0o644, ticket: Some(entry) });
            self.flocks.hold(fh, entry);
            self.flocks.0.lock().inherited_waits.insert(fh);
        }
    }

    pub(in crate::mount) fn account(&self, accounts: &mut Accounts) {
        accounts.tickets.extend(self.flocks.0.lock().holders.keys());

        for wait in self.core.pending.waiters.waits() {
            if let Wait::Reopen(ticket) = wait {
                accounts.tickets.insert(ticket);
            }
        }
    }

    pub(in crate::mount) fn save(&self, waiters: &[WaiterInfo]) -> SavedTickets {
        let view_of = |ticket| self.core.cluster.tree().ticket(ticket);
        let save_open = |waiter: &WaiterInfo| {
            let (Wait::Ticket(ticket) | Wait::Reopen(ticket)) = waiter.id.0 else { return None };
            let view = view_of(ticket).filter(|_| self.flocks.holder(ticket).is_none())?;
            let opener = (waiter.thread, view.ino, view.ticket?.0);
            Some((ticket, SavedOpen { session: view.session, opener }))
        };
        let opens = waiters.iter().filter_map(save_open).collect();

        let watched = self.exit_watch.processes().into_iter().map(|(key, id)| (Ino(key), id));
        let processes = watched.filter(|(ticket, _)| view_of(*ticket).is_some()).collect();

        let mut flocks = self.flocks.0.lock().clone();
        flocks.inherited_waits.extend(waiters.iter().filter_map(|waiter| match waiter.id.0 {
            Wait::Ticket(ticket) => self.flocks.holder(ticket),
            _ => None,
        }));

        let closed_by_exit = self.closed_by_exit.lock().clone();
        let lookups = self.pending_opens.replace_lookups(Lookups::new());
        SavedTickets { flocks, closed_by_exit, processes, opens, lookups }
    }

    pub(in crate::mount) fn restore(self: &Arc<Self>, saved: SavedTickets) {
        *self.flocks.0.lock() = saved.flocks;
        *self.closed_by_exit.lock() = saved.closed_by_exit;
        self.pending_opens.replace_lookups(saved.lookups);

        for (ticket, process) in saved.processes {
            let view = self.core.cluster.tree().ticket(ticket);
            view.iter().for_each(|view| self.drop_at_exit(ticket, view, process));
        }
        for (ticket, SavedOpen { session, opener }) in saved.opens {
            self.expect_opener(session, ticket, opener);
        }
    }
}
