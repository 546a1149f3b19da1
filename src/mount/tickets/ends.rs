//! Tickets that go with a process: with the one whose id is in them, or, while they are empty, with
//! the one that has them open. Not those that a `flock` holds ([`super::flocks`]): they go with its
//! descriptor.

use crate::mount::handles::Handle;
use crate::mount::proc::processes;
use crate::mount::{Caller, Mount};
use crate::tree::Ino;
use std::sync::Arc;

/// Longest content that is looked at for a process id, bytes.
const PID_BYTES_MAX: u64 = 32;

impl Mount {
    /// What was written through a ticket's handle is committed: if the ticket's content is the id
    /// of a process here, the ticket goes when that process does.
    pub fn ticket_written(self: &Arc<Self>, ticket: Ino) {
        let (content, view) = {
            let tree = self.cluster.tree();
            let small = tree.attributes(ticket).is_some_and(|now| now.size <= PID_BYTES_MAX);
            let content =
                small.then(|| tree.read(ticket, 0, PID_BYTES_MAX as usize).ok()).flatten();
            (content, tree.ticket(ticket))
        };
        let Some(view) = view.filter(|_| self.tickets.flocks.holder(ticket).is_none()) else {
            return;
        };
        let (session, directory) = (view.session, view.ino);
        let number = content.and_then(|content| process_id(&content));
        let process = number.and_then(|number| processes::process_named_by(view.pid, number));
        self.tickets.watch.forget(ticket.0);
        let Some(process) = process else { return };
        let mount = Arc::downgrade(self);
        let ended = move || {
            if let Some(mount) = mount.upgrade() {
                mount.drop_ticket(session, directory, ticket);
            }
        };
        if self.tickets.watch.watch(ticket.0, process, Box::new(ended)).is_err() {
            self.drop_ticket(session, directory, ticket);
        }
    }

    /// FLUSH of a ticket's handle.
    pub fn ticket_flushed(&self, caller: Caller, handle: &Handle) {
        let mut bereft = self.tickets.bereft.lock();
        match processes::ending(caller.pid) {
            processes::Ending::NotEnding => bereft.remove(&handle.fh),
            _ => bereft.insert(handle.fh),
        };
    }

    /// RELEASE of a ticket's handle. A ticket that is still empty when the process that had it open
    /// ends goes with it: nothing in it says whom else to wait for.
    pub fn ticket_closed(&self, handle: &Handle) {
        let is_bereft = self.tickets.bereft.lock().remove(&handle.fh);
        if !is_bereft || self.tickets.flocks.holder(handle.ino).is_some() {
            return;
        }
        let (view, size) = {
            let tree = self.cluster.tree();
            (tree.ticket(handle.ino), tree.attributes(handle.ino).map(|now| now.size))
        };
        if let (Some(view), Some(0)) = (view, size) {
            self.drop_ticket(view.session, view.ino, handle.ino);
        }
    }
}

/// A decimal number alone, as `echo $$` writes it.
fn process_id(content: &[u8]) -> Option<u32> {
    let digits = content.trim_ascii();
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::process_id;

    #[test]
    fn a_pid_is_a_number_and_nothing_else() {
        assert_eq!(process_id(b"4711\n"), Some(4711));
        assert_eq!(process_id(b" 1 "), Some(1));
        for other in [&b""[..], b"\n", b"+1", b"-1", b"12 34", b"0x10", b"99999999999", b"me"] {
            assert_eq!(process_id(other), None, "{other:?}");
        }
    }
}
