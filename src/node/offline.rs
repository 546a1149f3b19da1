//! Operations on the data directory of a stopped replica.
//!
//! * [`inspect`] reports the directory's identity, log and snapshots.
//! * [`trust_place`] declares a moved directory up to date.
//! * `replay` returns the tree at the end of its log.
//! * [`stand_alone`] forces a new single-member cluster after a permanent loss of quorum.

use super::startup::cluster_id::Origin;
use super::startup::{recovery, single_member};
use crate::disk::{DataDirectory, Disk, Identity, LogState, RaftLog, seed};
use crate::error::Error;
use crate::tree::entry::{self, EntryError};
use crate::tree::{BackupOrigin, Ino, LEVEL, Member, Newer, Tree, Vacancies};
use crate::util::clock::wall_clock;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType, HardState};
use serde::Serialize;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// The size of one read from the log, in bytes.
const READ_BYTES: u64 = 4 << 20;

/// A summary of a data directory, as printed by `keepfs debug inspect`. It has no secrets.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Inspection {
    pub data: PathBuf,
    /// The process that is using the directory, if any. The log is then not read.
    pub running: Option<String>,
    pub name: String,
    pub id: u64,
    /// The directory's incarnation, in hexadecimal.
    pub incarnation: String,
    /// The cluster id in hexadecimal, or `None` before the replica has bootstrapped or joined.
    pub cluster: Option<String>,
    pub members: Vec<InspectedMember>,
    /// The state of the log or the error from reading it, or `None` if the replica is running.
    pub log: Option<Result<InspectedLog, String>>,
    pub snapshots: Vec<InspectedSnapshot>,
}

/// A member, as recorded in the identity file.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct InspectedMember {
    pub id: u64,
    pub name: String,
    pub address: String,
    pub learner: bool,
    /// The member's incarnation in hexadecimal, or `None` if it is not known yet.
    pub incarnation: Option<String>,
}

/// The Raft hard state and the extent of the log.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct InspectedLog {
    pub term: u64,
    /// The id of the replica voted for in this term, or 0.
    pub vote: u64,
    /// The highest index known here to be committed. Later entries may be committed too.
    pub commit: u64,
    pub first: u64,
    pub last: u64,
    pub bytes: u64,
}

/// A Raft snapshot file.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct InspectedSnapshot {
    pub index: u64,
    pub term: u64,
    pub bytes: u64,
}

/// Summarizes a data directory without starting its replica.
///
/// # Errors
/// Returns [`Error::DataDirectory`] if the directory has no identity.
pub fn inspect(data: &Path) -> Result<Inspection, Error> {
    let identity = DataDirectory::identity_in(data)?.ok_or_else(|| no_replica(data))?;
    let running = DataDirectory::user_of(data)?;
    let hex = |number: u64| format!("{number:016x}");
    let member = |member: &Member| InspectedMember {
        id: member.id.0,
        name: member.name.clone(),
        address: member.address.clone(),
        learner: member.learner,
        incarnation: (member.incarnation != 0).then(|| hex(member.incarnation)),
    };
    let log = match &running {
        Some(_) => None,
        None => Some(inspect_log(data).map_err(|error| error.to_string())),
    };
    let snapshots = DataDirectory::snapshots_in(data)?.into_iter();
    let snapshots = snapshots.map(|file| InspectedSnapshot {
        index: file.index,
        term: file.term,
        bytes: file.bytes,
    });
    Ok(Inspection {
        data: data.to_path_buf(),
        running,
        id: identity.id.0,
        incarnation: hex(identity.incarnation),
        cluster: identity.cluster.map(|cluster| format!("{cluster:032x}")),
        members: identity.members.iter().map(member).collect(),
        name: identity.name,
        log,
        snapshots: snapshots.collect(),
    })
}

fn inspect_log(data: &Path) -> Result<InspectedLog, Error> {
    let directory = DataDirectory::open(data)?;
    let log = RaftLog::open(&directory.log())?;
    let LogState { hard_state, base, span } = log.state();
    let (first, last) = span.unwrap_or((base + 1, base));
    let HardState { term, vote, commit, .. } = hard_state;
    Ok(InspectedLog { term, vote, commit, first, last, bytes: log.bytes() })
}

/// Declares that a moved data directory is up to date, so that its replica votes without first
/// checking with its peers. Returns the replica's name.
pub fn trust_place(data: &Path) -> Result<String, Error> {
    let identity = DataDirectory::identity_in(data)?.ok_or_else(|| no_replica(data))?;
    DataDirectory::open(data)?.settle()?;
    Ok(identity.name)
}

/// The result of [`replay`].
pub(crate) struct StoppedReplica {
    pub tree: Tree,
    /// The term of the last entry. Among a majority of voters, the log with the highest last term,
    /// and then the highest last index, has every committed entry.
    pub last_term: u64,
    /// The number of applied entries that were not known to be committed.
    pub unconfirmed: u64,
    /// The names of the voters that may have committed entries without this replica.
    pub other_voters: Vec<String>,
}

/// Applies a stopped replica's whole log to its snapshot, in memory. That includes the entries not
/// known to be committed: a write is acknowledged before its commit is recorded.
pub(crate) fn replay(data: &Path) -> Result<StoppedReplica, Error> {
    let identity = DataDirectory::identity_in(data)?.ok_or_else(|| no_replica(data))?;
    if let Some(process) = DataDirectory::user_of(data)? {
        let problem = format!("its replica is running as process {process}; stop it, or use --at");
        return Err(Error::DataDirectory { path: data.to_path_buf(), problem });
    }

    let directory = DataDirectory::open(data)?;
    let disk = RaftLog::open(&directory.log())?;
    let snapshots = directory.snapshots()?;
    let (recovered, mut tree) = recovery::recover(directory.path(), &disk, &snapshots, LEVEL)?;
    apply_all(data, &disk, &mut tree, recovered.last)?;

    let committed = recovered.hard_state.commit.max(recovered.snapshot.index);
    let others = tree.members().iter().filter(|member| member.id != identity.id && !member.learner);
    Ok(StoppedReplica {
        last_term: recovered.tail.last().map_or(recovered.snapshot.term, |entry| entry.term),
        unconfirmed: recovered.last.saturating_sub(committed),
        other_voters: others.map(|member| member.name.clone()).collect(),
        tree,
    })
}

/// The result of [`stand_alone`].
#[derive(Debug)]
#[non_exhaustive]
pub struct ForcedRecovery {
    pub name: String,
    /// The index of the last entry in the recovered tree.
    pub last: u64,
    /// The number of recovered entries that were not known to be committed.
    pub uncommitted: u64,
    pub inodes: u64,
    /// The names of the former members.
    pub gone: Vec<String>,
}

/// Makes a replica the only member of a new cluster, after its cluster has permanently lost quorum.
///
/// Applies the whole log, including entries not known to be committed. The cluster gets a new id,
/// so former members are rejected if they return. Its zxids continue above any that the old one can
/// have used. Safe to repeat after an interruption.
pub fn stand_alone(data: &Path) -> Result<ForcedRecovery, Error> {
    let identity = DataDirectory::identity_in(data)?.ok_or_else(|| no_replica(data))?;
    if identity.cluster.is_none() {
        return Err(Error::DataDirectory {
            path: data.to_path_buf(),
            problem: "belongs to no cluster yet: there is nothing to recover".into(),
        });
    }
    let directory = DataDirectory::open(data)?;
    let disk = RaftLog::open(&directory.log())?;
    let snapshots = directory.snapshots()?;
    let (recovered, mut tree) = recovery::recover(directory.path(), &disk, &snapshots, LEVEL)?;
    apply_all(data, &disk, &mut tree, recovered.last)?;

    // The lost majority may have gone on, and this replica has the repositories of their bucket.
    let now = wall_clock();
    tree.skip(tree.successor_zxid(now));
    let is_writer = matches!(tree.backup_origin(), BackupOrigin::Own | BackupOrigin::TakenOver(_));
    if is_writer && tree.sealed(Ino::BACKUP).is_some() {
        tree.set_backup_origin(BackupOrigin::TakenOver(now));
    }

    let others = identity.members.iter().filter(|member| member.id != identity.id);
    let gone = Vec::from_iter(others.map(|member| member.name.clone()));
    let vacant = BTreeSet::from_iter(gone.iter().cloned().chain(tree.vacancies()));
    tree.set_vacancies(&Vacancies::new(Vec::from_iter(vacant), 1));

    let identity = single_member_identity(identity)?;
    single_member::store(&directory, &disk, &identity, &mut tree, recovered.hard_state.term + 1)?;
    Ok(ForcedRecovery {
        name: identity.name,
        last: recovered.last,
        uncommitted: recovered.last.saturating_sub(recovered.hard_state.commit),
        inodes: tree.usage().inodes,
        gone,
    })
}

/// Returns the replica's identity as the only member of a cluster with a new id and incarnation.
fn single_member_identity(old: Identity) -> Result<Identity, Error> {
    let own = old.members.iter().find(|member| member.id == old.id).cloned().ok_or_else(|| {
        Error::Other(format!("{} is not a member of its cluster: it was removed", old.name))
    })?;
    let incarnation = DataDirectory::new_incarnation()?;
    Ok(Identity {
        cluster: Some(Origin::Successor.new_id()?),
        members: vec![Member { learner: false, incarnation, ..own }],
        heard: Default::default(),
        incarnation,
        ..old
    })
}

fn apply_all(data: &Path, disk: &RaftLog, tree: &mut Tree, last: u64) -> Result<(), Error> {
    let damaged = |problem: String| Error::Damaged { path: data.join("log"), problem };
    while tree.zxid() < last {
        let read = disk.entries(tree.zxid() + 1, last + 1, READ_BYTES);
        for entry in read.map_err(|error| damaged(error.to_string()))? {
            let index = entry.index;
            apply(tree, entry).map_err(|cause| match cause {
                EntryError::Newer(newer) => newer_log(data, newer),
                cause => damaged(format!("entry {index}: {cause}")),
            })?;
        }
    }
    Newer::check(tree.level(), LEVEL).map_err(|newer| newer_log(data, newer))
}

fn newer_log(data: &Path, newer: Newer) -> Error {
    Error::Refused(format!("{} was {newer}", data.join("log").display()))
}

/// Applies one entry to the tree as a running replica would, but without notifying clients.
fn apply(tree: &mut Tree, entry: Entry) -> Result<(), EntryError> {
    let bytes = match entry.get_entry_type() {
        EntryType::EntryNormal => entry.data,
        _ => {
            let mut change = ConfChangeV2::default();
            let merged = change.merge_from_bytes(&entry.data);
            merged.map_err(|error| EntryError::Damaged(error.to_string()))?;
            entry.context
        }
    };
    if bytes.is_empty() {
        tree.skip(entry.index);
        return Ok(());
    }
    let (stamp, proposal) = entry::decode(&bytes, LEVEL)?;
    tree.apply(entry.index, stamp, &proposal);
    Ok(())
}

fn no_replica(data: &Path) -> Error {
    let problem = if seed::exists(data) {
        "holds an import that has not been started yet; run `keepfs up` or `keepfs serve` on it"
    } else {
        "is not a replica's data directory: it has no `identity`"
    };
    Error::DataDirectory { path: data.to_path_buf(), problem: problem.into() }
}
