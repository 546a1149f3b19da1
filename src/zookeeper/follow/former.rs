//! Notices if the ensemble that this cluster has replaced is started again.

use super::learner;
use crate::cluster::following::EnsembleMember;
use crate::cluster::{Cluster, Failure};
use crate::edits::tree_recovery::put_file;
use crate::tree::{Ino, Tree};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The file in `/backup` that has the [`FormerEnsemble`] as JSON.
const FILE: &[u8] = b".former-ensemble";
const FILE_BYTES_MAX: usize = 1 << 20;
/// For how long after the cut-over it is watched.
const WATCH_SECS: i64 = 7 * 24 * 3600;

#[derive(Serialize, Deserialize)]
struct FormerEnsemble {
    /// The voters' quorum addresses. Their client addresses may be keepfs's by now.
    voters: Vec<String>,
    /// The end of the watch, in seconds since 1970.
    until: i64,
}

impl FormerEnsemble {
    fn read(tree: &Tree) -> Option<FormerEnsemble> {
        let json = tree.read(tree.lookup(Ino::BACKUP, FILE).ok()?, 0, FILE_BYTES_MAX).ok()?;
        serde_json::from_slice(&json).ok()
    }
}

/// Starts the watch. `writer` must not be the client of a mount.
pub(super) fn record(writer: &dyn Cluster, members: &[EnsembleMember]) -> Result<(), Failure> {
    let voters = members.iter().filter(|it| it.is_voter).map(|it| it.quorum.clone()).collect();
    let former = FormerEnsemble { voters, until: Timestamp::now().as_second() + WATCH_SECS };

    put_file(writer, Ino::BACKUP, FILE, &serde_json::to_vec(&former).expect("it is plain data"))
}

/// Returns the address of the former ensemble's leader, if it has one. One that `was_serving` at
/// the last call is watched beyond the week. May block for seconds.
pub(crate) fn find_leader(cluster: &dyn Cluster, was_serving: bool) -> Option<String> {
    let former = FormerEnsemble::read(&cluster.tree())?;
    if !was_serving && Timestamp::now().as_second() > former.until {
        return None;
    }
    former.voters.into_iter().find(|address| learner::leads(address))
}
