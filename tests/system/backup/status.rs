//! Tests that the backup status reports every failure, including on nodes with several tasks.

use super::fixture::BackupFixture;
use crate::support::cluster::Cluster;
use crate::support::{can_mount, guest, has_programs};

fn single_replica() -> Option<BackupFixture> {
    can_mount().then(|| BackupFixture::on(Cluster::start(1)))
}

/// Waits until `keepfs backup status` fails with output that matches `pattern`.
fn wait_for_problem(runs: &BackupFixture, pattern: &str) {
    runs.until(&format!("! $k backup status --at $a > $s.said && grep '{pattern}' $s.said"));
}

fn wait_until_healthy(runs: &BackupFixture) {
    runs.when_caught_up("$k backup status --at $a && grep -x 'state = ok' $a$n/status");
}

#[test]
fn reports_without_a_quorum_show_the_last_state_and_fail() {
    if !can_mount() {
        return;
    }
    let mut runs = BackupFixture::on(Cluster::start(2));
    let remote = format!("--cluster {} --state $s.state", guest::token(&runs.cluster, 0));
    let commands = ["status web --at $a", "matrix --at $a", &format!("status web {remote}")];
    runs.sh("echo good > $a$n/backup");
    for command in commands {
        runs.until(&format!("$k backup {command} > $s.said && grep web $s.said"));
    }
    runs.until("$k backup status --at $a | grep -E '^web +ok +a +[0-9m]+s ago .* 2 of 2$'");

    runs.cluster.replicas[1].kill();
    runs.until("! $k status $a");
    for command in commands {
        let ran = runs.try_sh(&format!("$k backup {command}"));
        assert_eq!(ran.code, Some(1), "{command}: {ran:?}");
        assert!(ran.out.contains("web") && ran.err.contains("no quorum"), "{command}: {ran:?}");
    }
}

/// B33: a failed or empty stream is reported until the next successful one.
#[test]
fn a_failed_stream_is_reported_until_the_next_good_one() {
    let Some(runs) = single_replica() else { return };
    runs.sh("echo full command=date > $a$n/strategy");
    for (failure, expected) in [
        ("sh -c 'exit 3' > $a$n/backup", "status 3"),
        ("(sleep 1; exit 4) | cat > $a$n/backup", "exit code 4"),
        ("cat /nowhere > $a$n/backup", "nothing was written"),
        ("tar czf $a$n/backup $s /nowhere", "is suspect: tar"),
    ] {
        runs.sh("echo good > $a$n/backup; echo full > $a$n/run; sleep 1");
        wait_until_healthy(&runs);
        runs.sh(&format!("{failure} || :"));
        wait_for_problem(&runs, expected);
    }
}

/// B33, B17: the status reports a missing strategy, and lost data in any of a node's tasks.
#[test]
fn lost_data_in_any_task_and_a_missing_strategy_are_reported() {
    let Some(runs) = single_replica() else { return };
    runs.sh("set -e; head -c 1M /dev/urandom > $s/large; echo kind = full > $a/backup/strategy/own
        printf '%s\n' \"own path=$s\" 'own command=date' > $a$n/strategy; echo own > $a$n/run
        echo yes > $a$n/drill; echo 20 > $a$n/hold");
    assert_eq!(runs.sh("wc -l < $a$n/hold; $k backup restore web@20:$s/one - --at $a"), "2\none");
    runs.until("test $(grep -c 'last drill' $a$n/status) = 2");
    runs.sh("mv $a/backup/strategy/{own,other}");
    wait_for_problem(&runs, "web: strategy, line 1");
    runs.sh("mv $a/backup/strategy/{other,own}");
    wait_until_healthy(&runs);

    let data = runs.cluster.replicas[0].data.display();
    runs.sh(&format!("find {data}/backup/repository/*/data -type f -size +100k -delete"));
    wait_for_problem(&runs, "a=damaged");
    runs.fails("$k backup verify web --at $a", "not all of it can be read");
    wait_for_problem(&runs, "^web .* ago, partial ");
    runs.fails("$k backup verify web --at $a", "not all of it can be read");
    runs.fails("echo yes > $a$n/drill", "Input/output error");
}

/// B33: a drill without a snapshot fails, but leaves no lasting failure in the status.
#[test]
fn a_drill_with_nothing_to_read_fails_and_is_not_remembered() {
    let Some(runs) = single_replica() else { return };
    runs.sh("echo full path=$s > $a$n/strategy");
    runs.fails("echo yes > $a$n/drill", "Input/output error");
    runs.sh("echo full > $a$n/run");
    runs.when_caught_up("grep 'last good = 2' $a$n/status");
    wait_until_healthy(&runs);
}

/// B11, B19: a path that is missing, excluded, behind a symlink or emptied fails the job, and no
/// good snapshot is pruned.
#[test]
fn a_path_that_is_hidden_or_emptied_fails_its_run_and_costs_no_snapshot() {
    let Some(runs) = single_replica() else { return };
    let run = "$k backup run web --at $a";
    runs.sh("mkdir -p $s.disk/db; ln -s $s.disk $s/link; ln -s sub $s/current");
    for (more, expected) in [
        ("path=$s/link/db", "is kept as a link"),
        ("path=$s/sub/two exclude=sub", "is left out"),
        ("path=$s/none", "No such file"),
    ] {
        runs.fails(&format!("echo full path=$s {more} > $a$n/strategy; {run}"), expected);
    }
    runs.sh(&format!("echo full path=$s path=$s/current > $a$n/strategy; {run} && {run}"));
    // A further line could still give the task a name.
    runs.sh("echo full path=$s path=$s/current exclude=x >> $a$n/strategy");
    runs.when_caught_up("grep 'the same source' $a$n/status");
    runs.fails("echo full path=$s/one >> $a$n/strategy", "Invalid argument");
    runs.sh(&format!(
        "echo full path=$s/sub path=$s/one path=$s.disk/db keep='last\\ 1' > $a$n/strategy; {run}"
    ));
    runs.fails(&format!("rm $s/sub/two; {run}"), "nothing is left");
    let pruned = runs.sh("echo yes > $a$n/prune; cat $a$n/prune");
    assert!(!pruned.contains("goes"), "{pruned}");
    runs.fails(run, "nothing is left");
}

/// B10, B17: a failed task does not stop the next one, and a hanging command can be canceled.
#[test]
fn a_failing_or_hanging_command_does_not_block_others() {
    let Some(runs) = single_replica() else { return };
    runs.sh(r#"echo 'sleep 1000 & echo $! > $0.pid; $1' > $s.hangs
        printf '%s\n' 'full command=false' "full command=date check='sh $s.hangs wait'" > $a$n/strategy"#);
    runs.fails("echo full > $a$n/run", "Input/output error");
    assert_eq!(runs.sh("ls $a$n/snapshots | wc -l"), "1");
    for (file, word) in [("drill", "yes"), ("run", "full")] {
        let _request = runs.cluster.background(&runs.script(&format!("echo {word} > $a$n/{file}")));
        runs.until("test -s $s.hangs.pid");
        runs.sh(&format!("echo cancel > $a$n/{file}"));
        runs.until("p=/proc/$(cat $s.hangs.pid); test ! -e $p || grep 'State:.Z' $p/status");
        runs.sh("rm $s.hangs.pid; echo \"full command='sh $s.hangs'\" > $a$n/strategy");
    }
}

/// B22: a snapshot's stream stays private, whatever the mode of the copied file.
#[test]
fn copied_modes_do_not_expose_snapshots_to_other_users() {
    let Some(runs) = single_replica().filter(|_| has_programs(&["setfattr"])) else { return };
    runs.sh("set -e; chmod 644 $s/one; setfattr -n user.a=b -v c $s/one; mkdir -p $a$n.dir/backup
        cp -a $s/one $a$n.dir/backup; echo > $a$n.dir/commit
        umask 077; echo secret > $a$n/backup; cp -p $s/one $a$n/backup
        getfattr -n user.a=b $a$n.dir/snapshots/latest/files/one");
    assert_eq!(runs.sh("stat -c %a $a$n/snapshots/*/stream | uniq"), "400");
    assert_eq!(runs.sh("cd $a$n.dir/snapshots/latest; test ! -e stream; stat -c %a files"), "700");
}

/// B14: a restore that runs out of space removes its partial file.
#[test]
fn a_restore_onto_a_full_disk_leaves_no_part_of_a_file() {
    let Some(runs) = single_replica().filter(|_| crate::support::can_make_namespaces()) else {
        return;
    };
    runs.sh("head -c 3M /dev/urandom > $a$n/backup");
    let restore =
        "mount -t tmpfs -o size=1M small $s; $k backup restore web $s/f --at $a || ls -A $s";
    let ran = runs.try_sh(&format!("unshare -m sh -ec \"{restore}\""));
    assert!(ran.err.contains("No space left"), "{ran:#?}");
    assert_eq!((ran.code, &*ran.out), (Some(0), ""), "{ran:#?}");
}

/// B17: a drill's `check` command finds the snapshot's files under `$KEEPFS_FILES`.
#[test]
fn a_check_command_reads_the_snapshot_through_the_mount() {
    let Some(runs) = single_replica() else { return };
    let check = |command: &str| {
        runs.sh(&format!(r#"echo "full path=$s check='{command}'" > $a$n/strategy"#))
    };
    check(r"grep -q good $a/\$KEEPFS_FILES$s/f");
    runs.sh("echo good > $s/f; echo full > $a$n/run; echo yes > $a$n/drill");
    runs.sh("echo evil > $s/f; echo full > $a$n/run");
    runs.fails("echo yes > $a$n/drill", "Input/output error");
    check("cat");
    runs.fails("echo yes > $a$n/drill", "Input/output error");
}
