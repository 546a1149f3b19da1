//! Tests of `keepfs backup forget` and `pause`, and of retention in the host's time zone.

use super::fixture::BackupFixture;
use crate::support::cluster::Cluster;
use crate::support::{can_mount, has_programs};

const RUN: &str = "$k backup run web --json --at $a | jq -r .tasks[0].snapshot";
const FORGET: &str = "$k backup forget --at $a";
const PRUNE: &str = "$k backup prune web --at $a";

/// B41
#[test]
fn a_forgotten_snapshot_is_recoverable_during_the_grace_period() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh("echo \"full path=$s keep='last 3'\" > $a$n/strategy");
    let first = runs.sh(RUN);
    runs.fails(&format!("{FORGET} web@{first}"), "no other complete snapshot");
    let [second, third] = [RUN; 2].map(|run| runs.sh(run));
    let going = || runs.sh(&format!("{PRUNE} | sed -n 's/^goes = //p'"));
    runs.fails(&format!("{FORGET} web"), "NODE@SNAPSHOT");
    runs.fails(&format!("{FORGET} web@2"), "selects 3 snapshots");
    runs.fails(&format!("{FORGET} web@{first} web@{third}"), "last good backup");
    runs.sh(&format!("$k backup hold web@{third} --at $a; {FORGET} web@{first} --dry-run"));
    assert_eq!(going(), "");

    runs.sh(&format!("{FORGET} web@{second} && {RUN}"));
    runs.fails(&format!("{FORGET} web@{third}"), "it is held");
    assert_eq!(going(), second);
    runs.sh(&format!("$k backup list --at $a | grep '{second}.*(forgotten)'"));
    runs.sh(&format!("$k backup restore web@{second}:$s $s.back --at $a && diff -r $s $s.back"));
    runs.sh(&format!("{FORGET} web@{second} --undo"));
    assert_eq!(going(), first);
}

/// B41
#[test]
fn a_forgotten_snapshot_is_deleted_without_a_keep_rule() {
    if !can_mount() {
        return;
    }
    let settings = &[("KEEPFS_GRACE", "1s")];
    let runs = BackupFixture::on(Cluster::start_with(1, settings));
    runs.sh("echo full path=$s > $a$n/strategy");
    let [first, second] = [RUN; 2].map(|run| runs.sh(run));
    runs.sh(&format!("{FORGET} web@{first}"));
    // The write wakes the scheduler, which otherwise looks once a minute.
    runs.until("echo >> $a$n/strategy; test $(ls $a$n/snapshots | wc -l) = 1");
    runs.sh(&format!("$k backup verify web@{second} --at $a"));
}

/// B42
#[test]
fn a_paused_node_runs_only_on_request() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.fails("$k backup pause nobody --at $a", "there is no nobody");
    runs.sh("$k backup pause web --at $a
        printf '%s\n' \"full name=due path=$s period=1d\" \"full name=asked path=$s\" > $a$n/strategy");
    runs.until("grep -x 'state = paused' $a$n/status && grep '^.asked' $a$n/status");
    assert_eq!(runs.sh("echo asked > $a$n/run; ls $a$n/snapshots | wc -l"), "1");
    runs.sh("$k backup status web --at $a; test -e $a$n/paused");
    runs.sh("$k backup resume web --at $a; test ! -e $a$n/paused");
    runs.until("test $(ls $a$n/snapshots | wc -l) = 2 && grep -x 'state = ok' $a$n/status");
    runs.sh("echo disk swap > $a$n/paused");
    runs.when_caught_up("grep -x 'paused = disk swap' $a$n/status");
}

#[test]
fn days_can_begin_in_the_time_zone_of_the_host() {
    if !can_mount() || !has_programs(&["faketime"]) {
        return;
    }
    let (runs, clock) = BackupFixture::with_clock_and(1, &[("TZ", "JST-9")]);
    let (now, day) = (jiff::Timestamp::now().as_second(), 24 * 3600);
    runs.sh("echo full path=$s > $a$n/strategy");
    // In that zone, a day begins at 15:00 UTC.
    let [first, second, _] = [10, 13, 17].map(|hour| {
        std::fs::write(&clock, format!("+{}", day - now % day + hour * 3600 + 60)).unwrap();
        let tomorrow = jiff::Timestamp::from_second(now + day).unwrap().strftime("%F");
        runs.until(&format!(
            "rm -f $a/now; : > $a/now; date -ur $a/now +%F.%H | grep {tomorrow}.{hour}"
        ));
        runs.sh(RUN)
    });
    for (zone, going) in [("", second), (", timezone local", first)] {
        runs.sh(&format!("echo \"full path=$s keep='daily 2{zone}'\" > $a$n/strategy"));
        assert_eq!(runs.sh(&format!("{PRUNE} | sed -n 's/^goes = //p'")), going, "{zone}");
    }
}
