//! Tests that what was confirmed comes back. Each scenario is a script beside this file.

use crate::support::seeds;
use crate::system::restarts::run_on;

fn run(kind: &str, scenario: &str) {
    let seeds = || format!("SEEDS='0 {}'", seeds::of_commit());
    run_on(&[kind], &format!("../backup/scenarios/{scenario}"), &seeds);
}

/// B1, S3
#[test]
fn one_disk_has_what_was_confirmed() {
    run("replica", "confirmed");
}

/// B46, S3
#[test]
fn the_tasks_of_a_new_host_are_held() {
    run("observer", "new_host");
}

/// B47
#[test]
fn a_node_is_deleted_after_its_grace_period() {
    run("replica", "deletion");
}

/// B53
#[test]
fn outsiders_displace_and_read_nothing() {
    run("observer", "outsiders");
}

/// B14
#[test]
fn a_restore_finds_links_volumes_and_times() {
    run("observer", "restores");
}

#[test]
fn a_command_stays_whole() {
    run("observer", "whole_commands");
}

/// B14
#[test]
fn random_trees_are_restored() {
    run("observer", "random_restores");
}

#[test]
fn random_commands_are_undone() {
    run("observer", "random_undos");
}
