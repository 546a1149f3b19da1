//! Tests that the protections leave healthy programs alone, and still catch broken ones. Each
//! scenario is a script beside this file.

use crate::support::cluster::{Cluster, quoted};
use crate::support::needs::needs;
use crate::support::zookeeper::has_kazoo;
use crate::support::{KEEPFS, can_mount, has_linux, has_programs, seeds};
use crate::system::restarts::run_on;
use std::path::Path;

const RUNTIMES: &[&str] =
    &["busybox", "dash", "go", "javac", "ksh", "node", "perl", "php", "ruby", "zsh"];

fn run(scenario: &str, variables: &str) {
    let kinds = seeds::sized(&["observer"][..], &["observer", "replica"]);

    // The tests may have been started with `&`, which would make every script a background job.
    let variables = || format!("env --default-signal=INT,QUIT {variables}");
    run_on(kinds, &format!("../programs/{scenario}"), &variables);
}

/// F12, B1.
#[test]
fn a_program_with_threads_is_judged_by_its_wait_status() {
    if !can_mount() || !has_linux([6, 6]) {
        return;
    }
    let act =
        quoted(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/system/programs/acts/act.py"));

    Cluster::start(1).sh(&format!(
        "cd $a; mkdir d backup/node/n; {KEEPFS} role d --atomic
         for file in d/f backup/node/n/backup; do
             for round in 1 2 3; do
                 TEXT=$round python3 {act} print - >$file; test $(cat $file) = $round
             done
             TEXT=half python3 {act} die - >$file || test $? = 137
             test $(cat $file) = 3
         done"
    ));
}

/// F12, B1.
#[test]
fn every_runtime_does_every_act() {
    if has_programs(RUNTIMES) {
        run("runtimes", "DAEMON=root");
    }
}

#[test]
fn every_runtime_saves_through_a_daemon_that_is_not_root() {
    if has_programs(RUNTIMES) && has_linux([6, 15]) {
        run("runtimes", "DAEMON=user");
    }
}

/// F12, F15.
#[test]
fn a_file_a_draft_and_a_stream_end_with_their_writers() {
    run("endings", "");
}

/// F18.
#[test]
fn generated_scripts_do_what_they_do_on_a_local_disk() {
    let count = seeds::variable("SCRIPTS").unwrap_or(seeds::sized(60, 400));
    if has_programs(&["cc", "dash"]) {
        run("generated", &format!("FIRST={} SCRIPTS={count}", seeds::of_commit()));
    }
}

/// F18.
#[test]
fn a_file_that_is_truncated_twice_ends_as_on_a_local_disk() {
    if has_programs(&["dash"]) {
        run("truncations", "");
    }
}

/// F4, F18.
#[test]
fn a_command_does_not_read_its_own_old_output() {
    if has_programs(&["dash"]) {
        run("own_output", "");
    }
}

/// F5, F12.
#[test]
fn a_draft_or_a_late_removal_erases_no_later_write() {
    run("kept_writes", "");
}

/// F8, F10.
#[test]
fn a_mapping_hides_no_store_and_erases_no_append() {
    run("mapped_files", "");
}

/// F19.
#[test]
fn each_version_is_served_under_its_own_mode() {
    run("private_versions", "");
}

/// F18.
#[test]
fn the_file_tests_of_python_pass_in_an_atomic_directory() {
    let is_installed = Path::new("/usr/lib/python3.11/test/test_fileio.py").exists();
    if needs("libpython3.11-testsuite", is_installed) {
        run_on(&["observer"], "../programs/python_suite", &String::new);
    }
}

/// F14, F18, W1.
#[test]
fn readers_and_watchers_get_the_right_version() {
    if has_programs(&["node"]) {
        run("readers", "");
    }
}

/// F15.
#[test]
fn the_status_lists_a_draft_that_stays_open() {
    run("open_draft", "");
}

/// F16.
#[test]
fn a_file_that_is_left_in_zk_becomes_a_znode() {
    if has_programs(&["vim"]) && has_kazoo() {
        run("leftovers", "");
    }
}

/// F17, P2.
#[test]
fn a_publication_spares_and_names_what_it_would_harm() {
    run("publication", "");
}

#[test]
fn put_replaces_what_it_cannot_write() {
    run("put", "");
}

/// H9.
#[test]
fn no_command_gives_a_file_new_readers_unasked() {
    run("new_readers", "");
}

/// L5.
#[test]
fn no_report_shows_a_private_name() {
    run("private_names", "");
}
