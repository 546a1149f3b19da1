//! Tests of `keepfs once` and `keepfs elect`.

use super::no_mount::RemoteHost;
use super::{SOON, children, exit_code, keepfs, run_script, three_replicas, wait_for_exit};
use crate::support::is_root;
use crate::support::{can_mount, eventually, has_programs, send};
use std::process::Child;

/// A period so long that no test crosses its end before 2069.
const CENTURY: &str = "36500d";

/// J7, J9: one host runs the job and records the result, and all return its exit code.
#[test]
fn of_all_hosts_that_start_a_job_one_runs_it() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    let ran = cluster.dir.path().join("ran");
    let line = format!("sleep 0.3; echo ran >>{}; exit 3", ran.display());
    let start = |at| {
        let job = ["once", "report", "--per", CENTURY, "--at", at, "sh", "-c", &line];
        keepfs(&cluster, &job)
    };
    let mut all: Vec<Child> = ["$a", "$b", "$a", "$b"].map(start).into();
    assert!(
        all.iter_mut().all(|child| wait_for_exit(child).code() == Some(3)),
        "not all hosts returned the job's exit code"
    );
    assert_eq!(
        wait_for_exit(&mut start("$b")).code(),
        Some(3),
        "a late start did not return the job's exit code"
    );
    assert_eq!(std::fs::read_to_string(&ran).unwrap(), "ran\n");
    let record = cluster.sh("cat $c/once/report");
    let words: Vec<&str> = record.split(' ').collect();
    let [started, host, ended, code] = words[..] else { panic!("{record}") };
    assert!(started.starts_with("started=20") && ended.starts_with("ended=20"), "{record}");
    assert!(["host=a", "host=b"].contains(&host) && code == "code=3", "{record}");
}

/// J9: a record that another user owns, or that is a symlink, is not trusted.
#[test]
fn a_user_cannot_mark_another_users_job_as_done() {
    if !can_mount() || !is_root() {
        return;
    }
    let script = r#"run() { $k once $way-$1 --per day $one true && echo 0 || echo $?; }
        (umask 077; run first); stat -c %a $b/once/$way-first
        touch $b/once/$way-mine; chown 1000 $b/once/$way-mine; run mine
        chown 0 $b/once/$way-mine; ln -s $way-mine $b/once/$way-link; run mine; run link"#;
    RemoteHost::new("far").check_both_ways(script, "0\n1644\n77\n0\n77");
}

/// J8: a failed or interrupted job runs again only with `--retry`.
#[test]
fn a_failed_or_interrupted_job_is_rerun_only_with_retry() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    let job = |at, line, retry: &[&'static str]| {
        let mut job = vec!["once", "shaky", "--per", CENTURY, "--at", at];
        job.extend(retry);
        job.extend(["sh", "-c", line]);
        job
    };
    assert_eq!(exit_code(&cluster, &job("$a", "exit 4", &[])), Some(4));
    assert_eq!(
        exit_code(&cluster, &job("$b", "exit 0", &[])),
        Some(4),
        "the job ran again without --retry"
    );
    // Kill both the watchdog and the supervisor, as if the host had died.
    let mut dying = keepfs(&cluster, &job("$a", "exec sleep 1000", &["--retry"]));
    eventually("the job runs again", SOON, || cluster.sh("cat $b/once/shaky").lines().count() == 2);
    let mut waiting = keepfs(&cluster, &job("$b", "exit 0", &["--retry"]));
    let supervisor = children(dying.id())[0];
    send(dying.id(), libc::SIGSTOP);
    send(supervisor, libc::SIGKILL);
    send(dying.id(), libc::SIGKILL);
    wait_for_exit(&mut dying);
    assert_eq!(wait_for_exit(&mut waiting).code(), Some(0), "the waiting host did not take over");
    assert_eq!(
        exit_code(&cluster, &job("$a", "exit 5", &["--retry"])),
        Some(0),
        "a successful job ran again"
    );
    let record = cluster.sh("cat $c/once/shaky");
    let codes: Vec<&str> = record.lines().map(|run| run.rsplit(' ').next().unwrap()).collect();
    assert_eq!(codes, ["code=4", "host=a", "code=0"], "{record}");
}

/// J10: the next candidate takes over from a killed leader, with a greater fencing token.
#[test]
fn the_elected_command_runs_on_one_host_and_then_on_the_next() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    let stop = cluster.dir.path().join("stop");
    let line = format!("until test -e {}; do sleep 0.1; done", stop.display());
    let campaign = |at| keepfs(&cluster, &["elect", "office", "--at", at, "sh", "-c", &line]);
    let leader = || {
        let record = cluster.sh("cat $c/elect/office 2>/dev/null || true");
        let word = |name| record.split(' ').find_map(|word: &str| word.strip_prefix(name));
        word("host=").map(|host| (host.to_owned(), word("token=").unwrap().parse::<u64>().unwrap()))
    };
    let mut first = campaign("$a");
    eventually("a leads", SOON, || leader().is_some_and(|(host, _)| host == "a"));
    let (_, token) = leader().unwrap();
    let mut second = campaign("$b");
    send(first.id(), libc::SIGKILL);
    wait_for_exit(&mut first);
    eventually("b leads", SOON, || {
        leader().is_some_and(|(host, next)| host == "b" && next > token)
    });
    std::fs::write(&stop, "").unwrap();
    assert_eq!(wait_for_exit(&mut second).code(), Some(0), "the leader did not resign cleanly");
    eventually("there is no leader", SOON, || leader().is_none());
}

/// J8, J10: processes that a failed command leaves behind are killed before the next one starts.
#[test]
fn leftovers_of_a_failed_command_are_killed_before_the_next_starts() {
    if !can_mount() {
        return;
    }
    let hosts = RemoteHost::new("far");
    for subcommand in ["elect", "once --per 36500d --retry"] {
        let script = format!(
            r#"job='if [ -s $t/worker ]; then test -e /proc/$(cat $t/worker) || echo alone; else
                trap "" TERM; sleep 30 >&- 2>&- & echo $! >$t/worker; exit 1; fi'
            $k {subcommand} $way --grace 0.3 $one sh -c "$job" >/dev/null &
            soon test -s $t/worker
            $k {subcommand} $way $two sh -c "$job"; wait"#
        );
        hosts.check_both_ways(&script, "alone");
    }
}

/// J10: `elect` exits after SIGTERM instead of campaigning again.
#[test]
fn a_terminated_leader_does_not_campaign_again() {
    if !can_mount() {
        return;
    }
    let script = r#"$k elect told $one sh -c 'trap "exit 143" TERM; sleep 100 & : >$t/up; wait' &
        soon test -e $t/up; kill $!; wait $! || echo $?"#;
    RemoteHost::new("far").check_both_ways(script, "143");
}

/// J7: starts close to a period boundary share one execution. Periods count from 1970, so the
/// period's length sets when the first one ends.
#[test]
fn hosts_that_start_a_job_at_the_turn_of_a_period_run_it_once() {
    if !can_mount() {
        return;
    }
    let script = r#"per=$(($(date +%s) + 3))500ms
        for at in $a $b; do $k once turn --per $per --at $at echo ran & done; wait
        $k once turn --per $per --at $c echo again"#;
    assert_eq!(run_script(&three_replicas(), script), "ran");
}

/// J7: hours and weeks follow the local calendar. The time zone is chosen so that it is 12:30, far
/// from any period boundary.
#[test]
fn hours_and_weeks_follow_the_local_calendar() {
    if !can_mount() {
        return;
    }
    let script = r#"now=$(date +%s); ahead=$(((45000 - now % 86400 + 86400) % 86400 / 60))
        export TZ=$(printf LOC-%d:%02d $((ahead / 60)) $((ahead % 60))); wall=$((now + ahead * 60))
        hour=$((now - wall % 3600)); week=$((now - (wall + 3 * 86400) % (7 * 86400)))
        ran_at() { date -ud @$1 '+started=%FT%TZ host=b ended=%FT%TZ code=0' > $b/once/$way$per; }
        for per in hour week; do
            $k once $way$per --per $per $one echo $per; $k once $way$per --per $per $two echo again
            ran_at ${!per}; $k once $way$per --per $per $one echo again
            ran_at $((${!per} - 1)); $k once $way$per --per $per $one echo next
        done"#;
    RemoteHost::new("far").check_both_ways(script, "hour\nnext\nweek\nnext");
}

/// J7: a start that waits past the end of its period does not run the next period's job.
#[test]
fn a_start_that_waits_into_the_next_period_does_not_run_its_job() {
    if !can_mount() {
        return;
    }
    let script = r#"export turn=$(($(date +%s) + 15))
        job='echo long; until [ $(date +%s) -gt $turn ]; do sleep 0.2; done'
        for at in $a $b; do $k once long --per ${turn}s --at $at sh -c "$job" & done; wait
        $k once long --per ${turn}s --at $c echo next"#;
    assert_eq!(run_script(&three_replicas(), script), "long\nnext");
}

/// J7: a skewed host clock causes no second execution, and directories that would drop the record
/// are rejected.
#[test]
fn neither_a_wrong_clock_nor_an_ephemeral_record_causes_a_second_run() {
    if !can_mount() || !has_programs(&["faketime"]) {
        return;
    }
    let script = &format!(
        "$k once $way --per 36500d $one echo ran
        DONT_FAKE_MONOTONIC=1 FAKETIME=+100y LD_PRELOAD='{}' \
            $k once $way --per 36500d --at=$b echo again
        for role in lock ephemeral; do
            mkdir $a/$way-$role; $k role $a/$way-$role $role
            $k once $one /$way-$role/job --per day echo forgotten || echo $?
        done",
        crate::support::LIBFAKETIME
    );
    RemoteHost::new("far").check_both_ways(script, "ran\n77\n77");
}

/// J9, L11: a user cannot block a job by locking another user's record.
#[test]
fn a_user_cannot_block_another_users_job() {
    if !can_mount() || !is_root() {
        return;
    }
    let script = r#"chmod 711 $a/..; umask 022
        nobody='setpriv --reuid=65534 --regid=65534 --clear-groups'
        $k once pay --per day --at $a true
        $nobody grep -c code=0 $b/once/pay
        $nobody flock -s $b/once/pay echo held || echo refused
        $nobody flock -F $b/once/taken sleep 100 & queued /once/taken 1
        $k once taken --per day --at $a true || echo $?
        chmod o-r $a/once/pay; $nobody $k once pay --per day --at $a echo again || echo $?
        $k elect roots --at $a true; $nobody $k elect roots --at $a true || echo $?"#;
    assert_eq!(run_script(&three_replicas(), script), "1\nrefused\n77\n77\n77");
}

/// J7: starts that queued during an overrun share one execution. The sleeps let periods elapse.
#[test]
fn starts_that_queue_up_behind_an_overrun_share_one_run() {
    if !can_mount() {
        return;
    }
    let script = r#"once="$k once overrun --per 1s -q"
        $once --at $a sh -c 'touch $t/runs; until test -e $t/end; do sleep 0.05; done' &
        soon test -e $t/runs; sleep 1.1
        for at in $a $b $c; do $once --at $at sh -c 'echo ran; sleep 1.1' & done
        queued /once/overrun 4; sleep 5; touch $t/end; wait"#;
    assert_eq!(run_script(&three_replicas(), script), "ran");
}

/// J7: an unknown `TZ` fails the job instead of selecting UTC.
#[test]
fn an_unknown_time_zone_is_an_error() {
    if !can_mount() {
        return;
    }
    let script = "TZ=Europe/Nowhere $k once zoned --per month --at $a echo ran 2>&1 || echo $?";
    let output = run_script(&three_replicas(), script);
    assert!(
        output.contains("Europe/Nowhere\" is an unknown time zone") && output.ends_with("\n77")
    );
}

/// J9: root and a user do not lock each other out of a job. Uses its own cluster, in which root has
/// not created `once` yet.
#[test]
fn a_user_and_root_can_run_the_same_job_in_either_order() {
    if !can_mount() || !is_root() {
        return;
    }
    let cluster = crate::support::cluster::Cluster::start(1);
    let script = r#"chmod 711 $a/..; umask 022; unset SUDO_UID
        user='setpriv --reuid=4711 --regid=4711 --clear-groups'
        hand='env SUDO_UID=1000' cron='setsid -w'
        run() { ${!1} $k once $2 --per 36500d --at $a -q echo $1 $2 2>/dev/null || echo $?; }
        run user mail; stat -c %u:%a $a/once; $user $k elect web --at $a echo leads
        run hand mail; run cron mail
        : >$a/once/mail; run cron mail; run user mail
        (umask 077; run hand report); run user report
        : >$a/once/report; run user report; run hand report; run cron report
        ls $a/once"#;
    let runs = "user mail\n0:1777\nleads\n77\ncron mail\nhand report\nuser report\ncron report";
    assert_eq!(run_script(&cluster, script), format!("{runs}\nmail\nreport\nreport@4711"));
}
