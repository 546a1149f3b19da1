//! Runs each shell example, and that of a lock in Rust, against a real cluster.

#[path = "../../../examples/lock.rs"]
#[allow(dead_code, reason = "its `main` only reads the arguments")]
mod lock;

use crate::support::cluster::Cluster;
use crate::support::is_root;
use crate::support::{KEEPFS, can_mount, eventually, has_programs};
use std::cell::RefCell;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// Wraps `script` so that `$x` is the examples directory, `$out` is the local path named `out`, and
/// `keepfs` is on the `PATH`.
fn with_examples(cluster: &Cluster, out: &str, script: &str) -> String {
    let keepfs = Path::new(KEEPFS).parent().unwrap().display();
    let (x, out) = (env!("CARGO_MANIFEST_DIR"), cluster.dir.path().join(out));
    format!("PATH={keepfs}:$PATH\nx={x}/examples\nexport out={}\n{script}", out.display())
}

/// Returns the contents of the local file named `out`, or an empty string if it is missing.
fn read_output(cluster: &Cluster, out: &str) -> String {
    std::fs::read_to_string(cluster.dir.path().join(out)).unwrap_or_default()
}

#[test]
fn every_example_answers_missing_arguments_with_its_usage() {
    let directory = tempfile::tempdir().unwrap();
    let examples = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/examples")).unwrap();
    let examples = examples.map(|entry| entry.unwrap().path());
    let scripts: Vec<_> = examples.filter(|path| path.extension() == Some("sh".as_ref())).collect();
    assert!(scripts.len() > 10, "{scripts:?}");
    for script in scripts {
        let run = |count: usize| {
            let mut command = Command::new(&script);
            let output = command.args(vec!["x"; count]).current_dir(&directory).output().unwrap();
            let message = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(2), "{script:?}, {count} arguments: {message}");
            message
        };
        let usage = run(0);
        let arguments = usage.strip_prefix(&format!("usage: {} ", script.display()));
        let arguments = arguments.unwrap_or_else(|| panic!("{script:?}: {usage}"));
        let required = arguments.split_whitespace().filter(|word| !word.starts_with('[')).count();
        assert_eq!(run(required - 1), usage);
    }
}

#[test]
fn one_host_leads_and_the_next_takes_over() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let lead = |mount: &str| {
        let script = format!(
            "$x/leader_election.sh ${mount} web sh -c 'echo {mount} $KEEPFS_TOKEN >>$out; sleep 1000'"
        );
        cluster.background(&with_examples(&cluster, "leads", &script))
    };
    let leads = |mount: &str| {
        read_output(&cluster, "leads").lines().last().unwrap_or("").starts_with(mount)
    };
    let first = lead("a");
    eventually("a leads", SOON, || leads("a"));
    let _second = lead("b");
    drop(first);
    eventually("b takes over", SOON, || leads("b"));
    let output = read_output(&cluster, "leads");
    let tokens = output.lines().map(|line| line[2..].parse::<u64>().unwrap());
    assert!(tokens.is_sorted(), "the fencing token decreased: {output}");
}

#[test]
fn a_nightly_job_runs_once() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let job = "report sh -c 'sleep 0.3; echo ran >>$out'";
    let script = format!(
        "for m in $a $b $c; do $x/nightly_job.sh $m {job} & all=\"${{all:-}} $!\"; done\n\
         for one in $all; do wait $one; done"
    );
    cluster.sh(&with_examples(&cluster, "nightly", &script));
    assert_eq!(read_output(&cluster, "nightly"), "ran\n");
}

#[test]
fn a_service_is_listed_while_it_runs() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let script =
        "$x/registry.sh $a/services/web 10.0.0.7:80 sh -c 'until test -e $out; do sleep 0.1; done'";
    let _service = cluster.background(&with_examples(&cluster, "stop", script));
    let listed = || cluster.sh("ls $c/services/web 2>/dev/null || true");
    eventually("the service is listed", SOON, || listed() == "10.0.0.7:80");
    std::fs::write(cluster.dir.path().join("stop"), "").unwrap();
    eventually("the service is no longer listed", SOON, || listed().is_empty());
}

#[test]
fn a_pushed_configuration_is_complete_on_all_hosts_and_reloaded() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    cluster.sh("mkdir $a/config");
    let script = "$x/config_reload.sh $b/config/app sh -c 'cat $KEEPFS_PATH/d/y >>$out'";
    let _reload = cluster.background(&with_examples(&cluster, "loaded", script));
    let push = |version: &str| {
        let script = format!(
            "mkdir -p $out/d; echo {version} >$out/x; echo {version} >$out/d/y\n\
             $x/config_push.sh $a/config $out app"
        );
        cluster.sh(&with_examples(&cluster, "etc", &script));
    };
    eventually("the reload script is watching", SOON, || {
        push("none");
        !read_output(&cluster, "loaded").is_empty()
    });
    for version in ["one", "two", "three"] {
        push(version);
        let contents = cluster.sh("cat $c/config/app/x $b/config/app/d/y");
        assert_eq!(contents, format!("{version}\n{version}"));
    }
    eventually("b loads the last version", SOON, || {
        read_output(&cluster, "loaded").ends_with("three\n")
    });
    assert_eq!(
        cluster.sh("ls -d $a/config/.app.[0-9]* | wc -l"),
        "1",
        "older versions were not removed"
    );
}

#[test]
fn several_users_can_push_and_none_can_make_root_remove_files() {
    if !can_mount() || !has_programs(&["setpriv"]) || !is_root() {
        return;
    }
    let cluster = Cluster::start(3);
    let script = r#"chmod 755 $a/..; mkdir -m 777 $a/pushed; mkdir $out; cd $out; cp $x/config_push.sh .
        mkdir victim; ln -s $out/victim $a/pushed/app; umask 077
        as() { setpriv --reuid $1 --regid $1 --clear-groups "${@:2}"; }
        for user in 0 1000 1001; do
            mkdir $user; echo $user > $user/f; chmod 644 $user/f; touch $user/key; chown -R $user $user
            as $user ./config_push.sh $a/pushed $user app
            as 7 cat $b/pushed/app/f; as 7 test ! -r $b/pushed/app/key
        done; test -d victim"#;
    assert_eq!(cluster.sh(&with_examples(&cluster, "users", script)), "0\n1000\n1001");
}

#[test]
fn semaphores_locks_and_barriers_admit_the_right_number_of_hosts() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let run_on_all_hosts = |out: &str, example: &str| {
        let script = format!(
            "for m in $a $b $c; do $x/{example} & all=\"${{all:-}} $!\"; done\n\
             for one in $all; do wait $one; done"
        );
        cluster.sh(&with_examples(&cluster, out, &script));
        read_output(&cluster, out)
    };
    let inside = "sh -c 'echo + >>$out; sleep 0.2; echo - >>$out'";
    let max_concurrency = |events: &str| {
        let steps = events.lines().map(|line| if line == "+" { 1 } else { -1 });
        let inside = steps.scan(0, |inside, step| {
            *inside += step;
            Some(*inside)
        });
        inside.max()
    };
    let events = run_on_all_hosts("semaphore", &format!("semaphore.sh $m/lock/crunch 2 {inside}"));
    assert!(max_concurrency(&events) <= Some(2), "{events}");
    let events = run_on_all_hosts("restart", &format!("rolling_restart.sh $m/restart {inside}"));
    assert_eq!(max_concurrency(&events), Some(1), "{events}");
    let events =
        run_on_all_hosts("writers", &format!("read_write_lock.sh write $m/data.lck {inside}"));
    assert_eq!(max_concurrency(&events), Some(1), "{events}");
    let waits = "sh -c 'echo + >>$out; until test $(grep -c . $out) = 3; do sleep 0.05; done'";
    assert_eq!(run_on_all_hosts("barrier", &format!("barrier.sh $m/start 3 {waits}")), "+\n+\n+\n");
    assert_eq!(
        run_on_all_hosts("readers", &format!("read_write_lock.sh read $m/data.lck {waits}")),
        "+\n+\n+\n"
    );
    assert_eq!(
        run_on_all_hosts("old", &format!("lock_file.sh $m/lock/old {inside}")).lines().count(),
        6
    );
    assert_eq!(max_concurrency(&read_output(&cluster, "old")), Some(1));
}

#[test]
fn after_a_failure_the_others_are_not_restarted() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let script = "$x/rolling_restart.sh $a/bad sh -c 'echo a >>$out; false' || echo $? >>$out\n\
                  $x/rolling_restart.sh $b/bad sh -c 'echo b >>$out' || echo $? >>$out";
    cluster.sh(&with_examples(&cluster, "bad", script));
    assert_eq!(read_output(&cluster, "bad"), "a\n1\n1\n");
    assert_eq!(cluster.sh("cat $c/bad"), cluster.sh("hostname"));
    let script = "$x/rolling_restart.sh $a/cut sh -c 'kill -9 $PPID' || echo $? >>$out\n\
                  $x/rolling_restart.sh $b/cut sh -c 'echo b >>$out' || echo $? >>$out";
    cluster.sh(&with_examples(&cluster, "cut", script));
    assert_eq!(
        read_output(&cluster, "cut"),
        "137\n1\n",
        "b restarted after an interrupted restart"
    );
}

#[test]
fn each_work_item_is_processed_once_even_if_a_worker_dies() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let worker = |mount: &str, work: &str| {
        let script = format!(
            "mkdir -p $a/work; printf '#!/bin/sh\\n{work}' >$out.{mount}.sh; chmod +x $out.{mount}.sh\n\
             $x/work_queue.sh ${mount}/work $out.{mount}.sh"
        );
        cluster.background(&with_examples(&cluster, "work", &script))
    };
    cluster.sh("mkdir -p $a/work; for i in 1 2 3 4 5; do echo $i >$a/work/$i; done");
    let dying = worker("a", "echo begun >$out.begun; sleep 1000");
    eventually("the first worker starts an item", SOON, || {
        !read_output(&cluster, "work.begun").is_empty()
    });
    drop(dying);
    eventually("its item returns to the queue", SOON, || cluster.path(1, "work/1").exists());
    let _workers = ["b", "c"].map(|mount| worker(mount, "cat $1 >>$out"));
    eventually("all items are processed", SOON, || {
        cluster.sh("find $a/work $a/work.busy -type f").is_empty()
    });
    let output = read_output(&cluster, "work");
    let mut done: Vec<&str> = output.lines().collect();
    done.sort_unstable();
    assert_eq!(done, ["1", "2", "3", "4", "5"]);
}

#[test]
fn a_backup_is_read_back_from_another_host() {
    if !can_mount() || !has_programs(&["tar"]) {
        return;
    }
    let cluster = Cluster::start(3);
    let script = "mkdir $out; touch $out/f1 $out/f2; $x/backup.sh $a $out $b";
    let output = cluster.sh(&with_examples(&cluster, "what", script));
    assert!(output.contains("snapshot ") && output.ends_with("3 entries, read back"), "{output}");
}

#[test]
fn a_nightly_backup_is_scheduled_and_can_be_restored() {
    if !can_mount() || !has_programs(&["diff"]) {
        return;
    }
    // Uses its own cluster: a backup node allows one job at a time, and the examples share a host
    // name.
    let cluster = Cluster::start(3);
    let script = "mkdir -p $out/sub; echo 1 > $out/f1; echo 2 > $out/sub/f2
        touch $out/sub/excluded.tmp; $x/nightly_backup.sh $a $out";
    let output = cluster.sh(&with_examples(&cluster, "nightly", script));
    assert!(output.ends_with("is as it was"), "{output}");
    assert!(cluster.sh("cat $b/backup/node/*/status").contains("next due = "));
    let script = "sleep 1; echo 3 > $out/f1; for node in $a/backup/node/*; do echo full > $node/run
        $x/what_changed.sh $b ${node##*/} $out; done";
    let output = cluster.sh(&with_examples(&cluster, "nightly", script));
    assert!(output.contains("-full-") && output.contains("\n< 1\n---\n> 3"), "{output}");
    let plan = cluster.sh("cat $b/backup/node/*/prune");
    assert!(plan.contains("daily"), "the daily rule does not keep the snapshot: {plan}");
}

#[test]
fn the_files_of_a_backup_script_become_a_snapshot() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let run = |body: &str| {
        let script = format!(
            "printf '#!/bin/sh\\n%s\\n' '{body}' > $out; chmod +x $out
             $x/backup_script.sh $a app $out 2>&1"
        );
        cluster.try_sh(&with_examples(&cluster, "script", &script), SOON)
    };

    let ran = run("seq 9 > $KEEPFS_BACKUP_DIR/orders.sql");
    assert!(ran.out.contains("orders.sql") && ran.out.contains("0 2 * * *"), "{ran:?}");
    assert_eq!(run("exit 3").code, Some(3));
}

#[test]
fn a_database_is_dumped_and_can_be_loaded() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let run = |name: &str, dump: &str| {
        let load = "grep -q ^COPY && touch $out.loaded";
        let script = format!("$x/database_dump.sh $a {name} '{dump}' '{load}' 2>&1");
        cluster.try_sh(&with_examples(&cluster, name, &script), SOON)
    };
    let output = run("app", "echo COPY rows; seq 1000").out;
    assert!(output.ends_with("app can be loaded\n"), "{output}");
    assert!(cluster.dir.path().join("app.loaded").exists(), "the dump was not loaded");
    assert!(cluster.sh("cat $b/backup/node/app/status").contains("next due = "));
    let ran = run("torn", "echo COPY rows; exit 3");
    assert_ne!(ran.code, Some(0), "a failed dump was reported as a success: {ran:?}");
    assert!(ran.out.contains("failed: "), "{ran:?}");
}

#[test]
fn a_lost_host_is_restored_on_another() {
    if !can_mount() || !has_programs(&["diff"]) {
        return;
    }
    let mut cluster = Cluster::start(3);
    let script = "mkdir -p $out/sub; echo 1 > $out/f1; echo 2 > $out/sub/f2; cp -a $out $out.was
        mkdir $c/backup/node/web1; echo \"full path=$out\" > $c/backup/node/web1/strategy
        echo full > $c/backup/node/web1/run";
    cluster.sh(&with_examples(&cluster, "app", script));
    // Destroy the host, with its data directory and its files.
    cluster.replicas[2].kill();
    let data = cluster.replicas[2].data.clone();
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::remove_dir_all(cluster.dir.path().join("app")).unwrap();
    let script = "$x/lost_host.sh $a web1 $out a && diff -r $out $out.was";
    let output = cluster.sh(&with_examples(&cluster, "app", script));
    assert!(output.ends_with("is back, and backed up from a"), "{output}");
}

#[test]
fn a_rust_program_holds_a_lock_against_flock() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let token = cluster.sh(&format!("{KEEPFS} token --role observer --at $a"));
    let token = token.trim().parse().unwrap();
    let state = cluster.dir.path().join("state");
    let try_flock = || cluster.sh("flock -n $a/job.lck echo free || echo busy");

    let fencing_tokens = RefCell::new(Vec::new());
    for _ in 0..2 {
        let job = |fencing_token| {
            assert_eq!(try_flock(), "busy");
            fencing_tokens.borrow_mut().push(fencing_token);
        };
        lock::run(&token, &state, Path::new("/job.lck"), &job).unwrap();
        assert_eq!(try_flock(), "free");
    }

    assert!(matches!(fencing_tokens.borrow()[..], [first, second] if first < second));
}
