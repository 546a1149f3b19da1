//! Finds the inodes that local processes watch with inotify or fanotify.
//!
//! Watches appear in the `fdinfo` of their descriptors. The kernel does not announce new ones, so
//! all processes are scanned, one per step and at a limited rate. Known watchers are rechecked more
//! often, because a recursive watcher adds a watch for each new directory. So are likely
//! ones, on a host that has too many open files for frequent scans.
//!
//! To add a watch, the kernel checks the inode's permissions, for which it needs attributes that
//! expire with the read lease. A mount that nobody reads gets no watch, and needs no scan.

use super::Device;
use super::event::Event;
use super::likely_watchers::LikelyWatchers;
use crate::cluster::clock;
use crate::procfs::{self, Process};
use crate::tree::Ino;
use crate::util::clock::thread_cpu_time;
use std::collections::HashSet;
use std::time::{Duration, Instant};

/// Full scans use at most `1 / CPU_SHARE_DIVISOR` of a core, and so do rechecks of known watchers.
const CPU_SHARE_DIVISOR: u32 = 50;
/// Age at which a non-empty scan result is refreshed.
const SCAN_AGE_MAX: Duration = Duration::from_secs(10);
/// The nanoseconds within which a thread adds its watch after a read. That covers a read lease,
/// and a thread that is runnable but does not run.
const WATCH_DELAY_MAX: u64 = 10_000_000_000;
/// The time for which events accumulate after a scan was skipped.
const SKIP_INTERVAL: Duration = Duration::from_millis(100);

/// Likely watchers are examined while the next scan is further away than this.
const SCAN_DELAY_MAX: Duration = Duration::from_millis(200);
/// The number of a likely watcher's descriptors that are examined.
const SAMPLE_DESCRIPTORS: usize = 32;

/// A set of watched inodes.
#[derive(Debug, Default, PartialEq)]
pub struct WatchSet {
    /// Whether a fanotify mark covers the whole filesystem.
    everything: bool,
    inodes: HashSet<Ino>,
}

/// An incremental, rate-limited scanner for the watches on one filesystem.
pub struct Watchers {
    device: Device,
    known: WatchSet,
    /// The watches found by the current scan.
    found: WatchSet,
    unscanned: Vec<Process>,
    is_scanning: bool,
    /// Start time and CPU time of the current or last scan.
    scan_started: Instant,
    cpu_time: Duration,
    /// The same start on the clock of the read lease; 0 before the first scan.
    scanned_from: u64,
    next_scan_at: Instant,
    /// The processes known to have watches.
    watching: Vec<Process>,
    next_recheck_at: Instant,
    next_sample_at: Instant,
}

impl Watchers {
    pub fn new(device: Device) -> Watchers {
        let now = Instant::now();
        Watchers {
            device,
            known: WatchSet::default(),
            found: WatchSet::default(),
            unscanned: Vec::new(),
            is_scanning: false,
            scan_started: now,
            cpu_time: Duration::ZERO,
            scanned_from: 0,
            next_scan_at: now,
            watching: Vec::new(),
            next_recheck_at: now,
            next_sample_at: now,
        }
    }

    pub fn known(&self) -> &WatchSet {
        &self.known
    }

    /// Returns whether no watch is known.
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub fn is_scanning(&self) -> bool {
        self.is_scanning
    }

    /// Returns the earliest time for the next full scan.
    pub fn next_scan_at(&self) -> Instant {
        self.next_scan_at
    }

    /// Returns the earliest time to recheck the known watchers, or `None` if there are none.
    pub fn next_recheck_at(&self) -> Option<Instant> {
        (!self.watching.is_empty()).then_some(self.next_recheck_at)
    }

    /// Rescans the known watchers. Returns whether it found a new watch.
    pub fn recheck(&mut self) -> bool {
        let started = thread_cpu_time();
        let mut found_new = false;
        for process in std::mem::take(&mut self.watching) {
            found_new |= self.scan_process(process);
        }
        self.next_recheck_at = Instant::now() + (thread_cpu_time() - started) * CPU_SHARE_DIVISOR;
        found_new
    }

    /// Returns when to examine the likely watchers, or `None` if a scan comes soon enough.
    pub fn next_sample_at(&self) -> Option<Instant> {
        let at = self.next_sample_at.max(Instant::now());
        (at + SCAN_DELAY_MAX < self.next_scan_at).then_some(self.next_sample_at)
    }

    /// Examines the processes that have announced a watch and, if that is due, the other likely
    /// ones. Returns whether it found a new watch.
    pub fn sample(&mut self, likely: &LikelyWatchers) -> bool {
        let mut watchers = likely.take_announced();

        if self.next_sample_at().is_some_and(|at| at <= Instant::now()) {
            let started = thread_cpu_time();
            let watches = |pid: &u32| !watched_by(*pid, self.device, SAMPLE_DESCRIPTORS).is_empty();
            watchers.extend(likely.recent().into_iter().filter(watches));
            self.next_sample_at =
                Instant::now() + (thread_cpu_time() - started) * CPU_SHARE_DIVISOR;
        }

        let mut found_new = false;
        for process in watchers.into_iter().filter_map(Process::of) {
            found_new |= !self.watching.contains(&process) && self.scan_process(process);
        }
        found_new
    }

    /// Returns whether the known watches are old enough that some may have been removed.
    pub fn is_stale(&self) -> bool {
        !self.known.is_empty() && self.scan_started.elapsed() > SCAN_AGE_MAX
    }

    /// Returns whether a scan would find nothing new on a mount that was last read at `used_at`.
    pub fn is_complete(&self, used_at: u64) -> bool {
        !self.is_scanning && !self.is_stale() && self.scanned_from > used_at + WATCH_DELAY_MAX
    }

    pub fn skip_scan(&mut self) {
        self.next_scan_at = Instant::now() + SKIP_INTERVAL;
        self.next_recheck_at = self.next_scan_at;
    }

    pub fn begin_scan(&mut self) {
        self.scanned_from = clock::now();
        self.scan_started = Instant::now();
        let started = thread_cpu_time();
        self.unscanned = procfs::all_processes().collect();
        // Scan the highest pids first: new processes are the most likely to have new watches.
        self.unscanned.sort_unstable_by_key(|process| process.id);
        self.found = WatchSet::default();
        self.is_scanning = true;
        self.cpu_time = thread_cpu_time() - started;
    }

    /// Scans one more process, or finishes the scan. Returns whether it found a new watch.
    pub fn step(&mut self) -> bool {
        let started = thread_cpu_time();
        let mut found_new = false;
        if let Some(process) = self.unscanned.pop() {
            found_new = self.scan_process(process);
        } else {
            self.known = std::mem::take(&mut self.found);
            self.is_scanning = false;
        }
        self.cpu_time += thread_cpu_time() - started;
        self.next_scan_at = Instant::now() + self.cpu_time * CPU_SHARE_DIVISOR;
        found_new
    }

    fn scan_process(&mut self, process: Process) -> bool {
        let watched = watched_by(process.id, self.device, usize::MAX);
        if watched.is_empty() {
            return false;
        }
        if !self.watching.contains(&process) {
            self.watching.push(process);
        }
        let found_new = !self.known.includes(&watched);
        self.known.add(&watched);
        self.found.add(&watched);
        found_new
    }
}

impl WatchSet {
    pub fn is_empty(&self) -> bool {
        !self.everything && self.inodes.is_empty()
    }

    pub fn matches(&self, event: &Event) -> bool {
        event.concerns().any(|ino| self.contains(ino))
    }

    pub fn contains(&self, ino: Ino) -> bool {
        self.everything || self.inodes.contains(&ino)
    }

    fn includes(&self, other: &WatchSet) -> bool {
        self.everything >= other.everything && other.inodes.is_subset(&self.inodes)
    }

    fn add(&mut self, other: &WatchSet) {
        self.everything |= other.everything;
        self.inodes.extend(&other.inodes);
    }

    /// Adds the watch on one `fdinfo` line, such as `inotify wd:1 ino:3c4a7 sdev:fe00000 mask:...`.
    fn add_line(&mut self, line: &str, device: Device) {
        if !line.starts_with("inotify ") && !line.starts_with("fanotify ") {
            return;
        }
        let field = |name: &str| {
            let value = line.split(' ').find_map(|word| word.strip_prefix(name))?;
            u64::from_str_radix(value, 16).ok()
        };
        if field("sdev:") != Some(u64::from(device.major) << 20 | u64::from(device.minor)) {
            return;
        }
        match field("ino:") {
            Some(ino) => drop(self.inodes.insert(Ino(ino))),
            None => self.everything = true,
        }
    }
}

/// Returns a process's watches on `device`. Empty if the process has exited or cannot be inspected.
fn watched_by(process: u32, device: Device, descriptors: usize) -> WatchSet {
    let mut watched = WatchSet::default();
    for descriptor in procfs::descriptors(process).into_iter().flatten().take(descriptors) {
        let info = descriptor.info().unwrap_or_default();
        info.lines().for_each(|line| watched.add_line(line, device));
    }
    watched
}
