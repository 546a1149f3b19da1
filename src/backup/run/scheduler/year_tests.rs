//! Plays a year of one node: restarts, slow runs, full disks and changes of the clock.
//!
//! The schedule, the history and the retention rules are the real ones. The disk is a count of the
//! snapshots whose data it has.

use super::schedule::{NextJob, PruneMode, Schedule};
use crate::backup::gc::retention::{Candidate, RetentionPlan};
use crate::backup::model::manifest::{Manifest, State};
use crate::backup::model::rank::{Group, Rank};
use crate::backup::run::outcome::TaskOutcome;
use crate::backup::run::status::history::History;
use crate::backup::strategy::parse_tasks;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use jiff::{SignedDuration, Zoned};
use std::collections::BTreeSet;
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

const MANIFEST: &[u8] = include_bytes!("../../../../tests/releases/backup-state/manifest.json");
/// Times are minutes since the start, by a clock that is never set.
const HOUR: i64 = 60;
const DAY: i64 = 24 * HOUR;
const YEAR: i64 = 365 * DAY;
const GRACE: i64 = 7 * DAY;
const KEPT: i64 = 5;

/// Each period, with its length.
const PERIODS: [(&str, i64); 8] = [
    ("6h", 6 * HOUR),
    ("1d", DAY),
    ("24h at 04:00", DAY),
    ("1d at 02:30", DAY),
    ("30 2 * * *", DAY),
    ("48h at 00:00", 2 * DAY),
    ("1w at sun 02:30", 7 * DAY),
    ("168h at sun 04:00", 7 * DAY),
];
const ZONES: [&str; 4] = ["Europe/Berlin", "America/Santiago", "Australia/Lord_Howe", "UTC"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Every 6 to 22 hours.
    Restarts,
    /// Each takes longer than its period.
    SlowRuns,
    /// One run in twenty waits for the lock for two periods.
    Queues,
    /// For two days in about fifty.
    FullDisks,
    /// By up to a year in either direction, about once a month.
    ClockChanges,
}

struct Host<'a> {
    faults: &'a [Fault],
    seed: u64,
    tasks: Vec<Task>,
    period: i64,
    start: Zoned,
    now: i64,
    clock_error: i64,
    clock_changes: usize,
    long_waits: usize,
    restart_at: i64,
    full_until: i64,
    history: History,
    requests: Vec<i64>,
    snapshots: Vec<Candidate>,
    /// The number of pruned snapshots whose data no reclaim has found yet.
    unreclaimed: usize,
    /// When the data of each of the others leaves the disk.
    deletions: Vec<i64>,
    largest_use: usize,
    /// The start of each run, and whether it has stored a snapshot.
    runs: Vec<(i64, bool)>,
}

impl Host<'_> {
    fn play<'a>((text, period): (&str, i64), faults: &'a [Fault], seed: u64) -> Host<'a> {
        let line = format!("full path=/srv period='{text}' keep='last {KEPT}'");
        let zone = ZONES[seed as usize % ZONES.len()];
        let mut host = Host {
            faults,
            seed,
            tasks: vec![parse_tasks(line.as_bytes(), &|_| None).remove(0).unwrap()],
            period,
            start: format!("2027-01-01T12:00[{zone}]").parse().unwrap(),
            now: 0,
            clock_error: 0,
            clock_changes: 0,
            long_waits: 0,
            restart_at: if faults.contains(&Fault::Restarts) { DAY } else { i64::MAX },
            full_until: 0,
            history: History::default(),
            requests: Vec::new(),
            snapshots: Vec::new(),
            unreclaimed: 0,
            deletions: Vec::new(),
            largest_use: 0,
            runs: Vec::new(),
        };

        while host.now < YEAR {
            host.step();
            host.deletions.retain(|at| *at > host.now);
            let used = host.snapshots.len() + host.unreclaimed + host.deletions.len();
            host.largest_use = host.largest_use.max(used);
        }
        host
    }

    fn random(&mut self, below: i64) -> i64 {
        self.seed = xxh3_64(&self.seed.to_le_bytes());
        (self.seed % below as u64) as i64
    }

    fn clock(&self) -> Zoned {
        &self.start + SignedDuration::from_mins(self.now + self.clock_error)
    }

    fn step(&mut self) {
        let clock = self.clock();
        let schedule = Schedule {
            node: "web",
            tasks: &self.tasks,
            edited: self.start.timestamp(),
            is_paused: false,
            grace: Duration::from_secs(GRACE as u64 * 60),
        };

        match schedule.next(&self.history, &self.requests, &clock) {
            Some(NextJob::Run(tasks)) => self.run(&tasks),
            Some(NextJob::Prune(mode)) => self.prune(mode),
            Some(NextJob::Requested(_)) => {
                self.requests.remove(0);
                self.prune(PruneMode::DryRun);
            }
            None => {
                let due = schedule.due(&self.history, &self.tasks[0], &clock).unwrap();
                self.pass(due.duration_since(&clock).as_mins().clamp(1, 4 * HOUR));
            }
        }

        let waited = self.requests.first().map_or(0, |since| self.now - since);
        assert!(waited < 2 * self.period, "a request waits for more than one run");
    }

    /// Lets time pass. Returns `false` if a restart has cut it short.
    fn pass(&mut self, minutes: i64) -> bool {
        let passed = minutes.min(self.restart_at - self.now);
        self.now += passed;

        if self.random(40 * DAY) < passed {
            self.requests.push(self.now);
        }
        if self.faults.contains(&Fault::FullDisks) && self.random(50 * DAY) < passed {
            self.full_until = self.now + 2 * DAY;
        }
        if self.faults.contains(&Fault::ClockChanges) && self.random(30 * DAY) < passed {
            let range = [HOUR, DAY, YEAR][self.random(3) as usize];
            self.clock_error = self.random(2 * range) - range;
            self.clock_changes += 1;
        }
        if self.now < self.restart_at {
            return true;
        }

        // Only what is stored outlasts the daemon.
        self.now += self.random(20);
        self.restart_at = self.now + 6 * HOUR + self.random(16 * HOUR);
        self.history = History::from_json(&self.history.to_json());
        self.history.record_interruption(self.clock().timestamp());
        false
    }

    fn run(&mut self, tasks: &[Task]) {
        let began = self.clock();
        self.history.record_start(tasks, &began);
        if self.faults.contains(&Fault::Queues) && self.random(20) == 0 {
            self.now += 2 * self.period + HOUR;
            self.long_waits += 1;
            self.requests.clear();
        }

        let read = self.clock();
        let started = self.now;

        let least = if self.faults.contains(&Fault::SlowRuns) { self.period } else { 0 };
        let minutes = least + 1 + self.random(20);
        let has_ended = self.pass(minutes);
        let is_stored = has_ended && self.now >= self.full_until;
        self.runs.push((started, is_stored));

        if has_ended {
            let result =
                is_stored.then(|| self.store(&read)).ok_or(Error::Backup("no space".into()));
            self.history.record_end(
                &tasks[0],
                began.timestamp(),
                self.clock().timestamp(),
                &result,
            );
        }
    }

    fn store(&mut self, read: &Zoned) -> TaskOutcome {
        let name = self.now.to_string();
        self.snapshots.push(Candidate {
            needs_previous: false,
            is_self_contained: false,
            builds_on: None,
            contents: Default::default(),
            name: name.clone(),
            group: Group { series: self.tasks[0].id(), writer: None },
            at: self.clock().timestamp(),
            rank: Rank::Complete,
            is_forgotten: false,
            held: None,
        });

        let manifest = Manifest {
            state: State::Complete,
            started: read.timestamp().to_string(),
            ..Manifest::from_json(MANIFEST).unwrap()
        };
        TaskOutcome { name, manifest, missing_copies: 0, post_error: None, findings: None }
    }

    fn prune(&mut self, mode: PruneMode) {
        self.history.prunes.record_start(mode);
        if !self.pass(if mode == PruneMode::Reclaim { 10 } else { 1 }) || mode == PruneMode::DryRun
        {
            return;
        }

        let plan = RetentionPlan::new(&self.tasks, self.snapshots.clone());
        let going = BTreeSet::from_iter(plan.decisions().filter(|it| it.1).map(|it| it.0));
        self.snapshots.retain(|snapshot| !going.contains(&*snapshot.name));
        self.unreclaimed += going.len();

        if mode == PruneMode::Reclaim {
            self.deletions.extend(vec![self.now + GRACE; std::mem::take(&mut self.unreclaimed)]);
        }
        self.history.prunes.record_end(mode, self.clock().timestamp());
    }

    /// Returns the number of runs that follow a good one too soon, and of those that come too late.
    /// Summer time moves a run by an hour, and a restart or a prune by less.
    fn irregular_runs(&self) -> [usize; 2] {
        let slack = 2 * HOUR + 1;
        let is_early = |runs: &&[(i64, bool)]| {
            // A retry does not move the next run from its time of day.
            runs[0].1 && runs[1].1 && runs[2].0 - runs[1].0 < self.period - slack
        };

        let starts = Vec::from_iter(self.runs.iter().map(|run| run.0).chain([YEAR]));
        let late = starts.windows(2).filter(|pair| pair[1] - pair[0] > self.period + slack);
        [self.runs.windows(3).filter(is_early).count(), late.count()]
    }
}

/// B13, B48.
#[test]
fn each_task_runs_once_in_each_period_and_the_disk_use_levels_off() {
    use Fault::*;
    let years: [&[Fault]; 7] = [
        &[],
        &[Restarts],
        &[SlowRuns],
        &[Queues],
        &[Restarts, FullDisks],
        &[SlowRuns, FullDisks, ClockChanges],
        &[Restarts, FullDisks, ClockChanges],
    ];

    let seeds = crate::seeds::sized(1, 4);
    for faults in years {
        for (period, seed) in
            PERIODS.into_iter().flat_map(|it| (0..seeds).map(move |seed| (it, seed)))
        {
            let case = format!("{period:?}, {faults:?}, seed {seed}");
            let host = Host::play(period, faults, seed);

            // A change of the clock can move one run, and a time of day then moves the next back.
            let [early, late] = host.irregular_runs();
            assert!(early <= 2 * host.clock_changes, "{case}: {early} runs are early");
            assert!(late <= host.clock_changes + host.long_waits, "{case}: {late} runs are late");

            let level = KEPT + (GRACE + 2 * DAY) / host.period + 2;
            let limit = level as usize + host.clock_changes.min(4);
            assert!(host.largest_use <= limit, "{case}: {} snapshots on disk", host.largest_use);
            assert!(host.snapshots.len() as i64 >= KEPT, "{case}");
        }
    }
}
