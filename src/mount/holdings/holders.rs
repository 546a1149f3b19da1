//! Finds the processes that have the descriptor of a lock.
//!
//! `/proc` shows who has a file open, but not the locks of a FUSE mount, and waiters and readers
//! have the file open too. A descriptor is inherited, so it belongs to the handle of the nearest
//! ancestor that has opened the file. If that process has exited, the other handles must be ruled
//! out. In doubt, a process is no holder.

use super::{FileLock, OpenFile, Record};
use crate::procfs::open_files::{FileSet, OpenDescriptor};
use crate::procfs::{self, processes};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The descriptors and handles of some locked files, at one time.
pub(crate) struct Census {
    by_inode: BTreeMap<u64, Users>,
    files: BTreeMap<u64, OpenFile>,
    /// The handles with a whole-file lock.
    locked: BTreeSet<u64>,
    daemon: u32,
}

#[derive(Default)]
struct Users {
    descriptors: Vec<OpenDescriptor>,
    files: Vec<OpenFile>,
}

impl Census {
    /// Scans all processes. May block.
    pub fn take(
        files: &Arc<FileSet>,
        daemon: u32,
        records: impl FnOnce() -> Vec<Record>,
    ) -> Census {
        Census::among(procfs::all_processes().map(|it| it.id).collect(), files, daemon, records)
    }

    /// Scans only `processes`, which must include the openers and lockers of the files.
    pub fn among(
        processes: BTreeSet<u32>,
        files: &Arc<FileSet>,
        daemon: u32,
        records: impl FnOnce() -> Vec<Record>,
    ) -> Census {
        // A descriptor that was open both before and after the records were read is among them.
        let before = files.open_in(processes);
        let records = records();
        let after = files.open_in(before.iter().map(|it| it.process).collect());

        let mut by_inode: BTreeMap<u64, Users> = BTreeMap::new();
        for descriptor in before.intersection(&after) {
            by_inode.entry(descriptor.ino).or_default().descriptors.push(*descriptor);
        }
        let files = || records.iter().filter_map(|record| record.file());
        files().for_each(|file| by_inode.entry(file.ino.0).or_default().files.push(file));

        let locks = records.iter().filter_map(|record| record.lock());
        let locked = locks.filter(|lock| lock.is_whole).map(|lock| lock.fh).collect();
        Census { by_inode, files: files().map(|file| (file.fh, file)).collect(), locked, daemon }
    }

    pub fn holders(&self, lock: &FileLock) -> BTreeSet<u32> {
        let Some((own, users)) = self.files.get(&lock.fh).zip(self.by_inode.get(&lock.ino.0))
        else {
            return BTreeSet::new();
        };
        let mode = own.flags & libc::O_ACCMODE;
        let descriptors = || users.descriptors.iter().filter(|it| it.access_mode == mode);
        let is_alike = |it: &&OpenFile| it.fh != own.fh && it.flags & libc::O_ACCMODE == mode;
        let others = || users.files.iter().filter(is_alike);

        // An `fcntl` lock is its taker's alone, even through a descriptor of its parent.
        let is_takers =
            lock.locker != own.opener && descriptors().any(|it| it.process == lock.locker);
        let source = if is_takers { lock.locker } else { own.opener };
        let is_source =
            |pid: &u32| [source, self.daemon].contains(pid) || others().any(|it| it.opener == *pid);

        let is_ruled_out = |descriptor: &OpenDescriptor, other: &OpenFile| {
            let mut known = descriptors().filter(|it| it.process == other.opener).peekable();
            match known.peek() {
                Some(_) => known.all(|it| it.is_distinct_from(*descriptor)),
                None => self.locked.contains(&other.fh) && !other.is_job,
            }
        };
        let holds =
            |descriptor: &&OpenDescriptor| match processes::with_ancestors(descriptor.process)
                .find(is_source)
            {
                Some(nearest) => nearest == source,
                None => !is_takers && others().all(|other| is_ruled_out(descriptor, other)),
            };
        descriptors().filter(holds).map(|descriptor| descriptor.process).collect()
    }
}
