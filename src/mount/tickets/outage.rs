//! What an `open` that waits for a ticket does in an outage.
//!
//! The kernel sets two limits. An OPEN is bound to its inode, and has used its one retry, so it
//! cannot move to a new ticket. And a CREATE holds the directory's lock, which every other call
//! there needs. Both then end with EINTR, after which bash, dash and Python open the name again.

use super::{QueueRequest, Tickets};
use crate::cluster::Failure;
use crate::mount::blocking_calls::BlockingCall;
use crate::mount::handles::reply::OpenReply;
use crate::mount::pending::waiters::WaitOutcome;
use crate::tree::SessionId;
use fuser::Errno;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a failed CREATE keeps the directory's lock. It paces the caller's attempts.
const CREATE_PAUSE: Duration = Duration::from_millis(500);

impl Tickets {
    /// Repeats an `open` that could not join its queue. `deadline` is that of the kernel.
    pub(super) fn repeat_open(
        self: &Arc<Self>,
        request: QueueRequest,
        deadline: Option<Instant>,
        failure: Failure,
        reply: OpenReply,
    ) {
        let thread = request.caller.pid;
        let pause_ends = reply.is_create().then(|| Instant::now() + CREATE_PAUSE);
        let until = deadline.into_iter().chain(pause_ends).min();
        let call = BlockingCall { thread, deadline: until, when_late: Errno::EINTR };

        let this = Arc::clone(self);
        self.core.after_outage(call, failure, move |outcome| match outcome {
            Ok(()) => {
                this.core.pending.deadlines.keep(thread, deadline);
                this.take_ticket(request, reply);
            }
            Err(errno) => reply.error(errno),
        });
    }

    /// Returns whether a wait has ended because somebody removed its ticket.
    pub(super) fn was_removed(&self, session: SessionId, end: WaitOutcome) -> bool {
        end == WaitOutcome::Cancelled && self.core.cluster.tree().client_of(session).is_some()
    }

    /// Returns the errno for an `open` whose ticket has disappeared.
    pub(super) fn errno_of_lost_ticket(&self, session: SessionId, end: WaitOutcome) -> Errno {
        if self.was_removed(session, end) { Errno::ECANCELED } else { self.errno_of_lost_session() }
    }

    pub(super) fn errno_of_lost_session(&self) -> Errno {
        if self.core.keeps_waits() { Errno::EINTR } else { Errno::EIO }
    }
}
