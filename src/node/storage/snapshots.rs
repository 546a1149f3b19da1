//! Raft snapshots: decides when one is due, writes it in the background, and transfers it to
//! replicas and observers that are behind the start of the log.
//!
//! A snapshot is due when the log has grown by 64 MiB or by the last snapshot's size, whichever is
//! more. It is also due after one entry per 256 bytes of that size, within 200,000 to 1,000,000
//! entries. That bounds the replay at a restart. An entry that makes many changes, as in a bulk
//! load, counts as several.
//!
//! Raft's `MsgSnapshot` carries only metadata. The leader first streams the file over a separate
//! connection (`peers/rpc/bulk.rs`), and the receiver steps the message once the file is verified.
//! Files arrive one at a time, and leave free space for the log.
//!
//! A received file keeps a temporary name until Raft accepts it and the log is about to restart
//! after it (`node/received_snapshot.rs`). The previous snapshot is kept in case the newest is
//! damaged.

use crate::disk::SnapshotReader;
use crate::node::queues::Job;
use crate::node::received_snapshot::LoadedSnapshot;
use crate::node::shared::Shared;
use crate::peers::Peers;
use crate::peers::rpc::bulk::BulkHandler;
use crate::peers::rpc::call::Call;
use crate::peers::rpc::observer;
use crate::replica::{Applied, Input, PeerMessage};
use crate::tree::{ReplicaId, Tree};
use crate::util::mailbox::Taken;
use log::{info, warn};
use parking_lot::Mutex;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The log growth, in bytes, that triggers a snapshot. The threshold is raised to the size of the
/// last snapshot, so that snapshots at most double the bytes written.
const LOG_BYTES: u64 = 64 << 20;
/// The bounds on the number of entries that triggers a snapshot. A restart replays them at a few
/// microseconds each, and the log's index has each in memory.
const LOG_ENTRIES_MIN: u64 = 200_000;
const LOG_ENTRIES_MAX: u64 = 1_000_000;
/// Within those bounds, an entry pays for this many bytes of a snapshot, whatever the tree's size.
const SNAPSHOT_BYTES_PER_ENTRY: u64 = 256;
/// An ordinary entry makes at most this many changes.
const ORDINARY_CHANGES_MAX: usize = 8;
/// This many further changes take about as long to replay as an entry.
const CHANGES_PER_ENTRY: usize = 2;
/// The log growth that triggers a snapshot before a restart. Less is quick to replay.
const RESTART_ENTRIES: u64 = 20_000;
const RESTART_BYTES: u64 = 8 << 20;
/// The log's overhead per entry, in bytes.
const ENTRY_BYTES: u64 = 48;
/// The delay before a failed snapshot is retried.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long an incoming snapshot waits for this replica to learn that its sender is the leader.
const LEADER_WAIT: Duration = Duration::from_secs(1);
const LEADER_POLL: Duration = Duration::from_millis(20);

/// Tracks log growth since the last snapshot, to decide when the next is due.
pub struct SnapshotTrigger {
    entries: u64,
    bytes: u64,
    last_bytes: u64,
    busy: bool,
    not_before: Instant,
}

impl SnapshotTrigger {
    pub fn new(shared: &Shared) -> SnapshotTrigger {
        let newest = shared.services.snapshots.list().ok().and_then(|list| list.into_iter().next());
        SnapshotTrigger {
            entries: 0,
            bytes: 0,
            last_bytes: newest.map_or(0, |file| file.bytes),
            busy: false,
            not_before: Instant::now(),
        }
    }

    /// Counts the changes of large entries, which [`SnapshotTrigger::is_due`] counts only once.
    pub fn add_changes(&mut self, applied: &[Applied]) {
        let further =
            applied.iter().map(|it| it.changes.len().saturating_sub(ORDINARY_CHANGES_MAX));
        self.entries += (further.sum::<usize>() / CHANGES_PER_ENTRY) as u64;
    }

    /// Counts applied entries. Returns `true` if the caller must start a snapshot now.
    pub fn is_due(&mut self, entries: u64, bytes: u64) -> bool {
        self.entries += entries;
        self.bytes += bytes + entries * ENTRY_BYTES;

        let entries_max =
            (self.last_bytes / SNAPSHOT_BYTES_PER_ENTRY).clamp(LOG_ENTRIES_MIN, LOG_ENTRIES_MAX);
        let over_threshold =
            self.bytes > LOG_BYTES.max(self.last_bytes) || self.entries > entries_max;
        over_threshold && self.force()
    }

    /// Like [`SnapshotTrigger::is_due`], when programs are about to wait for the log's replay.
    pub fn is_due_before_restart(&mut self) -> bool {
        (self.entries > RESTART_ENTRIES || self.bytes > RESTART_BYTES) && self.force()
    }

    pub fn is_busy(&self) -> bool {
        self.busy
    }

    /// Requests a snapshot regardless of log growth. Returns `true` if the caller must start it, or
    /// `false` if one is in progress or has just failed.
    pub fn force(&mut self) -> bool {
        let can_start = !self.busy && Instant::now() >= self.not_before;
        if can_start {
            (self.entries, self.bytes, self.busy) = (0, 0, true);
        }
        can_start
    }

    /// Records the size of a finished snapshot. `None` means that it failed and schedules a retry.
    pub fn written(&mut self, bytes: Option<u64>) {
        self.busy = false;
        match bytes {
            Some(bytes) => self.last_bytes = bytes,
            None => {
                self.entries = LOG_ENTRIES_MAX;
                self.not_before = Instant::now() + RETRY_DELAY;
            }
        }
    }

    /// Resets the counters after the leader's snapshot was installed.
    pub fn restored(&mut self) {
        (self.entries, self.bytes) = (0, 0);
    }
}

/// Runs the snapshot thread, which writes one cloned tree at a time until its queue is closed.
pub fn run_writer(shared: &Arc<Shared>) {
    let mut frozen = Vec::new();
    while shared.queues.snapshot_queue.take(&mut frozen, None) == Taken::Items {
        for (mark, tree) in frozen.drain(..) {
            shared.history.wait_for_sync(tree.zxid());
            let started = Instant::now();
            let written = shared.services.snapshots.write(&mark, |to| tree.write_snapshot(to));
            match &written {
                Ok(file) => info!(
                    "snapshot at {}: {} bytes in {:.1?}",
                    mark.index,
                    file.bytes,
                    started.elapsed()
                ),
                Err(error) => {
                    warn!("cannot write the snapshot at {}, will retry: {error}", mark.index)
                }
            }
            shared.published.metrics.snapshots_written.add(u64::from(written.is_ok()));
            shared.queues.send_job(Job::SnapshotWritten {
                mark,
                bytes: written.ok().map(|file| file.bytes),
            });
        }
    }
}

/// Sends the snapshot at `index` and `term` to a peer on a new thread, followed by its Raft
/// message.
pub fn send(shared: &Arc<Shared>, to: ReplicaId, index: u64, term: u64, message: Vec<u8>) {
    let sender = Arc::clone(shared);
    let started = shared.threads.spawn_blocking("send-snapshot", move || {
        let shared = &*sender;
        let pushed = push(shared, to, index, term);
        if let Err(error) = &pushed {
            warn!("cannot send snapshot {index} to replica {to}: {error}");
        } else {
            shared.published.metrics.snapshots_sent.add(1);
            shared.queue(to, PeerMessage::Snapshot { index, term, message });
            shared.services.peers.flush();
        }
        shared.queues.send_job(Job::Input(Input::SnapshotSent { to, ok: pushed.is_ok() }));
    });
    if let Err(error) = started {
        warn!("{error}");
        shared.queues.send_job(Job::Input(Input::SnapshotSent { to, ok: false }));
    }
}

fn push(shared: &Shared, to: ReplicaId, index: u64, term: u64) -> io::Result<()> {
    let found = shared.services.snapshots.find(index, term)?;
    let file = found
        .ok_or_else(|| io::Error::new(ErrorKind::NotFound, "the snapshot file no longer exists"))?;
    let mut data = File::open(&file.path)?;
    let name = format!("{index}-{term}");
    info!("sending snapshot {index} ({} bytes) to replica {to}", file.bytes);
    shared
        .services
        .peers
        .bulk()
        .push(to, observer::SNAPSHOTS, &name, file.bytes, &mut data)
        .map(drop)
}

/// Lets peers send and fetch snapshots, and lets an observer ask for a recent one.
pub fn offer(shared: &Arc<Shared>) {
    let bulk = shared.services.peers.bulk();
    let handler = SnapshotHandler { shared: Arc::clone(shared), busy: Mutex::default() };
    bulk.serve(observer::SNAPSHOTS, Arc::new(handler));

    let shared = Arc::clone(shared);
    let prepare = move |mut call: Call| {
        shared.queues.prepare_restart();
        call.send(&())
    };
    bulk.offer(observer::PREPARE_RESTART.name, Arc::new(prepare));
}

/// Receives the leader's snapshots, one at a time, and serves the newest snapshot to observers.
struct SnapshotHandler {
    shared: Arc<Shared>,
    busy: Mutex<()>,
}

impl SnapshotHandler {
    /// Fails unless `from` is the leader, so that other peers cannot fill the disk. Waits briefly,
    /// because it may have just been elected.
    fn check_leader(&self, from: ReplicaId) -> io::Result<()> {
        let deadline = Instant::now() + LEADER_WAIT;
        while self.shared.published.status.lock().leader != Some(from) {
            if Instant::now() >= deadline {
                let text = "only the leader sends snapshots";
                return Err(io::Error::new(ErrorKind::PermissionDenied, text));
            }
            std::thread::sleep(LEADER_POLL);
        }
        Ok(())
    }

    fn check_cluster(&self, tree: &Tree) -> io::Result<()> {
        let own = self.shared.tree.read().cluster();
        if own.is_some() && tree.cluster() != own {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "the snapshot belongs to another cluster",
            ));
        }
        Ok(())
    }
}

impl BulkHandler for SnapshotHandler {
    fn receive(
        &self,
        from: ReplicaId,
        name: &str,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<Vec<u8>> {
        let parse = || -> Option<(u64, u64)> {
            let (index, term) = name.split_once('-')?;
            Some((index.parse().ok()?, term.parse().ok()?))
        };
        let (index, term) = parse().ok_or(ErrorKind::InvalidInput)?;
        let Some(_guard) = self.busy.try_lock() else {
            return Err(io::Error::new(
                ErrorKind::ResourceBusy,
                "another snapshot is being received",
            ));
        };
        self.check_leader(from)?;

        let mut data = Download { data, peers: &self.shared.services.peers };
        let file = self.shared.services.snapshots.receive(index, term, length, &mut data)?;
        let loaded = SnapshotReader::open(file.path())
            .and_then(|reader| reader.load(self.shared.config.program.level));
        let (mark, tree) = loaded.inspect_err(|error| {
            if error.kind() == ErrorKind::Unsupported {
                self.shared.fail_as_rejected(format!("the leader's snapshot was {error}"));
            }
        })?;
        self.check_cluster(&tree)?;
        info!("received snapshot {index} ({length} bytes) from replica {from}");
        *self.shared.queues.received_snapshot.lock() =
            Some(LoadedSnapshot { from, mark, tree, file });
        Ok(Vec::new())
    }

    /// Serves the newest snapshot to an observer. Replicas do not fetch; the leader pushes to them.
    fn fetch(
        &self,
        _: ReplicaId,
        name: &str,
        offset: u64,
        length: u64,
    ) -> io::Result<(u64, Box<dyn Read + Send>)> {
        let newest = self.shared.services.snapshots.list()?.into_iter().next();
        let newest = newest.filter(|_| name == observer::NEWEST_SNAPSHOT);
        let newest =
            newest.ok_or_else(|| io::Error::new(ErrorKind::NotFound, "no such snapshot"))?;
        let mut data = File::open(&newest.path)?;
        data.seek(SeekFrom::Start(offset))?;
        let length = newest.bytes.saturating_sub(offset).min(length);
        Ok((length, Box::new(data.take(length))))
    }
}

/// A snapshot that is arriving. The mounts' reads wait for it while it makes progress.
struct Download<'a> {
    data: &'a mut dyn Read,
    peers: &'a Peers,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.data.read(buffer).inspect(|_| self.peers.note_download())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Change, SessionId};

    fn trigger(last_bytes: u64) -> SnapshotTrigger {
        SnapshotTrigger {
            entries: 0,
            bytes: 0,
            last_bytes,
            busy: false,
            not_before: Instant::now(),
        }
    }

    #[test]
    fn a_large_snapshot_is_not_written_again_before_the_log_is_as_large() {
        let mut trigger = trigger(3 * LOG_BYTES);
        assert!(!trigger.is_due(1, 2 * LOG_BYTES));
        assert!(trigger.is_due(1, LOG_BYTES));
    }

    #[test]
    fn a_larger_tree_waits_for_more_entries_up_to_a_limit() {
        for (last_bytes, entries) in [(0, 200_000), (128_000_000, 500_000), (4 << 30, 1_000_000)] {
            let mut trigger = trigger(last_bytes);
            assert!(!trigger.is_due(entries, 0));
            assert!(trigger.is_due(1, 0));
        }
    }

    #[test]
    fn only_an_entry_with_many_changes_counts_as_several() {
        for (entries, changes, is_due) in
            [(100_000, 8, false), (100, 1000, false), (100, 5000, true)]
        {
            let entry = |zxid| Applied {
                zxid,
                stamp: Default::default(),
                origin: SessionId::NONE,
                changes: vec![Change::Members; changes],
            };

            let mut trigger = trigger(0);
            trigger.add_changes(&Vec::from_iter((0..entries).map(entry)));
            assert_eq!(trigger.is_due(entries, 0), is_due, "{entries} of {changes} changes");
        }
    }

    #[test]
    fn a_restart_takes_a_snapshot_only_of_a_long_log() {
        for (entries, bytes) in [(RESTART_ENTRIES, 0), (0, RESTART_BYTES)] {
            let mut trigger = trigger(0);
            assert!(!trigger.is_due(entries, bytes) && !trigger.is_due_before_restart());
            assert!(!trigger.is_due(1, 0) && trigger.is_due_before_restart());
        }
    }

    #[test]
    fn a_failed_snapshot_is_tried_again_after_a_pause() {
        let mut trigger = trigger(4 * LOG_BYTES);
        assert!(trigger.is_due(1, 4 * LOG_BYTES));
        trigger.written(None);
        assert!(!trigger.is_due(1, 0));
        trigger.not_before = Instant::now();
        assert!(trigger.is_due(1, 0));
    }
}
