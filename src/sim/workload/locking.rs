//! The lock workload: clients request, wait for, cancel, hold and release locks.
//!
//! After a request with an unknown outcome, a client may hold the lock or be queued for it. It
//! retries a release until one succeeds, after which the earlier request cannot take effect. If the
//! tree still shows it as queued, it cancels that waiter.

use super::context::ClientContext;
use super::{Client, ClientOp, ClientState, Workload, layout};
use crate::replica::{Answer, Failure};
use crate::sim::check::mutual_exclusion::HeldLock;
use crate::sim::env::timing::SESSION_TIMEOUT_MAX;
use crate::sim::{MILLISECOND, SECOND};
use crate::tree::locks::Span;
use crate::tree::{
    Command, Ino, Lock, LockMode, LockOwner, LockView, Refusal, Reply, SessionId, Tree, Zxid,
};

/// A lock that a client wants to hold.
#[derive(Clone, Debug)]
pub(super) struct LockRequest {
    kind: LockKind,
    /// The locked file or lock directory.
    ino: Ino,
    span: Span,
    mode: LockMode,
}

#[derive(Clone, Debug)]
enum LockKind {
    /// An `fcntl` range lock with this owner.
    Range(LockOwner),
    /// A ticket file with this name.
    Ticket(Vec<u8>),
}

/// The range that covers a whole file.
const WHOLE: Span = Span { start: 0, end: i64::MAX as u64 };

impl LockRequest {
    fn acquire_command(&self, client: usize) -> Command {
        match &self.kind {
            LockKind::Ticket(name) => layout::ticket(self.ino, name, client),
            LockKind::Range(owner) => Command::Lock(Lock {
                ino: self.ino,
                owner: *owner,
                start: self.span.start,
                end: self.span.end,
                mode: self.mode,
                wait: true,
                who: layout::ticket_info(client),
            }),
        }
    }

    fn release_command(&self) -> Command {
        match &self.kind {
            LockKind::Ticket(name) => {
                Command::Unlink { parent: self.ino, name: name.as_slice().into() }
            }
            LockKind::Range(owner) => {
                let Span { start, end } = WHOLE;
                Command::Unlock { ino: self.ino, owner: *owner, start, end }
            }
        }
    }

    fn cancel_command(&self, waiter: Zxid) -> Command {
        match &self.kind {
            LockKind::Ticket(_) => self.release_command(),
            LockKind::Range(_) => Command::CancelWait { ino: self.ino, waiter },
        }
    }

    /// Returns the checker's record of this lock once it is granted.
    pub(super) fn held(&self, client: usize, token: Zxid, context: &ClientContext<'_>) -> HeldLock {
        let LockRequest { ino, span, mode, .. } = *self;
        HeldLock { host: context.host, client, ino, span, mode, token }
    }

    /// Returns the locked file if this is an exclusive range lock.
    pub(super) fn exclusive_file(&self) -> Option<Ino> {
        match self.kind {
            LockKind::Range(_) if self.mode == LockMode::Exclusive => Some(self.ino),
            _ => None,
        }
    }

    /// Returns this request's state in the tree, or `None` if it is neither held nor queued.
    fn view(&self, tree: &Tree, session: SessionId) -> Option<LockView> {
        tree.locks_of(self.ino).into_iter().find(|view| {
            view.session == session
                && match &self.kind {
                    LockKind::Range(owner) => view.ticket.is_none() && view.owner == *owner,
                    LockKind::Ticket(name) => {
                        view.ticket.as_ref().is_some_and(|(other, _)| **other == **name)
                    }
                }
        })
    }
}

impl Workload {
    pub(super) fn random_lock(
        &mut self,
        client: usize,
        context: &mut ClientContext<'_>,
    ) -> Option<LockRequest> {
        self.serial += 1;
        let name = format!("client{client}.{}", self.serial).into_bytes();
        if context.rng.chance(300) {
            let ino = context.tree.lookup(Ino::LOCK, layout::QUEUE.as_bytes()).ok()?;
            let (span, mode) = (WHOLE, LockMode::Exclusive);
            return Some(LockRequest { kind: LockKind::Ticket(name), ino, span, mode });
        }
        let file = layout::lock_file(context.rng.below(layout::LOCK_FILES));
        let ino = layout::find(context.tree, &file)?;
        let start = context.rng.between(0, 5);
        let part = Span { start, end: start + 5 };
        let span = if context.rng.chance(600) { WHOLE } else { part };
        let shared = context.rng.chance(300);
        let mode = if shared { LockMode::Shared } else { LockMode::Exclusive };
        Some(LockRequest { kind: LockKind::Range(client as LockOwner + 1), ino, span, mode })
    }

    pub(super) fn acquire(
        &mut self,
        client: usize,
        lock: LockRequest,
        context: &mut ClientContext<'_>,
    ) {
        let command = lock.acquire_command(client);
        self.submit(client, ClientOp::Lock(lock), command, context);
    }

    pub(super) fn release(
        &mut self,
        client: usize,
        lock: LockRequest,
        context: &mut ClientContext<'_>,
    ) {
        context.checker.locks.release(client);
        let command = lock.release_command();
        self.submit(client, ClientOp::Release(lock), command, context);
    }

    pub(super) fn cancel(
        &mut self,
        client: usize,
        lock: LockRequest,
        waiter: Zxid,
        context: &mut ClientContext<'_>,
    ) {
        let command = lock.cancel_command(waiter);
        self.submit(client, ClientOp::Release(lock), command, context);
    }

    /// Handles the reply to [`Workload::acquire`].
    pub(super) fn on_acquire_reply(
        &mut self,
        client: usize,
        lock: LockRequest,
        answer: Answer,
        context: &mut ClientContext<'_>,
    ) {
        match answer {
            Ok(Reply::Granted { token, .. }) => self.hold(client, lock, token, context),
            Ok(Reply::Queued { waiter, .. }) => {
                let granted = context.session.and_then(|session| lock.view(context.tree, session));
                self.clients[client].state = ClientState::Waiting { lock: lock.clone(), waiter };
                match granted.and_then(|view| view.token.filter(|_| view.waiter == waiter)) {
                    Some(token) => self.hold(client, lock, token, context),
                    None => {
                        let timeout = context.rng.between(10 * MILLISECOND, 4 * SECOND);
                        self.wake(client, timeout, context);
                    }
                }
            }
            Err(Failure::Refused(_)) => self.go_idle(client, context),
            answer => self.on_unknown_outcome(client, lock, &answer, context),
        }
    }

    fn hold(
        &mut self,
        client: usize,
        lock: LockRequest,
        token: Zxid,
        context: &mut ClientContext<'_>,
    ) {
        let held = lock.held(client, token, context);
        if let Some(violation) = context.checker.locks.acquire(context.now, held) {
            context.checker.violation(context.now, violation);
        }
        self.held += 1;
        self.clients[client].state = ClientState::Holding { lock, token };
        // Some clients hold the lock long enough for a partitioned host's lease to expire.
        let long = !self.faults_ended && context.rng.chance(40);
        let most = if long { 3 * SESSION_TIMEOUT_MAX } else { 100 * MILLISECOND };
        let length = context.rng.between(MILLISECOND, most);
        self.wake(client, length, context);
    }

    /// Handles the reply to a release or cancellation.
    pub(super) fn on_release_reply(
        &mut self,
        client: usize,
        lock: LockRequest,
        answer: Answer,
        context: &mut ClientContext<'_>,
    ) {
        let gone =
            matches!(answer, Ok(_) | Err(Failure::Refused(Refusal::NotFound | Refusal::Stale)));
        if !gone {
            return self.on_unknown_outcome(client, lock, &answer, context);
        }
        let left = context.session.and_then(|session| lock.view(context.tree, session));
        match left {
            Some(view) if view.token.is_none() => {
                self.cancel(client, lock, view.waiter, context);
            }
            // The request was still queued during the release, and has been granted since.
            Some(_) => self.release(client, lock, context),
            None => self.go_idle(client, context),
        }
    }

    /// Handles a request with an unknown outcome by scheduling a release.
    fn on_unknown_outcome(
        &mut self,
        client: usize,
        lock: LockRequest,
        answer: &Answer,
        context: &mut ClientContext<'_>,
    ) {
        if matches!(answer, Err(Failure::SessionLost)) {
            return self.go_idle(client, context);
        }
        context.failed(format!("client {client} {lock:?}: {answer:?}"));
        self.clients[client].state = ClientState::Uncertain { lock };
        self.wake(client, 50 * MILLISECOND, context);
    }

    /// Handles a grant in the log for a waiter of this host's session.
    pub(super) fn granted(&mut self, waiter: Zxid, token: Zxid, context: &mut ClientContext<'_>) {
        let waits = |client: &Client| match &client.state {
            ClientState::Waiting { waiter: w, lock: wish }
                if client.host == context.host && *w == waiter =>
            {
                Some(wish.clone())
            }
            _ => None,
        };
        let found = self.clients.iter().enumerate().find_map(|(at, it)| Some((at, waits(it)?)));
        if let Some((client, lock)) = found {
            self.hold(client, lock, token, context);
        }
    }

    /// Rechecks all waiters after a snapshot restore, which may have skipped their grants.
    pub(super) fn recheck_waiters(&mut self, context: &mut ClientContext<'_>) {
        let Some(session) = context.session else { return };
        for client in 0..self.clients.len() {
            if self.clients[client].host == context.host
                && let ClientState::Waiting { lock, .. } = self.clients[client].state.clone()
            {
                match lock.view(context.tree, session) {
                    Some(LockView { token: Some(token), .. }) => {
                        self.hold(client, lock, token, context);
                    }
                    Some(_) => {}
                    None => self.go_idle(client, context),
                }
            }
        }
    }
}
