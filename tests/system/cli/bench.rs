//! Tests that `keepfs debug bench` and `keepfs doctor` work on any directory, and clean up.

use crate::support::{KEEPFS, eventually, send};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

#[test]
fn bench_reports_latencies_as_a_table_and_as_json() {
    let dir = tempfile::tempdir().unwrap();
    let bench = |flags: &[&str]| {
        let mut command = Command::new(KEEPFS);
        let output = command.args(["debug", "bench"]).args(flags).arg(dir.path()).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(output.stderr.is_empty(), "progress was printed without a terminal");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "the benchmark left files behind");
        String::from_utf8(output.stdout).unwrap()
    };
    let operations = [
        "create",
        "write 100 B",
        "open, read, close",
        "flock, unlock",
        "lock to the next of 8",
        "rename",
    ];

    let table = bench(&["--each", "20ms"]);
    assert!(operations.iter().all(|name| table.contains(name)), "{table}");
    assert_eq!(table.contains("This is a quick build."), cfg!(debug_assertions));
    let table = bench(&["locks", "--each", "20ms"]);
    let is_listed_correctly = |name: &&str| table.contains(name) == name.contains("lock");
    assert!(operations.iter().all(is_listed_correctly), "{table}");

    let figures: serde_json::Value =
        serde_json::from_str(&bench(&["--each", "20ms", "--json"])).unwrap();
    let results = figures["operations"].as_array().unwrap();
    let names: Vec<_> =
        results.iter().map(|figure| figure["operation"].as_str().unwrap()).collect();
    assert_eq!(names, operations);
    for figure in results {
        let number = |key: &str| figure[key].as_f64().unwrap();
        assert!(number("count") >= 1.0 && number("p50_us") > 0.0, "{figure}");
        assert!(number("p50_us") <= number("p99_us") && number("p99_us") <= number("max_us"));
    }
}

#[test]
fn the_arguments_of_the_first_release_are_accepted() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let mut command = Command::new(KEEPFS);
    command.args(["debug", "bench", "--quick", "--data-dir"]).args([
        disk.path(),
        dir.path(),
        dir.path(),
    ]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(table.contains("disk: append, sync") && table.contains("write, watched"), "{table}");
    assert_eq!(fs::read_dir(disk.path()).unwrap().count(), 0, "the benchmark left files behind");
}

/// `--watch` reports event latency relative to write latency, even if both paths are the same
/// directory.
#[test]
fn an_event_is_measured_against_its_write() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(KEEPFS);
    command
        .args(["debug", "bench", "--each", "20ms", "--json", "--watch"])
        .arg(dir.path())
        .arg(dir.path());
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let figures: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let median = |name: &str| {
        let results = figures["operations"].as_array().unwrap();
        results.iter().find(|figure| figure["operation"] == name).unwrap()["p50_us"]
            .as_f64()
            .unwrap()
    };
    let expected = median("its event elsewhere") / median("write, watched");
    // Parsing may round the last digit.
    let error = figures["event_per_write"].as_f64().unwrap() / expected - 1.0;
    assert!(error.abs() < 1e-9, "{figures}");
}

#[test]
fn doctor_probes_pass_in_a_local_directory() {
    let dir = tempfile::tempdir().unwrap();
    let doctor = |flags: &[&str], dir: &Path| {
        Command::new(KEEPFS).arg("doctor").args(flags).arg(dir).output().unwrap()
    };
    let output = doctor(&["--json"], dir.path());
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let findings = report["findings"].as_array().unwrap();
    let subjects: Vec<_> =
        findings.iter().map(|finding| finding["about"].as_str().unwrap()).collect();
    let probes = ["flock", "fcntl locks", "O_EXCL, mkdir", "atomic rename", "append", "inotify"];
    assert_eq!(subjects[..6], probes);
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0, "doctor left files behind");

    let missing = doctor(&[], &dir.path().join("nowhere"));
    let text = String::from_utf8(missing.stdout).unwrap();
    assert_eq!(missing.status.code(), Some(1));
    assert!(text.contains("WRONG") && text.contains("No such file"), "{text}");
}

#[test]
fn an_interrupted_doctor_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut doctor = Command::new(KEEPFS).arg("doctor").arg(dir.path()).spawn().unwrap();
    while fs::read_dir(dir.path()).unwrap().count() == 0 {
        assert_eq!(
            doctor.try_wait().unwrap(),
            None,
            "doctor exited before its files were observed"
        );
    }
    send(doctor.id(), libc::SIGTERM);
    doctor.wait().unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[test]
fn an_interrupted_bench_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Command::new(KEEPFS);
    command.args(["debug", "bench", "--each", "1h"]).arg(dir.path()).stdout(Stdio::piped());
    let child = command.spawn().unwrap();
    let entries = || fs::read_dir(dir.path()).unwrap().count();
    eventually("bench creates its working directory", Duration::from_secs(60), || entries() == 1);
    send(child.id(), libc::SIGINT);
    let output = child.wait_with_output().unwrap();
    assert!(!output.status.success() && output.stdout.is_empty());
    assert_eq!(entries(), 0);
}
