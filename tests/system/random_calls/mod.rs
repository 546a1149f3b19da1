//! Random calls of several processes and two users, judged by invariants instead of a model of
//! the right result. `driver.py` lists the invariants.

use crate::support::seeds;
use crate::system::restarts::run_on;

/// How many seeds `tests/run --long` plays from the commit's seed on.
const SEEDS_OF_COMMIT: u64 = 200;
/// These write through a descriptor whose draft has an ended successor, which few seeds do.
const TELLING_SEEDS: &str = "1584 1807";

fn play(arguments: &str) {
    let kinds = ["observer", "replica"];
    run_on(&kinds, "../random_calls/scenario", &|| format!("CALLS='{arguments}'"));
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
