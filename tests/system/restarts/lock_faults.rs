//! Tests of the ways in which scripts take locks, and of what faults do to them.

use super::{run, run_on};
use crate::support::has_programs;
use crate::system::jobs::can_kill_control_groups;

fn can_run() -> bool {
    has_programs(&["dash", "nft", "pidof", "runuser", "su", "sudo", "tmux"])
        && can_kill_control_groups()
}

/// Runs the table of `idioms.py` through `faults`, which are separated by spaces.
fn run_idioms(kind: &str, faults: &str) {
    if can_run() {
        run_on(&[kind], "idioms", &|| format!("FAULTS='{faults}'"));
    }
}

/// K2, K5, L13, L14, J13, R4.
#[test]
fn every_idiom_holds_on_a_replica() {
    run_idioms("replica", "nothing restart crash outage cut");
}

#[test]
fn every_idiom_holds_on_a_scoped_observer() {
    run_idioms("observer", "nothing restart crash outage cut");
}

/// L13.
#[test]
fn every_idiom_in_a_script_holds_without_the_freezer() {
    run_idioms("observer", "no_freezer outage cut");
}

/// L13, K7.
#[test]
fn a_pause_outlasts_its_guard_and_the_guard_its_daemon() {
    if can_run() {
        run_on(&["observer"], "freezer", &String::new);
    }
}

/// J13.
#[test]
fn a_paused_job_is_killed_only_if_its_session_is_gone() {
    if can_run() {
        run_on(&["observer"], "paused_jobs", &String::new);
    }
}

/// L14.
#[test]
fn a_blocking_request_returns_with_the_lock() {
    run("waits");
}

/// L15, J14.
#[test]
fn what_cannot_be_prevented_is_reported() {
    run("hazards");
}

/// J1, R2.
#[test]
fn entries_and_locks_stay_with_the_right_process() {
    if has_programs(&["nginx", "runuser", "su", "sudo"]) {
        run_on(&["observer"], "wrappers", &String::new);
    }
}
