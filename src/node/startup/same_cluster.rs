//! Checks that a data directory belongs to the cluster that `--join` or `--bootstrap` names.
//!
//! One address that confirms the cluster is enough. If none answers, the replica continues in its
//! stored cluster, because all replicas may be starting at once.

use crate::disk::Identity;
use crate::error::Error;
use crate::node::{NodeConfig, Start};
use crate::peers;
use crate::peers::identity::{Keyring, Token};
use crate::peers::wire::tls_stream::AuthenticationError;
use crate::util::threads;
use crossbeam_channel::{Receiver, unbounded};
use log::warn;
use std::time::{Duration, Instant};

/// How long a start waits for the addresses of known members, which may be down or starting.
const MEMBER_WAIT: Duration = Duration::from_secs(3);

struct Answer {
    address: String,
    /// `None` while that cluster is bootstrapping.
    cluster: Result<Option<u128>, Error>,
}

/// Fails if the given addresses belong to another cluster. A replica that `resumes` its session
/// was a member a moment ago, and its locks cannot wait for a peer that does not answer.
pub(super) fn check(
    config: &NodeConfig,
    identity: &Identity,
    keyring: &Keyring,
    resumes: bool,
) -> Result<(), Error> {
    let Some(cluster) = identity.cluster else { return Ok(()) };
    let given = given_addresses(config, identity);
    let is_known = |address: &String| identity.members.iter().any(|it| it.address == *address);
    let has_member = given.iter().any(is_known);
    if given.is_empty() || has_member && (resumes || matches!(config.start, Start::Bootstrap(_))) {
        return Ok(());
    }

    let answers = ask(given, identity, keyring);
    let deadline = Instant::now() + MEMBER_WAIT;
    let next =
        || if has_member { answers.recv_deadline(deadline).ok() } else { answers.recv().ok() };

    let mut conflict = None;
    while let Some(Answer { address, cluster: answer }) = next() {
        match answer {
            Ok(Some(theirs)) if theirs == cluster => return Ok(()),
            Ok(Some(theirs)) => conflict = Some(format!("{address} to {theirs:032x}")),
            Err(error) if has_member && has_other_key(&error) => {
                conflict = Some(format!("{address} to a cluster with another key"));
            }
            _ if has_member => {}
            Ok(None) => warn!("the cluster at {address} is still bootstrapping"),
            Err(error) => warn!("{error}"),
        }
    }

    let Some(conflict) = conflict else {
        if !has_member {
            warn!(
                "none of the --join or --bootstrap addresses is a known member of cluster \
                 {cluster:032x}, which the data directory belongs to; this replica stays in that \
                 cluster"
            );
        }
        return Ok(());
    };

    let problem = format!(
        "belongs to cluster {cluster:032x}, and {conflict}; give a directory of its own to each \
         cluster"
    );
    let error = Error::DataDirectory { path: config.data.clone(), problem };
    if !has_member {
        return Err(error);
    }

    // A service manager must not try again, or it would succeed as soon as that host is down.
    Err(Error::Refused(format!("{error}. To stay in this one, start without `join`")))
}

fn given_addresses(config: &NodeConfig, identity: &Identity) -> Vec<String> {
    let mut given = match &config.start {
        Start::Bootstrap(list) => {
            let others = list.iter().filter(|(name, _)| *name != identity.name);
            others.map(|(_, address)| address.clone()).collect()
        }
        Start::Join(addresses) | Start::JoinByToken(Token { addresses, .. }) => addresses.clone(),
        Start::Existing => Vec::new(),
    };

    given.retain(|address| *address != config.listen && Some(address) != config.advertise.as_ref());
    given
}

/// Asks in parallel: a peer that is running this same check answers only after it finishes.
fn ask(addresses: Vec<String>, identity: &Identity, keyring: &Keyring) -> Receiver<Answer> {
    let (sender, answers) = unbounded();

    for address in addresses {
        let sender = sender.clone();
        let keyring = keyring.clone();
        let name = identity.name.clone();
        let incarnation = identity.incarnation;
        let query = move || {
            let cluster = peers::cluster_at(&address, &name, incarnation, keyring);
            let _ = sender.send(Answer { address, cluster });
        };
        if let Err(error) = threads::detach("ask-cluster", query) {
            warn!("{error}");
        }
    }
    answers
}

/// Returns whether the peer's key is none that a rotation explains.
fn has_other_key(error: &Error) -> bool {
    let Error::Network { source, .. } = error else { return false };
    matches!(AuthenticationError::of(source), Some(AuthenticationError::UnknownIssuer))
}
