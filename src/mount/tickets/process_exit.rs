//! Removes a ticket when its process exits.
//!
//! That process is the one whose pid the ticket contains or, while the ticket is empty, the one
//! that has it open. A ticket held by `flock` is exempt: it is removed with its descriptor.

use super::Tickets;
use crate::mount::Caller;
use crate::mount::handles::Handle;
use crate::mount::holdings::{HeldTicket, Record};
use crate::procfs::acting_process::calling_process;
use crate::procfs::processes;
use crate::procfs::sighting::Sighting;
use crate::tree::{Ino, LockView};
use std::sync::Arc;

/// Maximum size of ticket content that is parsed as a pid.
const PID_BYTES_MAX: u64 = 32;

impl Tickets {
    /// Handles a committed write to a ticket. If the content is a pid, the ticket is removed when
    /// that local process exits. Reads `/proc`, so it is not for the driver.
    pub(crate) fn on_written(self: &Arc<Self>, ticket: Ino) {
        let (content, view) = {
            let tree = self.core.cluster.tree();
            let small =
                tree.attributes(ticket).is_some_and(|attributes| attributes.size <= PID_BYTES_MAX);
            let content =
                small.then(|| tree.read(ticket, 0, PID_BYTES_MAX as usize).ok()).flatten();
            (content, tree.ticket(ticket))
        };
        let Some(view) = view.filter(|_| self.flocks.holder(ticket).is_none()) else {
            return;
        };
        let number = content.and_then(|content| parse_pid(&content));
        let process = number.and_then(|number| processes::translate_pid(view.pid, number));
        self.exit_watch.forget(ticket.0);
        match process {
            Some(process) => self.drop_at_exit(ticket, &view, process),
            None => self.record_process(ticket, &view, None),
        }
    }

    /// Lets a ticket end with its taker, whose pid may never arrive. Nobody else would remove it.
    pub(crate) fn on_write_failed(self: &Arc<Self>, ticket: Ino) {
        let is_unbound = self.core.handles.holdings().unbound_ticket(ticket).is_some();
        let view = self.core.cluster.tree().ticket(ticket);

        if let Some(view) = view
            && is_unbound
            && view.pid != 0
        {
            self.drop_at_exit(ticket, &view, view.pid);
        }
    }

    /// Records the process that a ticket names.
    fn record_process(&self, ticket: Ino, view: &LockView, process: Option<u32>) {
        let is_guarded = process.is_some_and(|pid| self.may_guard(view, pid));

        let mut holdings = self.core.handles.holdings();
        let unbound = holdings.unbound_ticket(ticket).filter(|_| process.is_none());
        let process = process.map(Sighting::now);
        let held = HeldTicket {
            ticket,
            session: view.session,
            process,
            is_guarded,
            closed_by_exit: false,
            directory: Some(view.ino),
            taker: unbound.and_then(|held| held.taker),
        };
        holdings.set(Record::Ticket(held));
    }

    /// Records the script for which `thread` has taken a ticket without a pid. May block.
    fn record_taker(&self, ticket: Ino, thread: u32) {
        let unbound = self.core.handles.holdings().unbound_ticket(ticket);
        if unbound.is_none_or(|held| held.taker.is_some()) {
            return;
        }

        let view = self.core.cluster.tree().ticket(ticket);
        let Some(view) = view.filter(|it| Some(it.pid) == processes::process_of(thread)) else {
            return;
        };
        let taker = calling_process(thread).filter(|pid| self.may_guard(&view, *pid));

        let mut holdings = self.core.handles.holdings();
        if let Some(held) = holdings.unbound_ticket(ticket).filter(|it| it.taker.is_none()) {
            let taker = taker.map(Sighting::now);
            holdings.set(Record::Ticket(HeldTicket { directory: Some(view.ino), taker, ..held }));
        }
    }

    /// Returns whether the ticket excludes others, and its user may signal the process.
    fn may_guard(&self, view: &LockView, pid: u32) -> bool {
        (view.uid == 0 || processes::user(pid) == Some(view.uid)) && self.is_lock(view.ino)
    }

    /// Removes the ticket when `process` exits, or at once if it has.
    pub(in crate::mount) fn drop_at_exit(
        self: &Arc<Self>,
        ticket: Ino,
        view: &LockView,
        process: u32,
    ) {
        self.record_process(ticket, view, Some(process));

        let LockView { session, ino: directory, .. } = *view;
        let this = Arc::downgrade(self);
        let on_exit = move || {
            if let Some(this) = this.upgrade() {
                this.drop_ticket(session, directory, ticket);
            }
        };
        if self.exit_watch.watch(ticket.0, process, Box::new(on_exit)).is_err() {
            self.drop_ticket(session, directory, ticket);
        }
    }

    /// Records at FLUSH whether the ticket was closed by its process exiting.
    pub(crate) fn on_flush(&self, caller: Caller, handle: &Handle) {
        let is_exit =
            !matches!(processes::close_cause(caller.pid), processes::CloseCause::NotEnding);
        self.core.handles.holdings().record_ticket_close(handle.ino, is_exit);
        self.record_taker(handle.ino, caller.pid);

        let mut closed_by_exit = self.closed_by_exit.lock();
        match is_exit {
            true => closed_by_exit.insert(handle.fh),
            false => closed_by_exit.remove(&handle.fh),
        };
    }

    /// Handles the RELEASE of a ticket. An empty ticket names no process to wait for, so it is
    /// removed if it was closed by its process exiting.
    pub(crate) fn on_release(&self, handle: &Handle) {
        let was_closed_by_exit = self.closed_by_exit.lock().remove(&handle.fh);
        if was_closed_by_exit && let Some(view) = self.ends_with_closer(handle.ino) {
            self.drop_ticket(view.session, view.ino, handle.ino);
        }
    }

    /// Returns whether the ticket has ended with its last descriptor.
    pub(in crate::mount) fn is_abandoned(&self, held: &HeldTicket) -> bool {
        held.closed_by_exit
            && !self.core.handles.is_open(held.ticket)
            && self.ends_with_closer(held.ticket).is_some()
    }

    /// Returns the ticket if it is empty and not held by `flock`.
    pub(in crate::mount) fn ends_with_closer(&self, ticket: Ino) -> Option<LockView> {
        if self.flocks.holder(ticket).is_some() {
            return None;
        }

        let tree = self.core.cluster.tree();
        tree.attributes(ticket).filter(|file| file.size == 0).and_then(|_| tree.ticket(ticket))
    }
}

/// Parses content that is just a decimal number, as `echo $$` writes it.
fn parse_pid(content: &[u8]) -> Option<u32> {
    let digits = content.trim_ascii();
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::parse_pid;

    #[test]
    fn a_pid_is_a_number_and_nothing_else() {
        assert_eq!(parse_pid(b"4711\n"), Some(4711));
        assert_eq!(parse_pid(b" 1 "), Some(1));
        for other in [&b""[..], b"\n", b"+1", b"-1", b"12 34", b"0x10", b"99999999999", b"me"] {
            assert_eq!(parse_pid(other), None, "{other:?}");
        }
    }
}
