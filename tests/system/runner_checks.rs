//! Tests of the test runner. Each starts a second runner, in which it misbehaves.

use crate::support::cluster::{Cluster, quoted};
use crate::support::needs::skip;
use crate::support::plan::TEST_VARIABLE;
use crate::support::shell::{ScriptResult, try_sh};
use crate::support::{can_mount, is_root, test_name};
use std::time::Duration;
use std::{env, fs};

const INNER: &str = "RUNNER_CHECK";

fn is_inner() -> bool {
    env::var_os(INNER).is_some()
}

/// Runs the current test in a new runner, with the shell assignments `variables`.
fn run_inner(variables: &str) -> ScriptResult {
    let program = quoted(&env::current_exe().unwrap());
    let test = test_name();
    let script = format!("env -u {TEST_VARIABLE} {INNER}=1 {variables} {program} --exact {test}");
    try_sh(&script, Duration::from_secs(120))
}

#[test]
fn a_test_that_hangs_in_a_mount_fails_and_leaves_nothing() {
    if !can_mount() {
        return;
    }
    if is_inner() {
        let cluster = Cluster::start(1);
        cluster.replicas[0].signal(libc::SIGSTOP);
        return fs::write(cluster.path(0, "f"), "").unwrap();
    }

    let directory = tempfile::Builder::new().prefix("").tempdir().unwrap();
    let ran = run_inner(&format!("TEST_SECONDS=5 TMPDIR={}", quoted(directory.path())));
    assert!(ran.code == Some(101) && ran.out.contains("exceeded its time limit of 5s"), "{ran:?}");

    let search = format!("pgrep -af '[-]-data {}'", directory.path().display());
    let daemons = try_sh(&search, Duration::from_secs(60));
    assert_eq!(daemons.code, Some(1), "{daemons:?}");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
}

#[test]
fn a_test_that_cannot_be_killed_is_abandoned() {
    if is_inner() {
        // A supervisor that is traced and stopped ends nothing, even as the init of a namespace.
        // SAFETY: this request takes no pointer.
        let attached =
            unsafe { libc::ptrace(libc::PTRACE_ATTACH, libc::getppid(), 0usize, 0usize) };
        assert_eq!(attached, 0);
        return std::thread::sleep(Duration::from_secs(100));
    }
    if !is_root() {
        return;
    }

    let ran = run_inner("TEST_SECONDS=5");
    let report = format!("FAILED {} (abandoned", test_name());
    assert!(ran.code == Some(101) && ran.err.contains(&report), "{ran:?}");
}

#[test]
fn a_skipped_test_is_named_and_fails_in_ci() {
    if is_inner() {
        return skip("it needs a tool");
    }

    let ran = run_inner("CI=");
    assert!(ran.code == Some(0) && ran.out.contains("0 passed; 0 failed; 1 ignored"), "{ran:?}");
    assert!(ran.err.contains(&format!("SKIPPED {}: it needs a tool", test_name())), "{ran:?}");

    let ran = run_inner("CI=true");
    assert!(ran.code == Some(101) && ran.out.contains("CI must not skip"), "{ran:?}");
}
