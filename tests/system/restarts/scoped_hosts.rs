//! Tests that a scope, a slow link and a slow replica cost a host none of its guarantees.

use super::run_on;
use crate::support::has_programs;

fn run(kind: &str, scenario: &str) {
    if has_programs(&["nsenter", "rsync"]) {
        run_on(&[kind], scenario, &String::new);
    }
}

/// C6, P8.
#[test]
fn a_lease_never_waits_behind_a_download() {
    run("replica", "downloads");
}

/// C7, J16.
#[test]
fn time_limits_and_readiness_hold_on_slow_hosts() {
    run_on(&["replica"], "time_limits", &|| "KEEPFS_SESSION_TIMEOUT=60s".into());
}

/// C6.
#[test]
fn a_slow_replica_is_left_only_for_one_that_answers() {
    run("replica", "slow_replicas");
}

/// C6.
#[test]
fn a_replica_that_stops_passes_its_observers_on() {
    run("replica", "drain");
}

/// J12, P7, P8, W1.
#[test]
fn a_team_has_all_guarantees_within_its_paths() {
    run("observer", "teams");
}

#[test]
fn a_quota_with_room_refuses_nothing() {
    run("replica", "quotas");
}
