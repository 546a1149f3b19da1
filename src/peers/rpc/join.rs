//! The client side of a request to join a cluster, or to change a member's address.

use crate::error::Error;
use crate::peers::handshake::{Purpose, TurnedAway, Welcome, connect_as_non_member};
use crate::peers::identity::{Credentials, Keyring, Subject};
use crate::peers::wire::framed::kind;
use crate::peers::{Peers, replica_subject};
use crate::replica::PeerMessage;
use crate::tree::{Incarnation, Level, Member};
use crate::util::host_names;
use std::io;
use std::time::Duration;

/// Time for the cluster to elect a leader and commit the membership change.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A member's reply that does not grant the request.
#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("its cluster is still bootstrapping; try again")]
    Bootstrapping,
    /// The member's own explanation.
    #[error("{0}")]
    Refused(String),
    #[error("unexpected reply to the join request")]
    UnexpectedReply,
}

/// See [`crate::peers::ask_to_join`].
pub fn join(
    address: &str,
    credentials: &Credentials,
    own_address: &str,
    level: Level,
) -> Result<(Welcome, Vec<Member>), Error> {
    let Subject { name, incarnation, .. } = credentials.subject();
    let attempt = |address: &str| -> io::Result<(Welcome, Vec<Member>)> {
        let (mut frames, welcome) =
            connect_as_non_member(address, credentials.client(), Purpose::Join)?;
        if welcome.cluster.is_none() {
            return Err(io::Error::other(JoinError::Bootstrapping));
        }
        frames.set_timeout(Some(JOIN_TIMEOUT))?;
        let (name, address) = (name.clone(), own_address.to_string());
        let incarnation = *incarnation;
        let request = PeerMessage::Join { id: 0, name, address, incarnation, level };
        frames.send(kind::MESSAGE, &request)?;
        match frames.expect(kind::MESSAGE)? {
            PeerMessage::MemberAnswer { result, .. } => {
                Ok((welcome, result.map_err(JoinError::Refused).map_err(io::Error::other)?))
            }
            _ => Err(io::Error::other(JoinError::UnexpectedReply)),
        }
    };
    let failed = |source| Error::Network {
        attempt: "join the cluster at",
        address: address.to_string(),
        source,
    };
    // A replica that answers may have no quorum, so each address of a name gets the whole request.
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for candidate in host_names::resolve(address).map_err(failed)? {
        match attempt(&candidate.to_string()) {
            Ok(joined) => return Ok(joined),
            // A member's answer explains more than a failed connection to the next address.
            Err(error) if !is_answer(&error) && is_answer(&last_error) => {}
            Err(error) => last_error = error,
        }
    }
    Err(failed(last_error))
}

/// Returns whether the error is a member's reply, as opposed to a connection failure.
fn is_answer(error: &io::Error) -> bool {
    // This side denies a peer that is not a replica. That is a `TurnedAway` too, but not a reply.
    error.kind() != io::ErrorKind::PermissionDenied
        && error.get_ref().is_some_and(|cause| cause.is::<JoinError>() || cause.is::<TurnedAway>())
}

impl Peers {
    /// Returns a function that asks the member at its first argument to record the second one as
    /// this replica's address. The certificate names the cluster, so another cluster refuses.
    pub(crate) fn announcer(
        &self,
        level: Level,
    ) -> impl Fn(&str, &str) -> Result<(), Error> + use<> {
        let credentials = self.shared.credentials();
        move |at, own| join(at, &credentials, own, level).map(drop)
    }
}

/// Returns the cluster id of the replica at `address`, or `None` if its cluster is still
/// bootstrapping.
///
/// # Errors
/// No replica with this cluster key answers at `address`.
pub fn cluster_at(
    address: &str,
    name: &str,
    incarnation: Incarnation,
    keyring: Keyring,
) -> Result<Option<u128>, Error> {
    let credentials = Credentials::new(keyring, replica_subject(name, incarnation, None))?;
    let (_, welcome) = connect_as_non_member(address, credentials.client(), Purpose::Join)
        .map_err(|source| Error::Network {
            attempt: "ask which cluster is at",
            address: address.to_string(),
            source,
        })?;
    Ok(welcome.cluster)
}
