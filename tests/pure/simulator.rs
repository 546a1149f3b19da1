//! Runs the deterministic cluster simulator. `KEEPFS_SIM_SEEDS=N` runs N extra fixed seeds instead
//! of one. `cargo run --features sim --example simulate -- SEED` prints the history of a failing
//! seed.

use crate::support::seeds;
use keepfs::sim::{Counts, Report, Settings, run, run_with_zookeeper};
use std::sync::atomic::{AtomicU64, Ordering};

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
fn clusters_survive_fixed_seeds() {
    let mut sum = Counts::default();
    for seed in 29..=41 {
        let replicas = [3, 5][seed as usize % 2];
        let counts = run_twice(seed, &Settings { replicas, ..Settings::default() });
        sum.crashes += counts.crashes;
        sum.partitions += counts.partitions;
        sum.sessions_ended += counts.sessions_ended;
        sum.snapshots_restored += counts.snapshots_restored;
        sum.held += counts.held;
        sum.travelled += counts.travelled;
        sum.guarded += counts.guarded;
        sum.joined += counts.joined;
        sum.left += counts.left;
        sum.disks_lost += counts.disks_lost;
        sum.raised += counts.raised;
        sum.too_old += counts.too_old;
        sum.disks_put_back += counts.disks_put_back;
    }
    assert!(sum.crashes > 10 && sum.partitions > 2 && sum.sessions_ended > 10, "{sum:?}");
    assert!(sum.snapshots_restored > 3 && sum.held > 500 && sum.guarded > 200, "{sum:?}");
    assert!(sum.joined > 2 && sum.left > 0 && sum.disks_lost > 2, "{sum:?}");
    assert!(sum.disks_put_back > 2 && sum.travelled > 500, "{sum:?}");
    assert!(sum.raised > 5 && sum.too_old > 1, "{sum:?}");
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

#[test]
fn clusters_survive_the_seed_of_the_commit() {
    seeds::each([], |seed| {
        let replicas = [3, 5][seed as usize % 2];
        run_twice(seed, &Settings { replicas, ..Settings::default() })
    });
}

#[test]
fn clusters_survive_further_seeds() {
    /// Above the seeds of the other tests.
    const FIRST: u64 = 1000;
    let end = FIRST + seeds::variable("KEEPFS_SIM_SEEDS").unwrap_or(1);
    let next = AtomicU64::new(FIRST);
    let settings = Settings::default();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
                for seed in taken.take_while(|seed| *seed < end) {
                    seeds::run(seed, |seed| assert_no_violations(&run(seed, &settings), &settings));
                }
            });
        }
    });
}
