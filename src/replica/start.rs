//! Creates the raft-rs node: its configuration, its recovered log and a new cluster's first
//! entries.

use super::log::LogCache;
use super::log::apply_cursor::APPLY_BYTES;
use super::{LogReader, Recovered, ReplicaConfig};
use crate::error::Error;
use crate::tree::{Member, ReplicaId};
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry, EntryType, HardState};
use raft::{RawNode, ReadOnlyOption};
use slog::Drain;

/// The maximum bytes of entries in one append message.
pub(super) const APPEND_BYTES: u64 = 1 << 20;
/// The maximum number of append messages in flight to one follower.
pub(super) const APPENDS_IN_FLIGHT: usize = 256;
/// The maximum bytes of uncommitted entries. Further proposals are dropped and retried later.
const UNCOMMITTED_BYTES: u64 = 256 << 20;
/// The term of a cluster's first entries, lower than any elected term.
const BOOTSTRAP_TERM: u64 = 1;

/// Returns the minimum election timeout, in ticks.
pub(super) fn election_base(config: &ReplicaConfig) -> usize {
    (config.election_timeout / config.heartbeat.max(1)) as usize
}

/// Creates the Raft node over the recovered log.
///
/// For a new initial member, also returns the bootstrap entries. They must be written with the
/// first persist job.
pub(super) fn open(
    config: &ReplicaConfig,
    mut recovered: Recovered,
    reader: Box<dyn LogReader>,
) -> Result<(RawNode<LogCache>, Vec<Entry>), Error> {
    let settings = settings(config, recovered.snapshot.index)?;
    let blank = recovered.hard_state == HardState::default()
        && recovered.snapshot.index == 0
        && recovered.last == 0;
    let bootstrap = match &config.found {
        Some((_, members, ..)) if blank => bootstrap_entries(members),
        _ => Vec::new(),
    };
    if let Some(last) = bootstrap.last() {
        recovered.hard_state.term = last.term;
        recovered.hard_state.commit = last.index;
        (recovered.first, recovered.last, recovered.tail) = (1, last.index, bootstrap.clone());
    }
    let cache = LogCache::recover(config.log, recovered, reader)?;
    let logger = slog::Logger::root(slog_stdlog::StdLog.fuse(), slog::o!());
    let raw = RawNode::new(&settings, cache, &logger)
        .map_err(|error| Error::Other(format!("cannot start raft: {error}")))?;
    Ok((raw, bootstrap))
}

fn settings(config: &ReplicaConfig, applied: u64) -> Result<raft::Config, Error> {
    let election_tick = election_base(config);
    if config.heartbeat == 0 || election_tick < 4 {
        let text = "the election timeout must be at least four heartbeats";
        return Err(Error::Configuration(text.to_owned()));
    }
    let settings = raft::Config {
        id: config.id.0,
        election_tick,
        heartbeat_tick: 1,
        applied,
        max_size_per_msg: APPEND_BYTES,
        max_inflight_msgs: APPENDS_IN_FLIGHT,
        check_quorum: true,
        pre_vote: true,
        min_election_tick: election_tick,
        max_election_tick: 2 * election_tick,
        read_only_option: ReadOnlyOption::Safe,
        // A follower cannot reply to its clients until it learns of the commit.
        skip_bcast_commit: false,
        batch_append: true,
        priority: 0,
        max_uncommitted_size: UNCOMMITTED_BYTES,
        max_committed_size_per_ready: APPLY_BYTES,
    };
    settings.validate().map_err(|error| Error::Configuration(error.to_string()))?;
    Ok(settings)
}

/// Returns one membership change per initial member, identical on all of them.
///
/// With the initial members in the log, a replica that joins later can replay the whole history and
/// needs no snapshot.
fn bootstrap_entries(members: &[Member]) -> Vec<Entry> {
    let mut ids: Vec<ReplicaId> = members.iter().map(|member| member.id).collect();
    ids.sort();
    ids.dedup();
    let entry = |(number, id): (usize, &ReplicaId)| {
        let mut entry = Entry::default();
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.term = BOOTSTRAP_TERM;
        entry.index = number as u64 + 1;
        entry.data = single_change(*id, ConfChangeType::AddNode)
            .write_to_bytes()
            .expect("a message encodes into memory")
            .into();
        entry
    };
    ids.iter().enumerate().map(entry).collect()
}

/// Returns a configuration change for one replica, which needs no joint consensus.
pub(super) fn single_change(id: ReplicaId, change_type: ConfChangeType) -> ConfChangeV2 {
    let mut single = ConfChangeSingle::default();
    single.set_change_type(change_type);
    single.node_id = id.0;
    let mut change = ConfChangeV2::default();
    change.set_changes(vec![single].into());
    change
}
