//! The handshake that follows TLS, and the authorization of peers.
//!
//! TLS authenticates the peer's certificate. The dialer then sends a [`Hello`], and the listener
//! replies with a [`Welcome`] or a [`TurnedAway`]. It rejects a replica of another cluster, one
//! that dialed the wrong replica, and one that is not a member. Both sides also refuse a peer whose
//! release is too old ([`oldest_release`]).
//!
//! Each side also sends the latest boot id that it has seen from the other. A replica that does not
//! recognize that id is running on a wiped or rolled-back data directory.
//!
//! A frame counts as coming from the member that the certificate names. Non-members are refused,
//! with two exceptions:
//!
//! - A replica whose id is beyond the local log may have joined since. It may lead and send the
//!   log, but no control messages.
//! - A former member may ask whether it can stop.
//!
//! An observer's certificate names its join token. It is valid while the tree has that token, used
//! and not revoked, which the listener checks every heartbeat. It allows following the log and
//! fetching over the bulk channel.
//!
//! A token's id is authenticated with the cluster key, so an outsider cannot cause log writes. A
//! joining host checks the fingerprint of the cluster's authority before it sends anything.

use super::Shared;
use super::identity::{Role, Subject};
use super::oldest_release;
use super::wire::dial::dial_until;
use super::wire::framed::{Frames, kind};
use super::wire::tls_stream::TlsStream;
use crate::replica::{IncarnationCheck, PeerMessage};
use crate::tree::{Member, ReplicaId, Zxid};
use bincode::{Decode, Encode};
use rustls::ClientConfig;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

/// Total time for the TLS and keepfs handshakes.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// The protocol that follows the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Purpose {
    Messages,
    Bulk,
    Join,
    /// An observer follows the log.
    Observe,
}

/// The dialer's first frame.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Hello {
    pub purpose: Purpose,
    pub cluster: Option<u128>,
    /// Hash of the bootstrap member list; 0 if the dialer joined later or is about to.
    pub bootstrap: u64,
    /// The dialer's id; 0 if it has not joined yet.
    pub from: ReplicaId,
    /// The dialer's boot id, which differs for each process.
    pub start: u64,
    /// The replica that the dialer expects; 0 for any.
    pub to: ReplicaId,
    /// The latest boot id that the dialer has seen from `to`; 0 if none.
    pub remembered: u64,
}

/// The reply to an accepted handshake.
#[derive(Clone, Debug, Encode, Decode)]
pub struct Welcome {
    pub id: ReplicaId,
    pub cluster: Option<u128>,
    /// The latest boot id previously seen from the dialer; 0 if none.
    pub remembered: u64,
}

/// The reply to a rejected handshake.
#[derive(Clone, Debug, Encode, Decode)]
pub struct TurnedAway {
    pub reason: Reason,
    /// An explanation that both sides log.
    pub text: String,
    /// The boot id of another process that is connected under the dialer's replica id; 0 if there
    /// is none.
    pub speaker: u64,
}

/// The cause of a rejected handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Reason {
    /// The cluster does not accept the dialer's data directory as that member. For a mount: its
    /// token is revoked.
    Forgotten,
    /// The dialer belongs to another cluster.
    Cluster,
    /// Any other cause, which may be transient.
    Other,
}

impl std::fmt::Display for TurnedAway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for TurnedAway {}

impl From<String> for TurnedAway {
    fn from(text: String) -> TurnedAway {
        TurnedAway { reason: Reason::Other, text, speaker: 0 }
    }
}

/// The rights of an authenticated peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permissions {
    /// A member, or a replica that only asks to join.
    Member,
    /// A replica that may have joined after this replica's applied index. It may even be the
    /// leader, so it can replicate the log, but it cannot declare this replica removed.
    PossibleMember,
    /// A removed member. It may still vote, and ask whether it was removed.
    Former,
    /// A mount with a valid token. It reads and proposes in its own session, and sends no messages
    /// of the replica protocol.
    Mount,
}

impl Permissions {
    pub fn may_send(self, message: &PeerMessage) -> bool {
        match self {
            Permissions::Member => true,
            Permissions::PossibleMember => !matches!(message, PeerMessage::Removed),
            Permissions::Former => {
                matches!(
                    message,
                    PeerMessage::MayStop { .. } | PeerMessage::AskLog { .. } | PeerMessage::Raft(_)
                )
            }
            Permissions::Mount => false,
        }
    }

    /// Returns whether the peer may push files as well as fetch them.
    pub fn may_push(self) -> bool {
        self != Permissions::Mount
    }
}

impl Shared {
    pub(super) fn hello(&self, to: ReplicaId, purpose: Purpose) -> Hello {
        Hello {
            purpose,
            cluster: *self.cluster.lock(),
            bootstrap: self.bootstrap,
            from: self.id,
            start: self.boot_id,
            to,
            remembered: self.last_boot_id(to),
        }
    }

    /// Dials a member and performs the handshake.
    pub(super) fn connect(&self, to: ReplicaId, purpose: Purpose) -> io::Result<Frames> {
        let Some(member) = self.member(to) else {
            return Err(io::Error::new(
                ErrorKind::NotFound,
                format!("replica {to} is not a member"),
            ));
        };

        // Only the link asks a member for its release. Other connections rely on its finding.
        if purpose != Purpose::Messages {
            self.release_refusal(to).map_or(Ok(()), Err)?;
            return self.hints.dial(&member, |member| self.dial(member, purpose));
        }

        self.hints.dial(&member, |member| {
            let frames = self.dial(member, purpose)?;
            oldest_release::check_replica(frames.wire(), || self.dial(member, Purpose::Bulk))?;
            Ok(frames)
        })
    }

    /// Dials `member`, which may have been removed, and performs the handshake.
    pub(super) fn dial(&self, member: &Member, purpose: Purpose) -> io::Result<Frames> {
        let (wire, subject) = dial_until(&member.address, |stream| {
            let wire = TlsStream::dial(stream, self.credentials().client(), HELLO_TIMEOUT)?;
            let subject = wire.subject()?;
            if subject.role != Role::Replica || subject.name != member.name {
                let text = format!("{} answers there, not {}", subject.name, member.name);
                return Err(denied(text.into()));
            }
            oldest_release::check_protocol(&wire, &subject.name)?;
            Ok((wire, subject))
        })?;
        let mut frames = Frames::new(wire);
        frames.send(kind::HELLO, &self.hello(member.id, purpose))?;
        let answer: Result<Welcome, TurnedAway> = frames.expect(kind::WELCOME)?;
        let welcome = match answer {
            Ok(welcome) => welcome,
            Err(rejection) => {
                // Of two processes on copies of one directory, only the older does not know the
                // other's boot id.
                self.check_own_boot_id(rejection.speaker, &subject.name).map_err(denied)?;
                return Err(denied(rejection));
            }
        };
        // A removed member's incarnation is not checked, so any directory can be told of the
        // removal.
        let is_member = self.member(member.id).is_some();
        if welcome.id != member.id || (is_member && !incarnation_matches(member, &subject)) {
            return Err(denied(self.incarnation_mismatch(member)));
        }
        self.check_own_boot_id(welcome.remembered, &subject.name).map_err(denied)?;
        Ok(frames)
    }

    /// Builds the rejection for a peer whose data directory is not the one recorded for `member`.
    fn incarnation_mismatch(&self, member: &Member) -> TurnedAway {
        let name = &member.name;
        let remedy = if self.cluster.lock().is_some() {
            format!("run `keepfs member replace {name}` on any host, then start it again")
        } else {
            "the cluster is not bootstrapped yet: restore the original directory, or, if \
                     the cluster has never run, start every initial member with a new one"
                .to_owned()
        };
        let text = format!(
            "{name} has another data directory than replica {} of this cluster: it was wiped or \
             replaced; {remedy}",
            member.id
        );
        let is_bootstrapped = self.cluster.lock().is_some();
        TurnedAway {
            reason: if is_bootstrapped { Reason::Forgotten } else { Reason::Other },
            text,
            speaker: 0,
        }
    }

    /// Checks that this data directory knows `boot_id`, which `peer_name` has seen from this
    /// replica. If not, reports the rollback to the handler and fails.
    fn check_own_boot_id(&self, boot_id: u64, peer_name: &str) -> Result<(), TurnedAway> {
        let handler = self.handler().ok_or_else(|| format!("{} is stopping", self.name))?;
        if boot_id == 0 || handler.has_lived_through(boot_id) {
            return Ok(());
        }
        let name = &self.name;
        let text = format!(
            "{peer_name} has seen a start of {name} that its data directory has no record of: the \
             directory was wiped or is an old copy, and has lost votes and entries that {name} \
             acknowledged; if a majority is healthy, run `keepfs member replace {name}` on \
             another host. Once that has succeeded, start it with a new directory"
        );
        handler.is_copy(&text);
        Err(text.into())
    }

    /// Rejects a dialer whose release is too old.
    pub(super) fn check_release(
        &self,
        wire: &TlsStream,
        subject: &Subject,
        hello: &Hello,
    ) -> Result<(), TurnedAway> {
        let refusal = oldest_release::check_protocol(wire, &subject.name).err();
        let refusal = refusal.or_else(|| self.release_refusal(hello.from));
        refusal.map_or(Ok(()), |refusal| Err(refusal.to_string().into()))
    }

    /// Authorizes a peer by its certificate and its hello. Returns the reply and the peer's
    /// permissions, or the rejection. `applied` is this replica's applied index.
    pub(super) fn authorize(
        &self,
        subject: &Subject,
        hello: &Hello,
        applied: Zxid,
    ) -> Result<(Welcome, Permissions), TurnedAway> {
        let me = format!("replica {} ({})", self.id, self.name);
        let name = &subject.name;
        let own_cluster = *self.cluster.lock();
        for theirs in [subject.cluster, hello.cluster].into_iter().flatten() {
            if let Some(own) = own_cluster.filter(|own| *own != theirs) {
                let text = format!("{me} belongs to cluster {own:032x}, {name} to {theirs:032x}");
                return Err(TurnedAway { reason: Reason::Cluster, text, speaker: 0 });
            }
        }
        if subject.role == Role::Mount {
            self.authorize_mount(subject, hello)?;
            let welcome = Welcome { id: self.id, cluster: own_cluster, remembered: 0 };
            return Ok((welcome, Permissions::Mount));
        }
        if hello.purpose == Purpose::Observe {
            return Err(format!("{name} is a replica and cannot connect as an observer").into());
        }
        let is_bootstrapping = own_cluster.is_none() || hello.cluster.is_none();
        let both_are_initial_members = self.bootstrap != 0 && hello.bootstrap != 0;
        if is_bootstrapping && both_are_initial_members && self.bootstrap != hello.bootstrap {
            return Err(format!(
                "{me} and {name} were started with different --bootstrap lists; a new cluster's \
                 replicas must all be given the same one"
            )
            .into());
        }
        let remembered = self.last_boot_id(hello.from);
        let welcome = Welcome { id: self.id, cluster: own_cluster, remembered };
        if hello.purpose == Purpose::Join {
            return Ok((welcome, Permissions::Member));
        }
        if hello.to != self.id {
            return Err(format!("this is {me}, not replica {}", hello.to).into());
        }
        if hello.from == self.id {
            return Err(format!("{me} is already running here").into());
        }
        let permissions = self.replica_permissions(subject, hello, applied)?;
        self.check_own_boot_id(hello.remembered, name)?;
        Ok((welcome, permissions))
    }

    /// Authorizes a mount. Its token must not be revoked, and it may only open bulk and observer
    /// connections.
    fn authorize_mount(&self, subject: &Subject, hello: &Hello) -> Result<(), TurnedAway> {
        let (name, token) = (&subject.name, subject.incarnation);
        let handler = self.handler().ok_or_else(|| format!("{} is stopping", self.name))?;
        if !handler.admits_mounts(token) {
            let text = format!(
                "the mount {name} enrolled with token {token:016x}, which is revoked or which {} \
                 does not know as a mount token; create a new one with `keepfs token --role \
                 observer` on a member",
                self.name
            );
            let reason = handler.classify_denied_token(token);
            return Err(TurnedAway { reason, text, speaker: 0 });
        }
        match hello.purpose {
            Purpose::Bulk | Purpose::Observe => Ok(()),
            Purpose::Messages | Purpose::Join => {
                Err(format!("{name} is a mount and cannot connect as a replica").into())
            }
        }
    }

    fn replica_permissions(
        &self,
        subject: &Subject,
        hello: &Hello,
        applied: Zxid,
    ) -> Result<Permissions, TurnedAway> {
        let (from, name) = (hello.from, &subject.name);
        match self.member(from) {
            Some(member) if member.name != *name => {
                Err(format!("replica {from} of this cluster is {}, not {name}", member.name).into())
            }
            Some(member) if !incarnation_matches(&member, subject) => {
                Err(self.incarnation_mismatch(&member))
            }
            Some(_) => Ok(Permissions::Member),
            // A replica's id is the log index of the entry that added it.
            None if from.0 > applied => Ok(Permissions::PossibleMember),
            None => self.ex_member_permissions(subject, hello),
        }
    }

    /// Authorizes a replica that is no longer a member.
    ///
    /// Its vote may still be needed until it learns of its removal. That holds only for the data
    /// directory that was the member. Another directory, or an initial member that never saw the
    /// bootstrap, has no votes or entries of this cluster.
    fn ex_member_permissions(
        &self,
        subject: &Subject,
        hello: &Hello,
    ) -> Result<Permissions, TurnedAway> {
        let (from, name) = (hello.from, &subject.name);
        let incarnation_check = self.ex_members.check_incarnation(from, subject);
        if incarnation_check == Some(IncarnationCheck::Known) && hello.purpose == Purpose::Messages
        {
            return Ok(Permissions::Former);
        }
        let never_participated = match incarnation_check {
            Some(IncarnationCheck::Known) => false,
            Some(IncarnationCheck::Stranger) => true,
            Some(IncarnationCheck::First) | None => hello.cluster.is_none(),
        };
        let is_bootstrapped = self.cluster.lock().is_some();
        let reason =
            if never_participated && is_bootstrapped { Reason::Forgotten } else { Reason::Other };
        let text = format!(
            "replica {from} ({name}) is not a member of this cluster; if it was removed or \
             replaced and the cluster has a healthy majority, start it with a new data directory \
             and --join"
        );
        Err(TurnedAway { reason, text, speaker: 0 })
    }

    /// Returns `false` if the membership has recorded another incarnation for `from` since the
    /// handshake.
    pub(super) fn has_current_incarnation(&self, from: ReplicaId, subject: &Subject) -> bool {
        let members = self.members.read();
        members
            .iter()
            .find(|member| member.id == from)
            .is_none_or(|member| incarnation_matches(member, subject))
    }
}

fn incarnation_matches(member: &Member, subject: &Subject) -> bool {
    IncarnationCheck::of(member.incarnation, subject.incarnation) != IncarnationCheck::Stranger
}

fn denied(rejection: TurnedAway) -> io::Error {
    io::Error::new(ErrorKind::PermissionDenied, rejection)
}

/// Dials the replica at `address` and performs the handshake as a non-member.
pub fn connect_as_non_member(
    address: &str,
    client: Arc<ClientConfig>,
    purpose: Purpose,
) -> io::Result<(Frames, Welcome)> {
    dial_until(address, |stream| greet_as_non_member(stream, address, &client, purpose))
}

/// Like [`connect_as_non_member`], on a socket that is connected to `address`.
pub(crate) fn greet_as_non_member(
    stream: std::net::TcpStream,
    address: &str,
    client: &Arc<ClientConfig>,
    purpose: Purpose,
) -> io::Result<(Frames, Welcome)> {
    let reached = stream.peer_addr()?.to_string();
    let wire = TlsStream::dial(stream, client.clone(), HELLO_TIMEOUT)?;
    let subject = wire.subject()?;
    if subject.role != Role::Replica {
        return Err(denied(format!("{address} is not a replica").into()));
    }
    oldest_release::check_protocol(&wire, &subject.name)?;

    let (frames, welcome) = handshake_as_non_member(wire, purpose)?;
    if purpose == Purpose::Observe {
        let dial_bulk = || Ok(connect_as_non_member(&reached, client.clone(), Purpose::Bulk)?.0);
        oldest_release::check_replica(frames.wire(), dial_bulk)?;
    }
    Ok((frames, welcome))
}

/// Performs the handshake as a non-member on an established TLS stream.
pub fn handshake_as_non_member(wire: TlsStream, purpose: Purpose) -> io::Result<(Frames, Welcome)> {
    let mut frames = Frames::new(wire);
    let hello = Hello {
        purpose,
        cluster: None,
        bootstrap: 0,
        from: ReplicaId(0),
        start: 0,
        to: ReplicaId(0),
        remembered: 0,
    };
    frames.send(kind::HELLO, &hello)?;
    let welcome: Result<Welcome, TurnedAway> = frames.expect(kind::WELCOME)?;
    Ok((frames, welcome.map_err(io::Error::other)?))
}
