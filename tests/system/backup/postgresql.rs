//! Follows `docs/guides/postgresql.md` with real servers. The scenarios run the guide's own blocks.

use crate::support::has_programs;
use crate::system::restarts::run_on;

fn run(scenario: &str) {
    if has_programs(&["cron", "pg_basebackup", "sudo"]) {
        run_on(&["observer"], &format!("../backup/scenarios/{scenario}"), &String::new);
    }
}

#[test]
fn a_database_is_recovered_to_a_row_after_its_primary_is_lost() {
    run("postgresql_failover");
}

#[test]
fn a_failed_attempt_does_not_stop_the_archive_nor_an_absent_daemon_end_a_recovery() {
    run("postgresql_faults");
}

#[test]
fn the_commands_for_a_disk_archive_and_recover() {
    run("postgresql_plain");
}
