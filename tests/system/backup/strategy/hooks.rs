//! Tests of strategy settings: hook commands, compression and the number of copies.

use crate::support::can_mount;
use crate::system::backup::fixture::BackupFixture;

/// B26: a failed `before` or `after` hook fails the job, and `after` also runs on failure or
/// cancellation.
#[test]
fn hooks_can_fail_a_job_and_always_clean_up() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh(r#"printf '%s\n' "path = $s.frozen" 'verify = yes' \
            "before = cp -a $s $s.frozen; ! test -e $s.bad" \
            "after = rm -r $s.frozen; echo \$KEEPFS_SNAPSHOT > $s.after; ! test -e $s.late" \
            "failed = echo \$KEEPFS_ERROR > $s.failed" > $a/backup/strategy/frozen
        echo frozen > $a$n/strategy; echo frozen > $b$n/run
        cmp $s/one $c$n/snapshots/latest/files$s.frozen/one
        grep -q '"lost": 0' $c$n/snapshots/$(cat $s.after); test ! -e $s.frozen -a ! -e $s.failed"#);
    runs.fails("touch $s.bad; echo frozen > $b$n/run", "Input/output error");
    runs.sh("test ! -e $s.frozen; grep -q 'cp -a.*exit code 1' $s.failed");
    assert_eq!(runs.snapshots(), 1);
    runs.fails("mv $s.bad $s.late; $k backup run web --at $b", "failed: `rm -r");
    assert_eq!(runs.snapshots(), 2);

    runs.sh("echo \"frozen before='mkdir $s.frozen; sleep 600'\" > $a$n/strategy");
    let cancel = "echo frozen > $b$n/run & until test -e $s.frozen; do sleep 0.1; done
        echo cancel > $c$n/run; wait $!";
    runs.fails(cancel, "canceled");
    runs.sh("test ! -e $s.frozen");
    runs.sh(
        "echo \"full path=$s after='mkdir $s.frozen; sleep 2; rmdir $s.frozen'\" > $a$n/strategy",
    );
    runs.sh(&format!("{}; test ! -e $s.frozen", cancel.replace("echo frozen", "echo full")));
}

/// B12: the compression level takes effect, and `backup check` reports invalid strategies.
#[test]
fn strategies_are_validated_and_set_the_compression() {
    if !can_mount() {
        return;
    }
    let runs = BackupFixture::start();
    let added = |level: &str| {
        let script = format!(
            "echo stream compression={level} > $a$n/strategy
             seq -f '{level} %g' 100000 > $s/text; cp $s/text $a$n/backup; cmp $s/text $b$n/backup
             jq .packs.bytes $a$n/snapshots/latest/manifest; sleep 1"
        );
        runs.sh(&script).parse::<u64>().unwrap()
    };
    assert!(added("none") > 1_000_000 && added("9") < 200_000);

    runs.sh("$k backup check --at $b");
    runs.fails("echo compression = 99 > $a/backup/strategy/x", "Invalid argument");
    runs.fails("$k backup check --at $b", "/backup/strategy/x, line 1: compression is");
    runs.sh("echo nonsense > $a/y; mv $a/y $a/backup/strategy");
    runs.fails("$k backup check --json --at $b", "/backup/strategy/y, line 1");
    // The command would run as root, so a node that another user owns is rejected.
    runs.sh("echo \"full command='touch $s.root'\" > $a$n/strategy; chown 1234 $a$n");
    runs.fails("echo full > $a$n/run || test -e $s.root", "Invalid argument");
    runs.fails("$k backup check --at $b", "must be owned by root");
}

/// B15: a snapshot becomes complete when the missing replica has stored its copy.
#[test]
fn a_snapshot_is_pending_until_it_has_its_copies() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::start();
    let state_is =
        |state: &str| format!("test $($k backup list --json --at $b | jq -r .[0].state) = {state}");
    runs.cluster.replicas[2].stop();
    runs.sh("echo stream copies=3 > $a$n/strategy; cp $s/one $a$n/backup; cmp $s/one $b$n/backup");
    runs.sh(&state_is("pending"));
    runs.until("grep 'is pending: 2 of 3 copies' $b$n/status");
    runs.cluster.run(&[2]);
    runs.until(&state_is("complete"));
    runs.until("grep -x 'copies = a=ok b=ok c=ok' $b$n/status; grep -x 'state = ok' $b$n/status");
}
