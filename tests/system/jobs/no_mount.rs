//! Tests of subcommands that connect with `--cluster` from a host without a mount.

use super::{
    SOON, StubbornJob, children, is_free, keepfs, run_script, three_replicas, wait_for_exit,
};
use crate::support::cluster::{Cluster, quoted};
use crate::support::{KEEPFS, can_mount, eventually, send};
use std::process::Child;

/// A host without a mount, enrolled in a new cluster.
pub(super) struct RemoteHost {
    cluster: Cluster,
    /// The `--cluster` and `--state` arguments.
    target_args: [String; 4],
}

impl RemoteHost {
    pub(super) fn new(name: &str) -> RemoteHost {
        RemoteHost::enroll(three_replicas(), name)
    }

    fn enroll(cluster: Cluster, name: &str) -> RemoteHost {
        let at = quoted(&cluster.replicas[0].data);
        let token = cluster.sh(&format!("{KEEPFS} token --at {at} --role mount --name {name}"));
        let state = cluster.dir.path().join(format!("{name}.state")).display().to_string();
        let args_for =
            |cluster: String| ["--cluster".into(), cluster, "--state".into(), state.clone()];
        let joining = RemoteHost { cluster, target_args: args_for(token) };
        joining.sh(&format!("k ls --name {name} / >/dev/null"));
        // The host now has a certificate, which any number of processes can use.
        let target_args = args_for(joining.cluster.replicas[1].address.clone());
        RemoteHost { target_args, ..joining }
    }

    /// Runs a script in which `k SUBCOMMAND` runs keepfs on this host.
    fn sh(&self, script: &str) -> String {
        let site = self.target_args.join(" ");
        let k = format!("k() {{ v=$1; shift; {KEEPFS} $v {site} \"$@\"; }}");
        self.cluster.sh(&format!("{k}\n{script}"))
    }

    /// Runs a script like [`run_script`], with this host's arguments in `$far`.
    pub(super) fn run_script(&self, script: &str) -> String {
        run_script(&self.cluster, &format!("export far='{}'\n{script}", self.target_args.join(" ")))
    }

    /// Runs a script with jobs on two mounts, and again with `--cluster`. `$one` and `$two` are the
    /// options of two jobs, and `$way` is a name that differs between the runs.
    pub(super) fn check_both_ways(&self, script: &str, expected: &str) {
        for way in [r#"way=mounted one="--at $a" two="--at $b""#, "way=remote one=$far two=$far"] {
            assert_eq!(self.run_script(&format!("{way}\n{script}")), expected, "{way}\n{script}");
        }
    }

    /// Runs a test with jobs on mounts, and again with `--cluster`. Its function starts `keepfs
    /// lock` on a path that begins with `$a` or `$b`, with further arguments.
    pub(super) fn lock_both_ways(test: impl Fn(&Cluster, &dyn Fn(&str, &[&str]) -> Child)) {
        let host = RemoteHost::new("far");
        let cluster = &host.cluster;

        test(cluster, &|path, rest| keepfs(cluster, &[&["lock", path], rest].concat()));
        test(cluster, &|path, rest| host.start("lock", &[&[&path["$a".len()..]], rest].concat()));
    }

    fn start(&self, subcommand: &str, arguments: &[&str]) -> Child {
        let site = self.target_args.iter().map(String::as_str);
        let all: Vec<&str> =
            std::iter::once(subcommand).chain(site).chain(arguments.iter().copied()).collect();
        keepfs(&self.cluster, &all)
    }
}

#[test]
fn file_commands_without_a_mount_and_mounts_see_each_others_writes() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("far1");
    remote.cluster.sh("mkdir $a/far1; echo one >$b/far1/x; ln -s x $a/far1/link");
    assert_eq!(remote.sh("k cat /far1/link"), "one");
    remote.sh("echo two | k put /far1/x; echo new | k put --new /far1/y");
    assert_eq!(remote.cluster.sh("cat $a/far1/x $c/far1/y"), "two\nnew");
    let refused = remote.sh("echo three | k put --new /far1/y 2>&1 || echo refused");
    assert_eq!(refused, "keepfs: /far1/y already exists\nrefused");
    assert_eq!(remote.cluster.sh("cat $c/far1/y"), "new");
    remote.cluster.sh("chmod 600 $a/far1/x; chown 12:34 $a/far1/x");
    remote.sh("head -c 3000000 /dev/zero | tr '\\0' x >$a/../big");
    let refused = remote.sh("k put /far1/x <$a/../big 2>&1 || echo refused");
    assert!(refused.contains("too large") && refused.ends_with("refused"), "{refused}");
    assert_eq!(remote.cluster.sh("cat $b/far1/x"), "two");
    assert_eq!(remote.cluster.sh("stat -c %a:%u:%g $b/far1/x"), "600:12:34");
    assert_eq!(remote.sh("k ls /far1"), "link\nx\ny");
    assert_eq!(remote.cluster.sh("ls -A $a/far1 | wc -l"), "3", "a temporary file was left behind");
    assert_eq!(remote.sh("k create /far1/z hello"), "/far1/z");
    assert_eq!(remote.cluster.sh("cat $c/far1/z"), "hello");
    let rows = remote.sh("k ls --json /far1");
    let rows: serde_json::Value = serde_json::from_str(&rows).unwrap();
    assert_eq!((rows[3]["name"].as_str(), rows[3]["size"].as_u64()), (Some("z"), Some(6)));
}

/// W7, W8: `wait` and `watch` see changes without a mount.
#[test]
fn wait_and_watch_work_without_a_mount() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("far2");
    let mut waiting = remote.start("wait", &["/far2/x/y", "--content", "done", "--timeout", "50"]);
    let out = remote.cluster.dir.path().join("far2");
    let line = format!("echo $KEEPFS_EVENT $(basename $KEEPFS_PATH) >>{}", out.display());
    let mut watching = remote.start("watch", &["-r", "-i", "/far2", "--", "sh", "-c", &line]);
    remote.cluster.sh("mkdir $a/far2; mkdir $b/far2/v; ln -s v $c/far2/x; echo going >$a/far2/x/y");
    assert!(waiting.try_wait().unwrap().is_none());
    remote.cluster.sh("echo done >$b/far2/x/y");
    assert_eq!(wait_for_exit(&mut waiting).code(), Some(0));
    let events = || std::fs::read_to_string(&out).unwrap_or_default();
    eventually("the watch reports the file", SOON, || events().contains(" y\n"));
    remote.cluster.sh("rm $a/far2/v/y");
    eventually("the watch reports the removal", SOON, || events().ends_with("removed y\n"));
    send(watching.id(), libc::SIGKILL);
    wait_for_exit(&mut watching);
}

/// J1, J2: the lock is released after the job's processes have exited. Sessions do not time out in
/// this test, so the release must be explicit.
#[test]
fn a_job_without_a_mount_releases_its_lock_however_it_ends() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("far3");
    for kill_supervisor in [None, Some(false), Some(true)] {
        let job = StubbornJob::new();
        let arguments = ["/far3", "--grace", "0.5", "--", "bash", "-c", &job.script];
        let mut watchdog = remote.start("lock", &arguments);
        job.wait_for_all();
        assert!(!is_free(&remote.cluster, "far3"));
        let holder = remote.cluster.sh("getfattr --only-values -n user.keepfs.holder $c/far3");
        assert!(holder.starts_with("far3:"), "{holder}");
        match kill_supervisor {
            None => send(watchdog.id(), libc::SIGTERM),
            Some(false) => send(watchdog.id(), libc::SIGKILL),
            Some(true) => send(children(watchdog.id())[0], libc::SIGKILL),
        }
        if kill_supervisor.is_none() {
            // The job ignores SIGTERM, so it keeps running.
            assert!(watchdog.try_wait().unwrap().is_none());
            send(watchdog.id(), libc::SIGKILL);
        }
        eventually("the lock is free", SOON, || {
            let is_free = is_free(&remote.cluster, "far3");
            assert!(!is_free || job.count() == 0, "the lock was released while the job still ran");
            is_free
        });
        wait_for_exit(&mut watchdog);
    }
    let sessions = || remote.cluster.sh("grep -c far3 $a/.keepfs/sessions || true");
    eventually("no session is left", SOON, || sessions() == "0");
}

/// J4, J7, J10: `once`, `lock` and `elect` coordinate between hosts with and without a mount.
#[test]
fn jobs_with_and_without_a_mount_share_locks_and_records() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("far4");
    let line = "test $KEEPFS_TOKEN -gt 0; echo ran >>$0; exit 3";
    let ran = remote.cluster.dir.path().join("far4").display().to_string();
    let once = ["far4", "--per", "36500d", "sh", "-c", line, &ran];
    let mut all = vec![remote.start("once", &once), remote.start("once", &once)];
    let on_mount = [&["once", "--at", "$b"], &once[..]].concat();
    all.push(keepfs(&remote.cluster, &on_mount));
    assert!(all.iter_mut().all(|job| wait_for_exit(job).code() == Some(3)));
    assert_eq!(std::fs::read_to_string(&ran).unwrap(), "ran\n");
    let _holder = remote.cluster.background("flock $a/far4 sleep 1000");
    eventually("the lock is held", SOON, || !is_free(&remote.cluster, "far4"));
    assert_eq!(wait_for_exit(&mut remote.start("lock", &["-n", "/far4", "true"])).code(), Some(75));
    assert_eq!(
        wait_for_exit(&mut remote.start("lock", &["-w", "0.1", "/far4", "true"])).code(),
        Some(75)
    );
    assert_eq!(wait_for_exit(&mut remote.start("elect", &["far4", "true"])).code(), Some(0));
    assert_eq!(remote.cluster.sh("stat -c %a:%s $a/elect $c/elect/far4").lines().count(), 2);
}

/// J6, L8: hosts with and without a mount share the slots of a lock directory.
#[test]
fn a_lock_directory_is_one_queue_with_a_mount_and_without() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("far7");
    let cluster = &remote.cluster;
    let until_queued = |count: &str| {
        let queued = || cluster.sh("grep -c '^/far7' $a/.keepfs/locks || true");
        eventually("the queue has the expected length", SOON, || queued() == count);
    };
    let mut first =
        remote.start("lock", &["/far7", "--slots", "2", "--grace", "0", "sleep", "1000"]);
    until_queued("1");
    let mut second = keepfs(cluster, &["lock", "$b/far7", "sleep", "1000"]);
    until_queued("2");
    for options in ["/far7 -n", "/far7 -s -w 0.3", "/far7/me -n", "/far7/me -w 0.3"] {
        assert_eq!(
            remote.sh(&format!("k lock {options} echo twice || echo $?")),
            "75",
            "{options}"
        );
    }
    assert_eq!(super::exit_code(cluster, &["lock", "$a/far7", "-n", "true"]), Some(75));
    until_queued("2");
    let mut third = remote.start("lock", &["/far7", "-c", "test $KEEPFS_TOKEN -gt 0"]);
    until_queued("3");
    send(second.id(), libc::SIGTERM);
    wait_for_exit(&mut second);
    assert_eq!(wait_for_exit(&mut third).code(), Some(0));
    cluster.sh(&format!("{KEEPFS} unlock --break $a/far7"));
    assert_eq!(wait_for_exit(&mut first).code(), Some(76));
    until_queued("0");
}

/// L5, L8: the lock listing redacts tokens in a command line, and breaking the lock kills the job.
#[test]
fn a_job_without_a_mount_hides_tokens_and_is_killed_when_its_lock_is_broken() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("far8");
    let mut job = remote.start("lock", &["/far8", "-c", "sleep 1000 # keepfs-token-secret"]);
    let line = || remote.cluster.sh("grep '^/far8' $a/.keepfs/locks || true");
    eventually("the lock is held", SOON, || !line().is_empty());
    assert!(!line().contains("secret"), "{}", line());
    remote.cluster.sh(&format!("{KEEPFS} unlock --break $a/far8"));
    assert_eq!(wait_for_exit(&mut job).code(), Some(76));
}

/// N8: a path that cannot be a lock file is rejected without blocking.
#[test]
fn unsuitable_paths_are_rejected_at_once() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("far9");
    remote.sh(&format!("mkdir $a/far9; mkfifo $a/far9.pipe; {KEEPFS} role $a/far9 sequential"));
    for command in [
        "k lock /far9 true",
        "k lock /far9/new true",
        "k lock /far9.pipe true",
        "k lock /far9/../.keepfs true",
        &format!("{KEEPFS} lock $a/far9.pipe true"),
        &format!("{KEEPFS} wait $a/far9.pipe --content x"),
    ] {
        assert_eq!(remote.sh(&format!("{command} || echo $?")), "77", "{command}");
    }
    assert!(remote.sh("k put /.keepfs 2>&1 || true").contains("not permitted"));
}

#[test]
fn the_agent_of_a_long_job_does_not_grow() {
    if !can_mount() {
        return;
    }
    let job = "maps=/proc/$(pgrep -f \"agen[t] .*$0\")/maps
        sleep 1; before=$(wc -l <$maps); sleep 6; echo $(($(wc -l <$maps) - before))";
    let remote = RemoteHost::new("lasting");
    let grown =
        remote.sh(&format!("k lock /lasting -- bash -ec '{job}' {}", remote.target_args[3]));
    assert!(grown.parse::<i32>().unwrap() < 30, "{grown} more mappings");
}

/// J10: `elect` starts a new agent after its agent is killed, even if its binary was replaced.
#[test]
fn a_candidate_whose_agent_is_killed_campaigns_again() {
    if !can_mount() {
        return;
    }
    let script = r#"job='test -e $t/led || { touch $t/led; exec sleep 100; }'
        cp $k $t/keepfs; $t/keepfs elect $far orphan sh -c "$job" & soon test -e $t/led
        ln -sf $k $t/keepfs; kill -9 $(pgrep -xf ".*/keepfs agent $far .*")
        $k unlock --break $a/elect/orphan; wait $!"#;
    RemoteHost::new("orphan").run_script(script);
}

/// J6: `--any-of` holds exactly one lock, and a waiter takes the first that becomes free.
#[test]
fn any_of_takes_the_first_free_lock() {
    if !can_mount() {
        return;
    }
    let remote = RemoteHost::new("any");
    for (at, make) in [("/any-file", "touch"), ("/lock/any", "mkdir")] {
        let script = format!(
            r#"{make} $a{at}1 $a{at}2
            job='echo $KEEPFS_LOCK $KEEPFS_TOKEN >$t/$0; exec sleep 100'
            $k lock $a{at}1 --any-of $a{at}2 -- sh -c "$job" one & soon test -s $t/one
            $k lock $far -n {at}1 --any-of {at}2 -- sh -c "$job" two & two=$!; soon test -s $t/two
            $k lock $b{at}1 --any-of $b{at}2 -- sh -c "$job" three & three=$!; queued {at} 4
            $k lock $far {at}1 --any-of {at}2 -- sh -c "$job" four & queued {at} 6
            kill $two; soon grep '{at}2.* [0-9]' $t/three; queued {at} 4
            kill $three; soon grep '{at}2.* [0-9]' $t/four; queued {at} 2"#
        );
        remote.run_script(&script);
    }
}

/// T3: removing a waiter's ticket cancels its wait.
#[test]
fn a_waiter_without_a_mount_fails_when_its_ticket_is_removed() {
    if !can_mount() {
        return;
    }
    let script = "mkdir $a/lock/cancel; touch $a/lock/cancel/first
        $k lock $far /lock/cancel/me true 2>&1 & soon rm $a/lock/cancel/me; wait $! || echo $?";
    let output = RemoteHost::new("cancel").run_script(script);
    assert!(output.contains("canceled") && output.ends_with("77"), "{output}");
}

/// J6: the `-w` timeout includes the time spent connecting.
#[test]
fn connecting_to_a_dead_cluster_counts_toward_the_timeout() {
    if !can_mount() {
        return;
    }
    let script = "KEEPFS_OP_TIMEOUT=15s $k lock --cluster 127.0.0.1:1 --state ${far##* } \\
        -w 1 /f true 2>&1 || echo $?";
    let output = RemoteHost::new("impatient").run_script(script);
    assert!(output.ends_with("does not answer in time\n77"), "{output}");
}

/// L10: only the lock holder's host can write a fenced file, and only while it holds the lock.
#[test]
fn only_the_lock_holder_writes_a_fenced_file_without_a_mount() {
    if !can_mount() {
        return;
    }
    let other = RemoteHost::new("fenced-out");
    let script = format!(
        "touch $a/fence $a/fenced; setfattr -n user.keepfs.fence -v /fence $a/fenced
        $k lock $far /fence sh -ec 'echo in | $k put $far /fenced
            echo out | $k put {} /fenced 2>&1 || echo refused'
        echo late | $k put $far /fenced 2>&1 || cat $a/fenced",
        other.target_args.join(" ")
    );
    let output = RemoteHost::enroll(other.cluster, "fenced-in").run_script(&script);
    let error = "keepfs: cannot write /fenced: a fence protects it: hold its lock";
    assert_eq!(output, format!("{error}\nrefused\n{error}\nin"));
}

/// L5, L8: `locks` and `unlock --break` work with `--cluster`.
#[test]
fn locks_are_listed_and_broken_without_a_mount() {
    if !can_mount() {
        return;
    }
    let script = "flock -F $b/stuck sleep 100 & queued /stuck 1
        $k locks $far /stuck | grep -c holder
        $k unlock $far --break /stuck | cut -d: -f1; flock -n $a/stuck true";
    assert_eq!(RemoteHost::new("operator").run_script(script), "1\nb");
}

#[test]
fn typos_and_links_get_the_same_answer_with_a_mount_and_without() {
    if !can_mount() {
        return;
    }
    let script = r#"for command in locks history; do
            $k $command $one /typo 2>$t/error || grep -c 'typo.* does not exist' $t/error
        done
        $k locks $one --json /typo

        mkdir $a/$way-d; ln -s $way-d/f $a/$way; echo 1 >$a/$way-d/f
        force=; [ $way = remote ] || force=--force
        $k undo $one $force /$way >&2; test ! -L $a/$way; cat $a/$way-d/f

        ln -s $way-d $a/$way; ln -s f $a/$way/link; touch $a/$way/gone; rm $a/$way/gone
        for path in $way/ $way/f $way/gone $way/../$way/f; do
            $k history $one /$path >$t/rows; grep -q /$way-d/ $t/rows
        done
        $k undo $one /$way/ >&2; test -e $a/$way-d/gone
        for path in $way $way/link; do flock $a/$way/f $k locks $one /$path | grep -c holder; done

        $k tree save $one $t/copy --path /$way >&2
        $k tree restore $one $t/copy /$way/again >&2; cat $a/$way-d/again/f
        $k tree restore $one $t/copy /no/such 2>$t/error || grep -vc 'os error' $t/error"#;
    RemoteHost::new("far").check_both_ways(script, "1\n1\n[]\n1\n1\n1\n1\n1");
}

#[test]
fn a_path_that_needs_a_mount_or_another_token_is_refused() {
    if !can_mount() {
        return;
    }
    let script = r#"mkdir $a/open $a/closed; touch $a/{open,closed}/f; ln -s $a/open $a/absolute
        narrow="--cluster $($k token --at $a --read /open) --state $t/state --name narrow"
        refuses() { if $k "${@:2}" 2>$t/error; then exit 1; fi; grep -q "$1" $t/error; }

        for command in locks history 'wait --gone' "tree save $t/copy --path"; do
            refuses 'only a mount can follow' $command /absolute/f $far
            refuses 'read only other paths' $command /closed/f $narrow
        done
        $k tree save $t/copy --path /open $narrow
        refuses 'outside the scope' tree restore --dry-run $t/copy /open/again $narrow"#;
    RemoteHost::new("far").run_script(script);
}
