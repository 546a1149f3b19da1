//! Tests that what was confirmed comes back. Each scenario is a script beside this file.

use crate::support::zookeeper::has_kazoo;
use crate::support::{has_programs, seeds};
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

/// B16, B19, B34
#[test]
fn every_way_in_passes_the_gate() {
    if has_programs(&["restic", "sqlite3", "xz"]) && has_kazoo() {
        run("observer", "gate");
    }
}

/// B19, B31
#[test]
fn restic_clients_keep_their_times_and_groups() {
    if has_programs(&["restic"]) {
        run("observer", "restic_history");
    }
}

/// B36
#[test]
fn a_dropped_source_is_a_problem_until_it_is_confirmed() {
    run("observer", "dropped_sources");
}

/// B15, B34
#[test]
fn odd_entries_spoil_nothing_else() {
    run("observer", "odd_entries");
}

/// B32, B37
#[test]
fn a_directory_is_a_bucket() {
    if has_programs(&["restic"]) {
        run("observer", "directory_bucket");
    }
}

/// B48
#[test]
fn a_fleet_is_pruned_and_repaired() {
    run("observer", "upkeep");
}

/// B48
#[test]
fn a_replica_that_is_full_of_backups_catches_up() {
    run("replica", "full_replica");
}

/// B32
#[test]
fn a_full_directory_makes_room() {
    run("observer", "full_bucket");
}
