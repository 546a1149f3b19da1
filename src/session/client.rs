//! A client's session and pending changes, as one value that can move between replicas.
//!
//! A replica can have many clients, of which its mount is one. A client that moves to another
//! replica proposes `MoveSession`, relies on the session once that is applied, and resends what is
//! unanswered. Moves are numbered, so a duplicate of an earlier one does nothing. A move counts as
//! a keep-alive, so the leader does not expire the session meanwhile. An observer's lease stays
//! valid during a move, because the leader does not end the session earlier and no other client has
//! it.
//!
//! After a restart, the next daemon moves the session to itself (`cluster/kept_session.rs`).

use super::lease::{KeptSession, Lease, LeaseAction};
use super::proposals::Proposals;
use super::{Answer, Deadlines, Failure, revoke_grant};
use crate::tree::{Command, FIRST_LEVEL, Name, Proposal, Reply, SessionId, Tree, Zxid};

/// Identifies a client within one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

impl ClientId {
    /// The replica's own client, used by its host's mount.
    pub const OWN: ClientId = ClientId(0);
}

/// A client of the cluster: its session lease and its unanswered requests.
///
/// Requests are identified by ids that the caller chooses. Times are monotonic nanoseconds.
#[derive(Debug)]
pub struct Client {
    /// The host name under which it opens sessions.
    host: Name,
    /// Its name among the clients of that host.
    name: Name,
    lease: Lease,
    proposals: Proposals,
    /// The id and start time of each request that waits for a session.
    awaiting: Vec<(u64, u64)>,
    /// Whether the log has refused this client a session since its last one. Those requests then
    /// wait behind nothing.
    is_refused: bool,
    /// A request to close the session, received while it was still opening.
    close_request: Option<u64>,
    /// Results held until the log confirms the session's move to this replica.
    undelivered: Vec<PendingResult>,
    /// See [`Client::pause_timeouts`].
    paused_at: Option<u64>,
    /// The session that [`Client::close`] leaves open.
    kept: Option<KeptSession>,
    /// Whether it has done so.
    has_left: bool,
}

/// The result of an applied change that cannot be delivered yet.
#[derive(Clone, Debug)]
pub struct PendingResult {
    /// The request id.
    pub id: u64,
    /// The index that must be visible on all in-sync mounts first. `None` if the change does not
    /// affect mounts.
    pub shows: Option<Zxid>,
    pub answer: Answer,
}

impl Client {
    /// Creates a client without a session. `timeout` is the session timeout in nanoseconds. `seed`
    /// must differ between clients of the same name, also across restarts.
    pub fn new(host: Name, name: Name, timeout: u64, seed: u64) -> Client {
        Client {
            host,
            name,
            lease: Lease::new(timeout, seed),
            proposals: Proposals::default(),
            awaiting: Vec::new(),
            is_refused: false,
            close_request: None,
            undelivered: Vec::new(),
            paused_at: None,
            kept: None,
            has_left: false,
        }
    }

    /// Makes a new client resume and keep its predecessor's session, if that is still open.
    ///
    /// The caller must pass each new state of its tree to [`Client::find_kept`] before it calls
    /// [`Client::need`]. While the tree is older than the session, the client asks for a new one.
    /// The log refuses that as long as this client has a session that it has not seen.
    pub(crate) fn resume(&mut self, kept: KeptSession) {
        assert!(self.lease.resumable().is_none(), "only a new client resumes a session");
        self.lease.seek(Some(kept));
        self.kept = Some(kept);
    }

    /// Starts moving the predecessor's session here once `tree` has it, and then returns it.
    ///
    /// Its moves and proposals are numbered from `now`. No process uses a number per nanosecond, so
    /// that is above the numbers of all predecessors, including those that are still in transit.
    pub(crate) fn find_kept(&mut self, tree: &Tree, now: u64) -> Option<SessionId> {
        let KeptSession { session, nonce } = self.lease.sought()?;
        if tree.zxid() < session.0 {
            return None;
        }

        let is_own = tree.session_nonce(session) == Some(nonce)
            && tree.client_of(session) == Some((&self.host, &self.name));
        let Some(timeout_ms) = tree.session_timeout_ms(session).filter(|_| is_own) else {
            self.lease.seek(None);
            return None;
        };

        self.lease.adopt(u64::from(timeout_ms) * 1_000_000, now);
        self.proposals.continue_after(session, now);
        Some(session)
    }

    /// Sets whether the session lasts for as long as the cluster keeps it. Other clients take an
    /// expired lease for the end of their locks, and so would never release them.
    pub(crate) fn set_outlasts_lease(&mut self, outlasts: bool) {
        self.lease.outlasts_lease = outlasts;
    }

    /// Returns whether the predecessor's session has neither moved here nor been seen to end.
    pub(crate) fn is_resuming(&self) -> bool {
        self.lease.is_resuming()
    }

    /// Sets whether [`Client::close`] leaves the current session open, and returns it if so.
    pub(crate) fn set_kept(&mut self, is_kept: bool) -> Option<KeptSession> {
        self.kept = self.lease.resumable().filter(|_| is_kept);
        self.kept
    }

    /// Returns whether [`Client::close`] leaves the current session open.
    pub(crate) fn is_kept(&self) -> bool {
        self.kept.is_some() && self.kept == self.lease.resumable()
    }

    pub fn host(&self) -> &Name {
        &self.host
    }

    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Returns the session timeout in milliseconds.
    pub fn timeout_ms(&self) -> u32 {
        (self.lease.timeout() / 1_000_000) as u32
    }

    /// Returns the session, or `None` if there is no valid lease.
    pub fn session(&self) -> Option<SessionId> {
        self.lease.leased()
    }

    /// Returns when the lease expires, on this host's clock. Returns 0 if there is no lease.
    pub fn deadline(&self) -> u64 {
        self.lease.deadline()
    }

    /// Returns the sessions whose log entries concern this client: its current one, and the one
    /// that it last proposed in. They may be the same.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        let own = self.lease.session();
        own.into_iter().chain(self.proposals.session())
    }

    /// Returns the number of changes that await a reply.
    pub fn waiting(&self) -> usize {
        self.proposals.len()
    }

    /// Returns whether any change is queued or in flight.
    pub fn is_busy(&self) -> bool {
        !self.proposals.is_empty()
    }

    /// Returns whether the client is closed and has no pending requests, so that it can be dropped.
    pub fn is_gone(&self) -> bool {
        (self.has_left || self.lease.is_closed()) && !self.is_busy() && self.close_request.is_none()
    }

    /// Queues a change in `session`.
    ///
    /// # Errors
    /// [`Failure::SessionLost`] if `session` is neither the leased session nor one that is moving
    /// here.
    pub fn submit(
        &mut self,
        id: u64,
        session: SessionId,
        command: Command,
        now: u64,
    ) -> Result<(), Failure> {
        if self.lease.session() != Some(session) {
            return Err(Failure::SessionLost);
        }
        self.proposals.submit(id, session, command, now);
        Ok(())
    }

    /// Registers request `id` as waiting for the next session.
    pub fn await_session(&mut self, id: u64, now: u64) {
        self.awaiting.push((id, now));
    }

    /// Closes the session, unless it is kept for a successor, and opens no other.
    ///
    /// Returns the reply to request `id` if there is no session to close. Returns `None` if the
    /// reply follows once the log has closed it.
    pub fn close(&mut self, id: u64, now: u64) -> Option<Answer> {
        self.lease.close();
        self.has_left = self.is_kept();
        if self.lease.sought().is_some() {
            self.lease.seek(None);
        }

        match self.lease.session() {
            // No successor repeats the pending changes, so the reply waits behind them.
            Some(session) if self.has_left && self.is_busy() => {
                self.proposals.submit(id, session, Command::Probe { level: FIRST_LEVEL }, now);
            }
            _ if self.has_left => return Some(Ok(Reply::Done)),
            Some(session) => self.proposals.submit(id, session, Command::CloseSession, now),
            None if self.lease.is_open_in_flight() => self.close_request = Some(id),
            None => return Some(Ok(Reply::Done)),
        }
        None
    }

    /// Stops opening new sessions, because another client has replaced this one.
    pub fn resign(&mut self) {
        self.lease.close();
    }

    /// Gives up the session if its lease has expired, and returns it.
    pub fn lapse(&mut self, now: u64) -> Option<SessionId> {
        self.lease.expire(now)
    }

    /// Returns whether a keep-alive must be sent now.
    pub fn is_keep_alive_due(&self, now: u64) -> bool {
        self.lease.is_keep_alive_due(now)
    }

    /// Returns when the next keep-alive is due, or `None` if there is no lease.
    pub(crate) fn keep_alive_at(&self) -> Option<u64> {
        self.lease.keep_alive_at()
    }

    /// Returns the session to include in a keep-alive sent now, if its own is due within half an
    /// interval.
    pub fn joins_keep_alive(&mut self, now: u64) -> Option<SessionId> {
        self.lease.join_keep_alive(now)
    }

    /// Makes the next keep-alive due immediately.
    pub(crate) fn hasten_keep_alive(&mut self) {
        self.lease.hasten_keep_alive();
    }

    /// Renews the lease after the leader has acknowledged the keep-alive sent at `sent`.
    pub fn acknowledged(&mut self, session: SessionId, sent: u64, now: u64) {
        self.lease.renew(session, sent, now);
    }

    /// Returns the session whose move the log has yet to confirm.
    pub(crate) fn moving(&self) -> Option<SessionId> {
        self.lease.moving()
    }

    /// Returns that session if the move was requested before `now`. It then needs keep-alives,
    /// because its commit may take longer than a lease.
    pub(crate) fn slow_move(&self, now: u64) -> Option<SessionId> {
        self.lease.slow_move(now)
    }

    /// Like [`Client::acknowledged`], for that session. Returns the new end of an observer's lease.
    pub(crate) fn renew_moving(&mut self, session: SessionId, sent: u64, now: u64) -> Option<u64> {
        self.lease.renew_moving(session, sent.min(now))
    }

    /// Returns the request to send to the leader now to open or move the session, if any.
    pub fn need(&mut self, now: u64) -> Option<LeaseAction> {
        self.lease.next_action(now)
    }

    /// Makes the next session request or keep-alive due immediately.
    pub fn leader_changed(&mut self) {
        self.lease.leader_changed();
    }

    /// Calls `send` with each proposal of the leased session that is due to be sent to the leader
    /// of `term`. `is_leader` is whether that leader is the local replica.
    pub fn hand_over(&mut self, term: u64, now: u64, is_leader: bool, send: impl FnMut(&Proposal)) {
        let leased = self.lease.leased();
        if let Some(session) = leased {
            self.proposals.assign_sequences(session);
        }
        self.proposals.send_due(leased, term, now, is_leader, send);
    }

    /// Schedules a retry after Raft has dropped proposals.
    pub fn dropped(&mut self, now: u64) {
        self.proposals.dropped(now);
    }

    /// Repeats the unanswered proposals, because a connection on their way was lost and is back.
    pub(crate) fn reconnected(&mut self) {
        self.proposals.reconnected();
    }

    /// Records that a proposal of `session` was applied. Returns its request id if it was pending.
    pub fn applied(&mut self, session: SessionId, sequence: u64) -> Option<u64> {
        let is_own = self.proposals.session() == Some(session);
        is_own.then(|| self.proposals.applied(sequence)).flatten()
    }

    /// Returns a result in `session` if it can be delivered now.
    ///
    /// While the session is moving here, keeps the result and returns `None`. If the lease is lost,
    /// a lock grant or queue position becomes a failure.
    pub fn check(
        &mut self,
        session: SessionId,
        mut result: PendingResult,
    ) -> Option<PendingResult> {
        if self.lease.moving() == Some(session) {
            self.undelivered.push(result);
            return None;
        }
        if self.lease.leased() != Some(session) {
            revoke_grant(&mut result.answer);
        } else if let Ok(Reply::Granted { .. } | Reply::Queued { .. }) = result.answer {
            self.lease.record_lock(session);
        }
        Some(result)
    }

    /// Completes the pending proposals whose results are stored in `tree`, and returns those
    /// results by request id.
    pub fn look_up(&mut self, tree: &Tree) -> Vec<(u64, Answer)> {
        self.proposals.recover_results(tree)
    }

    /// Retries the request to open a session with `nonce` immediately.
    pub fn ask_again(&mut self, nonce: u64) {
        self.lease.retry_open(nonce);
    }

    /// Records that the log has opened no session for `nonce`.
    pub(super) fn refused(&mut self, nonce: u64) {
        self.is_refused |= self.lease.is_opening(nonce);
    }

    /// Records that the log opened `session` for `nonce`. Returns whether this client requested it.
    pub fn opened(&mut self, session: SessionId, nonce: u64) -> bool {
        self.lease.opened(session, nonce)
    }

    /// Like [`Client::opened`], if little would be left of the lease. The client then resumes the
    /// session by a move.
    pub(super) fn opened_late(&mut self, session: SessionId, nonce: u64, now: u64) -> bool {
        self.lease.opened_late(session, nonce, now)
    }

    /// Switches to a newly opened session, and closes it if that was requested meanwhile.
    ///
    /// Returns the ids of the requests that waited for a session, and of the changes from older
    /// sessions that must now fail.
    pub fn settle(&mut self, session: SessionId, now: u64) -> (Vec<u64>, Vec<u64>) {
        let dropped = self.switch_to(session, now);
        let awaiting = std::mem::take(&mut self.awaiting);
        (awaiting.into_iter().map(|(id, _)| id).collect(), dropped)
    }

    /// Like [`Client::settle`], but the requests that wait for a session go on waiting.
    pub(super) fn switch_to(&mut self, session: SessionId, now: u64) -> Vec<u64> {
        self.is_refused = false;
        let mut dropped = self.proposals.session_ended();
        dropped.extend(self.proposals.drop_older_sessions(session));
        if let Some(id) = self.close_request.take() {
            self.proposals.submit(id, session, Command::CloseSession, now);
        }
        dropped
    }

    /// Records that move number `moves` has brought `session` to this replica.
    ///
    /// Returns the ids of the requests that waited for the session, and the results held during the
    /// move. Returns `None` if this is not the move that the client is waiting for.
    pub fn moved(
        &mut self,
        session: SessionId,
        moves: u64,
    ) -> Option<(Vec<u64>, Vec<PendingResult>)> {
        self.lease.moved(session, moves).then(|| {
            let awaiting = std::mem::take(&mut self.awaiting);
            let results = std::mem::take(&mut self.undelivered);
            (awaiting.into_iter().map(|(id, _)| id).collect(), results)
        })
    }

    /// Abandons a moving session and starts opening a new one.
    ///
    /// An observer stays on one host and keeps its lease during a move; it calls this when that
    /// lease expires. Returns the session and its held results, with grants revoked, or `None` if
    /// no session is moving.
    pub fn give_up(&mut self) -> Option<(SessionId, Vec<PendingResult>)> {
        let session = self.lease.give_up()?;
        let mut withheld = std::mem::take(&mut self.undelivered);
        withheld.iter_mut().for_each(|undelivered| revoke_grant(&mut undelivered.answer));
        Some((session, withheld))
    }

    /// Returns whether move number `moves` is later than the one that brought `session` here.
    pub fn moved_on(&self, session: SessionId, moves: u64) -> bool {
        self.lease.is_later_move(session, moves)
    }

    /// Records that the log ended `session`. Returns whether it was still this client's session.
    pub fn ended(&mut self, session: SessionId) -> bool {
        self.lease.ended(session)
    }

    /// Drops the proposals of an ended session, which can no longer be applied. Returns their
    /// request ids, and the held results with grants revoked.
    pub fn drop_pending(&mut self, session: SessionId) -> (Vec<u64>, Vec<PendingResult>) {
        let mut withheld = std::mem::take(&mut self.undelivered);
        withheld.iter_mut().for_each(|undelivered| revoke_grant(&mut undelivered.answer));
        let is_own = self.proposals.session() == Some(session);
        let pending = if is_own { self.proposals.session_ended() } else { Vec::new() };
        (pending, withheld)
    }

    /// Removes the requests that have timed out, and returns their ids and failures.
    /// `fail_all` fails them regardless of their age.
    pub fn expire(
        &mut self,
        now: u64,
        deadlines: Deadlines,
        leader_known: bool,
        fail_all: bool,
    ) -> Vec<(u64, Failure)> {
        let mut failed = self.proposals.expire(now, deadlines, leader_known, fail_all);

        let deadlines = if self.is_refused { deadlines.without_progress() } else { deadlines };
        let late = |&mut (_, since): &mut (u64, u64)| fail_all || deadlines.is_late(since, now);
        let awaiting = self.awaiting.extract_if(.., late).map(|(id, _)| (id, Failure::NoQuorum));
        failed.extend(awaiting);
        failed
    }

    /// Prepares the client to move to another replica. It takes along its pending requests and the
    /// `undelivered` results.
    pub fn depart(&mut self, undelivered: Vec<PendingResult>) {
        self.lease.depart();
        self.undelivered.extend(undelivered);
    }

    /// Records the time on the old replica's clock. The next [`Client::arrive`] then keeps the time
    /// that requests have waited so far, instead of restarting their timeouts.
    pub(crate) fn pause_timeouts(&mut self, now: u64) {
        self.paused_at = Some(now);
    }

    /// Attaches the client to a replica whose clock reads `now`. Later sessions are opened for
    /// `host`, a name that this replica is authorized to use.
    pub fn arrive(&mut self, now: u64, host: Name) {
        self.host = host;
        let paused_at = self.paused_at.take();
        let rebase =
            |since: u64| now.saturating_sub(paused_at.map_or(0, |at| at.saturating_sub(since)));
        self.proposals.arrive(rebase);
        self.awaiting.iter_mut().for_each(|(_, since)| *since = rebase(*since));
    }

    /// Calls `change` on the id of every pending request, so that the new replica can assign its
    /// own.
    pub fn renumber(&mut self, mut change: impl FnMut(&mut u64)) {
        self.proposals.renumber(&mut change);
        self.awaiting.iter_mut().for_each(|(id, _)| change(id));
        self.close_request.iter_mut().for_each(&mut change);
        self.undelivered.iter_mut().for_each(|undelivered| change(&mut undelivered.id));
    }
}
