//! The main loop of a guard process.

use super::Assignment;
use super::stopped::{StoppedProcesses, Verdict};
use crate::cluster::clock;
use crate::cluster::health::SignaledProcess;
use crate::mount::holdings::holders::Census;
use crate::mount::holdings::{Header, HoldingsFile, Record, RecordId};
use crate::procfs::open_files::FileSet;
use crate::procfs::{fd_scan, processes};
use crate::tree::SessionId;
use crate::util::escape;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Holders stop this many nanoseconds early, so that none of their writes fails for the lease.
const MARGIN: u64 = 200_000_000;
/// The most scans for holders that were started during the previous scan.
const SCANS_MAX: usize = 8;
/// A scan skips a process that is slow to inspect, so one without a result is repeated.
const RESCAN_AFTER: u64 = 500_000_000;

struct GuardProcess<'a> {
    assignment: &'a Assignment,
    holdings: HoldingsFile,
    /// The session at the last check. The holders of earlier ones are dealt with.
    session: SessionId,
    /// The locks whose holders are stopped. What a warned user starts afterward is left alone.
    handled: BTreeSet<RecordId>,
    /// When to scan again for each lock of which no holder was found.
    missed: BTreeMap<RecordId, u64>,
    stopped: StoppedProcesses,
}

/// A lock whose holders may run only under its session's lease.
struct Guarded {
    record: Record,
    session: SessionId,
}

/// Guards a mount until it ends or has another daemon. Standard input is its holdings.
pub(crate) fn run(assignment: &Assignment) -> io::Result<()> {
    processes::detach_self(super::NAME)?;
    // Each stopped process takes a descriptor.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });

    let holdings = HoldingsFile::new(io::stdin().as_fd().try_clone_to_owned()?.into());
    let session = session_of(&holdings.header());
    let stopped = StoppedProcesses::new(&assignment.point);
    let mut guard = GuardProcess {
        assignment,
        holdings,
        session,
        handled: [].into(),
        missed: [].into(),
        stopped,
    };

    loop {
        let mut header = guard.holdings.header();
        // A daemon enters its keeper before it retires the old one, so the header is read again.
        let is_orphaned =
            !header.keeper.into_iter().chain([header.daemon]).any(processes::is_alive)
                && guard.holdings.header() == header;
        header.is_ending |= is_orphaned;

        let signals = guard.enforce(&header);
        if !signals.is_empty() {
            guard.holdings.add_signals(&signals);
            if is_orphaned {
                return leave_for_the_log(assignment, &signals);
            }
        }

        if header.is_ending || header.daemon != assignment.daemon && guard.stopped.is_empty() {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl GuardProcess<'_> {
    /// Stops, continues and kills processes as `header` demands, and returns what it has done.
    fn enforce(&mut self, header: &Header) -> Vec<SignaledProcess> {
        let current = session_of(header);
        let is_leased = clock::now() + MARGIN < header.deadline;
        let verdict = |session: SessionId| match () {
            () if header.is_ending || session < current => Verdict::Kill,
            // The header is written before a lock of a later session, but was read earlier.
            () if is_leased || session > current => Verdict::Run,
            () => Verdict::Stop,
        };

        if verdict(self.session) != Verdict::Run {
            let mut locks = guarded(&self.holdings.records());
            locks.retain(|it| it.session >= self.session && verdict(it.session) != Verdict::Run);
            locks.retain(|it| !self.handled.contains(&it.record.id()));

            self.missed
                .retain(|_, due| clock::now() < *due && verdict(self.session) == Verdict::Stop);
            locks.retain(|it| !self.missed.contains_key(&it.record.id()));

            for _ in 0..SCANS_MAX {
                if locks.is_empty() || !self.stop_holders(&locks, header) {
                    break;
                }
            }
        }

        if is_leased || self.session != current {
            self.handled.clear();
            self.missed.clear();
        }
        self.session = current;
        self.stopped.settle(verdict)
    }

    /// Returns whether it has found a process that is new.
    fn stop_holders(&mut self, locks: &[Guarded], header: &Header) -> bool {
        let inodes = locks.iter().filter_map(|it| Some(it.record.lock()?.ino.0)).collect();
        let files = Arc::new(FileSet { device: self.assignment.device.clone(), inodes });
        let census = Census::take(&files, header.daemon, || self.holdings.records());

        let mut has_found = false;
        for Guarded { record, session } in locks {
            let holders = match record {
                Record::Lock(lock) => Vec::from_iter(census.holders(lock)),
                Record::Ticket(held) => fd_scan::all(Box::new(held.process.into_iter()), |seen| {
                    seen.is_running_may_wait().then_some(seen.pid)
                }),
                Record::File(_) | Record::Owner(_) | Record::Wait(_) => Vec::new(),
            };
            if holders.is_empty() {
                self.missed.insert(record.id(), clock::now() + RESCAN_AFTER);
            } else {
                self.handled.insert(record.id());
                has_found |= self.stopped.stop(holders, *session, &self.holdings);
            }
        }
        has_found
    }
}

fn session_of(header: &Header) -> SessionId {
    header.session.map_or(SessionId::NONE, |kept| kept.session)
}

fn guarded(records: &[Record]) -> Vec<Guarded> {
    let files = records.iter().filter_map(|record| record.file());
    let jobs = BTreeSet::from_iter(files.filter(|file| file.is_job).map(|file| file.fh));

    let session = |record: Record| match record {
        Record::Lock(lock) if lock.is_whole && !jobs.contains(&lock.fh) => Some(lock.session),
        Record::Ticket(held) if held.is_guarded => Some(held.session),
        _ => None,
    };
    records.iter().filter_map(|&it| Some(Guarded { record: it, session: session(it)? })).collect()
}

fn leave_for_the_log(assignment: &Assignment, signals: &[SignaledProcess]) -> io::Result<()> {
    let text = String::from_iter(signals.iter().map(|signal| escape::line(signal) + "\n"));

    let mut file =
        File::options().mode(0o600).create(true).append(true).open(&assignment.unlogged)?;
    file.write_all(text.as_bytes())
}
