//! How a client opens, moves and loses its session through the log.
//!
//! Replicas and observers share these decisions. Each only carries out the [`Transition`]s.

use super::{Answer, Client, Failure, LeaseAction, PendingResult};
use crate::tree::{Command, Refusal, ReplicaId, Reply, SessionId, Tree, Zxid};

/// What a client's host must do about one session, in the order of the fields.
#[derive(Debug)]
#[must_use]
pub(crate) struct Transition {
    pub session: SessionId,
    pub lease: LeaseChange,
    /// To deliver once their changes are visible.
    pub results: Vec<PendingResult>,
    /// The requests that can no longer be applied.
    failed: Vec<u64>,
    /// The requests that waited for this session.
    awaiting: Vec<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeaseChange {
    Unchanged,
    /// The session is new to this process: it was opened, or resumed from a predecessor.
    Began,
    /// The session was opened too late to give a lease. It begins once it has been moved.
    Late,
    /// The session has arrived at the client's replica.
    Moved,
    Lost,
}

impl Transition {
    fn new(session: SessionId, lease: LeaseChange) -> Transition {
        Transition { session, lease, results: Vec::new(), failed: Vec::new(), awaiting: Vec::new() }
    }

    /// Returns the replies that wait for nothing, by request id.
    pub fn into_answers(self) -> impl Iterator<Item = (u64, Answer)> {
        let Transition { session, failed, awaiting, .. } = self;

        let failures = failed.into_iter().map(|id| (id, Err(Failure::SessionLost)));
        failures.chain(awaiting.into_iter().map(move |id| (id, Ok(Reply::Session { session }))))
    }
}

impl Client {
    /// Returns the command that opens a session at `replica` or moves it there, if one is due.
    /// `seen` is the index of the host's tree.
    pub(crate) fn session_command(
        &mut self,
        replica: ReplicaId,
        seen: Zxid,
        now: u64,
    ) -> Option<Command> {
        Some(match self.need(now)? {
            LeaseAction::Open { nonce } => Command::OpenSession {
                host: self.host().clone(),
                client: self.name().clone(),
                replica,
                nonce,
                timeout_ms: self.timeout_ms(),
                seen,
            },
            LeaseAction::Move { session, nonce, moves } => {
                Command::MoveSession { session, nonce, moves, replica }
            }
        })
    }

    /// Handles an applied command. Returns `None` unless it gives this client the session that it
    /// has asked for.
    pub(crate) fn on_session_command(
        &mut self,
        command: &Command,
        reply: &Result<Reply, Refusal>,
        now: u64,
    ) -> Option<Transition> {
        let transition = match (command, reply) {
            (&Command::OpenSession { nonce, .. }, &Ok(Reply::Session { session })) => {
                if self.opened_late(session, nonce, now) {
                    let failed = self.switch_to(session, now);
                    return Some(Transition {
                        failed,
                        ..Transition::new(session, LeaseChange::Late)
                    });
                }
                if !self.opened(session, nonce) {
                    return None;
                }

                let (awaiting, failed) = self.settle(session, now);
                Transition { awaiting, failed, ..Transition::new(session, LeaseChange::Began) }
            }
            // The client has a session that its host had not seen when it asked. The host has now
            // applied that entry, so a retry can succeed.
            (&Command::OpenSession { nonce, .. }, Err(Refusal::SessionExpired)) => {
                self.ask_again(nonce);
                return None;
            }
            (&Command::OpenSession { nonce, .. }, Err(_)) => {
                self.refused(nonce);
                return None;
            }
            (&Command::MoveSession { session, moves, .. }, Ok(_)) => {
                let lease =
                    if self.is_resuming() { LeaseChange::Began } else { LeaseChange::Moved };
                let (awaiting, results) = self.moved(session, moves)?;
                Transition { awaiting, results, ..Transition::new(session, lease) }
            }
            _ => return None,
        };

        assert_eq!(self.session(), Some(transition.session), "a confirmed session is leased");
        Some(transition)
    }

    /// Handles the end of a session in the log. Returns `None` if it does not concern this client.
    pub(crate) fn on_session_ended(&mut self, session: SessionId) -> Option<Transition> {
        if !self.sessions().any(|own| own == session) {
            return None;
        }

        // A lease that has lapsed was reported as lost then.
        let lease = if self.ended(session) { LeaseChange::Lost } else { LeaseChange::Unchanged };
        let (failed, results) = self.drop_pending(session);

        assert!(self.sessions().all(|own| own != session), "nothing is left of an ended session");
        Some(Transition { failed, results, ..Transition::new(session, lease) })
    }

    /// Catches up with a tree whose entries this client has not seen one by one: that of a
    /// snapshot, or of another replica.
    pub(crate) fn catch_up(&mut self, tree: &Tree) -> Vec<Transition> {
        let Some(session) = self.sessions().last() else { return Vec::new() };

        let mut recovered = Transition::new(session, LeaseChange::Unchanged);
        for (id, answer) in self.look_up(tree) {
            let shows = answer.is_ok().then_some(tree.zxid());
            recovered.results.extend(self.check(session, PendingResult { id, shows, answer }));
        }

        let ended = Vec::from_iter(self.sessions().filter(|session| has_ended(tree, *session)));
        let ended = ended.into_iter().filter_map(|session| self.on_session_ended(session));
        [recovered].into_iter().chain(ended).collect()
    }
}

/// A tree also lacks a session that was opened after its last entry.
pub(crate) fn has_ended(tree: &Tree, session: SessionId) -> bool {
    session.0 <= tree.zxid() && tree.session(session).is_none()
}
