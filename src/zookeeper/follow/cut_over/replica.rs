//! The replica's part of a cut-over, and what it exchanges with the command.

use super::refusal::Refusal;
use crate::cluster::Cluster;
use crate::cluster::following::{Digests, EnsembleMember, FollowStatus};
use crate::edits::graft::explain;
use crate::error::Error;
use crate::limits::CUT_OVER_BYTES_MAX;
use crate::tree::Zxid;
use crate::util::threads::Shutdown;
use crate::zookeeper::ListenerState;
use crate::zookeeper::follow::error::FollowError;
use crate::zookeeper::follow::{former, propose};
use crate::zookeeper::protocol::jute::{Reader, Writer};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the last entries are retried. Only the running command has the evidence for them.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the replica's ports may take to open.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);
/// The transactions from the stream and from the logs, with their lengths.
const UPLOAD_BYTES_MAX: u64 = 3 * CUT_OVER_BYTES_MAX as u64;

/// The state of a replica's client ports.
pub(crate) type Listener = Arc<Mutex<ListenerState>>;

/// A replica's state, as far as a cut-over depends on it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct View {
    pub(super) following: Option<FollowStatus>,
    pub(super) has_quorum: bool,
    pub(super) has_listener: bool,
    /// The number of replicas that vote.
    pub(super) voters: usize,
    /// The replicas that do not answer.
    #[serde(default)]
    pub(super) down: Vec<String>,
}

/// The request to cut over. The transactions follow it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Ending {
    /// The zxid before the first of them.
    pub(super) after: Zxid,
    /// The members that were accounted for. The transactions may hold a reconfiguration.
    pub(super) members: Vec<EnsembleMember>,
    /// Whether lastingly different digests are accepted.
    pub(super) force: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Finished {
    Serving { zxid: Zxid },
    Failed(String),
}

impl View {
    pub fn of(cluster: &dyn Cluster, has_listener: bool) -> View {
        let following = FollowStatus::of(cluster);
        let status = cluster.status();
        let voters = status.members.iter().filter(|member| !member.learner).count();
        let down =
            status.members.into_iter().filter(|it| !it.reachable).map(|it| it.name).collect();
        View { following, has_quorum: status.quorum, has_listener, voters, down }
    }

    pub(super) fn zxid(&self) -> Option<Zxid> {
        self.following.as_ref()?.zxid
    }

    /// Fails for what waiting would not change, or if the ensemble no longer has these `members`.
    pub(super) fn check(
        &self,
        members: &[EnsembleMember],
        force: bool,
    ) -> Result<&FollowStatus, Refusal> {
        let following = self.following.as_ref().ok_or(Refusal::NotFollowing)?;
        if following.members != members {
            return Err(Refusal::Reconfigured);
        }
        if !self.has_listener {
            return Err(Refusal::NoListener);
        }
        if following.digests == Digests::Diverged && !force {
            return Err(Refusal::Diverged);
        }
        Ok(following)
    }
}

/// Encodes the transactions for [`finish`]. A truncated result does not decode.
pub(crate) fn encode(transactions: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    Writer::new(&mut bytes).vector(transactions, |to, it| to.buffer(Some(it)));
    bytes
}

/// Applies the transactions in `upload`, cuts over, and waits until the ports are open. Returns
/// ZooKeeper's last zxid.
pub(crate) fn finish(
    cluster: &dyn Cluster,
    writer: &dyn Cluster,
    listener: Option<&Listener>,
    ending: &Ending,
    upload: impl Read,
) -> Result<Zxid, Error> {
    let name = "the last transactions";
    let mut bytes = Vec::new();
    upload.take(UPLOAD_BYTES_MAX).read_to_end(&mut bytes).map_err(Error::file("receive", name))?;
    let transactions = Reader::new(&bytes)
        .vector(|reader| Ok(reader.buffer()?.unwrap_or_default()))
        .map_err(|error| Error::Other(format!("cannot receive {name}: {error}")))?;

    let listener = listener.ok_or(Refusal::NoListener)?;
    let zxid = commit(cluster, ending, &transactions)?;
    log::info!("cut over from ZooKeeper at zxid {zxid:#x}");
    if let Err(failure) = former::record(writer, &ending.members) {
        log::warn!("the old ensemble is not watched: {}", explain(failure));
    }

    let deadline = Instant::now() + LISTEN_TIMEOUT;
    loop {
        let why = match &*listener.lock() {
            ListenerState::Listening => return Ok(zxid),
            ListenerState::Waiting => "its ports are not open yet".to_owned(),
            ListenerState::Retrying(why) | ListenerState::Failed(why) => why.clone(),
        };
        if !pause_before(deadline) {
            return Err(Error::Other(format!(
                "keepfs has cut over at zxid {zxid:#x}, so do not start ZooKeeper; but this \
                 replica does not serve, and keeps trying: {why}"
            )));
        }
    }
}

/// Commits the transactions and the cut-over, also across an election.
fn commit(cluster: &dyn Cluster, ending: &Ending, transactions: &[&[u8]]) -> Result<Zxid, Error> {
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    // The zxid of the last cut-over entry that was proposed.
    let mut proposed = None;
    loop {
        let outcome = match propose::append(cluster, ending.after, transactions) {
            Ok(last) => {
                let view = View::of(cluster, true);
                if let (None, Some(zxid)) = (&view.following, proposed) {
                    return Ok(zxid);
                }

                let following = view.check(&ending.members, ending.force)?;
                let zxid = following.zxid.ok_or(Refusal::Incomplete)?.max(last);
                proposed = Some(zxid);
                propose::cut_over(cluster, zxid).map(|()| zxid)
            }
            Err(error) => Err(error),
        };

        match (outcome, proposed) {
            // An entry that timed out can still have been committed.
            (Ok(zxid), _) | (Err(FollowError::NotFollowing), Some(zxid)) => return Ok(zxid),
            (Err(FollowError::Moved | FollowError::Commit(_)), _) if pause_before(deadline) => {}
            (Err(error @ FollowError::Commit(_)), Some(_)) => {
                return Err(Error::Other(format!(
                    "{error}; the cut-over may still take place, so do not start ZooKeeper before \
                     `keepfs status` shows a quorum that follows"
                )));
            }
            (Err(error), _) => return Err(error.into()),
        }
    }
}

/// Pauses before another attempt. Returns `false` if there is to be none.
fn pause_before(deadline: Instant) -> bool {
    Instant::now() < deadline && Shutdown::current().sleep(RETRY_INTERVAL)
}
