//! B16: tests that a snapshot is suspect if a process that produced its stream fails.

use super::Streams;
use crate::support::events::thread_files;
use crate::support::shell::ScriptResult;
use crate::support::{eventually, has_programs};
use serde_json::Value;

impl Streams {
    fn snapshot_names(&self) -> Vec<String> {
        let names = self.sh("ls $a/backup/node/web1/snapshots 2>/dev/null || true");
        names.lines().map(str::to_owned).collect()
    }

    fn manifest(&self, name: &str) -> Value {
        serde_json::from_str(
            &self.sh(&format!("cat $a/backup/node/web1/snapshots/{name}/manifest")),
        )
        .unwrap()
    }

    /// Runs a script that must create exactly one snapshot. Returns its name and the script's
    /// result.
    fn create_snapshot(&self, script: &str) -> (String, ScriptResult) {
        let before = self.snapshot_names();
        let ran = self.try_sh(script);
        let created: Vec<_> =
            self.snapshot_names().into_iter().filter(|name| !before.contains(name)).collect();
        assert_eq!(created.len(), 1, "{script}: {ran:?}");
        (created[0].clone(), ran)
    }

    /// Asserts that the script creates a suspect snapshot whose reason contains `expected`.
    fn expect_suspect(&self, script: &str, expected: &str) -> ScriptResult {
        let (name, ran) = self.create_snapshot(script);
        let manifest = self.manifest(&name);
        assert_eq!(manifest["state"], "suspect", "{script}: {ran:?} {manifest:#}");
        let reason = manifest["reason"].as_str().unwrap();
        assert!(reason.contains(expected), "{script}: {reason}");
        ran
    }
}

#[test]
fn a_producer_that_fails_makes_a_snapshot_suspect() {
    let Some(streams) = Streams::start() else { return };
    streams.expect_snapshot("echo good > $B");
    let fails = "(cat $f; sleep 0.5; exit 3)";
    let ran = streams.expect_suspect(&format!("{fails} | gzip > $B"), "failed with exit code 3");
    assert!(ran.code == Some(1) && ran.err.contains("Input/output error"), "{ran:?}");
    for (script, expected) in [
        (format!("{fails} | cat | cat | cat | cat > $B"), "failed with exit code 3"),
        (format!("gzip < <{fails} > $B"), "failed with exit code 3"),
        ("(cat $f; kill -9 $BASHPID) | gzip > $B".into(), "was killed by signal 9"),
        ("{ sh -c 'echo part; exit 4'; echo rest; } > $B".into(), "sh (process "),
        ("tar c -C /etc passwd group | head -c 1000 > $B".into(), "the tar stream is truncated"),
        ("gzip < /dev/null > $B".into(), "holds no data"),
    ] {
        streams.expect_suspect(&script, expected);
    }
    assert_eq!(streams.sh("cat $R"), "good", "a suspect snapshot was read as the latest");
    let status = format!("{} backup status web1 --at $a", crate::support::KEEPFS);
    eventually("the status reports the suspect snapshot", super::SOON, || {
        let ran = streams.try_sh(&status);
        ran.code == Some(1) && ran.out.contains(" is suspect: ")
    });
    streams.expect_no_snapshot("false | cat > $B");
    streams.expect_no_snapshot("(echo x; exit 1) > $B");
}

#[test]
fn harmless_exit_codes_leave_a_snapshot_complete() {
    let Some(streams) = Streams::start() else { return };
    let (last, _) = streams.create_snapshot("{ echo a; cat $f; } > $B; exit 1");
    for script in [
        "yes | head -c 1000 > $B",
        "(yes; exit 1) | head -c 1000 > $B",
        "(cat $f; sleep 0.3; (exit 1) || true) | gzip > $B",
        "{ false || grep -q nobody-is-called-so /etc/passwd || cat $f; } > $B",
        "cat $f > $B & wait; exit 1",
        "sleep 100 & cat $f > $B; kill -9 $!",
    ] {
        let (name, ran) = streams.create_snapshot(script);
        assert_eq!(streams.manifest(&name)["state"], "complete", "{script}: {ran:?}");
    }
    // A thread watches each stream's producers after the close, and records a late failure.
    eventually("no producer is watched", super::SOON, || {
        let names = thread_files(streams.cluster.replicas[0].pid(), "comm");
        names.iter().all(|name| name != "keepfs-watch\n")
    });
    for name in streams.snapshot_names() {
        assert_eq!(streams.manifest(&name)["state"], "complete", "{name}");
    }
    assert_eq!(
        streams.manifest(&last)["state"],
        "complete",
        "the exit code of the parent shell made the snapshot suspect"
    );
}

#[test]
fn a_writer_that_fails_after_close_makes_the_snapshot_suspect() {
    let Some(streams) = Streams::start() else { return };
    if !has_programs(&["perl"]) {
        return;
    }
    streams.expect_snapshot("echo good > $B; sleep 1");
    let late = "perl -e 'open F, \">\", $ENV{B}; print F 1; close F or exit 9; exit 2'";
    let (name, ran) = streams.create_snapshot(late);
    assert_eq!(ran.code, Some(2), "{ran:?}");
    eventually("the snapshot becomes suspect", super::SOON, || {
        let manifest = streams.manifest(&name);
        manifest["reason"].as_str().is_some_and(|why| why.contains("failed with exit code 2"))
    });
    assert_eq!(streams.sh("cat $B"), "good");
}
