//! Tests of `backup` directories. Where they can, they take a local directory as their oracle.

use super::run;
use crate::support::cluster::quoted;
use crate::support::{has_programs, seeds};
use crate::system::releases::Release;
use crate::system::restarts::run_on;

/// Runs a scenario on a replica, and then on an observer. CI runs it on one of them.
fn run_on_both(scenario: &str) {
    run_on(&["replica", "observer"], &format!("../backup/scenarios/{scenario}"), &String::new);
}

fn can_move_the_clock() -> bool {
    has_programs(&["faketime", "nc"])
}

/// B27, B61, B63
#[test]
fn tools_that_keep_their_own_history_work_as_on_a_disk() {
    if has_programs(&["borg", "rsnapshot", "rsync"]) {
        run("observer", "directory_tools");
    }
}

/// B19, B27, B61, B62, B63
#[test]
fn generated_scripts_end_as_on_a_disk() {
    if can_move_the_clock() {
        let variables = || format!("SEED={} NIGHTS={}", seeds::of_commit(), seeds::sized(4, 9));
        run_on(&["observer"], "../backup/scenarios/store_nights", &variables);
    }
}

/// B34, B62
#[test]
fn the_last_good_dump_outlasts_failed_nights() {
    if can_move_the_clock() {
        run("observer", "directory_failures");
    }
}

/// B27, B63, S1
#[test]
fn a_directory_stays_in_step_with_its_snapshots() {
    if has_programs(&["rsync"]) {
        run("observer", "directory_recovery");
    }
}

/// B61, B62
#[test]
fn a_prune_takes_no_good_file_along_with_failed_work() {
    if can_move_the_clock() {
        run("observer", "directory_last_good");
    }
}

/// B27, B62, B63
#[test]
fn no_writer_harms_the_files_of_another() {
    run("observer", "directory_writers");
}

/// B19, B61
#[test]
fn keep_prefers_the_end_of_a_run() {
    if can_move_the_clock() {
        run("observer", "directory_keep");
    }
}

/// B7, B27
#[test]
fn a_script_that_writes_nothing_hides_nothing() {
    if can_move_the_clock() {
        run("observer", "directory_quiet");
    }
}

/// B27, B62
#[test]
fn every_host_reads_the_files_and_can_take_over_the_job() {
    run("replica", "directory_hosts");
}

/// B27
#[test]
fn the_spool_is_a_cache() {
    if has_programs(&["nc"]) {
        run_on_both("directory_cache");
    }
}

/// B27
#[test]
fn stored_files_make_room_on_a_full_disk() {
    run("observer", "directory_full_disk");
}

/// B62, B63
#[test]
fn an_interrupted_copy_does_not_stop_an_archive() {
    run_on_both("directory_archive");
}

#[test]
fn a_directory_takes_200_000_names() {
    run("observer", "directory_limit");
}

/// B61
#[test]
fn the_nights_of_0_1_9_stay_whole_after_an_upgrade() {
    let release = || format!("RELEASE={}", quoted(&Release::V0_1_9.program()));
    if Release::V0_1_9.is_built() && can_move_the_clock() {
        run_on(&["observer"], "../backup/scenarios/directory_upgrade", &release);
    }
}

/// B61, U4
#[test]
fn an_upgrade_between_two_jobs_loses_no_dump() {
    let release = || format!("RELEASE={}", quoted(&Release::V0_1_9.program()));
    if Release::V0_1_9.is_built() && can_move_the_clock() {
        run_on(&["observer"], "../backup/scenarios/directory_upgrade_jobs", &release);
    }
}

/// B63
#[test]
fn store_empties_the_directory_only_of_its_own_last_run() {
    if has_programs(&["rsync"]) {
        run("observer", "store_flags");
    }
}

/// B27
#[test]
fn backup_directories_have_limits() {
    run("replica", "many_directories");
}

/// B27, B61
#[test]
fn the_dumps_of_one_script_are_restored_together() {
    run("observer", "several_dumps");
}

/// B63
#[test]
fn a_script_under_store_is_one_snapshot() {
    run_on_both("store_script");
}

/// B63, K4
#[test]
fn no_part_of_an_interrupted_script_under_store_is_good() {
    run_on(&["observer", "replica"], "../backup/scenarios/store_interrupted", &String::new);
}

/// B63
#[test]
fn a_file_without_its_mark_is_as_good_as_the_work_that_wrote_it() {
    for ending in ["success", "failure", "none"] {
        run_on(&["observer"], "../backup/scenarios/unmarked_files", &|| format!("ENDING={ending}"));
    }
}

/// B63
#[test]
fn each_link_to_a_cut_file_has_the_last_good_version_of_its_path() {
    for link in ["a", "latest"] {
        run_on(&["observer"], "../backup/scenarios/cut_links", &|| format!("LINK={link}"));
    }
}

/// B63
#[test]
fn a_run_in_a_new_directory_is_not_taken_for_the_last() {
    run("observer", "store_remade");
}

/// B63
#[test]
fn a_script_under_store_works_beside_0_1_9() {
    let release = || format!("RELEASE={}", quoted(&Release::V0_1_9.program()));
    if Release::V0_1_9.is_built() {
        run_on(&["observer", "replica"], "../backup/scenarios/store_mixed", &release);
        run_on(&["observer"], "../backup/scenarios/unmarked_mixed", &release);
    }
}

/// B63
#[test]
fn database_tools_work_under_store() {
    if has_programs(&["autopostgresqlbackup", "pg_basebackup", "sqlite3"]) {
        run("observer", "store_tools");
    }
}
