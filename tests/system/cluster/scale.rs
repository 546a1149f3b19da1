//! Scale tests: many observers, lagging and relaxed observers, and many locks.

use crate::support;
use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::guest::ObserverProcess;
use crate::support::mounted::Mounted;
use crate::support::{can_mount, eventually};
use keepfs::cluster::{Answer, Cluster as _};
use keepfs::node::Node;
use keepfs::tree::{Command, Create, Ino, Lock, LockMode, NewNode, Reply, TicketInfo};
use std::fs::{self, File};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);
/// Timeouts long enough that no call fails and no session ends on a busy machine.
const PATIENT: &[(&str, &str)] = &[("KEEPFS_OP_TIMEOUT", "30s"), ("KEEPFS_SESSION_TIMEOUT", "60s")];

/// C1, L1: no increment is lost, and every observer sees the final value.
#[test]
fn fifty_observers_increment_a_counter_under_one_lock() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(1, PATIENT);
    let start = |number| ObserverProcess::start(&cluster, format!("web{number}").leak(), &[]);
    let observers: Vec<ObserverProcess> = (0..50).map(start).collect();
    let script = "echo 0 >$a/sum
        for host in $a/../web{0..49}; do
            flock $host/sum sh -c 'n=$(cat $0); echo $((n + 1)) >$0' $host/sum &
        done; wait";
    let ran = cluster.try_sh(script, TIMEOUT);
    for observer in &observers {
        assert_eq!(fs::read_to_string(observer.path("sum")).unwrap(), "50\n", "{ran:?}");
    }
}

/// C3, L7: a relaxed mount sees all earlier writes after a lock, an `fsync` or a write of its own.
#[test]
fn locks_fsync_and_its_own_changes_are_barriers_on_a_relaxed_mount() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(1, PATIENT);
    let observer = ObserverProcess::start(&cluster, "web7", &["-o", "relaxed"]);
    let other = File::create(observer.path("other")).unwrap();
    for round in 0..150 {
        fs::write(cluster.path(0, "f"), round.to_string()).unwrap();
        match round % 3 {
            0 => other.lock().unwrap(),
            1 => other.sync_all().unwrap(),
            _ => fs::create_dir(observer.path(round.to_string())).unwrap(),
        }
        assert_eq!(fs::read_to_string(observer.path("f")).unwrap(), round.to_string());
        other.unlock().unwrap();
    }
}

#[test]
fn an_observer_fetches_a_snapshot_only_if_the_log_was_compacted_past_it() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(1, LONG_TIMEOUTS);
    let cache = cluster.dir.path().join("cache");
    let mut observer =
        ObserverProcess::start(&cluster, "web7", &["--cache", cache.to_str().unwrap()]);
    let snapshots = || cluster.sh("grep -c 'a snapshot of' $a/../web7.log || true");
    let status = |name: &str| cluster.replicas[0].status().unwrap()[name].as_u64().unwrap();
    let write =
        || cluster.sh("for i in {1..32}; do dd if=/dev/zero of=$a/f bs=1000K count=1; done");
    observer.signal(libc::SIGSTOP);
    // Write more than the observer's send queue and socket can hold.
    write();
    let missed = status("applied");
    eventually("the log is compacted past the observer", TIMEOUT, || {
        write();
        status("log_first") > missed
    });
    cluster.sh("touch $a/last");
    assert_eq!(snapshots(), "0");
    observer.signal(libc::SIGCONT);
    eventually("the observer catches up", TIMEOUT, || observer.path("last").exists());
    assert_eq!((snapshots().as_str(), observer.stop()), ("1", Some(0)));
    cluster.sh("touch $a/tail");
    observer.run();
    eventually("the observer applies the log's tail", TIMEOUT, || observer.path("tail").exists());
    assert_eq!(snapshots(), "1");
}

/// Submits the commands in batches of 200, and returns the replies.
fn submit_all(node: &Node, commands: impl Iterator<Item = Command>) -> Vec<Reply> {
    let (session, commands) = (node.wait_for_session().unwrap(), commands.collect::<Vec<_>>());
    let results = commands.chunks(200).flat_map(|some| {
        let (sender, receiver) = crossbeam_channel::unbounded::<Answer>();
        for command in some {
            let sender = sender.clone();
            node.submit(
                session,
                command.clone(),
                Box::new(move |result| drop(sender.send(result))),
            );
        }
        receiver
    });
    results.map(Result::unwrap).collect()
}

fn lock(ino: Ino, owner: u64, (start, end): (u64, u64)) -> Command {
    let (who, mode) = (TicketInfo { pid: 1, uid: 0, command: Box::default() }, LockMode::Exclusive);
    Command::Lock(Lock { ino, owner, start, end, mode, wait: true, who })
}

fn create(number: u32) -> Command {
    let (parent, name, node) = (Ino::ROOT, number.to_string().into_bytes().into(), NewNode::File);
    Command::Create(Create {
        parent,
        name,
        node,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    })
}

/// L1, L4: a long queue is granted in order, and closing the session releases all its locks.
#[test]
fn ten_thousand_wait_for_one_lock_beside_a_hundred_thousand_that_are_held() {
    if !can_mount() {
        return;
    }
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    submit_all(node, (0..=10_000).map(create));
    let file = |number: u64| node.tree().lookup(Ino::ROOT, number.to_string().as_bytes()).unwrap();
    let held = submit_all(node, (0..100_000).map(|n| lock(file(1 + n / 10), n, (n, n))));
    assert!(held.iter().all(|reply| matches!(reply, Reply::Granted { .. })));
    let (ino, end) = (file(0), i64::MAX as u64);
    submit_all(node, (0..=10_000).map(|owner| lock(ino, owner, (0, end))));
    for next in (1000..=10_000).step_by(1000) {
        let unlock = |owner| Command::Unlock { ino, owner, start: 0, end };
        submit_all(node, (next - 1000..next).map(unlock));
        let queue = node.tree().locks_of(ino);
        let holders = queue.iter().filter(|it| it.token.is_some()).map(|it| it.owner);
        assert_eq!((holders.collect(), queue.len() as u64), (vec![next], 10_001 - next));
    }
    let _ = node.submit_and_wait(node.wait_for_session().unwrap(), Command::CloseSession);
    eventually("all locks are released", TIMEOUT, || node.frozen().locks().is_empty());
}

/// L1: an observer started from a copy of another's state directory does not share its locks.
#[test]
fn a_clone_of_a_host_takes_no_lock_from_it() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let original = ObserverProcess::start(&cluster, "web7", &[]);
    let held = std::fs::File::create(original.path("f")).unwrap();
    held.lock().unwrap();
    let clone = original.cloned("web8");
    let exit_code =
        cluster.sh(&format!("flock -n -E 75 {} true || echo $?", clone.path("f").display()));
    assert_eq!(exit_code, "75");
    held.set_len(1).unwrap();
}

#[test]
fn a_host_that_has_just_booted_keeps_its_cache() {
    if !can_mount() || !support::can_make_namespaces() {
        return;
    }
    let cluster = Cluster::start(1);
    let (dir, token) = (cluster.dir.path().display(), support::guest::token(&cluster, 0));
    let cache_files = cluster.sh(&format!(
        "cd {dir}; unshare --time --fork --boottime=-$(cut -d. -f1 /proc/uptime) \
             {} mount --state state --cache cache {token} booted > booted.log 2>&1 &
         until test -d booted/lock; do sleep 0.1; done
         timeout 15 sh -c 'until ls cache | grep .; do sleep 0.1; done'; umount -l booted; wait",
        support::KEEPFS
    ));
    assert_ne!(cache_files, "");
}

/// F9: deleted files are freed with every kind of session present: mounts, backups, and a job
/// without a mount.
#[test]
fn deleted_files_are_freed_with_every_kind_of_session() {
    if !can_mount() {
        return;
    }
    let (cluster, soon) = (Cluster::start(2), Duration::from_secs(30));
    let _observer = ObserverProcess::start(&cluster, "web7", &[]);
    let (dir, token) = (cluster.dir.path().display(), support::guest::token(&cluster, 0));
    let mut job = cluster.background(&format!(
        "{} lock --cluster {token} --state {dir}/state /held -c 'touch {dir}/runs; exec sleep 100'",
        support::KEEPFS
    ));
    eventually("the job starts", soon, || cluster.dir.path().join("runs").exists());
    cluster.sh("touch $a/{1..20}; rm $b/{1..20} $b/held");
    eventually("only the locked file remains an orphan", soon, || {
        cluster.sh("grep '^keepfs_tree_orphans' $a/.keepfs/metrics").ends_with(" 1")
    });
    assert!(job.is_running());
}
