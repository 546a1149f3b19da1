//! Refuses the calls by which a program would "create" another process's ticket without queuing.
//!
//! `touch` and its imitations succeed if they can set the times of an existing file. `install` and
//! a few others remove the file that is in their way. Either would let a script run without the
//! lock, so only the holder and its descendants may do that.

use super::Tickets;
use crate::mount::Caller;
use crate::mount::holdings::{Record, RecordId};
use crate::procfs::processes;
use crate::procfs::programs::Trait;
use crate::tree::{Ino, LockView};
use fuser::Errno;

/// Every process descends from it, so a ticket that contains `1` does not belong to them all.
const INIT: u32 = 1;

impl Tickets {
    /// Fails if `ino` is a ticket that the caller does not hold, or was one at the caller's lookup.
    pub(crate) fn check_set_times(&self, caller: Caller, ino: Ino) -> Result<(), Errno> {
        let ticket = self.core.cluster.tree().ticket(ino);

        match ticket {
            Some(ticket) if !self.is_held_for(caller, &ticket, ino) => Err(Errno::EAGAIN),
            None if self.pending_opens.take_lookup(caller.pid, ino).is_some() => Err(Errno::ENOENT),
            _ => Ok(()),
        }
    }

    /// Fails if the caller removes another process's ticket in order to take its name.
    pub(crate) fn check_unlink(
        &self,
        caller: Caller,
        directory: Ino,
        name: &[u8],
    ) -> Result<(), Errno> {
        let tree = self.core.cluster.tree();
        if !tree.attributes(directory).is_some_and(|it| it.role.has_tickets()) {
            return Ok(());
        }
        let ino = tree.lookup(directory, name).ok();
        let ticket = ino.and_then(|ino| tree.ticket(ino));
        drop(tree);

        if !processes::name(caller.pid).is_some_and(|it| Trait::Replacer.applies_to(&it)) {
            return Ok(());
        }
        match ino.zip(ticket) {
            Some((ino, ticket)) if self.is_held_for(caller, &ticket, ino) => Ok(()),
            _ => Err(Errno::EBUSY),
        }
    }

    /// Returns whether the ticket is granted, and the caller or an ancestor took it or is named in
    /// it.
    fn is_held_for(&self, caller: Caller, ticket: &LockView, ino: Ino) -> bool {
        if ticket.token.is_none() || Some(ticket.session) != self.core.last_session() {
            return false;
        }
        let Some(process) = processes::process_of(caller.pid) else {
            // Callers outside the pid namespace are alike, but a `touch` has its own ticket open.
            return ticket.pid == 0 && self.core.handles.has_writers(ino);
        };

        let named = match self.core.handles.holdings().get(RecordId::Ticket(ino)) {
            Some(Record::Ticket(held)) => held.process.map(|it| it.pid).filter(|it| *it != INIT),
            _ => None,
        };
        processes::with_ancestors(process).any(|it| it == ticket.pid || Some(it) == named)
            || self.runs_under_flock(ino, ticket.pid, process)
    }
}
