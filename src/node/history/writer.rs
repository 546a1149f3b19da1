//! The `history` thread: appends blocks, enforces the limits and carries out erasures.

use super::{Batch, History, Job};
use crate::cluster::history::Reach;
use crate::disk::history::{self as files, Segments};
use crate::tree::history::{Block, Erasure, Past, Position};
use crate::tree::{Stamp, Zxid};
use crate::util::{disk_reserve, statvfs};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// A segment covers at most `1 / SEGMENTS_MIN` of either limit, because it expires as a whole.
const SEGMENTS_MIN: u64 = 16;
/// The size at which a segment is sealed. A reader holds one in memory.
const SEGMENT_BYTES: u64 = 4 << 20;
/// The history takes at most `1 / DISK_SHARE` of its filesystem.
const DISK_SHARE: u64 = 10;
/// How often an idle writer stores the open block and looks for expired segments.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The capacity that the buffer for blocks keeps, in bytes.
const KEPT_BYTES: usize = 2 << 20;

pub(super) struct Writer {
    history: Arc<History>,
    segments: Segments,
    /// Where the last block ended, stored or not.
    end: Position,
    /// Why the history starts later than its limits allow.
    gap: Option<String>,
    /// Whether the directory has segments that could not be removed. Nothing may follow them,
    /// because they may lack an erasure.
    has_leftovers: bool,
    /// Reused for each block, because a new buffer of that size costs a fault for each page.
    buffer: Vec<u8>,
}

impl Writer {
    pub fn new(history: Arc<History>, end: Position) -> Writer {
        let segments = Segments::new(history.directory.clone());
        Writer { history, segments, end, gap: None, has_leftovers: false, buffer: Vec::new() }
    }

    pub fn run(mut self) {
        let mut outcome = self.resume();
        loop {
            if let Err(error) = outcome.and_then(|()| self.expire()) {
                self.restart(format!("cannot write the history: {error}"));
            }
            self.publish();
            outcome = match self.next_job() {
                None => Ok(()),
                Some(Job::Append(batch)) => self.append(batch),
                Some(Job::Sync) => {
                    let sealed = self.segments.seal();
                    self.history.state.lock().synced = self.end.zxid;
                    sealed
                }
                Some(Job::Restart(position, reason)) => {
                    self.end = position;
                    self.restart(reason.into());
                    Ok(())
                }
                Some(Job::DropDamaged(zxid)) => self.drop_damaged(zxid),
                Some(Job::Stop) => break,
            };
        }
        self.history.state.lock().is_stopped = true;
        self.history.job_done.notify_all();
    }

    fn resume(&mut self) -> io::Result<()> {
        if !self.history.is_on() {
            return self.segments.clear();
        }
        if !self.segments.resume_at(self.end)? {
            self.restart("the stored history does not end at the Raft snapshot".into());
        }
        Ok(())
    }

    /// Returns the next job, or `None` after an idle interval.
    fn next_job(&self) -> Option<Job> {
        let mut state = self.history.state.lock();
        if state.jobs.is_empty()
            && self.history.job_added.wait_for(&mut state, IDLE_INTERVAL).timed_out()
        {
            self.history.cut(&mut state);
        }
        let job = state.jobs.pop_front()?;
        state.queued_bytes -= job.weight();
        Some(job)
    }

    fn publish(&self) {
        let start = match self.segments.all.front() {
            Some(oldest) => Reach::new(oldest.zxid, oldest.stamp),
            None => Reach::new(self.end.zxid, self.end.stamp),
        };
        let reach = Reach { bytes: self.segments.bytes(), gap: self.gap.clone(), ..start };
        let mut state = self.history.state.lock();
        (state.reach, state.written) = (reach, Some(self.end.zxid));
        self.history.job_done.notify_all();
    }

    fn restart(&mut self, reason: String) {
        self.has_leftovers = self.segments.clear().is_err();
        self.history.state.lock().synced = self.end.zxid;
        self.note_gap(reason);
    }

    fn note_gap(&mut self, reason: String) {
        if self.gap.as_ref() != Some(&reason) {
            log::info!("older history is dropped: {reason}");
        }
        self.gap = Some(reason);
    }

    fn append(&mut self, Batch { from, to, records, erasures }: Batch) -> io::Result<()> {
        self.end = to;
        if self.has_leftovers {
            self.segments.clear()?;
            self.has_leftovers = false;
        }

        let mut bytes = std::mem::take(&mut self.buffer);
        records.encode_block(from, to, &mut bytes);

        // The block is stored last. A crash then cannot leave an erasure permanently incomplete.
        if !erasures.is_empty() {
            let mut block = Block::from_bytes(&bytes).ok_or(ErrorKind::InvalidData)?;
            for erasure in erasures {
                self.erase(erasure, &mut block)?;
            }
            bytes = block.to_bytes();
        }
        self.store(from, &bytes)?;

        bytes.clear();
        bytes.shrink_to(KEPT_BYTES);
        self.buffer = bytes;
        Ok(())
    }

    /// Stores the encoded block that leads from `from` to the end.
    fn store(&mut self, from: Position, bytes: &[u8]) -> io::Result<()> {
        let limit = self.make_room(bytes.len() as u64)?;
        let is_complete = self.segments.all.back().is_some_and(|newest| {
            newest.bytes >= SEGMENT_BYTES.min(limit / SEGMENTS_MIN)
                || self.end.stamp.abs_diff(newest.stamp) >= self.age() / SEGMENTS_MIN
        });
        if is_complete {
            self.segments.seal()?;
        }
        self.segments.append(from, bytes)
    }

    /// Removes old segments until `bytes` more fit the size limit and the disk. Returns the limit.
    fn make_room(&mut self, bytes: u64) -> io::Result<u64> {
        let data = self.history.directory.parent().ok_or(ErrorKind::NotFound)?.to_owned();
        let disk = statvfs::statvfs(&data)?;
        let limit = self.history.limits.bytes.min(disk.f_blocks * disk.f_frsize / DISK_SHARE);
        loop {
            let reason = if self.segments.bytes() + bytes > limit {
                "it has reached its size limit"
            } else if disk_reserve::check(&data, bytes).is_err() {
                "the disk is nearly full"
            } else {
                return Ok(limit);
            };
            if self.segments.all.is_empty() {
                return Err(io::Error::other(reason));
            }
            self.segments.remove_oldest()?;
            self.note_gap(reason.into());
        }
    }

    fn age(&self) -> Stamp {
        self.history.limits.age.as_nanos() as Stamp
    }

    /// Removes the segments that ended longer ago than the age limit.
    fn expire(&mut self) -> io::Result<()> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as Stamp;
        while !self.segments.all.is_empty() {
            let ended = self.segments.all.get(1).map_or(self.end.stamp, |next| next.stamp);
            if now.saturating_sub(ended) <= self.age() {
                break;
            }
            self.segments.remove_oldest()?;
            self.gap = None;
        }
        Ok(())
    }

    fn drop_damaged(&mut self, zxid: Zxid) -> io::Result<()> {
        while self.segments.all.front().is_some_and(|oldest| oldest.zxid <= zxid) {
            self.segments.remove_oldest()?;
            self.note_gap("a segment was damaged".into());
        }
        Ok(())
    }

    /// Finds the files that were ever at or below the path, and erases them from the stored blocks
    /// and from `newest`, which has the erasure's own record.
    fn erase(&mut self, Erasure { path, tree }: Erasure, newest: &mut Block) -> io::Result<()> {
        let (zxid, mut past, mut found) = (tree.zxid(), Past::new(tree), BTreeSet::new());
        past.collect_files(&path, &mut found);
        let mut search = |block: &Block| {
            for record in block.records.iter().rev().filter(|record| record.zxid < zxid) {
                past.revert(record);
                past.collect_returned_files(record, &path, &mut found);
            }
        };
        search(newest);
        let damaged = files::read_back(&self.history.directory, newest.from.zxid, &mut |bytes| {
            Block::from_bytes(bytes).inspect(&mut search).is_some()
        })?;
        damaged.map_or(Ok(()), |damaged| self.drop_damaged(damaged))?;
        newest.erase(&found, zxid);
        self.segments.rewrite(|block| block.erase(&found, zxid))
    }
}
