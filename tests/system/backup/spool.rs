//! Tests of copies into a `backup` directory. `scenarios/directories.rs` has more.

use super::fixture::{BackupFixture, CREATE_SPECIAL_FILES, LIST};
use crate::support::{can_mount, has_programs};

/// Prints the state and the problem of the newest snapshot.
const NEWEST: &str = "$k backup list --json --at $b | jq -r '.[-1] | .state, .problem'";
/// Succeeds if no host has the lock that lasts from its first write until the snapshot.
const IS_STORED: &str = "locks=$(cat $c/.keepfs/locks); [[ $locks != *node/web/backup* ]]";
/// Ends all failures, by writing their names again.
const REPAIR: &str =
    "cd $a$n/backup; for file in one *; do echo good > $file; done; echo > ../commit";

/// B27: each copy becomes one snapshot with all metadata, and its files stay.
#[test]
fn copied_files_become_one_snapshot_and_stay() {
    if !can_mount() || !has_programs(&["rsync", "sqlite3", "jq"]) {
        return;
    }
    let runs = BackupFixture::start();
    runs.sh(&format!(
        "{CREATE_SPECIAL_FILES}; ln -s $(printf ./%.0s {{1..99}})sub $(printf %0200d); mkdir $a$n/backup"
    ));
    let copies = ["cp -a $s $a$n/backup", "rm -r $b$n/backup/files; rsync -aHX $s $b$n/backup"];
    for (number, copy) in copies.iter().enumerate() {
        runs.sh(copy);
        runs.until(IS_STORED);
        assert_eq!(runs.snapshots(), number + 1);
        runs.sh("rm -rf $s.back; $k backup restore web $s.back --verify --at $c");
        let list = |of| runs.sh(&format!("{LIST}; list {of}"));
        assert_eq!(list("$s.back/files"), list("$s"), "{copy}");
        runs.sh("for files in backup snapshots/latest/files; do
            cmp $s/sub/large $c$n/$files/files/sub/large; done");
    }
    runs.sh("cd $a$n/backup; sqlite3 $s.db 'create table t(x); insert into t values (7)'
        exec 9> log; echo one >&9; echo two >> log; echo three > $a/moved; mv $a/moved .
        sqlite3 $s.db '.backup db'; exec 9>&-; echo > ../commit");
    let read = "cd $b$n/snapshots/latest/files; cat log moved; sqlite3 file:db?immutable=1 'select x from t'";
    assert_eq!(runs.sh(read), "one\ntwo\nthree\n7");
    let before = runs.snapshots();
    runs.sh("cd $a$n; echo > backup/0; echo > commit &
        for i in $(seq 30); do echo > backup/$i || true; sleep 0.15; done; wait");
    assert!(runs.snapshots() <= before + 2, "a waiting commit made too many snapshots");
    runs.until(IS_STORED);
    runs.sh("diff -r -x files $a$n/backup $b$n/snapshots/latest/files");
    runs.until("grep 'last good = 2' $c$n/status");
    runs.sh("$k backup verify web --at $b");

    runs.sh("rm -r $c$n/backup/*");
    let spooled = format!(
        "find {}/data/*/backup/spool -type f ! -name id",
        runs.cluster.dir.path().display()
    );
    runs.until(&format!(r#"left=$({spooled}); test -z "$left""#));
}

/// B27, B16: a copy that fails or is interrupted yields a suspect snapshot.
#[test]
fn an_incomplete_copy_is_suspect() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::start();
    runs.sh("mkdir $a$n/backup; cp $s/one $s/missing $a$n/backup || true");
    runs.fails("echo > $a$n/commit", "Input/output error");
    assert!(runs.sh(NEWEST).starts_with("suspect\ncp (process"), "{}", runs.sh(NEWEST));
    runs.sh("(echo x; sleep 1; exit 3) | gzip > $a$n/backup/dump.gz || true");
    runs.fails("echo > $a$n/commit", "Input/output error");
    assert!(runs.sh(NEWEST).ends_with("exit code 3 (last file: dump.gz)"), "{}", runs.sh(NEWEST));

    for broken in [
        "sleep never > $a$n/backup/nothing",
        "bash -c \"exec > $a$n/backup/d; echo half; kill -9 \\$\\$\"",
        "exec 9> $a$n/backup/log; cp $s/one $a$n/backup; rm $b$n/backup/one; exec 9>&-",
    ] {
        // An open failure would hide a new one that goes unnoticed.
        runs.sh(REPAIR);
        runs.fails(&format!("set +e; {broken}; echo > $a$n/commit"), "Input/output error");
    }
    runs.sh(REPAIR);
    runs.fails("cp $s/one $a$n/backup; rm $a$n/backup/*; echo > $a$n/commit", "No data");
    runs.fails("setfattr -n user.keepfs.role -v lock $a$n/backup", "not permitted");

    let half = runs.script("exec > $a$n/backup/half; echo half; sleep 600");
    let writer = runs.cluster.background(&half);
    runs.until("grep half $a$n/backup/half");
    for elsewhere in ["cat $b$n/backup/half", "cp $s/one $b$n/backup", "echo > $b$n/commit"] {
        runs.fails(elsewhere, "busy");
    }
    runs.fails("ln $a$n/backup/half $a/out", "cross-device");
    runs.sh("python3 -c \"import os; os.mknod('$a$n/backup/unopened')\"");
    runs.cluster.replicas[0].kill();
    drop(writer);
    runs.cluster.run(&[0]);
    runs.until(&format!("{NEWEST} | grep 'keepfs was stopped'"));
    runs.until(IS_STORED);
    assert_eq!(runs.sh("cat $b$n/snapshots/*/files/half $b$n/backup/half"), "half\nhalf");
}
