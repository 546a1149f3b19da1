//! Authorization of peer messages and forwarded proposals.
//!
//! The transport authenticates a peer by its certificate. This module decides what the peer may
//! send, based on the member list and the session table.

use crate::replica::PeerMessage;
use crate::tree::{
    Command, Level, OBSERVER_PREFIX, Permission, Proposal, ReplicaId, SessionId, Zxid,
};

/// The largest allowed `session_timeout`, in milliseconds.
const SESSION_TIMEOUT_MAX_MS: u32 = 3_600_000;

/// The role of a message's sender, as known to this replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sender {
    /// Whether it is a voter or learner in the Raft configuration.
    pub member: bool,
    /// Whether it is the current leader.
    pub is_leader: bool,
}

/// Checks whether `sender` may send `message`.
///
/// # Errors
/// The reason to ignore the message.
pub(super) fn authorize_message(message: &PeerMessage, sender: Sender) -> Result<(), &'static str> {
    match message {
        // Raft messages are validated separately, and a reply is matched to its request. `MayStop`
        // comes from removed members. `AskLog` comes from a rolled-back replica, which may not know
        // that it was removed.
        PeerMessage::Raft(_)
        | PeerMessage::Snapshot { .. }
        | PeerMessage::MemberAnswer { .. }
        | PeerMessage::MayStop { .. }
        | PeerMessage::AskLog { .. } => Ok(()),
        PeerMessage::KeepAliveAck { .. } if !sender.is_leader => {
            Err("a keep-alive was acknowledged by a replica that is not the leader")
        }
        _ if !sender.member => Err("the sender is not a member"),
        _ => Ok(()),
    }
}

/// The leader's decision on a forwarded proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalVerdict {
    Propose,
    /// Retry after more entries are applied: they may open its session or raise the level.
    Defer,
    /// Its session has ended. The client learns that from the log.
    Drop,
    Reject(&'static str),
}

/// The sender of a proposal, and the leader's state needed to authorize it.
pub(crate) struct ProposalContext<'a> {
    pub from: ReplicaId,
    /// The sender's name in the member list.
    pub name: Option<&'a str>,
    /// The replica that owns the proposal's session, or `None` if the session is not open.
    pub session_owner: Option<ReplicaId>,
    pub applied: Zxid,
    pub last: Zxid,
    /// The cluster's feature level.
    pub level: Level,
}

/// Decides whether the leader may append a forwarded proposal.
///
/// A replica may propose in its own sessions, open or move sessions for itself, and declare its own
/// version and watermark. All other commands without a session come only from the leader.
pub(crate) fn authorize_proposal(
    proposal: &Proposal,
    context: &ProposalContext<'_>,
) -> ProposalVerdict {
    let command = &proposal.command;
    if command.level() > context.level {
        // An entry that is not applied yet may raise the level.
        return match context.applied < context.last {
            true => ProposalVerdict::Defer,
            false => ProposalVerdict::Reject(
                "its command needs a higher feature level than the cluster has",
            ),
        };
    }

    if proposal.session == SessionId::NONE {
        return match command {
            Command::MoveSession { replica, .. } if *replica == context.from => {
                ProposalVerdict::Propose
            }
            Command::MoveSession { .. } => {
                ProposalVerdict::Reject("it moves a session to another replica")
            }
            Command::OpenSession { host, client, replica, timeout_ms, .. } => {
                // An observer opens its session under its own host name.
                let is_name_allowed = context.name.is_some_and(|name| name.as_bytes() == &host[..])
                    || context.name.is_some() && client.starts_with(OBSERVER_PREFIX);
                match is_name_allowed
                    && *replica == context.from
                    && *timeout_ms <= SESSION_TIMEOUT_MAX_MS
                {
                    true => ProposalVerdict::Propose,
                    false => ProposalVerdict::Reject("it opens a session that is not its own"),
                }
            }
            Command::DeclareProgram { replica, .. } if *replica == context.from => {
                ProposalVerdict::Propose
            }
            Command::Watermark(mark)
                if mark.decode().is_ok_and(|it| it.replica == context.from) =>
            {
                ProposalVerdict::Propose
            }
            _ => ProposalVerdict::Reject("only the leader may propose its command"),
        };
    }

    if command.permission() == Permission::Sessionless {
        return ProposalVerdict::Reject("its command is not allowed in a session");
    }
    match context.session_owner {
        Some(replica) if replica == context.from => ProposalVerdict::Propose,
        Some(_) => ProposalVerdict::Reject("it proposes in another replica's session"),
        // A session's id is the index of the entry that opened it.
        None if proposal.session.0 <= context.applied => ProposalVerdict::Drop,
        None if proposal.session.0 <= context.last => ProposalVerdict::Defer,
        None => ProposalVerdict::Reject("its session does not exist"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Command, Program};

    const CONTEXT: ProposalContext<'static> = ProposalContext {
        from: ReplicaId(2),
        name: Some("b"),
        session_owner: None,
        applied: 100,
        last: 110,
        level: 2,
    };

    fn proposal(session: u64, command: Command) -> Proposal {
        Proposal { session: SessionId(session), sequence: 1, acknowledged: 0, command }
    }

    fn open(host: &str, replica: u64, timeout_ms: u32) -> Command {
        let (host, client, replica) = (host.as_bytes().into(), [].into(), ReplicaId(replica));
        Command::OpenSession { host, client, replica, nonce: 7, timeout_ms, seen: 0 }
    }

    fn is_refused(proposal: &Proposal, origin: &ProposalContext<'_>) -> bool {
        matches!(authorize_proposal(proposal, origin), ProposalVerdict::Reject(_))
    }

    #[test]
    fn replica_opens_sessions_only_for_itself() {
        let own = proposal(0, open("b", 2, 10_000));
        assert_eq!(authorize_proposal(&own, &CONTEXT), ProposalVerdict::Propose);
        for other in [open("a", 2, 10_000), open("b", 1, 10_000), open("b", 2, u32::MAX)] {
            assert!(is_refused(&proposal(0, other.clone()), &CONTEXT), "{other:?}");
        }
        assert!(is_refused(&own, &ProposalContext { name: None, ..CONTEXT }), "no member");
        let observer = |host: &[u8], client: &[u8]| {
            let (host, client, replica) = (host.into(), client.into(), ReplicaId(2));
            proposal(
                0,
                Command::OpenSession {
                    host,
                    client,
                    replica,
                    nonce: 7,
                    timeout_ms: 10_000,
                    seen: 0,
                },
            )
        };
        let named = observer(b"web7", b"mount-17");
        assert_eq!(authorize_proposal(&named, &CONTEXT), ProposalVerdict::Propose);
        assert!(is_refused(&named, &ProposalContext { name: None, ..CONTEXT }), "no member");
        assert!(is_refused(&observer(b"a", b"runs"), &CONTEXT), "another member's client");
    }

    #[test]
    fn rejects_leader_only_commands() {
        let members = Vec::new();
        let sessions = vec![SessionId(7)];
        let commands = [
            Command::SetMembers { members },
            Command::ExpireSessions { sessions },
            Command::Work,
            Command::RaiseLevel { to: 2 },
            Command::DeclareProgram { replica: ReplicaId(3), program: Program::default() },
        ];
        for command in commands {
            for session in [0, 50] {
                let own = ProposalContext { session_owner: Some(ReplicaId(2)), ..CONTEXT };
                assert!(is_refused(&proposal(session, command.clone()), &own), "{command:?}");
            }
        }
        assert!(is_refused(&proposal(0, Command::CloseSession), &CONTEXT));
    }

    #[test]
    fn accepts_own_version_and_rejects_commands_above_the_level() {
        let (replica, program) = (ReplicaId(2), Program::default());
        let own = proposal(0, Command::DeclareProgram { replica, program });
        assert_eq!(authorize_proposal(&own, &CONTEXT), ProposalVerdict::Propose);
        let of = ProposalContext { session_owner: Some(ReplicaId(2)), ..CONTEXT };
        let probe = |level| proposal(50, Command::Probe { level });
        assert_eq!(authorize_proposal(&probe(2), &of), ProposalVerdict::Propose);
        assert_eq!(
            authorize_proposal(&probe(3), &of),
            ProposalVerdict::Defer,
            "the level may be rising"
        );
        assert!(is_refused(&probe(3), &ProposalContext { applied: 110, ..of }));
    }

    #[test]
    fn accepts_proposals_only_in_the_senders_sessions() {
        let close = |session| proposal(session, Command::CloseSession);
        let of = |replica| ProposalContext { session_owner: Some(ReplicaId(replica)), ..CONTEXT };
        assert_eq!(authorize_proposal(&close(50), &of(2)), ProposalVerdict::Propose);
        assert!(is_refused(&close(50), &of(3)));
        assert_eq!(
            authorize_proposal(&close(50), &CONTEXT),
            ProposalVerdict::Drop,
            "the session has ended"
        );
        assert_eq!(
            authorize_proposal(&close(105), &CONTEXT),
            ProposalVerdict::Defer,
            "it is being opened"
        );
        assert!(is_refused(&close(200), &CONTEXT), "the session does not exist");
    }

    #[test]
    fn requires_membership_and_accepts_acks_only_from_the_leader() {
        let (member, leader) =
            (Sender { member: true, is_leader: false }, Sender { member: true, is_leader: true });
        let ack = PeerMessage::KeepAliveAck { sessions: vec![SessionId(7)], sent: 1 };
        assert!(
            authorize_message(&ack, member).is_err() && authorize_message(&ack, leader).is_ok()
        );
        let messages = [
            PeerMessage::Removed,
            PeerMessage::Forward(Vec::new()),
            PeerMessage::Digest { zxid: 1, digest: 1 },
            PeerMessage::Visible { zxid: 1 },
            PeerMessage::Leave { id: 1, member: ReplicaId(1) },
        ];
        for message in messages {
            assert!(authorize_message(&message, member).is_ok(), "{message:?}");
            assert!(authorize_message(&message, Sender::default()).is_err(), "{message:?}");
        }
        assert!(authorize_message(&PeerMessage::MayStop { applied: 1 }, Sender::default()).is_ok());
    }
}
