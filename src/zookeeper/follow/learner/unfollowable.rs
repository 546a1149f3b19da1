//! The reasons why an ensemble cannot be followed.

use super::packet::StreamError;
use std::{fmt, io};

/// What to do with an ensemble that cannot be followed.
pub(crate) const USE_THE_IMPORT: &str =
    "to move without following, stop ZooKeeper and run `keepfs zookeeper import` without --follow";

#[derive(Debug, thiserror::Error)]
pub(crate) enum Unfollowable {
    #[error("a standalone ZooKeeper has no quorum port, and accepts no observer")]
    Standalone,
    #[error("the ensemble uses sslQuorum, and keepfs has no member's certificate")]
    Tls,
    #[error("the ensemble sets quorum.auth.serverRequireSasl, and keepfs has no member's login")]
    Sasl,
    #[error(
        "the ensemble's quorums are not majorities ({key}), so a cut-over could not tell when it \
         has stopped writing"
    )]
    NoMajorities { key: String },
    #[error("no voter leads, so the ensemble is stopped or has no quorum ({0})")]
    NoLeader(Attempts),
    #[error("no voter that can be reached leads ({0})")]
    Unreachable(Attempts),
    #[error(
        "{address} closed the connection without an answer; it requires sslQuorum or a \
         quorum.auth login, or has just stopped leading"
    )]
    Rejected { address: String },
    #[error("{address} runs a ZooKeeper older than 3.4")]
    TooOld { address: String },
    #[error("{address} does not answer like the quorum port of ZooKeeper")]
    NotZooKeeper { address: String },
    #[error("{address}: {error}")]
    Failed { address: String, error: StreamError },
}

/// The connections to quorum ports that failed.
#[derive(Debug, Default)]
pub(crate) struct Attempts(Vec<(String, io::Error)>);

impl Attempts {
    pub(super) fn add(&mut self, address: &str, error: io::Error) {
        self.0.push((address.to_owned(), error));
    }

    pub(super) fn into_reason(self) -> Unfollowable {
        if self.0.iter().all(|(_, error)| error.kind() == io::ErrorKind::ConnectionRefused) {
            Unfollowable::NoLeader(self)
        } else {
            Unfollowable::Unreachable(self)
        }
    }
}

impl fmt::Display for Attempts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (address, error) in &self.0 {
            write!(formatter, "{separator}{address}: {error}")?;
            separator = "; ";
        }
        Ok(())
    }
}

/// Checks the keys and values of a `zoo.cfg` for settings that rule out following.
pub(crate) fn check_settings<'a>(
    lines: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<(), Unfollowable> {
    let lines: Vec<_> = lines.into_iter().collect();
    let is_on = |name: &str| {
        lines.iter().any(|(key, value)| *key == name && value.eq_ignore_ascii_case("true"))
    };

    // With port unification, the quorum port also accepts plain connections.
    if is_on("sslQuorum") && !is_on("portUnification") {
        return Err(Unfollowable::Tls);
    }
    if is_on("quorum.auth.serverRequireSasl") {
        return Err(Unfollowable::Sasl);
    }

    let changes_quorums = |key: &&str| key.starts_with("group.") || *key == "oraclePath";
    match lines.iter().map(|(key, _)| *key).find(changes_quorums) {
        Some(key) => Err(Unfollowable::NoMajorities { key: key.to_owned() }),
        None => Ok(()),
    }
}
