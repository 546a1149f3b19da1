//! Tests that what was confirmed comes back. Each scenario is a script beside this file.

mod directories;

use crate::support::cluster::quoted;
use crate::support::disk::can_make_disks;
use crate::support::zookeeper::has_kazoo;
use crate::support::{has_programs, seeds};
use crate::system::releases::Release;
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

/// B20, B47
#[test]
fn pruned_data_is_freed_on_request() {
    if has_programs(&["script"]) {
        run("replica", "free");
    }
}

/// B33
#[test]
fn a_source_that_stops_or_fails_is_noticed() {
    if has_programs(&["faketime", "nc"]) {
        run("observer", "stopped_sources");
    }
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

/// B14
#[test]
fn only_a_path_that_is_known_to_be_absent_exits_with_66() {
    run("replica", "absent_paths");
}

/// B14, B45
#[test]
fn a_restore_keeps_files_private_and_allocated() {
    if has_programs(&["restic", "bsdtar"]) {
        run("observer", "rights_and_blocks");
    }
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

/// B11, B19
#[test]
fn no_data_is_lost_to_misleading_metadata() {
    if can_make_disks() && has_programs(&["bzip2", "lz4", "lzip", "xz"]) {
        run("replica", "all_bytes");
    }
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

/// B20, B23, B32
#[test]
fn every_copy_that_is_ok_restores_alone() {
    if has_programs(&["restic"]) {
        let variables = || {
            let seed = seeds::of_commit();
            format!("FIXED=1 SEEDS={seed} STEPS={}", seeds::sized(1, 5))
        };
        run_on(&["replica"], "../backup/scenarios/random_copies", &variables);
    }
}

/// B20, B23, B32
#[test]
fn every_copy_that_is_ok_restores_after_further_steps() {
    if has_programs(&["restic"]) {
        let variables = || "SEEDS='2 3' STEPS=5".to_owned();
        run_on(&["replica"], "../backup/scenarios/random_copies", &variables);
    }
}

/// B23
#[test]
fn a_copy_is_not_ok_without_an_older_snapshot() {
    run("replica", "hollow_copies");
}

/// B20, B32
#[test]
fn a_replica_that_was_away_takes_over_the_bucket() {
    if has_programs(&["restic"]) {
        run("replica", "bucket_takeover");
    }
}

/// B32
#[test]
fn the_bucket_keeps_snapshots_of_unknown_origin() {
    if has_programs(&["restic"]) {
        run("replica", "unknown_snapshots");
    }
}

/// B20
#[test]
fn a_replica_deletes_only_snapshots_that_were_pruned() {
    if has_programs(&["nc"]) {
        run("replica", "copied_snapshots");
    }
}

/// B31
#[test]
fn the_restic_server_gives_no_old_snapshot_as_the_latest() {
    if has_programs(&["restic"]) {
        run("replica", "restic_behind");
    }
}

/// B32
#[test]
fn the_bucket_keeps_snapshots_of_stock_restic() {
    if has_programs(&["restic"]) {
        run("replica", "snapshot_of_restic");
    }
}

/// B32
#[test]
fn a_replica_that_missed_a_pruned_snapshot_deletes_it_from_the_bucket() {
    if has_programs(&["restic"]) {
        run("replica", "missed_snapshot");
    }
}

/// B23, B32
#[test]
fn a_lost_pack_is_not_hidden_and_stops_no_copy() {
    if has_programs(&["restic"]) {
        run("replica", "lost_pack");
    }
}

/// B32
#[test]
fn a_full_directory_makes_room() {
    run("observer", "full_bucket");
}

/// B32
#[test]
fn damaged_records_are_repaired_and_stay_out_of_the_bucket() {
    if has_programs(&["nc"]) {
        run("observer", "damaged_records");
    }
}

/// B32, B33
#[test]
fn a_bucket_that_nobody_fills_fails_the_node() {
    if has_programs(&["nc"]) {
        run("replica", "unfilled_bucket");
    }
}

/// B7, B56
#[test]
fn every_tool_stores_one_snapshot() {
    if has_programs(&["go", "javac", "node", "rsync", "scp", "sponge"]) {
        run_on(&["observer", "replica"], "../backup/scenarios/tools", &String::new);
    }
}

#[test]
fn every_tool_with_an_unknown_name_stores_its_data_or_fails() {
    if has_programs(&["rsync", "scp", "sponge"]) {
        run("observer", "renamed_tools");
    }
}

/// B6, B22, B56
#[test]
fn only_named_readers_get_a_dump_and_never_the_wrong_one() {
    if has_programs(&["rsync"]) {
        run("observer", "private_dumps");
    }
}

/// B22, B56
#[test]
fn a_rename_shows_no_private_file() {
    run("observer", "private_files");
}

/// B56, L10, M8
#[test]
fn files_that_outgrow_the_tree_have_limits() {
    let earlier = || format!("EARLIER={}", quoted(&Release::V0_1_9.program()));
    if Release::V0_1_9.is_built() {
        run_on(&["replica"], "../backup/scenarios/large_files", &earlier);
    }
}

/// B4, B5
#[test]
fn only_a_truncation_makes_a_writer_of_a_read_write_open() {
    if has_programs(&["sqlite3"]) {
        run("replica", "read_write");
    }
}

#[test]
fn restores_reports_and_manifests_work_beside_0_1_9() {
    let release = || format!("RELEASE={}", quoted(&Release::V0_1_9.program()));
    if Release::V0_1_9.is_built() {
        run_on(&["replica"], "../backup/scenarios/mixed_releases", &release);
    }
}

/// B15, B34
#[test]
fn a_lost_path_leaves_the_others_current() {
    run("observer", "lost_paths");
}

/// B57
#[test]
fn the_replicas_move_to_new_hosts() {
    run("replica", "new_hosts");
}

/// B57
#[test]
fn a_removal_takes_no_backup_along() {
    run("replica", "removals");
}

/// B57
#[test]
fn no_copy_is_evicted_during_a_removal() {
    run("replica", "removal_and_eviction");
}

/// B58
#[test]
fn runs_and_restores_leave_the_daemons_alone() {
    run("observer", "daemon_directories");
}

/// B59
#[test]
fn a_directory_does_not_drop_out_in_silence() {
    run("observer", "dropped_directories");
}

/// B60
#[test]
fn a_stored_key_that_others_can_read_is_critical() {
    run("observer", "exposed_key");
}

/// B37, B43
#[test]
fn a_run_leaves_out_what_restic_does_and_touches_none_of_it() {
    if has_programs(&["restic"]) {
        run("observer", "left_out");
    }
}

/// B19, B33
#[test]
fn a_quiet_month_raises_no_alarm() {
    let nights = || format!("NIGHTS={}", seeds::sized(7, 30));
    if has_programs(&["journalctl", "logrotate", "nc", "restic"]) {
        run_on(&["replica"], "../backup/scenarios/quiet_month", &nights);
    }
}

/// B32, S5
#[test]
fn a_bucket_has_a_whole_backup_at_each_step() {
    if has_programs(&["nc"]) {
        run("observer", "slow_bucket");
    }
}

/// B32, S5
#[test]
fn a_bucket_learns_of_a_new_snapshot_before_the_old_one_goes() {
    if has_programs(&["nc"]) {
        run("observer", "marked_snapshot");
    }
}

#[test]
fn a_full_replica_leaves_its_place_until_it_has_room() {
    if has_programs(&["nc"]) {
        run("replica", "full_holder");
    }
}

#[test]
fn a_full_host_prunes_the_snapshot_that_did_not_fit() {
    if has_programs(&["nc"]) {
        run("replica", "full_host");
    }
}

/// B50
#[test]
fn an_observer_leaves_a_full_replica() {
    run("replica", "full_scheduler");
}

/// L10
#[test]
fn a_failure_names_its_cause_and_a_fence_keeps_streams_out() {
    run("observer", "failure_causes");
}

#[test]
fn a_run_without_a_name_has_all_tasks() {
    run("replica", "all_tasks");
}

#[test]
fn a_request_gets_its_own_result() {
    run("observer", "own_results");
}

/// B26, B35
#[test]
fn the_after_hook_does_not_wait_for_the_copies() {
    run("observer", "early_after");
}

#[test]
fn a_skipped_mount_leaves_its_directory() {
    run("observer", "mount_points");
}

#[test]
fn patterns_for_restic_mean_what_they_do_there() {
    if has_programs(&["restic"]) {
        run("observer", "restic_patterns");
    }
}

#[test]
fn a_new_machine_id_alone_makes_no_clone() {
    run("observer", "machine_ids");
}

#[test]
fn a_host_is_not_taken_for_another_of_its_name() {
    if has_programs(&["restic"]) {
        run("observer", "namesakes");
    }
}

#[test]
fn streams_of_two_hosts_with_one_name_displace_nothing() {
    run("observer", "namesake_streams");
}

#[test]
fn commands_get_the_variables_of_cron() {
    run("observer", "cron_variables");
}

#[test]
fn reports_and_hints_name_their_own_task() {
    run("observer", "own_tasks");
}
