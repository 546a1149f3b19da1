//! Decides whether failed attempts to reach a replica amount to a permanent refusal.
//!
//! One address alone rarely proves that: it may be a wrong one, while the right ones are down.

use crate::peers::rpc::observer::Rejection;
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

/// Time for the other members to admit this host after one has reported a different cluster.
const MEMBER_GRACE: Duration = Duration::from_secs(5);

/// The latest failure of each address.
pub struct Rejections {
    addresses: usize,
    /// The addresses of the members in the local tree; empty if there is no tree yet.
    members: Vec<String>,
    grace: Duration,
    failures: BTreeMap<String, Failure>,
}

struct Failure {
    /// `None` for a transient failure.
    rejection: Option<Rejection>,
    text: String,
    /// When this address first failed in this way.
    since: Instant,
}

impl Rejections {
    /// `addresses` is the number of addresses that are tried. A refusal that another replica could
    /// overrule becomes final after `op_timeout` at most.
    pub fn new(addresses: usize, members: Vec<String>, op_timeout: Duration) -> Rejections {
        let grace = if members.is_empty() { op_timeout } else { op_timeout.min(MEMBER_GRACE) };
        Rejections { addresses, members, grace, failures: BTreeMap::new() }
    }

    /// Records a failed attempt at `address`.
    pub fn record_failure(&mut self, address: &str, error: &io::Error, now: Instant) {
        let rejection = Rejection::of(error);
        let same = self.failures.get(address).filter(|known| known.rejection == rejection);
        let since = same.map_or(now, |known| known.since);
        let text = format!("{address}: {error}");
        self.failures.insert(address.to_owned(), Failure { rejection, text, since });
    }

    pub fn record_success(&mut self, address: &str) {
        self.failures.remove(address);
    }

    pub fn have_all_failed(&self) -> bool {
        self.failures.len() >= self.addresses
    }

    /// Returns the latest error of every address that has failed.
    pub fn summary(&self) -> String {
        self.failures.values().map(|failure| failure.text.as_str()).collect::<Vec<_>>().join("; ")
    }

    /// Returns whether a refusal will become final unless a replica admits this host first.
    pub fn is_pending(&self) -> bool {
        self.credible().next().is_some()
    }

    /// Returns the reason and the remedy once the refusal is permanent.
    pub fn verdict(&self, now: Instant) -> Option<String> {
        let all = || self.failures.values();
        let is_unanimous =
            self.have_all_failed() && all().all(|failure| failure.rejection.is_some());
        let failure = all()
            .find(|failure| failure.rejection == Some(Rejection::Revoked))
            .or_else(|| {
                self.credible().find(|failure| is_unanimous || now >= failure.since + self.grace)
            })
            .or_else(|| all().find(|_| is_unanimous))?;
        let remedy = match failure.rejection? {
            Rejection::Revoked => "",
            Rejection::OtherCluster => {
                "; if the cluster was recovered or replaced, use a new token (`keepfs token --role \
                 observer`) and an empty cache directory"
            }
            Rejection::OtherKey => {
                "; if the cluster's key has changed, use a new token (`keepfs token --role \
                 observer`)"
            }
            Rejection::OtherTree => {
                "; if the cluster was recovered or replaced, start again with an empty cache \
                 directory"
            }
        };
        Some(format!("{}{remedy}", failure.text))
    }

    /// Returns the refusals that a wrong address does not explain.
    fn credible(&self) -> impl Iterator<Item = &Failure> {
        let rejects = |address: &&String| {
            self.failures.get(*address).is_some_and(|failure| failure.rejection.is_some())
        };
        let is_majority = match self.members.len() {
            0 => self.failures.keys().filter(rejects).count() * 2 > self.addresses,
            members => self.members.iter().filter(rejects).count() * 2 > members,
        };
        self.failures.iter().filter_map(move |(address, failure)| {
            let is_member = self.members.is_empty() || self.members.contains(address);
            let is_credible = match failure.rejection? {
                Rejection::Revoked | Rejection::OtherTree => true,
                Rejection::OtherCluster => is_member,
                Rejection::OtherKey => is_member && is_majority,
            };
            is_credible.then_some(failure)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::wire::tls_stream::AuthenticationError;
    use crate::peers::{Reason, TurnedAway};
    use std::io::ErrorKind;

    /// Returns whether these answers of the members a, b and c and of a stray address are final at
    /// once, and after the grace period.
    fn is_final(answers: [&str; 4]) -> [bool; 2] {
        let (addresses, now) = (["a", "b", "c", "stray"].map(str::to_owned), Instant::now());
        let mut rejections = Rejections::new(4, addresses[..3].to_vec(), Duration::from_secs(60));
        let turned_away =
            |reason| io::Error::other(TurnedAway { reason, text: "no".into(), speaker: 0 });
        for (address, answer) in addresses.iter().zip(answers) {
            let error = match answer {
                "revoked" => turned_away(Reason::Forgotten),
                "cluster" => turned_away(Reason::Cluster),
                "starting" => turned_away(Reason::Other),
                "key" => AuthenticationError::UnknownIssuer.into(),
                "firewall" => io::Error::from_raw_os_error(libc::EPERM),
                _ => ErrorKind::ConnectionRefused.into(),
            };
            rejections.record_failure(address, &error, now);
        }
        [now, now + MEMBER_GRACE].map(|at| rejections.verdict(at).is_some())
    }

    #[test]
    fn only_refusals_that_a_wrong_address_or_a_restart_cannot_explain_are_final() {
        assert_eq!(is_final(["revoked", "down", "down", "down"]), [true, true]);
        assert_eq!(is_final(["key"; 4]), [true, true]);
        assert_eq!(is_final(["cluster", "down", "down", "down"]), [false, true]);
        assert_eq!(is_final(["key", "key", "down", "down"]), [false, true]);
        assert_eq!(is_final(["key", "down", "down", "key"]), [false, false]);
        assert_eq!(is_final(["down", "down", "down", "cluster"]), [false, false]);
        assert_eq!(is_final(["starting"; 4]), [false, false]);
        assert_eq!(is_final(["firewall"; 4]), [false, false]);
    }
}
