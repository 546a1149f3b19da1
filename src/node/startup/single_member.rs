//! Creates a single-member cluster from an existing tree: an imported one, or a recovered one.

use super::cluster_id::Origin;
use super::{address, identity};
use crate::disk::{DataDirectory, Disk, Identity, LogWrite, RaftLog, seed};
use crate::error::Error;
use crate::node::{NodeConfig, Start};
use crate::peers::Listener;
use crate::replica::SnapshotMark;
use crate::tree::Tree;
use log::info;
use raft::eraftpb::{ConfState, HardState};

/// Turns the directory's seed, if it has one, into a cluster whose only member is this replica.
/// Writing the identity commits this; after an earlier crash it is done again.
pub fn adopt_seed(
    config: &NodeConfig,
    directory: &DataDirectory,
    listener: &Listener,
) -> Result<(), Error> {
    if !seed::exists(&config.data) {
        return Ok(());
    }
    if DataDirectory::identity_in(&config.data)?.is_none() {
        check_starts_alone(config)?;
        let own = address::advertised(config, listener.address());
        address::check_own(&own).map_err(Error::Configuration)?;
        let (members, incarnation) =
            ([(config.name.clone(), own)], DataDirectory::new_incarnation()?);
        let mut identity = identity::bootstrap_identity(&config.name, &members, incarnation)?;
        identity.cluster = Some(Origin::Successor.new_id()?);
        let mut tree = seed::load(&config.data, config.program.level)?;
        directory.clear_log()?;
        directory.settle()?;
        store(directory, &RaftLog::open(&directory.log())?, &identity, &mut tree, 1)?;
        info!("created a cluster from the imported tree of {} inodes", tree.usage().inodes);
    }
    seed::remove(&config.data)
}

/// Finds what would keep [`adopt_seed`] from creating a cluster. Changes nothing.
pub fn check_seed(config: &NodeConfig) -> Result<(), Error> {
    check_starts_alone(config)?;
    address::check_advertised(config)?;
    seed::load(&config.data, config.program.level).map(drop)
}

/// Checks that the settings name no other replicas, which would not have the imported tree.
fn check_starts_alone(config: &NodeConfig) -> Result<(), Error> {
    match &config.start {
        Start::Existing => Ok(()),
        Start::Bootstrap(members) if members.len() == 1 => Ok(()),
        _ => Err(Error::DataDirectory {
            path: config.data.clone(),
            problem: "holds an import, which starts a cluster of its own; start it without \
                      --bootstrap and --join, then let the other replicas --join it with empty \
                      directories"
                .into(),
        }),
    }
}

/// Moves `tree` to the cluster of `identity`, and stores it as the committed state at `term`.
pub fn store(
    directory: &DataDirectory,
    log: &RaftLog,
    identity: &Identity,
    tree: &mut Tree,
    term: u64,
) -> Result<(), Error> {
    tree.refound(identity.cluster.unwrap_or_default(), identity.members.clone());
    let mut conf = ConfState::default();
    conf.voters.push(identity.id.0);
    let mark = SnapshotMark { index: tree.zxid(), term, conf };
    let failed = |source| Error::file("write into", directory.path())(source);
    directory.snapshots()?.write(&mark, |to| tree.write_snapshot(to)).map_err(failed)?;
    let mut hard_state = HardState::default();
    (hard_state.term, hard_state.commit) = (term, mark.index);
    let (restart_after, hard_state) = (Some(mark.index), Some(hard_state));
    log.write(&[LogWrite { restart_after, hard_state, ..LogWrite::default() }]).map_err(failed)?;
    directory.write_identity(identity)
}
