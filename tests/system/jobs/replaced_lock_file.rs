//! Tests of jobs whose lock file is removed, renamed or replaced while they run.

use super::no_mount::RemoteHost;
use super::{run_script, three_replicas};
use crate::support::{can_mount, has_programs};

/// Defines `displace LOCK CHANGE`, which starts a job, runs `CHANGE`, and starts a second job.
///
/// `$old` and `$new` are `keepfs lock` commands that end in a path prefix, and `$d` is the test's
/// directory in the tree. Prints the exit code of `-n`, and 0 if both jobs succeed.
const DISPLACE: &str = r#"displace() {
        rm -rf $t/* $c/$d; mkdir -p $c/$d/v1 $c/$d/v2; ln -s v1 $c/$d/link
        $old/$d/$1 -c 'touch $t/runs; until test -e $t/end; do sleep 0.05; done; rm $t/runs' &
        local first=$!; soon test -e $t/runs
        (cd $c/$d; eval "$2")
        $new/$d/$1 -n true 2>/dev/null || printf '%s ' $?
        $new/$d/$1 -c 'test ! -e $t/runs' 2>$t/said & soon grep 'has to end first' $t/said
        touch $t/end; wait $first && wait $! && echo 0
    }"#;

/// J12: jobs on one path never overlap, even if the path changes to another inode.
#[test]
fn the_next_job_waits_even_if_the_lock_file_is_replaced() {
    if !can_mount() {
        return;
    }
    let hosts = RemoteHost::new("far");
    for (lock, change) in [
        ("v1/f", "rm v1/f"),
        ("v1/f", "touch g; mv g v1/f"),
        ("v1/f", "ln -sf ../v2/f v1/f; touch v2/f"),
        ("v1/f", "mv v1 v0; mkdir v1"),
        ("link/f", "ln -sfn v2 link"),
        ("slots --slots 1", "mv slots other"),
    ] {
        let jobs = r#"d=displaced old="$k lock $one " new="$k lock $two ""#;
        let script = format!("{DISPLACE}; {jobs}; displace '{lock}' '{change}'");
        hosts.check_both_ways(&script, "75 0");
    }
}

/// J12: jobs on one path do not overlap if one of them has no mount.
#[test]
fn jobs_without_a_mount_wait_for_a_displaced_job_and_are_waited_for() {
    if !can_mount() {
        return;
    }
    let script = format!(
        r#"{DISPLACE}; d=displaced-afar
        old="$k lock $far " new="$k lock $b"; displace v1/f 'rm -r v1; mkdir v1'
        old="$k lock $a" new="$k lock $far "; displace v1/f 'mv v1/f v1/g'"#
    );
    assert_eq!(RemoteHost::new("displaced").run_script(&script), "75 0\n75 0");
}

/// J12, T2: the next job starts only after the evicted job's process has exited.
#[test]
fn a_job_whose_ticket_is_removed_has_ended_before_the_next_begins() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir $a/lock/$way
        job='trap "" TERM; echo $$ >$t/pid; exec sleep 100'
        $k lock $one /lock/$way/one --grace 1 -c "$job" & first=$!; soon test -s $t/pid
        $k lock $two /lock/$way -c 'test ! -e /proc/$(cat $t/pid)' & queued /lock/$way 2
        rm $c/lock/$way/one; wait $!; wait $first || echo $?"#;
    RemoteHost::new("far").check_both_ways(script, "76");
}

/// J12: two leaders never overlap. Uses its own cluster, because it removes `/elect`.
#[test]
fn a_leader_whose_file_is_removed_ends_before_the_next_one_leads() {
    if !can_mount() || !has_programs(&["jq"]) {
        return;
    }
    let cluster = crate::support::cluster::Cluster::start(1);
    let script = r#"job='trap "" TERM; test -s $t/pid || { echo $$ >$t/pid; exec sleep 100; }
            test -e /proc/$(cat $t/pid) || echo alone'
        $k elect office --grace 1 --at $a sh -c "$job" >/dev/null & soon test -s $t/pid
        jq 'map(.locks) | add' $a/.keepfs/sessions.json
        rm -r $a/elect; $k elect office --at $a sh -c "$job"; wait $!"#;
    assert_eq!(
        run_script(&cluster, script),
        "1\nalone",
        "a job registration was counted as a lock"
    );
}

/// J7, J12: removing the record of a running `once` job does not cause a second execution.
#[test]
fn a_run_whose_record_is_removed_still_counts() {
    if !can_mount() {
        return;
    }
    let script = r#"once="$k once $way --per 36500d -q"
        $once $one sh -c 'touch $t/runs; until test -e $t/end; do sleep 0.05; done; exit 3' &
        soon test -e $t/runs; rm $c/once/$way
        $once $two echo again 2>$t/said & soon grep 'has to end first' $t/said
        touch $t/end; wait $! || echo $?; wait"#;
    RemoteHost::new("far").check_both_ways(script, "3");
}

/// J12: `unlock --break` on the path also breaks the lock of a job whose file was removed.
#[test]
fn breaking_a_lock_by_path_also_stops_a_displaced_job() {
    if !can_mount() {
        return;
    }
    let script = r#"$k lock $a/stale -c 'touch $t/runs; exec sleep 100' & first=$!
        soon test -e $t/runs; rm $c/stale
        $k lock $b/stale echo next 2>$t/said & soon grep 'has to end first' $t/said
        $k unlock --break $c/stale >$t/had; wait $!; wait $first || echo $?; cut -d: -f1 $t/had"#;
    assert_eq!(run_script(&three_replicas(), script), "next\n76\na");
}
