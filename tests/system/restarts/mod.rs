//! Tests of restarts and outages. Each scenario is a script beside this file, which `host.sh` runs.

mod lock_faults;
mod remedies;
mod rotation;
mod scoped_hosts;
mod whole_files;

use crate::support::cluster::quoted;
use crate::support::plan::{SCOPED_VARIABLE, spread, time_limit};
use crate::support::{
    KEEPFS, can_make_namespaces, can_mount, has_linux, has_programs, is_root, shell,
};
use crate::system::releases::Release;
use crate::system::systemd::{boot, can_boot};
use std::path::Path;
use std::time::Duration;

/// A script is ended this long before its test would be, so that its output is shown.
const REPORT_TIME: Duration = Duration::from_secs(3);

fn script(name: &str) -> String {
    quoted(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/restarts").join(name))
}

/// Runs a scenario on a replica, and then on an observer. CI runs it on one of them.
fn run(scenario: &str) {
    run_on(&["replica", "observer"], scenario, &String::new);
}

/// Like [`run`], but the first restart is an upgrade from `release`.
fn run_from(release: Release, scenario: &str) {
    if release.is_built() {
        let variables = || format!("RELEASE={}", quoted(&release.program()));
        run_on(&["replica", "observer"], scenario, &variables);
    }
}

/// Runs a scenario with each of these kinds of host `h`. `variables` returns assignments for it.
pub fn run_on(kinds: &[&str], scenario: &str, variables: &dyn Fn() -> String) {
    let programs = ["inotifywait", "ip", "jq", "pgrep", "python3", "strace"];
    if !(has_linux([6, 9])
        && can_mount()
        && is_root()
        && can_make_namespaces()
        && has_programs(&programs))
    {
        return;
    }

    let timeout = time_limit().saturating_sub(REPORT_TIME);
    let host = script("host.sh");
    let variables = variables();
    let is_scoped = std::env::var_os(SCOPED_VARIABLE).is_some();
    let kinds = if is_scoped { kinds } else { spread(scenario, kinds) };
    for kind in kinds.iter().filter(|kind| !is_scoped || **kind == "observer") {
        let command = format!("{variables} bash {host} {KEEPFS} {kind} {scenario}");
        let result = shell::try_sh(&command, timeout);
        assert_eq!(result.code, Some(0), "on a {kind}:\n{}{}", result.out, result.err);
    }
}

/// K1, K3, K4.
#[test]
fn open_files_mounts_and_watches_carry_on() {
    run("files");
}

/// P8.
#[test]
fn a_host_works_in_its_subtrees_and_gets_no_others() {
    run_on(&["observer"], "subtrees", &String::new);
}

#[test]
fn a_command_without_a_mount_fetches_only_the_way_to_its_paths() {
    run_on(&["observer"], "fetches", &String::new);
}

/// U4.
#[test]
fn a_replica_of_0_1_9_serves_the_commands_that_ask_for_less() {
    if Release::V0_1_9.is_built() {
        let release = || format!("RELEASE={}", quoted(&Release::V0_1_9.program()));
        run_on(&["observer"], "fetches", &release);
    }
}

/// P8.
#[test]
fn zookeeper_clients_get_only_the_subtrees_of_their_host() {
    if crate::support::zookeeper::has_kazoo() {
        run_on(&["observer"], "znode_subtrees", &String::new);
    }
}

/// F16, M1.
#[test]
fn a_rename_over_a_znode_shows_no_private_file() {
    run("znode_renames");
}

/// F9.
#[test]
fn observers_release_a_removed_file_together() {
    run_on(&["observer"], "removals", &String::new);
}

/// K2.
#[test]
fn locks_queues_entries_and_jobs_carry_on() {
    run("locks");
}

/// K1, K2, U4.
#[test]
fn a_mount_of_0_1_9_is_upgraded_with_its_files_locks_and_drafts() {
    for scenario in ["files", "locks", "draft_upgrade", "reader_upgrade"] {
        run_from(Release::V0_1_9, scenario);
    }
}

/// K1, U4.
#[test]
fn a_connection_passes_to_0_1_9_and_back_whichever_has_mounted_it() {
    run_from(Release::V0_1_9, "connection");
}

/// K5, U4.
#[test]
fn a_crashed_mount_of_0_1_9_is_upgraded_with_its_readers_and_locks() {
    run_from(Release::V0_1_9, "crash_upgrade");
}

/// K2, P7, P8, U4.
#[test]
fn a_scoped_observer_of_0_1_9_is_upgraded_under_a_lock() {
    if Release::V0_1_9.is_built() {
        let release = || format!("RELEASE={}", quoted(&Release::V0_1_9.program()));
        run_on(&["observer"], "scoped_upgrade", &release);
    }
}

/// U4.
#[test]
fn a_mount_of_an_older_release_is_refused_and_left_as_it_is() {
    run("too_old");
}

/// K1, K5.
#[test]
fn a_mount_that_has_never_had_a_session_is_taken_over() {
    run("sessionless");
}

/// F2.
#[test]
fn a_failed_first_write_never_empties_its_file() {
    run("failed_writes");
}

/// K1, K2, K3.
#[test]
fn a_hundred_restarts_go_unnoticed() {
    if has_linux([6, 16]) {
        run("load");
    }
}

#[test]
fn a_waiting_call_is_resent_once_and_can_be_killed() {
    run("resend");
}

#[test]
fn a_wait_keeps_its_age_and_the_mount_its_request_timeout() {
    run("request_timeout");
}

/// K5.
#[test]
fn after_a_crash_locks_stay_readers_work_and_writers_fail() {
    run("crash");
}

/// T4, K5.
#[test]
fn failed_calls_leave_no_ticket_behind() {
    run("failed_tickets");
}

#[test]
fn a_dead_zookeeper_clients_session_expires_between_restarts() {
    run("dead_client");
}

/// K6.
#[test]
fn without_a_daemon_calls_fail_and_jobs_stop() {
    run("absence");
}

/// K6, K9.
#[test]
fn without_a_daemon_only_the_root_is_answered_for() {
    if has_programs(&["fusermount3"]) {
        run("root");
    }
}

/// K1, K9, U4.
#[test]
fn a_keeper_that_answers_for_the_root_hands_over_to_0_1_9() {
    run_from(Release::V0_1_9, "root_rollback");
}

/// L13.
#[test]
fn the_log_names_a_paused_holder_that_is_killed_after_sigterm() {
    run("paused_stop");
}

/// C6, K2.
#[test]
fn a_cluster_outlives_its_name_server_and_follows_moved_names() {
    run_on(&["observer"], "names", &String::new);
}

#[test]
fn leaked_connections_leave_the_log_and_the_peers_their_descriptors() {
    run_on(&["replica"], "descriptors", &String::new);
}

/// K1, K2, K5, K7, for `keepfs up` and an ordinary user.
#[test]
fn a_user_restarts_a_single_replica() {
    if !(can_mount() && is_root() && can_make_namespaces() && has_programs(&["fusermount3"])) {
        return;
    }

    let namespaces = "unshare --net --pid --kill-child --mount-proc";
    shell::sh(&format!("{namespaces} bash {} {KEEPFS}", script("user.sh")));
}

/// K1, K5.
#[test]
fn a_restart_works_on_linux_6_1() {
    if has_programs(&["fusermount3", "ip", "setpriv"]) && can_boot() {
        // Each system call of the guest waits for the host's scheduler several times. Beside a
        // compiler, a restart would outlast the lease. A container may refuse the priority.
        shell::sh(&format!("chrt --rr --all-tasks --pid 1 {} || :", std::process::id()));

        let console = boot(&format!("{} program={KEEPFS}", script("old_kernel.sh")));
        assert!(console.contains("\nall of it worked"), "{console}");
    }
}

/// K7.
#[test]
fn a_mount_ends_only_on_request_or_for_other_options() {
    run("settings");
}

/// C1, C4, C5, C7.
#[test]
fn a_read_waits_until_it_is_current_or_the_host_is_offline() {
    run("reads");
}

/// L8.
#[test]
fn the_holder_of_a_lost_lock_changes_nothing() {
    run("former_holder");
}

/// L8, U4.
#[test]
fn a_range_that_is_unlocked_blocks_nothing() {
    run("unlocked_ranges");
    run_from(Release::V0_1_9, "unlocked_ranges");
}

/// K1.
#[test]
fn a_file_that_reads_as_empty_does_so_after_a_restart() {
    run("emptied");
}

/// F6.
#[test]
fn open_readers_cost_no_copy_of_their_file() {
    run_on(&["observer"], "many_readers", &String::new);
}

/// L5, L13.
#[test]
fn a_holder_is_stopped_before_its_lock_passes_on() {
    run("guard");
}

/// K1, K6, L4, L13.
#[test]
fn a_session_outlasts_an_outage_of_the_whole_cluster() {
    run("outage");
}

/// J14, J15.
#[test]
fn jobs_wait_out_an_outage_and_may_have_pauses() {
    run("wait_online");
}

#[test]
fn a_scoped_host_lists_what_is_there_and_runs_jobs_in_a_full_tree() {
    run_on(&["observer"], "scoped_upkeep", &String::new);
}

#[test]
fn other_programs_delay_neither_watchers_nor_tickets() {
    run_on(&["replica"], "busy_host", &String::new);
}

#[test]
fn a_replica_refuses_to_start_if_it_has_joined_what_is_now_another_cluster() {
    run_on(&["observer"], "second_cluster", &String::new);
}

#[test]
fn an_initial_member_that_has_lost_its_disk_runs_no_second_cluster() {
    run_on(&["observer"], "lost_disk", &String::new);
}

#[test]
fn commands_name_a_daemon_that_is_still_starting() {
    run_on(&["observer"], "starting", &String::new);
}

#[test]
fn a_replica_that_removes_itself_lists_the_others_as_reachable() {
    run_on(&["replica"], "own_removal", &String::new);
}
