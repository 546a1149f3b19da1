//! Tests on whole hosts with systemd and the shipped settings. Each scenario is a script beside
//! this file, which `hosts.sh` runs.

use crate::support::needs::needs;
use crate::support::shell::try_sh;
use crate::support::{KEEPFS, can_make_namespaces, can_mount, has_linux, has_programs, is_root};
use std::time::Duration;

const HOSTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/machines/hosts.sh");
const TIMEOUT: Duration = Duration::from_secs(280);

fn run(scenario: &str) {
    let has_cgroups = || try_sh("findmnt -t cgroup2 -O rw", TIMEOUT).code == Some(0);
    let can_run = can_mount()
        && is_root()
        && can_make_namespaces()
        && has_programs(&["ip", "nft", "systemd-nspawn"])
        && needs("cgroup v2", has_cgroups());

    if can_run {
        let result = try_sh(&format!("bash {HOSTS} {KEEPFS} {scenario}"), TIMEOUT);
        assert_eq!(result.code, Some(0), "{}{}", result.out, result.err);
    }
}

#[test]
fn a_replica_may_stop_whenever_the_status_says_so() {
    run("verdict");
}

#[test]
fn a_clone_is_named_and_displaces_nothing() {
    run("clones");
}

#[test]
fn services_return_after_an_outage_and_stop_during_one() {
    run("services");
}

#[test]
fn a_daemon_that_keeps_failing_gives_up_its_locks() {
    run("restart_loop");
}

/// K9.
#[test]
fn systemd_stays_free_to_start_a_daemon_that_has_crashed() {
    if has_linux([6, 9]) {
        run("main_process");
    }
}

#[test]
fn init_records_no_temporary_address() {
    run("addresses");
}

/// C7, F1, K8, L13.
#[test]
fn without_options_a_lock_is_exclusive_a_read_is_current_and_a_write_stays() {
    run("defaults");
}
