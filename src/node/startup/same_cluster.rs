//! Checks that a data directory belongs to the cluster that `--join` or `--bootstrap` names.
//!
//! One address that confirms the cluster is enough. If none answers, the replica continues in its
//! stored cluster, because all replicas may be starting at once. A quorum may depend on this start,
//! so it hardly waits for known members. If they contradict later, the replica stops.
//!
//! If the addresses name only other clusters, one of their hosts may have lost its disk, so a
//! stored member can confirm the cluster too. That holds only against a cluster whose id shows that
//! it was bootstrapped. Against an imported or recovered one, the replicas that still have their
//! old directories would confirm each other.

use super::cluster_id::Origin;
use crate::disk::Identity;
use crate::error::Error;
use crate::node::shared::Shared;
use crate::node::{KEY_FILE, NodeConfig, Start};
use crate::peers;
use crate::peers::identity::{Keyring, Token};
use crate::util::threads;
use crossbeam_channel::{Receiver, unbounded};
use log::warn;
use std::path::PathBuf;
use std::sync::Weak;
use std::time::{Duration, Instant};

/// How long a start waits for the addresses of known members.
const MEMBER_WAIT: Duration = Duration::from_millis(200);
/// How long the stored members are asked to confirm the cluster. They may be starting too.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(10);
const CONFIRMATION_INTERVAL: Duration = Duration::from_millis(500);

/// The question to the given addresses which cluster they belong to.
pub(super) struct Inquiry {
    cluster: u128,
    data: PathBuf,
    answers: Receiver<Answer>,
    /// The first claim, if it was taken from `answers` and is still to be judged.
    early: Option<Claim>,
    /// The addresses of the other stored members that are not among the given ones.
    unasked: Vec<String>,
    identity: Identity,
    keyring: Keyring,
}

/// An answer that names a cluster.
#[derive(Clone)]
struct Claim {
    address: String,
    cluster: u128,
}

struct Answer {
    address: String,
    /// `None` while that cluster is bootstrapping.
    cluster: Result<Option<u128>, Error>,
}

/// Fails if the given addresses belong to another cluster. Returns the inquiry if it is still open.
///
/// A replica that `resumes` its session was a member a moment ago, and asks no known member.
pub(super) fn check(
    config: &NodeConfig,
    identity: &Identity,
    keyring: &Keyring,
    resumes: bool,
) -> Result<Option<Inquiry>, Error> {
    let Some(cluster) = identity.cluster else { return Ok(None) };
    let given = given_addresses(config, identity);
    let is_known = |address: &String| identity.members.iter().any(|it| it.address == *address);
    let has_member = given.iter().any(is_known);
    if given.is_empty() || has_member && (resumes || matches!(config.start, Start::Bootstrap(_))) {
        return Ok(None);
    }

    // The key file may be that of the new cluster already, while the saved key is in use.
    let key_file = config.key.clone().unwrap_or_else(|| config.data.join(KEY_FILE));
    let other_key = Keyring::read(&key_file).ok().filter(|it| !it.continues(keyring));
    let keyrings = Vec::from_iter(other_key.into_iter().chain([keyring.clone()]));

    let others = identity.members.iter().filter(|member| member.id != identity.id);
    let inquiry = Inquiry {
        cluster,
        data: config.data.clone(),
        answers: ask(&given, identity, &keyrings),
        early: None,
        unasked: others.map(|it| it.address.clone()).filter(|it| !given.contains(it)).collect(),
        identity: identity.clone(),
        keyring: keyring.clone(),
    };
    if has_member { inquiry.await_members() } else { inquiry.await_strangers().map(|()| None) }
}

impl Answer {
    /// Returns `None` if the answer names no cluster.
    fn claim(self) -> Option<Claim> {
        Some(Claim { cluster: self.cluster.ok()??, address: self.address })
    }
}

impl Inquiry {
    fn await_members(self) -> Result<Option<Inquiry>, Error> {
        let deadline = Instant::now() + MEMBER_WAIT;
        let mut early = std::iter::from_fn(|| self.answers.recv_deadline(deadline).ok());
        let Some(first) = early.find_map(Answer::claim) else { return Ok(Some(self)) };

        // Members that start together can confirm each other only once they run.
        if self.can_be_confirmed_against(&first) {
            return Ok(Some(Inquiry { early: Some(first), ..self }));
        }

        // A service manager must not try again, or it would succeed as soon as that host is down.
        self.conclude(first).map(|()| None).map_err(|conflict| Error::Refused(advise(&conflict)))
    }

    /// Returns the verdict after the `first` answer that names a cluster. If that is another one,
    /// waits for all other answers, of which one may still confirm this one.
    fn conclude(&self, first: Claim) -> Result<(), Error> {
        let mut can_be_confirmed = true;
        for claim in [first.clone()].into_iter().chain(claims(&self.answers)) {
            if claim.cluster == self.cluster {
                return Ok(());
            }
            can_be_confirmed &= self.can_be_confirmed_against(&claim);
        }

        let Claim { address, cluster: theirs } = first;
        let conflict =
            format!("belongs to cluster {:032x}, and {address} to {theirs:032x}", self.cluster);
        if can_be_confirmed && let Some(member) = self.confirming_member() {
            warn!("this replica {conflict}; it stays in its own, which {member} confirms");
            return Ok(());
        }

        let problem = format!("{conflict}; give a directory of its own to each cluster");
        Err(Error::DataDirectory { path: self.data.clone(), problem })
    }

    fn can_be_confirmed_against(&self, claim: &Claim) -> bool {
        let origins = [Origin::Alone, Origin::Several];
        !self.unasked.is_empty() && origins.iter().any(|origin| origin.is_of(claim.cluster))
    }

    /// Asks the stored members, and returns the address of one that is in this cluster.
    fn confirming_member(&self) -> Option<String> {
        let deadline = Instant::now() + CONFIRMATION_WAIT;

        while Instant::now() < deadline {
            let answers = ask(&self.unasked, &self.identity, std::slice::from_ref(&self.keyring));
            if let Some(claim) = claims(&answers).find(|claim| claim.cluster == self.cluster) {
                return Some(claim.address);
            }
            std::thread::sleep(CONFIRMATION_INTERVAL);
        }
        None
    }

    fn await_strangers(self) -> Result<(), Error> {
        for Answer { address, cluster } in &self.answers {
            match cluster {
                Ok(Some(cluster)) => return self.conclude(Claim { address, cluster }),
                Ok(None) => warn!("the cluster at {address} is still bootstrapping"),
                Err(error) => warn!("{error}"),
            }
        }

        warn!(
            "none of the --join or --bootstrap addresses is a known member of cluster {:032x}, \
             which the data directory belongs to; this replica stays in that cluster",
            self.cluster
        );
        Ok(())
    }

    /// Stops the replica if the late answers name only other clusters.
    pub(super) fn finish_in_background(self, shared: Weak<Shared>) {
        let finish = move || {
            let first = self.early.clone().or_else(|| claims(&self.answers).next());
            if let Some(Err(conflict)) = first.map(|first| self.conclude(first))
                && let Some(shared) = shared.upgrade()
            {
                shared.fail_as_rejected(advise(&conflict));
            }
        };

        if let Err(error) = threads::detach("ask-cluster", finish) {
            warn!("{error}");
        }
    }
}

fn claims(answers: &Receiver<Answer>) -> impl Iterator<Item = Claim> {
    answers.iter().filter_map(Answer::claim)
}

fn advise(conflict: &Error) -> String {
    format!("{conflict}. To stay in this one, start without `join`")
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
fn ask(addresses: &[String], identity: &Identity, keyrings: &[Keyring]) -> Receiver<Answer> {
    let (sender, answers) = unbounded();

    for keyring in keyrings {
        for address in addresses.iter().cloned() {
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
    }
    answers
}
