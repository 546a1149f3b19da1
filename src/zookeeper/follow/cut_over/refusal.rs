//! The reasons why a cut-over does not take place, each with the way to go on.

use crate::cluster::following::EnsembleMember;
use crate::error::Error;
use crate::tree::Zxid;
use std::fmt;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("this cluster follows no ZooKeeper ensemble; it may have cut over already")]
    NotFollowing,
    #[error(
        "this replica would serve no ZooKeeper clients; run the command on one that has the \
         setting `zookeeper`"
    )]
    NoListener,
    #[error(
        "{needed} voting replicas should replace this ensemble, and keepfs has {voters}; import on \
         one host only and let the others join it, or give --fewer-replicas"
    )]
    FewReplicas { voters: usize, needed: usize },
    #[error("not every replica would serve: {0}; correct that, or give --fewer-replicas")]
    Absent(String),
    #[error("keepfs would refuse what ZooKeeper allows: {0}; or give --accept-differences")]
    Different(String),
    #[error("run the command on a host of ZooKeeper while it runs, or give --accept-differences")]
    NotCompared,
    #[error(
        "{0} does not lead, but its quorum port accepts connections, so a proxy would hide its \
         stop; let this host reach ZooKeeper's ports directly"
    )]
    Proxied(Members),
    #[error(
        "ZooKeeper still commits writes, so some of {0} still run; do not stop the leader, and \
         make them reachable from this host"
    )]
    StillCommits(Members),
    #[error(
        "the leader was stopped while it still led, so {0} may run and serve; once you know that \
         they are down, give --force"
    )]
    MayServe(Members),
    #[error(
        "the logs of {0} may be a copy from before it stopped, which lacks writes; if you made it \
         afterward, give --force"
    )]
    UnknownAge(Members),
    #[error("keepfs has no quorum; see `keepfs status`")]
    NoQuorum,
    #[error("/zk is no complete copy of ZooKeeper; run ZooKeeper until `keepfs status` says live")]
    Incomplete,
    #[error(
        "the digest of /zk differs from ZooKeeper's; see `keepfs status`, or accept the \
         difference with --force"
    )]
    Diverged,
    #[error("the ensemble has no server.{0}")]
    UnknownMember(u64),
    #[error("the ensemble's members have changed; run the command again")]
    Reconfigured,
    #[error("ZooKeeper still runs on {0}; use --wait, which says what to stop")]
    Running(Members),
    #[error(
        "{member} may still run, because it cannot be reached: {why}; if it is down for good, \
         give --dead {id}"
    )]
    Unreachable { member: Members, id: u64, why: String },
    #[error("{} has no myid file that names a member of the ensemble", .0.display())]
    UnknownLogs(PathBuf),
    #[error(
        "writes after zxid {zxid:#x} may be missing; start ZooKeeper again and use --wait, or give \
         --logs for {needed} of {unknown}, or accept the loss with --force"
    )]
    Unproven { zxid: Zxid, needed: usize, unknown: Members },
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Error {
        Error::Other(format!("cannot cut over: {refusal}"))
    }
}

/// Members as messages name them.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Members(pub Vec<EnsembleMember>);

impl<'a> FromIterator<&'a EnsembleMember> for Members {
    fn from_iter<T: IntoIterator<Item = &'a EnsembleMember>>(members: T) -> Members {
        Members(members.into_iter().cloned().collect())
    }
}

impl fmt::Display for Members {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for EnsembleMember { id, quorum, .. } in &self.0 {
            let host = quorum.rsplit_once(':').map_or(quorum.as_str(), |(host, _)| host);
            write!(formatter, "{separator}server.{id} ({host})")?;
            separator = ", ";
        }
        Ok(())
    }
}
