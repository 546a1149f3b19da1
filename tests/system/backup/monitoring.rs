//! Tests of what an operator observes during backups: progress, memory use, drills, alarms and
//! bandwidth.

use super::fixture::BackupFixture;
use crate::support::cluster::Cluster;
use crate::support::{can_mount, has_programs};
use std::fs;
use std::time::Duration;

#[test]
fn progress_is_shown_only_on_a_terminal() {
    if !can_mount() || !has_programs(&["script"]) {
        return;
    }
    let runs = BackupFixture::on(Cluster::start(1));
    // The job's command waits until its progress has appeared on the terminal.
    runs.sh(r#"echo "until grep -q 'running: ' $s.screen; do sleep 0.1; done
                     head -c 3000000 /dev/urandom" > $s.sh
        echo "full command='sh $s.sh'" > $a$n/strategy"#);
    let part = r"[1-9][0-9.]* [KM]iB of 2.86 MiB, .* left";
    for (subcommand, shown) in [
        ("run web", "running: "),
        ("restore web $s.back", part),
        ("restore web - > $s.poured", part),
        ("verify web", "of 2.86 MiB, .* left"),
        ("rebuild-catalog", "of [0-9] snapshots, .* left"),
    ] {
        if subcommand == "rebuild-catalog" {
            runs.when_caught_up("ls $s/../data/a/backup/node/web/manifests/*@*");
        }
        runs.sh(&format!(
            r#"TERM=xterm script -qefc "stty cols 200 rows 20; $k backup --at $a {subcommand}" $s.screen
               grep -E '{shown}' $s.screen || {{ cat -v $s.screen; false; }}"#
        ));
    }
    runs.sh("cmp $s.back $s.poured; echo 'running: ' > $s.screen");
    for subcommand in ["run web", "restore web $s.again", "verify web"] {
        let ran = runs.try_sh(&format!("$k backup --at $a {subcommand}"));
        assert_eq!((ran.code, &*ran.err), (Some(0), ""), "{subcommand}");
    }
}

/// Returns the peak resident memory of a process in bytes. The binary is counted at the size of a
/// release build, because a test build is several times larger.
pub fn peak_memory(pid: u32) -> u64 {
    const RELEASE_BINARY_BYTES: u64 = 12_000_000;
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let value = |key: &str| -> u64 {
        let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    };
    value("VmHWM:") - value("RssFile:") + RELEASE_BINARY_BYTES
}

/// B1: the stream is larger than the bound and cannot be deduplicated. As the node's first stream,
/// it also creates the repository password.
#[test]
fn a_stream_of_any_size_takes_no_daemon_more_than_160_mb() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    let script = runs.script("head -c 300000000 /dev/urandom | cat > $a$n/backup");
    let ran = runs.cluster.try_sh(&script, Duration::from_secs(600));
    assert_eq!(ran.code, Some(0), "{ran:?}");
    runs.until("test $(jq '.bytes == 300000000 and (.holders | length) > 1' $b$n/snapshots/latest/manifest) = true");
    let peaks =
        Vec::from_iter(runs.cluster.replicas.iter().map(|replica| peak_memory(replica.pid())));
    assert!(peaks.iter().all(|peak| *peak <= 160_000_000), "{peaks:?}");
}

/// B17: a drill reads a sample, and reads the whole snapshot once a month.
#[test]
fn drills_read_samples_and_all_of_it_once_a_month() {
    if !can_mount() || !has_programs(&["faketime"]) {
        return;
    }
    let (runs, offset) = BackupFixture::with_clock(1);
    // A smaller snapshot would always be read in full.
    runs.sh("head -c 70M /dev/urandom > $a$n/backup; echo stream drill=1d > $a$n/strategy");
    // Advances the clock by `days` and waits for the drill that is then due. A change to the tree
    // wakes the scheduler.
    let drill = |days: i64| {
        fs::write(&offset, format!("+{days}d")).unwrap();
        runs.until(&format!(
            r#"mkdir $a$n.other; rmdir $a$n.other
               at=$(sed -n 's/^last drill = \([^,]*\).*/\1/p' $a$n/status)
               test -n "$at" && test $(date -d $at +%s) -gt $(($(date +%s) + {days} * 86400 - 3600))"#
        ));
    };
    for (days, is_whole) in [(0, true), (2, false), (28, false), (32, true), (34, false)] {
        drill(days);
        let negation = if is_whole { "" } else { "!" };
        runs.until(&format!(
            "tail -n 1 $a$n/drill | grep -x ok && {negation} grep -x 'read = 70.0 MiB' $a$n/drill"
        ));
        // Only a full read updates the verification time in the manifest.
        let verified = runs.sh(
            "jq '.verified.at | fromdate - now | . / 86400 | round' $a$n/snapshots/latest/manifest",
        );
        assert_eq!(verified.parse::<f64>().unwrap(), if days < 32 { 0.0 } else { 32.0 });
    }
}

/// B23, B33: a missing copy raises an alarm, which any user can read even without a quorum.
#[test]
fn a_missing_copy_raises_an_alarm_that_is_readable_without_a_quorum() {
    if !can_mount() || !has_programs(&["faketime", "setpriv"]) {
        return;
    }
    let (mut runs, offset) = BackupFixture::with_clock(3);
    let metric = |name: &str, value: u32| {
        format!(r#"grep -x 'keepfs_backup_{name}{{node="web"}} {value}' $a/.keepfs/metrics"#)
    };
    runs.sh("echo one > $a$n/backup");
    runs.until(&format!("{}; {}", metric("copies_lacking", 0), metric("queued_files", 0)));
    runs.until("grep -x 'copies = a=ok b=ok c=ok' $b$n/status");
    runs.until("$k member transfer a --at $a");
    runs.cluster.replicas[2].stop();
    runs.sh("echo two > $a$n/backup");
    runs.until(&metric("copies_lacking", 1));
    runs.until("grep -x 'copies = a=ok b=ok c=away' $b$n/status");
    runs.sh("test ! -s $a/backup/alarms");
    fs::write(&offset, "+11m").unwrap();
    runs.until("mkdir $a$n.other; rmdir $a$n.other; grep '^alarm = .*copies' $b$n/status");
    runs.cluster.replicas[0].kill();
    runs.sh("cd $b$n; setpriv --reuid 65534 --regid 65534 --clear-groups grep '^alarm = ' status");
}

#[test]
fn replication_respects_the_bandwidth_limit() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh("echo stream bandwidth=200KiB/s > $a$n/strategy; head -c 30M /dev/urandom > $s.large");
    // One copy takes five seconds, less the time for its last block.
    let small = runs.try_sh("head -c 1M /dev/urandom > $a$n/backup");
    assert!(small.code == Some(0) && small.took.as_secs() >= 3, "{small:?}");

    // This would take five minutes, unless the limit is lifted meanwhile.
    let _writes = runs.cluster.background(&runs.script("cp $s.large $a$n/backup"));
    runs.until("ls $s/../data/a/backup/node/web/pending/*");
    assert_eq!(runs.snapshots(), 1);
    runs.sh("echo stream > $a$n/strategy");
    runs.until("cmp $s.large $b$n/backup");
}
