//! The main loop of a guard process.

use super::Assignment;
use super::alarm::Alarm;
use super::paused::{PausedHolders, Verdict};
use super::search::{Guarded, Reach, Search};
use crate::cluster::clock;
use crate::mount::LockStatus;
use crate::mount::holdings::{GuardAction, Header, HoldingsFile, RecordId};
use crate::procfs::{self, freezer, mountinfo, processes};
use crate::tree::SessionId;
use crate::util::escape;
use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Holders pause this many nanoseconds early, so that none of their writes fails for the lease.
const MARGIN: u64 = 200_000_000;
/// The most scans for holders that were started during the previous scan.
const SCANS_MAX: usize = 8;
/// A scan skips a process that is slow to inspect, so one without a result is repeated.
const RESCAN_AFTER: u64 = 500_000_000;
const HIGHEST_PRIORITY: i32 = -20;
/// The same for a cgroup. A thread's priority counts only within its cgroup or session.
const HIGHEST_WEIGHT: &str = "10000";
/// The cgroup of the guards, beside their daemons' services.
const CGROUP: &str = "keepfs-guards";

struct GuardProcess {
    search: Arc<Search>,
    /// The session at the last check. The holders of earlier ones are dealt with.
    session: SessionId,
    /// The locks whose holders are paused. What a warned user starts afterward is left alone.
    handled: BTreeSet<RecordId>,
    /// When to scan again for each lock of which no holder was found.
    missed: BTreeMap<RecordId, u64>,
    paused: PausedHolders,
}

/// Guards a mount until it ends or has another daemon. Standard input is its holdings, and
/// standard output the socket of its [`Alarm`].
pub(crate) fn run(assignment: &Assignment) -> io::Result<()> {
    processes::detach_self(super::NAME)?;
    leave_service();

    let holdings = Arc::new(HoldingsFile::new(io::stdin().as_fd().try_clone_to_owned()?.into()));
    let mut guard = GuardProcess::start(assignment, &holdings)?;
    let alarm = Alarm::new(io::stdout())?;

    loop {
        let mut header = holdings.header();
        // A daemon enters its keeper before it retires the old one, so the header is read again.
        let is_orphaned =
            !header.keeper.into_iter().chain([header.daemon]).any(processes::is_alive)
                && holdings.header() == header;
        header.is_ending |= is_orphaned;
        if header.is_ending {
            guard.give_notice(&header);
            // These get no SIGTERM, which would end only their `flock` if they trap it.
            guard.paused.pause(guard.search.waiting_shells(), session_of(&header), None);
        }

        let actions = guard.enforce(&header);
        if !actions.is_empty() {
            holdings.add_actions(&actions);
            if is_orphaned {
                let _ = leave_for_the_log(assignment, actions);
            }
        }

        if header.is_ending || header.daemon != assignment.daemon && guard.paused.is_empty() {
            guard.paused.finish();
            return Ok(());
        }

        let may_rest = is_leased(&header) && guard.paused.is_empty();
        if !may_rest || alarm.sleep_until(header.deadline - MARGIN).is_err() {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Leaves the daemon's service if it may, because `systemctl kill` and `freeze` reach all of that.
fn leave_service() {
    let own = mountinfo::own_cgroup_directory();

    if let Some(service) = own.filter(|it| it.extension() == Some("service".as_ref())) {
        let beside = service.with_file_name(CGROUP);
        let _ = fs::create_dir(&beside);
        let _ = fs::write(beside.join("cpu.weight"), HIGHEST_WEIGHT);
        let _ = freezer::move_to(&beside, std::process::id());
    }
}

impl GuardProcess {
    fn start(assignment: &Assignment, holdings: &Arc<HoldingsFile>) -> io::Result<GuardProcess> {
        let search = Search::new(&assignment.device, Arc::clone(holdings));
        search.watch_heirs()?;

        // This applies to the calling thread and its later workers, which act on a deadline.
        let _ = setpriority_process(None, HIGHEST_PRIORITY);
        procfs::set_session_priority(HIGHEST_PRIORITY);
        // Each paused process takes a descriptor.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });

        let session = session_of(&holdings.header());
        let mut paused = PausedHolders::new(assignment, Arc::clone(holdings))?;
        paused.adopt();
        Ok(GuardProcess { search, session, handled: [].into(), missed: [].into(), paused })
    }

    /// Sends the holders SIGTERM, and gives them as long to exit as a job gets, within the lease.
    fn give_notice(&mut self, header: &Header) {
        let session = session_of(header);
        let notice_ends = clock::now() + LockStatus::NOTICE.as_nanos() as u64;
        let has_time = || clock::now() < notice_ends && is_leased(header);
        if session != self.session || !has_time() {
            return;
        }

        let mut locks = self.search.locks();
        locks.retain(|lock| lock.session == session);
        self.pause_holders(&locks, Reach::Families);
        self.handled.clear();

        let pause = self.paused.pause_of(session);
        if has_time() {
            pause.terminate();
        }
        while has_time() && !pause.living().is_empty() {
            std::thread::sleep(EXIT_POLL_INTERVAL);
        }

        let left = pause.living();
        self.paused.pause(left, session, None);
    }

    /// Pauses, continues and kills processes as `header` demands, and returns what it has done.
    fn enforce(&mut self, header: &Header) -> Vec<GuardAction> {
        let current = session_of(header);
        let is_leased = is_leased(header);
        let verdict = |session: SessionId| match () {
            () if header.is_ending || session < current => Verdict::Kill,
            // The header is written before a lock of a later session, but was read earlier.
            () if is_leased || session > current => Verdict::Run,
            () => Verdict::Stop,
        };

        if verdict(self.session) != Verdict::Run {
            let mut locks = self.search.locks();
            locks.retain(|it| it.session >= self.session && verdict(it.session) != Verdict::Run);
            locks.retain(|it| !self.handled.contains(&it.record.id()));

            self.missed
                .retain(|_, due| clock::now() < *due && verdict(self.session) == Verdict::Stop);
            locks.retain(|it| !self.missed.contains_key(&it.record.id()));
            self.pause_all_holders(&locks);
        }

        if is_leased || self.session != current {
            self.handled.clear();
            self.missed.clear();
        }
        self.session = current;
        self.paused.settle(verdict)
    }

    fn pause_all_holders(&mut self, locks: &[Guarded]) {
        self.pause_holders(locks, Reach::Openers);
        self.pause_holders(locks, Reach::Families);
        for _ in 0..SCANS_MAX {
            if !self.pause_holders(locks, Reach::Host) {
                break;
            }
        }

        let missed = locks.iter().map(|it| it.record.id()).filter(|it| !self.handled.contains(it));
        self.missed.extend(missed.map(|id| (id, clock::now() + RESCAN_AFTER)));
    }

    /// Returns whether it has found a process that is new.
    fn pause_holders(&mut self, locks: &[Guarded], reach: Reach) -> bool {
        let mut has_found = false;

        for (lock, holders) in locks.iter().zip(self.search.holders(locks, reach)) {
            if !holders.is_empty() {
                self.handled.insert(lock.record.id());
                has_found |= self.paused.pause(holders, lock.session, lock.queue);
            }
        }
        has_found
    }
}

fn session_of(header: &Header) -> SessionId {
    header.session.map_or(SessionId::NONE, |kept| kept.session)
}

fn is_leased(header: &Header) -> bool {
    clock::now() + MARGIN < header.deadline
}

fn leave_for_the_log(assignment: &Assignment, actions: Vec<GuardAction>) -> io::Result<()> {
    let line = |action: GuardAction| escape::line(action.describe(|_| None)) + "\n";
    let text = String::from_iter(actions.into_iter().map(line));

    let mut file =
        File::options().mode(0o600).create(true).append(true).open(&assignment.unlogged)?;
    file.write_all(text.as_bytes())
}
