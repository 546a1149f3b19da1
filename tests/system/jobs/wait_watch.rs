//! Tests of `keepfs wait` and `keepfs watch`.

use super::{SOON, keepfs, run_script, three_replicas, wait_for_exit};
use crate::support::cluster::Cluster;
use crate::support::watcher::Watcher;
use crate::support::{KEEPFS, can_mount, eventually};
use std::path::Path;
use std::process::Child;

/// Returns whether the process has an inotify watch.
fn is_watching(child: &Child) -> bool {
    let infos = std::fs::read_dir(format!("/proc/{}/fdinfo", child.id())).into_iter().flatten();
    let texts = infos.flatten().filter_map(|info| std::fs::read_to_string(info.path()).ok());
    texts.into_iter().any(|text| text.contains("inotify wd:"))
}

/// W7: `wait` returns when another host fulfills its condition, or at once if it already holds.
#[test]
fn wait_returns_when_another_host_fulfills_the_condition() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    let wait = |arguments: &[&str]| {
        let waiting = [&["wait", "$a/w7/x/y", "--timeout", "50"], arguments].concat();
        keepfs(&cluster, &waiting)
    };
    let steps: [(&[&str], &str); 7] = [
        (&[], "mkdir -p $b/w7/x; touch $b/w7/x/y"),
        (&["--content", "done"], "echo going >$b/w7/x/y; echo done >$b/w7/x/y"),
        (&["--gone"], "mv $b/w7/x $b/w7/z"),
        (&["--exists"], "mv $b/w7/z $b/w7/x"),
        (&["--gone"], "rm -r $b/w7/x"),
        (&["--content", "new"], "mkdir $b/w7/v2; echo new >$b/w7/v2/y; ln -s v2 $b/w7/x"),
        (&["--entries", "2"], "rm $b/w7/x/y; mkdir $b/w7/x/y; touch $b/w7/x/y/{1,2}"),
    ];
    for (arguments, change) in steps {
        let mut waiting = wait(arguments);
        eventually("the process has an inotify watch", SOON, || is_watching(&waiting));
        assert!(waiting.try_wait().unwrap().is_none(), "{arguments:?}");
        cluster.sh(change);
        assert_eq!(wait_for_exit(&mut waiting).code(), Some(0), "{arguments:?}");
        assert_eq!(
            wait_for_exit(&mut wait(arguments)).code(),
            Some(0),
            "the condition should already hold"
        );
    }
    let mut waiting = wait(&["--changed"]);
    eventually("the change is noticed", SOON, || {
        cluster.sh("touch $b/w7/x/y");
        waiting.try_wait().unwrap().is_some()
    });
    assert_eq!(wait_for_exit(&mut waiting).code(), Some(0));
    let code = |arguments: &[&str]| wait_for_exit(&mut keepfs(&cluster, arguments)).code();
    assert_eq!(code(&["wait", "$a/w7/never", "--timeout", "0.2"]), Some(75));
    assert_eq!(code(&["wait", "/never"]), Some(77), "a path outside any mount was accepted");
}

/// W7, R5: a claim causes an event on the claiming host, although its kernel does not know that the
/// `open` moved the file. The daemon keeps no descriptor for a finished job.
#[test]
fn a_claim_causes_a_local_event_and_leaks_no_descriptor() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    cluster.sh(&format!("mkdir -p $a/q/.claimed $a/done; {KEEPFS} role $a/q queue; touch $a/q/0"));
    let refused = wait_for_exit(&mut keepfs(&cluster, &["lock", "$a/q/0", "true"]));
    assert_eq!(
        refused.code(),
        Some(77),
        "locking a queue entry would claim it and lock a new file"
    );
    let mut waiting = keepfs(&cluster, &["wait", "$a/q/0", "--gone", "--timeout", "50"]);
    eventually("the process has an inotify watch", SOON, || is_watching(&waiting));
    let in_mount = |path: String| cluster.path(0, &path);
    std::fs::read(in_mount("q/0".into())).unwrap();
    assert_eq!(wait_for_exit(&mut waiting).code(), Some(0));
    for job in 1..=100 {
        std::fs::write(in_mount(format!("q/{job}")), "").unwrap();
        std::fs::read(in_mount(format!("q/{job}"))).unwrap();
        std::fs::rename(in_mount(format!("q/.claimed/{job}")), in_mount(format!("done/{job}")))
            .unwrap();
    }
    let descriptors = format!("/proc/{}/fd", cluster.replicas[0].pid());
    eventually("the daemon closes the descriptors", SOON, || {
        std::fs::read_dir(&descriptors).unwrap().count() < 100
    });
}

/// W1, W7, W8: `a` stores the snapshots, and `b` does not.
#[test]
fn every_host_reports_snapshots_as_they_come_and_go() {
    if !can_mount() {
        return;
    }
    let script = r#"node=backup/node/n; mkdir $a/$node
        back_up() { echo data | $k backup store n --at $a >&2; readlink $a/$node/snapshots/latest; }
        first=$(back_up)

        for host in $a $b; do
            said=$t/${host##*/}
            $k watch -ir $host/$node/snapshots >$said.all & soon grep $first $said.all
            $k watch -i $host/$node/snapshots/latest >$said.latest & soon test -s $said.latest
            $k wait $host/$node/snapshots --entries 2 & waits+=($!)
            soon grep -r 'inotify wd:' /proc/$!/fdinfo
        done
        second=$(back_up)
        for pid in ${waits[@]}; do wait $pid; done

        for host in $a $b; do
            said=$t/${host##*/}
            soon grep "created .*/$second" $said.all; soon grep ^changed $said.latest
        done
        { $k backup forget n@$first --at $a; $k backup free n --yes --at $a; } >&2
        for host in $a $b; do
            said=$t/${host##*/}
            soon grep "removed .*/$first" $said.all; grep -c /snapshots/2 $said.all
        done"#;
    assert_eq!(run_script(&Cluster::start(2), script), "3\n3");
}

/// W1, W3: a stream's events end with one CLOSE_WRITE on each host, although no mount records it.
#[test]
fn a_stream_is_closed_once_on_each_host() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(2);
    cluster.sh("mkdir $a/marks $a/backup/node/n; echo first >$a/backup/node/n/backup");
    let mut watchers = [0, 1].map(|host| {
        Watcher::new(&[&cluster.path(host, "backup/node/n"), &cluster.path(host, "marks")])
    });

    // The other host's mark is reported after all earlier changes.
    let mut closes_until = |mark: &str| {
        cluster.sh(&format!("mkdir $b/marks/{mark}0 $a/marks/{mark}1"));
        [0, 1].map(|host| {
            let events = watchers[host].events_until(&format!("CREATE,ISDIR {mark}{host}"));
            let events = events.into_iter().map(|it| it.description);
            let from_close = events.skip_while(|it| it != "CLOSE_WRITE backup");
            from_close.filter(|it| ["CLOSE_WRITE backup", "MODIFY backup"].contains(&&**it)).count()
        })
    };
    closes_until("begin");

    for writer in ["a", "b"] {
        cluster.sh(&format!("echo dump >${writer}/backup/node/n/backup"));
        assert_eq!(closes_until(writer), [1, 1], "written on {writer}");
    }
}

fn read_output(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// W8: changes during a command may be coalesced, but the final state is always reported.
#[test]
fn a_watch_reports_the_final_state_of_changes_during_its_command() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    let out = cluster.dir.path().join("w8");
    let line = format!("echo $KEEPFS_EVENT $(cat $KEEPFS_PATH) >>{}; sleep 0.1", out.display());
    cluster.sh("mkdir $a/w8; echo 0 >$a/w8/f");
    let watching = cluster.background(&format!("{KEEPFS} watch -i $a/w8/f -- sh -c '{line}'"));
    eventually("the watch reports the initial state", SOON, || read_output(&out) == "present 0\n");
    cluster.sh("for i in $(seq 50); do echo $i >$b/w8/f; done");
    eventually("the watch reports the last change", SOON, || {
        read_output(&out).ends_with("changed 50\n")
    });
    let numbers: Vec<u32> = read_output(&out)
        .lines()
        .map(|line| line.rsplit(' ').next().unwrap().parse().unwrap())
        .collect();
    assert!(numbers.is_sorted(), "{numbers:?}");
    drop(watching);
}

/// W8: a watch reports changes that were made while its daemon was down.
#[test]
fn a_watch_survives_a_daemon_restart_and_reports_missed_changes() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let out = cluster.dir.path().join("said");
    let line = format!("cat $KEEPFS_PATH >>{}", out.display());
    cluster.sh("mkdir $a/d; echo 0 >$a/d/f");
    let mut watching = cluster.background(&format!("{KEEPFS} watch -i $a/d/f -- sh -c '{line}'"));
    eventually("the watch reports the initial state", SOON, || read_output(&out) == "0\n");
    for round in 1..=2 {
        cluster.replicas[0].kill();
        cluster.sh(&format!("echo {round} >$b/d/f"));
        cluster.run(&[0]);
        eventually("the watch reports the missed change", SOON, || {
            read_output(&out).ends_with(&format!("{round}\n"))
        });
        cluster.sh(&format!("echo {round}{round} >$b/d/f"));
        eventually("the watch reports a later change", SOON, || {
            read_output(&out).ends_with(&format!("{round}{round}\n"))
        });
        assert!(watching.is_running());
    }
}

/// L5: `keepfs locks PATH` lists only the locks at or below that path.
#[test]
fn locks_are_listed_by_path() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    cluster.sh("mkdir $a/l5 $a/l5b");
    let _holders =
        ["l5/f", "l5b/f"].map(|path| cluster.background(&format!("flock $b/{path} sleep 1000")));
    let locks = |arguments: &str| cluster.sh(&format!("{KEEPFS} locks {arguments}"));
    eventually("both locks are held", SOON, || {
        cluster.sh("grep -cE '^/l5b?/f ' $a/.keepfs/locks || true") == "2"
    });
    let table = locks("$a/l5");
    let words: Vec<&str> = table.lines().last().unwrap().split_whitespace().collect();
    assert_eq!((table.lines().count(), words[0], words[1], words[4]), (2, "/l5/f", "holder", "b"));
    let rows: serde_json::Value = serde_json::from_str(&locks("$a/l5/f --json")).unwrap();
    assert_eq!((rows.as_array().map(Vec::len), &rows[0]["door"]), (Some(1), &"flock".into()));
}

/// W8: an idle watch does not poll, and `--json` prints its events as JSON.
#[test]
fn a_watch_sleeps_until_an_event_and_prints_it_as_json() {
    if !can_mount() || !crate::support::can_make_namespaces() {
        return;
    }
    // Use a separate cluster and mount namespace, because any mount table change wakes a watch.
    let cluster = Cluster::start(2);
    let script = r#"mkdir $a/d; touch $a/d/old
        unshare --mount $k watch -i --json $a/d >$t/said & soon test -s $t/said
        woken() { cat /proc/$!/task/*/status | grep ^voluntary; }
        sleeps() { before=$(woken); sleep 2; test "$before" = "$(woken)"; }
        soon sleeps; mkdir $b/d/new; soon grep /d/new $t/said; grep -m1 /d/new $t/said"#;
    let event: serde_json::Value = serde_json::from_str(&run_script(&cluster, script)).unwrap();
    assert_eq!(event, serde_json::json!({"event": "created", "path": cluster.path(0, "d/new")}));
}

/// W9: a burst of changes causes one run, and an endless stream does not prevent runs.
#[test]
fn a_quiet_period_merges_a_burst_and_ends_under_a_stream() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir $a/d $t/new; for i in $(seq 33); do echo $i >$t/new/$i; done
        $k watch -i --quiet-period 3 $a/d -- sh -c 'ls $KEEPFS_PATH | wc -l' >$t/runs &
        soon test -s $t/runs; cp $t/new/* $b/d; soon grep 33 $t/runs; cat $t/runs
        $k watch -i --quiet-period 1h --max-wait 0.5 $a/d/1 >$t/said & soon test -s $t/said
        until grep -q changed $t/said; do echo more >$b/d/1; done"#;
    assert_eq!(run_script(&Cluster::start(2), script), "0\n33");
}

/// W10: a failed command is repeated until it succeeds, and holds up no other path.
#[test]
fn a_failed_command_is_retried_on_request() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir $a/d; touch $a/d/bad
        command='n=${KEEPFS_PATH##*/}; echo $KEEPFS_EVENT $n
            test $n != bad -o -e $t/fixed && echo did $n'
        $k watch -i $a/d -- sh -c "$command" >$t/once 2>/dev/null &
        $k watch -i --retry 50ms $a/d -- sh -c "$command" >$t/runs 2>/dev/null &
        thrice() { test $(grep -c 'present bad' $t/runs) -ge 3; }
        mark() { mkdir $a/d/$1; soon grep "did $1" $t/runs; soon grep "did $1" $t/once; }
        soon thrice; soon grep bad $t/once; mark other
        touch $t/fixed; soon grep 'did bad' $t/runs; mark last
        grep -c 'did bad' $t/runs; grep bad $t/once"#;
    assert_eq!(run_script(&Cluster::start(1), script), "1\npresent bad");
}
