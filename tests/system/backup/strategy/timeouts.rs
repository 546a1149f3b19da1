//! Tests of hanging commands, overdue backups and the environment of commands.

use crate::support::cluster::Cluster;
use crate::support::{can_mount, has_programs};
use crate::system::backup::fixture::BackupFixture;

const RUN: &str = "$k backup run web --at $a";

/// B26: `timeout` applies to hooks, dump commands and drill checks.
#[test]
fn a_timeout_ends_a_hanging_step_and_frees_the_lock() {
    let Some(runs) = BackupFixture::single_replica() else { return };
    runs.sh("echo 'timeout = 1s' > $a/backup/strategy/short");
    runs.sh(
        "echo \"short path=$s before='exec sleep 600' after='exec sleep 600'\" > $a$n/strategy",
    );
    runs.fails(RUN, "`exec sleep 600` timed out after 1s");
    runs.until(r#"left=$(ls $a/backup/lock); test -z "$left""#);
    runs.sh("test ! -e $a$n/snapshots");

    runs.sh("printf '%s\n' \"short command='exec sleep 600' timeout=2s\" \
        \"short path=$s timeout=none\" > $a$n/strategy");
    runs.fails(RUN, "timed out after 2s");
    assert_eq!(runs.sh("ls $a$n/snapshots | wc -l"), "1", "the second task did not run");

    runs.sh(&format!("echo full path=$s > $a$n/strategy; {RUN}"));
    runs.sh("echo \"full path=$s timeout=1s check='exec sleep 600'\" > $a$n/strategy");
    runs.fails("$k backup drill web --at $a", "timed out after 1s");
}

/// B17: a job that is queued behind a hanging one raises an alarm once it is overdue.
#[test]
fn a_node_that_waits_behind_a_hanging_one_becomes_an_alarm() {
    if !can_mount() || !has_programs(&["faketime"]) {
        return;
    }
    let (runs, offset) = BackupFixture::with_clock(1);
    runs.sh(
        "mkdir $a$n.db
        echo \"full path=$s period=1w before='touch $s.hangs; exec sleep 600'\" > $a$n.db/strategy",
    );
    runs.until("test -e $s.hangs");
    runs.sh("echo full path=$s period=1h > $a$n/strategy");
    runs.until("grep 'waiting for /backup/lock' $a$n/status");
    runs.sh("$k backup status web --allow-waiting --at $a");
    std::fs::write(&offset, "+2h").unwrap();
    runs.until("grep '^alarm = .*overdue' $a$n/status");
    runs.fails("$k backup status web --at $a", "overdue: never a good backup");
    runs.sh("echo cancel > $a$n.db/run");
    runs.until("grep 'last good = 2' $a$n/status && $k backup status web --at $a");
}

/// B26: commands inherit the daemon's environment without its credentials.
#[test]
fn commands_do_not_inherit_the_secrets_of_the_daemon() {
    if !can_mount() {
        return;
    }
    let variables =
        [("AWS_SECRET_ACCESS_KEY", "hidden"), ("KEEPFS_TOKEN", "hidden"), ("PGHOST", "db")];
    let runs = BackupFixture::on(Cluster::start_with(1, variables.to_vec().leak()));
    runs.sh(&format!("echo \"full command=env before='env > $s.env'\" > $a$n/strategy; {RUN}"));
    let inherited = runs.sh("cat $s.env $a$n/backup | grep -E '=hidden$|^PGHOST='");
    assert_eq!(inherited, "PGHOST=db\nPGHOST=db");
}
