//! Tests that nobody reads half a file.

use super::{run, run_on};
use crate::support::has_programs;

fn can_run() -> bool {
    has_programs(&[
        "dash", "getfattr", "git", "nft", "patch", "perl", "rsync", "sqlite3", "unzip", "vim",
    ])
}

fn run_one(kind: &str, scenario: &str) {
    if can_run() {
        run_on(&[kind], scenario, &String::new);
    }
}

/// F12, F13, F16.
#[test]
fn every_writer_shows_only_whole_versions_on_a_replica() {
    run_one("replica", "writers");
}

/// F12, F13, F16.
#[test]
fn every_writer_shows_only_whole_versions_on_a_scoped_observer() {
    run_one("observer", "writers");
}

#[test]
fn every_writer_with_an_unknown_name_saves_or_fails() {
    run_one("observer", "renamed_writers");
}

/// F12, F13, F14, F15.
#[test]
fn an_atomic_directory_keeps_its_rules() {
    if can_run() {
        run("drafts");
    }
}

/// W11, W12.
#[test]
fn a_close_event_means_a_close() {
    run("closes");
}

/// F17.
#[test]
fn a_directory_is_published_in_one_change() {
    if can_run() {
        run("publish");
    }
}

#[test]
fn a_directory_is_removed_in_one_change() {
    run("rm_recursive");
}

/// F16.
#[test]
fn saving_a_znode_changes_only_its_data() {
    run_one("observer", "znodes");
}

/// K1, F12, F15, F19.
#[test]
fn a_restart_forgets_no_removal_producer_warning_or_grant() {
    run("forgotten_state");
}

/// K5, K10.
#[test]
fn a_crash_changes_no_file_in_silence() {
    run("silent_crashes");
}
