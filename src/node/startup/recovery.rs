//! Recovers a replica's state at startup from the newest readable snapshot and the log after it.

use crate::disk::{Disk, LogState, LogWrite, REPLACEMENT_ADVICE, SnapshotReader, Snapshots};
use crate::error::Error;
use crate::replica::{LogReader, Recovered, SnapshotMark};
use crate::tree::{Level, Tree};
use log::{info, warn};
use raft::eraftpb::Entry;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

/// The limit on the log tail that is loaded into memory, in bytes.
const TAIL_BYTES: usize = 8 << 20;
/// The limit on the log tail that is loaded into memory, in entries.
const TAIL_ENTRIES: u64 = 16_384;
const READ_BYTES: u64 = 4 << 20;

/// Reads entries from disk that the replica no longer caches.
pub struct DiskLogReader(pub Arc<dyn Disk>);

impl LogReader for DiskLogReader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        self.0.entries(low, high, max_bytes)
    }
}

/// Returns the Raft state and the snapshot's tree. The caller reapplies later committed entries.
///
/// Fails with [`Error::Refused`] if the snapshot needs a feature level above `max_level`.
pub fn recover(
    data: &Path,
    disk: &dyn Disk,
    snapshots: &Snapshots,
    max_level: Level,
) -> Result<(Recovered, Tree), Error> {
    let (snapshot, tree) = load_newest_snapshot(data, snapshots, max_level)?;
    let log = disk.state();
    if snapshot.index < log.base {
        return Err(Error::Damaged {
            path: data.join("snapshots"),
            problem: format!(
                "the log begins after {}, but the newest snapshot that can be read is at {}. \
                 {REPLACEMENT_ADVICE}",
                log.base, snapshot.index
            ),
        });
    }
    let failed = |source| Error::File { attempt: "read the log in", path: data.into(), source };
    let (log, tail) = reconcile_log(disk, log, &snapshot).map_err(failed)?;
    let (first, last) = log.span.unwrap_or((snapshot.index + 1, snapshot.index));
    info!("recovered: snapshot at {}, log {first}..={last}", snapshot.index);
    Ok((Recovered { hard_state: log.hard_state, snapshot, first, last, tail }, tree))
}

/// Loads the newest readable snapshot, or returns an empty tree if there is none. Skips damaged
/// snapshots, but fails on one written by a newer keepfs.
fn load_newest_snapshot(
    data: &Path,
    snapshots: &Snapshots,
    max_level: Level,
) -> Result<(SnapshotMark, Tree), Error> {
    let path = data.join("snapshots");
    for file in snapshots.list().map_err(Error::file("list", path))? {
        match SnapshotReader::open(&file.path).and_then(|reader| reader.load(max_level)) {
            Ok(loaded) => return Ok(loaded),
            Err(error) if error.kind() == ErrorKind::Unsupported => {
                return Err(Error::Refused(format!("{} was {error}", file.path.display())));
            }
            Err(error) => warn!("skipping snapshot {}: {error}", file.path.display()),
        }
    }
    Ok((SnapshotMark::default(), Tree::new()))
}

/// Resets the log if it conflicts with the snapshot, and returns its state and tail.
///
/// They conflict after a crash between storing a leader's snapshot and resetting the log, or if a
/// local snapshot reached the disk before its entries. The snapshot wins because it holds only
/// committed state.
fn reconcile_log(
    disk: &dyn Disk,
    log: LogState,
    snapshot: &SnapshotMark,
) -> io::Result<(LogState, Vec<Entry>)> {
    let Some((first, last)) = log.span else { return Ok((log, Vec::new())) };
    let same_term = |index: u64| -> io::Result<bool> {
        let entries = disk.entries(index, index + 1, u64::MAX)?;
        Ok(entries.first().is_some_and(|entry| entry.term == snapshot.term))
    };
    let agrees = snapshot.index < first || (snapshot.index <= last && same_term(snapshot.index)?);
    if agrees {
        return Ok((log, read_tail(disk, first, last)?));
    }
    warn!(
        "the log ({first}..={last}) conflicts with the snapshot at {}; resetting it",
        snapshot.index
    );
    let mut hard_state = log.hard_state;
    hard_state.commit = hard_state.commit.max(snapshot.index);
    if hard_state.term < snapshot.term {
        hard_state.term = snapshot.term;
        hard_state.vote = 0;
    }
    disk.write(&[LogWrite {
        restart_after: Some(snapshot.index),
        hard_state: Some(hard_state),
        ..LogWrite::default()
    }])?;
    Ok((disk.state(), Vec::new()))
}

/// Reads the end of the log, up to [`TAIL_ENTRIES`] and [`TAIL_BYTES`].
fn read_tail(disk: &dyn Disk, first: u64, last: u64) -> io::Result<Vec<Entry>> {
    let mut tail = VecDeque::new();
    let mut bytes = 0;
    let mut next = first.max((last + 1).saturating_sub(TAIL_ENTRIES));
    while next <= last {
        let read = disk.entries(next, last + 1, READ_BYTES)?;
        next += read.len() as u64;
        for entry in read {
            bytes += entry.data.len();
            tail.push_back(entry);
        }
        while bytes > TAIL_BYTES && tail.len() > 1 {
            bytes -= tail.pop_front().map_or(0, |entry| entry.data.len());
        }
    }
    Ok(tail.into())
}
