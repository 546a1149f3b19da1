//! Tests that each report names a problem's cause, and that the printed remedy ends it.

use super::run_on;
use crate::support::has_programs;

#[test]
fn a_missing_replica_is_a_problem_until_its_successor_votes() {
    run_on(&["replica"], "remedies_members", &String::new);
}

#[test]
fn a_cluster_that_is_recovered_from_backups_lacks_its_other_replicas() {
    run_on(&["replica"], "remedies_recovery", &|| "KEEPFS_TREE_BACKUP=1s".into());
}

#[test]
fn each_problem_of_a_backup_has_its_cause_and_its_remedy() {
    run_on(&["replica"], "remedies_backups", &String::new);
}

#[test]
fn the_remedies_for_limits_jobs_keys_and_mounts_work() {
    run_on(&["observer"], "remedies_host", &String::new);
}

#[test]
fn the_commands_in_errors_and_in_the_doctors_advice_work() {
    run_on(&["observer"], "remedies_hints", &String::new);
}

/// The sweeper runs more often with a short grace period.
#[test]
fn the_loss_of_every_copy_is_critical_until_nothing_needs_the_data() {
    run_on(&["replica"], "remedies_losses", &|| "KEEPFS_GRACE=1m".into());
}

#[test]
fn the_console_and_the_status_give_one_verdict() {
    if has_programs(&["curl"]) {
        run_on(&["replica"], "one_verdict", &String::new);
    }
}

#[test]
fn a_lost_backup_is_critical_on_a_scoped_host() {
    run_on(&["observer"], "scoped_losses", &|| "KEEPFS_GRACE=1m".into());
}

#[test]
fn the_records_of_a_node_respect_its_privacy_and_outlast_its_quota() {
    run_on(&["observer"], "scoped_records", &|| "KEEPFS_GRACE=1m".into());
}

#[test]
fn a_job_without_a_quorum_is_sent_to_a_status_that_exists() {
    run_on(&["replica"], "status_hint", &|| "KEEPFS_OP_TIMEOUT=1s".into());
}

/// P1.
#[test]
fn a_mount_whose_directory_is_replaced_is_a_problem_until_it_is_mounted_again() {
    run_on(&["observer"], "remedies_subtree", &String::new);
}

#[test]
fn a_replica_that_has_missed_a_rotation_is_reported_as_that_on_every_host() {
    if has_programs(&["curl"]) {
        run_on(&["replica"], "remedies_rotation", &String::new);
    }
}
