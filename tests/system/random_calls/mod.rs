//! Random calls of several processes and two users, judged by invariants instead of a model of
//! the right result. `driver.py` lists the invariants, and `faults.py` adds restarts and crashes.

use crate::support::seeds;
use crate::system::restarts::run_on;

const KINDS: [&str; 2] = ["observer", "replica"];
/// How many seeds `tests/run --long` plays from the commit's seed on.
const SEEDS_OF_COMMIT: u64 = 200;
/// These write through a descriptor whose draft has an ended successor, which few seeds do.
const TELLING_SEEDS: &str = "1584 1807";
/// The same as `SEEDS_OF_COMMIT`, for the plans with a crash.
const CRASH_SEEDS: u64 = 100;
/// A plan has three restarts, and is also played without them.
const RESTART_SEEDS: u64 = 40;

fn play(arguments: &str) {
    run_on(&KINDS, "../random_calls/scenario", &|| format!("CALLS='{arguments}'"));
}

/// E6, L3, L4, M1, C1.
#[test]
fn no_sequence_of_calls_stops_the_daemon_or_shows_a_private_file() {
    if let Some(seconds) = seeds::variable("CALLS_SECONDS") {
        return play(&format!("--first {} --seconds {seconds}", seeds::of_commit()));
    }

    play(&format!("--first 1 --count 160 --also {TELLING_SEEDS} --check-coverage"));
    if seeds::is_long() || seeds::of_commit() != 1 {
        play(&format!("--first {} --count {SEEDS_OF_COMMIT}", seeds::of_commit()));
    }
}

fn play_with_faults(kinds: &[&str], fault: &str, seeds: &str) {
    run_on(kinds, "../random_calls/faults", &|| format!("CALLS='{fault} {seeds}'"));
}

fn play_seeds_of_commit(kind: &str, fault: &str, count: u64) {
    let seeds = format!("--first {} --count {count}", seeds::of_commit());
    play_with_faults(&[kind], fault, &seeds);
}

/// K1, K2, F13. The further seeds restart within `install`, and before a producer is killed.
#[test]
fn restarts_at_random_requests_change_no_result() {
    play_with_faults(&KINDS, "restart", "--count 12 --also 29 31 37 63");
}

/// K5, F2, F12, F15. The further seeds crash within a truncating `open`, and after one.
#[test]
fn a_crash_at_a_random_request_changes_no_file_in_silence() {
    play_with_faults(&KINDS, "crash", "--count 12 --also 19 29 65 71");
}

#[test]
fn further_restarts_of_an_observer() {
    play_seeds_of_commit("observer", "restart", RESTART_SEEDS);
}

#[test]
fn further_restarts_of_a_replica() {
    play_seeds_of_commit("replica", "restart", RESTART_SEEDS);
}

#[test]
fn further_crashes_of_an_observer() {
    play_seeds_of_commit("observer", "crash", CRASH_SEEDS);
}

#[test]
fn further_crashes_of_a_replica() {
    play_seeds_of_commit("replica", "crash", CRASH_SEEDS);
}
