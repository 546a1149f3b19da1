//! Runs the deterministic cluster simulator, and measures it by the missing rules that it notices.
//! `KEEPFS_SIM_SEEDS=N` runs N further trials. A failure says how to print its history.

use crate::support::seeds;
use keepfs::sim::trials::{Rule, run_slow_trial, run_trial};
use keepfs::sim::{Counts, Report, Settings, run, run_with_zookeeper};
use std::sync::Mutex;

/// CI runs the trials from seed 1 to this one.
const LAST_OF_CI: u64 = 40;
/// `tests/run --long` runs them up to this one.
const LAST_OF_LONG: u64 = 400;

/// Runs a seed twice, and asserts that it has no violations and replays identically.
fn run_twice(seed: u64, settings: &Settings) -> Counts {
    let report = run(seed, settings);
    assert_no_violations(&report, settings);
    let again = run(seed, settings);
    assert_eq!(again.trace, report.trace, "seed {seed} does not replay");
    report.counts
}

fn assert_no_violations(report: &Report, settings: &Settings) {
    let seed = report.seed;
    assert!(
        report.violations.is_empty(),
        "seed {seed}, {} replicas: {:#?}\n\
         replay: cargo run --features sim --example simulate -- {seed} --replicas {} \
         --observers {}{}",
        settings.replicas,
        report.violations,
        settings.replicas,
        settings.observers,
        if settings.sleepers { " --sleepers" } else { "" },
    );
}

#[test]
fn a_run_without_faults_has_no_failures() {
    for replicas in [1, 3, 5] {
        let settings = Settings { replicas, faults: false, ..Settings::default() };
        let counts = run_twice(7, &settings);
        assert_eq!((counts.crashes, counts.sessions_ended), (0, 0));
        assert!(counts.answered > 800 && counts.held > 100, "{counts:?}");
        assert!(counts.travelled > 50, "{counts:?}");
    }
}

/// C1: observers see every acknowledged write, whichever files they read.
#[test]
fn fifty_observers_see_acknowledged_writes() {
    let length = 2_500_000_000;
    let settings =
        Settings { observers: 50, clients: 1, length, faults: false, ..Settings::default() };
    let report = run(3, &settings);
    assert_no_violations(&report, &settings);
    assert!(report.counts.looks > 5_000, "{:?}", report.counts);
}

/// C1, L13, P8: under faults, an observer's reads are current, and its job never overlaps the next.
/// Every second one has a projection, which equals that of a replica and holds no secret.
#[test]
fn observers_read_and_lock_safely_under_faults() {
    let settings = Settings { observers: 4, ..Settings::default() };
    assert!(run_twice(1, &settings).looks > 200);

    let count = seeds::variable("KEEPFS_SIM_SEEDS").unwrap_or(1);
    seeds::each(2..=5 + count, |seed| assert_no_violations(&run(seed, &settings), &settings));
}

#[test]
fn runs_with_faults_replay() {
    for (seed, replicas) in [(30, 3), (31, 5)] {
        run_twice(seed, &Settings { replicas, ..Settings::default() });
    }
}

#[test]
fn a_paused_holder_cannot_write_after_the_next_holder() {
    let settings = Settings { sleepers: true, length: 40_000_000_000, ..Settings::default() };
    let runs = seeds::each(1..=4, |seed| run_twice(seed, &settings));

    // A session resumes after a short pause, so not every run ends many.
    let telling = runs.iter().filter(|counts| counts.guarded > 100 && counts.sessions_ended > 2);
    assert!(telling.count() >= 2, "{runs:?}");
}

#[test]
fn zookeeper_clients_keep_their_guarantees_under_faults() {
    let settings = Settings { clients: 1, ..Settings::default() };
    let extra = seeds::variable("KEEPFS_SIM_SEEDS").unwrap_or(0) / 10;
    let counts = seeds::each(1..=4 + extra, |seed| {
        let (report, counts) = run_with_zookeeper(seed, &settings);
        assert!(report.violations.is_empty(), "seed {seed}: {:#?}", report.violations);
        counts
    });
    assert!(
        counts.iter().any(|seen| seen.responses > 1000
            && seen.events > 100
            && seen.resumed > 20
            && seen.expired > 5),
        "{counts:?}"
    );
}

fn pass_trial(seed: u64, keep_trace: bool) -> Report {
    let report = seeds::run(seed, |seed| run_trial(seed, keep_trace));
    assert!(
        report.violations.is_empty(),
        "seed {seed}: {:#?}\n\
         replay: cargo run --features sim --example simulate -- {seed} --trials",
        report.violations
    );
    report
}

/// Calls `test` with each item, on all cores.
fn in_parallel<T>(items: impl Iterator<Item = T> + Send, test: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    let next = || items.lock().unwrap().next();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);

    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| std::iter::from_fn(next).for_each(&test));
        }
    });
}

/// What the traces of CI's trials must show, besides what [`Counts`] has.
const MARKS: [&str; 13] = [
    " is Held {",
    " is Slow {",
    "Requests Held {",
    "Updates Slow {",
    "is killed, unsynced",
    "loses its power, unsynced",
    "has stopped",
    "has resumed its session",
    " to let h1 lead",
    " rests",
    "a lasting fault",
    "with a diverged cache",
    "gets a late handshake",
];

#[test]
fn clusters_survive_trials_with_every_kind_of_fault() {
    let missing = Mutex::new(Vec::from(MARKS));
    let counts = Mutex::new(Vec::new());
    in_parallel(1..=LAST_OF_CI, |seed| {
        let report = pass_trial(seed, true);
        let is_shown = |mark: &str| report.lines.iter().any(|line| line.contains(mark));
        missing.lock().unwrap().retain(|mark| !is_shown(mark));
        counts.lock().unwrap().push(report.counts);
    });

    let missing = missing.into_inner().unwrap();
    assert!(missing.is_empty(), "no trace has {missing:?}");

    let counts = counts.into_inner().unwrap();
    let sum = |count: fn(&Counts) -> u64| counts.iter().map(count).sum::<u64>();
    assert!(sum(|it| it.crashes) > 10 && sum(|it| it.partitions) > 2);
    assert!(sum(|it| it.sessions_ended) > 10 && sum(|it| it.snapshots_restored) > 3);
    assert!(sum(|it| it.held) > 500 && sum(|it| it.guarded) > 200);
    assert!(sum(|it| it.joined) > 2 && sum(|it| it.left) > 0 && sum(|it| it.travelled) > 500);
    assert!(sum(|it| it.disks_lost) > 2 && sum(|it| it.disks_put_back) > 2);
    assert!(sum(|it| it.raised) > 5 && sum(|it| it.too_old) > 1);
}

#[test]
fn clusters_survive_further_trials() {
    let further = seeds::variable("KEEPFS_SIM_SEEDS").unwrap_or(0);
    let last = seeds::sized(LAST_OF_CI, LAST_OF_LONG) + further;
    in_parallel(LAST_OF_CI + 1..=last, |seed| drop(pass_trial(seed, false)));
}

#[test]
fn clusters_survive_a_new_seed() {
    pass_trial(seeds::fresh(), false);
}

/// The rules on which progress rests. Without them, the code behaves as in 0.1.8.
const OF_PROGRESS: [Rule; 2] = [Rule::ElectionsWaitForDisks, Rule::SessionsOutwaitCommits];
/// The rules that the seeds of CI do not miss. A unit test takes each out in a fixed schedule.
const WITH_FIXED_SCHEDULE: [Rule; 1] = [Rule::ResumeKeepsTimeout];

/// E11
#[test]
fn clusters_make_progress_on_slow_disks_and_links() {
    let further = seeds::variable("KEEPFS_SIM_SEEDS").unwrap_or(0);

    in_parallel(1..=seeds::sized(LAST_OF_CI, LAST_OF_LONG) + further, |seed| {
        let violations = run_slow_trial(seed, false).violations;
        assert!(
            violations.is_empty(),
            "seed {seed}: {violations:#?}\n\
             replay: cargo run --features sim --example simulate -- {seed} --slow"
        );
    });
}

#[test]
fn progress_ends_when_one_of_its_rules_is_taken_out() {
    for rule in OF_PROGRESS {
        let stalls = |seed| {
            let violations = rule.without(|| run_slow_trial(seed, false)).violations;
            violations.iter().any(|violation| violation.contains("writes nothing"))
        };
        assert!((1..=LAST_OF_CI).any(stalls), "no seed misses {rule:?}");
    }
}

/// Each rule of safety is taken out in turn. The same seeds pass above with all rules.
#[test]
fn every_rule_is_missed_when_it_is_taken_out() {
    let caught = Mutex::new(Vec::new());

    let is_tested_here =
        |it: &&Rule| !OF_PROGRESS.contains(it) && !WITH_FIXED_SCHEDULE.contains(it);

    in_parallel(Rule::ALL.iter().filter(is_tested_here), |rule| {
        let violation = |seed| {
            let violations = rule.without(|| run_trial(seed, false)).violations;
            Some((seed, violations.into_iter().next()?))
        };
        let found = (1..=LAST_OF_LONG).find_map(violation);

        let (seed, violation) = found.unwrap_or_else(|| panic!("no seed misses {rule:?}"));
        println!("{rule:?}: seed {seed}, {violation}");
        caught.lock().unwrap().push(seed);
    });

    let in_ci = caught.lock().unwrap().iter().filter(|seed| **seed <= LAST_OF_CI).count();
    assert!(Rule::ALL.len() >= 12);
    assert!(in_ci >= 10, "the seeds of CI catch only {in_ci} rules");
}
