//! Repeats a blocking request for a lock that an outage has failed.
//!
//! On a local disk such a request does not fail, so scripts do not check it. It therefore waits
//! until the mount has a session again, and then starts over at the end of the queue.

use crate::cluster::Failure;
use crate::mount::MountCore;
use crate::mount::kernel::errno;
use crate::mount::pending::waiters::{Wait, WaitOutcome, Waiter};
use crate::procfs::processes;
use crate::tree::Refusal;
use fuser::{Errno, ReplyEmpty};
use std::sync::Arc;
use std::time::Instant;

/// A request that waits until it has its lock.
#[derive(Clone, Copy)]
pub(super) struct BlockingCall {
    pub thread: u32,
    /// When it must be answered, however often it is repeated.
    pub deadline: Option<Instant>,
    /// Its error at the deadline.
    pub when_late: Errno,
}

/// The reply to `flock` or `fcntl`.
pub(crate) struct LockReply {
    reply: ReplyEmpty,
    on_failure: Box<dyn FnOnce(Failure, ReplyEmpty) + Send>,
}

impl LockReply {
    pub(super) fn new(
        reply: ReplyEmpty,
        on_failure: impl FnOnce(Failure, ReplyEmpty) + Send + 'static,
    ) -> LockReply {
        LockReply { reply, on_failure: Box::new(on_failure) }
    }

    /// Returns a reply that reports any failure.
    pub(super) fn once(reply: ReplyEmpty) -> LockReply {
        LockReply::new(reply, |failure, reply| reply.error(errno::of_failure(failure)))
    }

    pub(super) fn ok(self) {
        self.reply.ok();
    }

    pub(super) fn error(self, errno: Errno) {
        self.reply.error(errno);
    }

    /// Ends an attempt whose lock or place is gone or being released. Another may follow.
    pub(super) fn fail(self, failure: Failure) {
        (self.on_failure)(failure, self.reply);
    }
}

impl MountCore {
    /// Returns whether blocking requests for locks outlast an outage.
    pub(super) fn keeps_waits(&self) -> bool {
        !self.read_lease.fails_offline()
            && self.cluster.mount_host().is_some()
            && !self.pending.waiters.is_closed()
    }

    /// Calls `on_end` when `call` can be repeated after `failure`, or with its final error.
    pub(super) fn after_outage(
        self: &Arc<Self>,
        call: BlockingCall,
        failure: Failure,
        on_end: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        let is_session_lost =
            matches!(failure, Failure::SessionLost | Failure::Refused(Refusal::SessionExpired));
        let is_refused = matches!(failure, Failure::Refused(_)) && !is_session_lost;
        if is_refused || !self.keeps_waits() {
            return on_end(Err(errno::of_failure(failure)));
        }

        let BlockingCall { thread, deadline, when_late } = call;
        let on_end = Box::new(move |end| {
            on_end(match end {
                // After EINTR, `flock -w` would report that another process holds the lock.
                _ if !is_session_lost && processes::has_alarm(thread) => {
                    Err(errno::of_failure(failure))
                }
                WaitOutcome::Done | WaitOutcome::TimedOut
                    if deadline.is_some_and(|it| Instant::now() >= it) =>
                {
                    Err(when_late)
                }
                WaitOutcome::Done if !processes::has_signal(thread) => Ok(()),
                WaitOutcome::Done | WaitOutcome::Interrupted => Err(Errno::EINTR),
                _ => Err(Errno::EIO),
            })
        });
        let waiter = Waiter { session: None, thread, deadline, on_end };
        self.pending.waiters.register(Wait::Session, waiter);
        self.read_lease.wake();
    }

    /// Repeats the waiting calls in order, if the mount can grant locks. Call it at each tick.
    pub(super) fn repeat_blocking_calls(&self) {
        let can_grant = || {
            self.cluster.session().is_some_and(|it| Some(it) != *self.abandoned.lock())
                && self.cluster.has_quorum()
                && self.cleanup.lock().is_none()
                && self.publish_lease()
        };

        if self.pending.waiters.has(Wait::Session) && can_grant() {
            self.pending.waiters.end(Wait::Session, WaitOutcome::Done);
        }
    }
}
