//! Finds the holders of a mount's locks, the likeliest first.
//!
//! A scan of all descriptors of a large host takes longer than a lock stays safe. But a holder has
//! nearly always opened the file, or descends from the process that did. Once that process has
//! exited, a thread looks for its heirs ahead of time.

use super::paused::running;
use crate::mount::holdings::holders::Census;
use crate::mount::holdings::{HoldingsFile, LockKind, Place, Record, WaitingCall};
use crate::procfs::open_files::FileSet;
use crate::procfs::shells::{is_shell, may_be_interactive};
use crate::procfs::{self, fd_scan, processes};
use crate::tree::{Ino, SessionId};
use crate::util::threads;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const HEIRS_INTERVAL: Duration = Duration::from_secs(1);
/// After a search for heirs, the thread rests for this many times as long.
const REST_FACTOR: u32 = 10;

/// A lock whose holders may run only under its session's lease.
pub(super) struct Guarded {
    pub record: Record,
    pub session: SessionId,
    /// The locked file, or the lock directory.
    pub queue: Option<Ino>,
}

/// The processes whose descriptors are read.
#[derive(Clone, Copy)]
pub(super) enum Reach {
    /// Those that have opened or locked a file, and their known heirs. An interactive shell is not
    /// paused, so its jobs take its place.
    Openers,
    /// Also their descendants.
    Families,
    Host,
}

pub(super) struct Search {
    device: String,
    holdings: Arc<HoldingsFile>,
    /// The holders of each handle whose opener has exited.
    heirs: Mutex<BTreeMap<u64, Vec<u32>>>,
}

impl Search {
    pub fn new(device: &str, holdings: Arc<HoldingsFile>) -> Arc<Search> {
        Arc::new(Search { device: device.to_owned(), holdings, heirs: Mutex::default() })
    }

    /// Keeps the heirs current until this process exits.
    pub fn watch_heirs(self: &Arc<Self>) -> io::Result<()> {
        let search = Arc::clone(self);
        Ok(threads::detach("heirs", move || {
            loop {
                let began = Instant::now();
                search.update_heirs();
                std::thread::sleep(HEIRS_INTERVAL.max(began.elapsed() * REST_FACTOR));
            }
        })?)
    }

    fn update_heirs(&self) {
        let files = self.holdings.records().into_iter().filter_map(Record::file);
        let inherited = files.filter(|file| file.opener != 0 && !processes::is_alive(file.opener));
        let inherited = BTreeSet::from_iter(inherited.map(|file| file.fh));

        let mut heirs = self.heirs.lock().clone();
        let is_current = |it: &[u32]| it.is_empty() || it.iter().copied().any(processes::is_alive);
        heirs.retain(|fh, known| inherited.contains(fh) && is_current(known));

        let handle = |lock: &Guarded| Some(lock.record.lock()?.fh);
        let is_unknown = |fh| inherited.contains(&fh) && !heirs.contains_key(&fh);
        let mut locks = self.locks();
        locks.retain(|lock| handle(lock).is_some_and(is_unknown));

        heirs.extend(locks.iter().filter_map(handle).zip(self.holders(&locks, Reach::Host)));
        *self.heirs.lock() = heirs;
    }

    /// Returns the whole-file locks and tickets, except those that `keepfs lock` watches itself.
    pub fn locks(&self) -> Vec<Guarded> {
        let records = self.holdings.records();
        let files = records.iter().filter_map(|record| record.file());
        let jobs = BTreeSet::from_iter(files.filter(|file| file.is_job).map(|file| file.fh));

        let is_job = |record: &Record| record.lock().is_some_and(|lock| jobs.contains(&lock.fh));
        records.into_iter().filter(|record| !is_job(record)).filter_map(Guarded::of).collect()
    }

    /// Returns the shells that wait for a lock. If the call failed, they would go on without it.
    pub fn waiting_shells(&self) -> Vec<u32> {
        // Without a daemon, the records may name processes that are long gone.
        let header = self.holdings.header();
        if !header.keeps_waits || !processes::is_alive(header.daemon) {
            return Vec::new();
        }

        let records = self.holdings.records();
        let files = records.iter().filter_map(|record| record.file());
        let openers = BTreeMap::from_iter(files.map(|file| (file.fh, file.opener)));
        let script = move |record| match record {
            Record::Wait(WaitingCall { thread, place, .. }) => match place {
                Place::Range { fh, .. } | Place::Flock { fh, .. } => {
                    processes::with_ancestors(thread).find(|it| openers.get(&fh) == Some(it))
                }
                Place::Open | Place::Granted { .. } => Some(thread),
            },
            _ => None,
        };
        fd_scan::all(Box::new(records.into_iter().filter_map(script)), |pid| {
            is_shell(pid).then_some(pid)
        })
    }

    /// Returns the holders of each of `locks`. May block.
    pub fn holders(&self, locks: &[Guarded], reach: Reach) -> Vec<Vec<u32>> {
        if locks.is_empty() {
            return Vec::new();
        }

        let inodes =
            BTreeSet::from_iter(locks.iter().filter_map(|it| Some(it.record.lock()?.ino.0)));
        let candidates = if inodes.is_empty() { BTreeSet::new() } else { self.candidates(reach) };

        let files = Arc::new(FileSet { device: self.device.clone(), inodes });
        let daemon = self.holdings.header().daemon;
        let census = Census::among(candidates, &files, daemon, || self.holdings.records());

        let holders = |lock: &Guarded| match &lock.record {
            Record::Lock(lock) => Vec::from_iter(census.holders(lock)),
            Record::Ticket(held) => running(held.guarded_process()),
            Record::File(_) | Record::Owner(_) | Record::Wait(_) => Vec::new(),
        };
        locks.iter().map(holders).collect()
    }

    fn candidates(&self, reach: Reach) -> BTreeSet<u32> {
        if matches!(reach, Reach::Host) {
            return procfs::all_processes().map(|process| process.id).collect();
        }

        let records = self.holdings.records();
        let mut unvisited = Vec::from_iter(self.heirs.lock().values().flatten().copied());
        unvisited.extend(records.iter().filter_map(|record| Some(record.file()?.opener)));
        unvisited.extend(records.iter().filter_map(|record| Some(record.lock()?.locker)));

        let descends = |pid| matches!(reach, Reach::Families) || may_be_interactive(pid);
        let mut found = BTreeSet::new();
        while let Some(pid) = unvisited.pop() {
            if pid != 0 && found.insert(pid) && descends(pid) {
                unvisited.extend(procfs::children(pid));
            }
        }
        found
    }
}

impl Guarded {
    pub fn of(record: Record) -> Option<Guarded> {
        let queue = match record {
            Record::Lock(lock) if lock.is_whole => match lock.kind {
                LockKind::Range(_) => Some(lock.ino),
                LockKind::Ticket { directory, .. } => Some(directory),
            },
            Record::Ticket(held) if held.guarded_process().is_some() => held.directory,
            _ => return None,
        };
        Some(Guarded { record, session: record.session()?, queue })
    }
}
