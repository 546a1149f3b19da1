//! The fault run: clients use three replicas and two observers while seeded faults hit them, and
//! checkers compare the recorded history with the promises of docs/reference/semantics.md.
//!
//! `faults` plans the faults and `testbed` injects them. `workloads` are the client processes,
//! which append to the `history`. `run` coordinates them. See "The fault run" in
//! docs/internals/testing.md.

mod checkers;
mod faults;
mod history;
mod options;
mod run;
#[path = "../support/runner/mod.rs"]
mod runner;
mod summary;
#[path = "../support/mod.rs"]
mod support;
mod testbed;
mod workloads;

use history::History;
use options::Options;
use std::fs;
use std::path::Path;
use support::disk::can_make_disks;
use support::needs::announce;
use support::zookeeper::has_kazoo;
use support::{can_make_namespaces, can_mount, has_programs};

/// How many violations a failure prints. The file `violations` has all of them.
const PRINTED_VIOLATIONS: usize = 20;

/// Client processes are this test too, started again with their role in the environment.
#[test]
fn promises_hold_under_faults() {
    if let Some(assignment) = workloads::Assignment::from_environment() {
        return workloads::perform(assignment);
    }
    let options = Options::from_environment();
    if let Some(directory) = &options.recheck {
        return check(directory, "");
    }
    if !can_mount()
        || !can_make_namespaces()
        || !has_programs(&["nft", "tc", "setfattr"])
        || !has_kazoo()
        || !can_make_disks()
    {
        return;
    }
    let name = format!("faults-{}-{}", options.seed, jiff::Timestamp::now().as_millisecond());
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&directory).unwrap();
    announce(&format!("the history and the logs go to {}", directory.display()));
    support::seeds::run(options.seed, |seed| {
        run::run(&options, &directory);
        check(&directory, &format!("seed {seed}: "));
    });
    if !options.keep {
        fs::remove_dir_all(&directory).unwrap();
    }
}

/// Prints the summary of the history in `directory`, and fails if it breaks a promise.
fn check(directory: &Path, label: &str) {
    let history = History::load(directory);
    let violations: Vec<String> = checkers::check(&history).iter().map(|v| v.to_string()).collect();
    let verdict =
        format!("{label}{} faults, {} violations", history.faults.len(), violations.len());
    announce(&format!("{}{verdict}", summary::text(&history)));
    if !violations.is_empty() {
        fs::write(directory.join("violations"), violations.join("\n") + "\n").unwrap();
        let first = violations[..violations.len().min(PRINTED_VIOLATIONS)].join("\n");
        panic!("{verdict}; the history and the logs are in {}\n{first}", directory.display());
    }
}
