//! The session lease: how long a client may rely on its session and its locks.
//!
//! The leader acknowledges a keep-alive only after a quorum has confirmed its leadership since the
//! keep-alive arrived. Any later leader was therefore elected after the keep-alive was sent, and
//! gives the session a full timeout from its election. The client's lease ends two thirds of a
//! timeout after it sent the keep-alive, so it always ends first.
//!
//! The lease of a newly opened or moved session likewise starts when the request was first sent.
//! On slow disks, the commit can take longer than that. Keep-alives need no disk, so they renew a
//! move while it waits. A session that opens too late is resumed by such a move.

use super::RETRY_AFTER;
use crate::tree::SessionId;
use crate::util::rules::Rule;
use crate::util::splitmix::mix;

/// What a process needs to resume the session of its predecessor, within one boot of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub(crate) struct KeptSession {
    pub session: SessionId,
    pub nonce: u64,
}

/// The state machine of one client's session.
#[derive(Debug)]
pub(super) struct Lease {
    wants_session: bool,
    /// The timeout of the current session. A resumed one has the timeout that it was opened with.
    timeout: u64,
    configured_timeout: u64,
    seed: u64,
    /// The number of nonces generated so far.
    openings: u64,
    state: State,
    /// The last session in which a lock was granted or queued.
    locked_in: Option<SessionId>,
    /// The earliest time to open a new session, which would end the previous one.
    opens_at: u64,
    /// The predecessor's session, until it has moved here or is known to have ended.
    resuming: Option<KeptSession>,
    /// Whether a session whose lease has expired is resumed, by a move, instead of being given up.
    pub(super) outlasts_lease: bool,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// Requesting a session with `nonce`, since `first_sent`.
    Opening {
        nonce: u64,
        first_sent: Option<u64>,
        retry_at: u64,
        /// Whether the leader has changed since the last request.
        is_interrupted: bool,
    },
    Open {
        session: OpenSession,
        deadline: u64,
        keep_alive_at: u64,
    },
    /// Waiting for the log to confirm the move to this replica. There is no lease until then.
    Moving {
        session: OpenSession,
        first_sent: Option<u64>,
        retry_at: u64,
    },
}

impl State {
    fn opening(nonce: u64) -> State {
        State::Opening { nonce, first_sent: None, retry_at: 0, is_interrupted: false }
    }
}

/// The identity of an open session.
#[derive(Clone, Copy, Debug)]
struct OpenSession {
    id: SessionId,
    nonce: u64,
    /// The number of the session's latest move.
    moves: u64,
}

/// A request that a client must send to the leader to get a lease.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LeaseAction {
    Open { nonce: u64 },
    Move { session: SessionId, nonce: u64, moves: u64 },
}

impl Lease {
    /// Creates the state of a client without a session. `timeout` is in nanoseconds.
    pub(super) fn new(timeout: u64, seed: u64) -> Lease {
        let state = State::opening(mix(seed, 1));
        Lease {
            wants_session: true,
            timeout,
            configured_timeout: timeout,
            seed,
            openings: 1,
            state,
            locked_in: None,
            opens_at: 0,
            resuming: None,
            outlasts_lease: false,
        }
    }

    /// Sets the predecessor's session to look for, or stops looking.
    pub(super) fn seek(&mut self, kept: Option<KeptSession>) {
        self.resuming = kept;
    }

    /// Returns the predecessor's session while it has yet to be found in the tree.
    pub(super) fn sought(&self) -> Option<KeptSession> {
        self.resuming.filter(|_| self.session().is_none())
    }

    pub(super) fn is_resuming(&self) -> bool {
        self.resuming.is_some()
    }

    /// Starts move number `moves` of the sought session, which may hold locks.
    pub(super) fn adopt(&mut self, timeout: u64, moves: u64) {
        let KeptSession { session: id, nonce } = self.sought().expect("a session is sought");
        let session = OpenSession { id, nonce, moves };

        self.timeout = timeout;
        self.locked_in = Some(id);
        self.state = State::Moving { session, first_sent: None, retry_at: 0 };
    }

    /// Returns the session that is leased, moving here or sought.
    pub(super) fn resumable(&self) -> Option<KeptSession> {
        match self.state {
            State::Open { session, .. } | State::Moving { session, .. } => {
                Some(KeptSession { session: session.id, nonce: session.nonce })
            }
            State::Opening { .. } => self.resuming,
        }
    }

    /// Returns the session, or `None` if there is no lease.
    pub(super) fn leased(&self) -> Option<SessionId> {
        match self.state {
            State::Open { session, .. } => Some(session.id),
            _ => None,
        }
    }

    /// Returns the session that is leased or moving here.
    pub(super) fn session(&self) -> Option<SessionId> {
        self.leased().or(self.moving())
    }

    /// Returns the session that is moving here.
    pub(super) fn moving(&self) -> Option<SessionId> {
        match self.state {
            State::Moving { session, .. } => Some(session.id),
            _ => None,
        }
    }

    /// Returns when the lease expires, on this host's clock. Returns 0 if there is no lease.
    pub(super) fn deadline(&self) -> u64 {
        match self.state {
            State::Open { deadline, .. } => deadline,
            _ => 0,
        }
    }

    pub(super) fn timeout(&self) -> u64 {
        self.timeout
    }

    pub(super) fn record_lock(&mut self, session: SessionId) {
        self.locked_in = Some(session);
    }

    /// Ends a lease that has expired. Returns the session if that is given up too.
    pub(super) fn expire(&mut self, now: u64) -> Option<SessionId> {
        let session = self.leased().filter(|_| now >= self.deadline())?;
        if self.outlasts_lease {
            self.depart();
            return None;
        }

        self.delay_reopen_for_locks();
        self.start_opening();
        Some(session)
    }

    /// Returns the session to include in a keep-alive sent now, if its own is due within half an
    /// interval. This batches the keep-alives of many clients.
    pub(super) fn join_keep_alive(&mut self, now: u64) -> Option<SessionId> {
        let interval = self.timeout / 8;
        match &mut self.state {
            State::Open { session, keep_alive_at, .. } if now + interval / 2 >= *keep_alive_at => {
                *keep_alive_at = now + interval;
                Some(session.id)
            }
            _ => None,
        }
    }

    pub(super) fn is_keep_alive_due(&self, now: u64) -> bool {
        self.keep_alive_at().is_some_and(|at| now >= at)
    }

    pub(super) fn keep_alive_at(&self) -> Option<u64> {
        match self.state {
            State::Open { keep_alive_at, .. } => Some(keep_alive_at),
            _ => None,
        }
    }

    pub(super) fn hasten_keep_alive(&mut self) {
        if let State::Open { keep_alive_at, .. } = &mut self.state {
            *keep_alive_at = 0;
        }
    }

    /// Returns the request to send to the leader now, if any.
    pub(super) fn next_action(&mut self, now: u64) -> Option<LeaseAction> {
        match self.state {
            State::Opening { retry_at, .. }
                if self.wants_session && now >= retry_at.max(self.opens_at) =>
            {
                Some(self.request_open(now))
            }
            State::Moving { retry_at, .. } if now >= retry_at => Some(self.request_move(now)),
            _ => None,
        }
    }

    /// Delays the next session by the last third of the timeout if this one may hold locks. Their
    /// holders use that time to stop the work that the locks protect.
    fn delay_reopen_for_locks(&mut self) {
        if self.leased().is_some_and(|session| self.locked_in == Some(session)) {
            self.opens_at = self.deadline() + self.timeout / 3;
        }
    }

    fn start_opening(&mut self) {
        self.timeout = self.configured_timeout;
        self.openings += 1;
        self.state = State::opening(mix(self.seed, self.openings));
    }

    /// Requests a session. The lease starts when a nonce is first sent, so an old nonce is
    /// replaced for a new leader. With the same leader, it may only be waiting for its commit.
    fn request_open(&mut self, now: u64) -> LeaseAction {
        if let State::Opening { first_sent: Some(sent), is_interrupted, .. } = self.state
            && now - sent > self.timeout / 3
            && (is_interrupted || !Rule::SessionsOutwaitCommits.holds())
        {
            self.start_opening();
        }
        let State::Opening { nonce, first_sent, retry_at, is_interrupted } = &mut self.state else {
            unreachable!("request_open needs the Opening state");
        };
        first_sent.get_or_insert(now);
        *retry_at = now + RETRY_AFTER;
        *is_interrupted = false;
        LeaseAction::Open { nonce: *nonce }
    }

    /// Requests the move. The lease starts when a move is first sent, so an old move gets a new
    /// number.
    fn request_move(&mut self, now: u64) -> LeaseAction {
        let State::Moving { session, first_sent, retry_at } = &mut self.state else {
            unreachable!("request_move needs the Moving state");
        };
        if first_sent.is_some_and(|sent| now - sent > self.timeout / 3) {
            (session.moves, *first_sent) = (session.moves + 1, None);
        }
        first_sent.get_or_insert(now);
        *retry_at = now + RETRY_AFTER;
        LeaseAction::Move { session: session.id, nonce: session.nonce, moves: session.moves }
    }

    /// Makes the next request or keep-alive due immediately.
    pub(super) fn leader_changed(&mut self) {
        match &mut self.state {
            State::Opening { retry_at, is_interrupted, .. } => {
                (*retry_at, *is_interrupted) = (0, true)
            }
            State::Moving { retry_at, .. } => *retry_at = 0,
            State::Open { keep_alive_at, .. } => *keep_alive_at = 0,
        }
    }

    /// Returns whether this client is requesting a session with `nonce`.
    pub(super) fn is_opening(&self, nonce: u64) -> bool {
        matches!(self.state, State::Opening { nonce: requested, .. } if requested == nonce)
    }

    /// Retries the request to open a session with `nonce` immediately.
    pub(super) fn retry_open(&mut self, nonce: u64) {
        if let State::Opening { nonce: requested, retry_at, .. } = &mut self.state
            && *requested == nonce
        {
            *retry_at = 0;
        }
    }

    /// Records that the log opened session `id` for `nonce`. Returns whether this client requested
    /// it.
    pub(super) fn opened(&mut self, id: SessionId, nonce: u64) -> bool {
        match self.state {
            State::Opening { nonce: requested, first_sent: Some(sent), .. }
                if requested == nonce =>
            {
                self.state = self.open(OpenSession { id, nonce, moves: 0 }, sent);
                self.resuming = None;
                true
            }
            _ => false,
        }
    }

    /// Starts to move session `id` here, if this client has requested it too long ago to have much
    /// of a lease left. Returns whether it has.
    pub(super) fn opened_late(&mut self, id: SessionId, nonce: u64, now: u64) -> bool {
        let State::Opening { nonce: requested, first_sent: Some(sent), .. } = self.state else {
            return false;
        };

        let is_late = requested == nonce && now > sent + self.timeout / 2;
        if is_late {
            let session = OpenSession { id, nonce, moves: 1 };
            self.state = State::Moving { session, first_sent: None, retry_at: 0 };
            self.resuming = Some(KeptSession { session: id, nonce });
        }
        is_late
    }

    /// Returns the session whose move was requested before `now`.
    pub(super) fn slow_move(&self, now: u64) -> Option<SessionId> {
        let State::Moving { session, first_sent: Some(sent), .. } = self.state else { return None };
        (sent < now && Rule::SessionsOutwaitCommits.holds()).then_some(session.id)
    }

    fn open(&self, session: OpenSession, sent: u64) -> State {
        State::Open { session, deadline: sent + self.timeout / 3 * 2, keep_alive_at: 0 }
    }

    /// Starts a move to another replica. There is no lease until the log confirms it.
    pub(super) fn depart(&mut self) {
        self.delay_reopen_for_locks();
        match self.state {
            State::Opening { .. } => self.start_opening(),
            State::Open { session, .. } | State::Moving { session, .. } => {
                let session = OpenSession { moves: session.moves + 1, ..session };
                self.state = State::Moving { session, first_sent: None, retry_at: 0 };
            }
        }
    }

    /// Abandons a moving session and returns it. One that is being resumed has no lease to lose.
    pub(super) fn give_up(&mut self) -> Option<SessionId> {
        let session = self.moving().filter(|_| !self.is_resuming() && !self.outlasts_lease)?;
        self.start_opening();
        Some(session)
    }

    /// Records that session `id` has moved here. Returns whether that is the requested move.
    pub(super) fn moved(&mut self, id: SessionId, moves: u64) -> bool {
        match self.state {
            State::Moving { session, first_sent: Some(sent), .. }
                if (session.id, session.moves) == (id, moves) =>
            {
                self.state = self.open(session, sent);
                self.resuming = None;
                true
            }
            _ => false,
        }
    }

    /// Returns whether move number `moves` is later than the one that brought session `id` here.
    pub(super) fn is_later_move(&self, id: SessionId, moves: u64) -> bool {
        match self.state {
            State::Open { session, .. } | State::Moving { session, .. } => {
                session.id == id && session.moves < moves
            }
            State::Opening { .. } => false,
        }
    }

    /// Records that the log ended `session`. Returns whether it was still this client's session.
    pub(super) fn ended(&mut self, session: SessionId) -> bool {
        if self.locked_in == Some(session) {
            self.opens_at = 0;
        }
        let own = self.session() == Some(session);
        if own {
            self.resuming = None;
            self.start_opening();
        }
        own
    }

    /// Renews the lease after the leader has acknowledged the keep-alive sent at `sent`.
    pub(super) fn renew(&mut self, id: SessionId, sent: u64, now: u64) {
        if let State::Open { session, deadline, .. } = &mut self.state
            && session.id == id
        {
            let start = if Rule::LeaseCountsFromSending.holds() { sent.min(now) } else { now };
            *deadline = (*deadline).max(start + self.timeout / 3 * 2);
        }
    }

    /// Like [`Lease::renew`], for a session whose move the client has not seen in the log yet.
    /// Returns until when a lease from before the move may go on.
    ///
    /// The move's own lease then starts at `sent` too, so the move needs no new number.
    pub(super) fn renew_moving(&mut self, id: SessionId, sent: u64) -> Option<u64> {
        let State::Moving { session, first_sent: Some(start), .. } = &mut self.state else {
            return None;
        };
        if session.id != id {
            return None;
        }

        *start = sent.max(*start);
        if self.locked_in == Some(id) {
            self.opens_at = self.opens_at.max(sent + self.timeout);
        }
        Some(sent + self.timeout / 3 * 2)
    }

    /// Stops opening new sessions.
    pub(super) fn close(&mut self) {
        self.wants_session = false;
    }

    /// Returns whether there is no session and none will be opened.
    pub(super) fn is_closed(&self) -> bool {
        !self.wants_session && matches!(self.state, State::Opening { .. })
    }

    /// Returns whether a request to open a session is in flight.
    pub(super) fn is_open_in_flight(&self) -> bool {
        matches!(self.state, State::Opening { first_sent: Some(_), .. })
    }
}
