//! Tests of replica processes, each with its own mount, that are killed, paused and restarted.

use crate::support;
use crate::support::cluster::{Cluster, LONG_TIMEOUTS, op_timeout};
use crate::support::events::{wait_for_metric, wait_until_blocked};
use crate::support::{KEEPFS, can_mount, eventually, has_programs, shell};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(20);
/// Commands that need no quorum. They expect the file `f` and the directory `d`.
const READS: [&str; 5] =
    ["test -s $a/f", "ls -l $a", "df $a", "stat $a/d", "cat $a/.keepfs/status"];

fn assert_reads_succeed(cluster: &Cluster) {
    for read in READS {
        let ran = cluster.try_sh(read, SOON);
        assert_eq!(ran.code, Some(0), "{read}: {ran:?}");
    }
}

#[test]
fn a_write_is_visible_on_all_mounts_when_it_returns() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    for round in 0..20 {
        let script = format!("echo v{round} > $a/f; cat $b/f $c/f");
        assert_eq!(cluster.sh(&script), format!("v{round}\nv{round}"));
        let script = format!("echo w{round} > $c/f; cat $a/f $b/f");
        assert_eq!(cluster.sh(&script), format!("w{round}\nw{round}"));
    }
}

/// E1: a truncating `open`, as in `echo x > f`, waits for a quorum instead of failing. C4:
/// relaxed reads do not wait.
#[test]
fn a_truncating_open_waits_for_a_quorum() {
    if !can_mount() {
        return;
    }
    let settings = &[
        ("KEEPFS_OP_TIMEOUT", "60s"),
        ("KEEPFS_ELECTION_TIMEOUT", "1s"),
        ("KEEPFS_MOUNT_OPTIONS", "relaxed"),
    ];
    let mut cluster = Cluster::start_with(2, settings);
    cluster.sh("echo before > $a/f; mkdir $a/d");
    cluster.replicas[1].kill();
    eventually("a has no quorum", SOON, || {
        cluster.replicas[0].status().is_some_and(|status| status["quorum"] == false)
    });
    // A read that waited for `op_timeout` would exceed its time limit.
    assert_reads_succeed(&cluster);
    let mut writer = cluster.background("echo after > $a/f");
    wait_until_blocked(&mut writer);
    assert!(writer.is_running(), "the open failed instead of waiting");
    cluster.run(&[1]);
    eventually("the writer exits", SOON, || !writer.is_running());
    assert_eq!(cluster.sh("cat $a/f"), "after");
}

#[test]
fn the_status_names_a_new_leader_once_writes_succeed() {
    if !can_mount() {
        return;
    }
    // With this heartbeat, a periodic update alone would leave the status stale for up to 0.5 s.
    let settings = [LONG_TIMEOUTS, &[("KEEPFS_HEARTBEAT", "1s")]].concat().leak();
    let cluster = Cluster::start_with(3, settings);
    for leader in ["a", "b", "c", "a"] {
        cluster.sh(&format!(
            "{KEEPFS} member transfer {leader} --at ${leader}
             for host in $a $b $c $a; do echo line >> $host/f; done"
        ));
        for replica in &cluster.replicas {
            let status = replica.status().expect("a status");
            assert!(status["leader"] == leader && status["quorum"] == true, "{leader}: {status}");
        }
    }
}

#[test]
fn a_killed_replica_is_reported_and_the_others_keep_serving() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("echo before > $a/f");
    // Kill the leader, which is the harder case.
    let dead = cluster.leader(0);
    cluster.replicas[dead].kill();
    let (one, two) = ((dead + 1) % 3, (dead + 2) % 3);
    let (one_name, two_name) = (cluster.replicas[one].name, cluster.replicas[two].name);
    let script = format!("echo after > ${one_name}/f; cat ${two_name}/f");
    let ran = cluster.try_sh(&script, SOON);
    assert_eq!((ran.code, ran.out.trim()), (Some(0), "after"), "{ran:?}");

    let name = cluster.replicas[dead].name;
    eventually("the status names the unreachable replica", SOON, || {
        let status = cluster.replicas[one].status().unwrap();
        let members = status["members"].as_array().unwrap();
        let unreachable = members.iter().filter(|member| member["reachable"] == false);
        unreachable.map(|member| member["name"].as_str().unwrap()).eq([name])
    });
    assert!(cluster.sh(&format!("cat ${one_name}/.keepfs/status")).contains(name));

    cluster.run(&[dead]);
    cluster.replicas[dead].wait_ready();
    assert_eq!(
        cluster.sh(&format!("cat ${name}/f; echo again > ${name}/f; cat ${one_name}/f")),
        "after\nagain"
    );
}

#[test]
fn without_a_quorum_lookups_succeed_and_writes_fail_with_erofs() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("echo kept > $a/f; mkdir $a/d");
    cluster.replicas[1].kill();
    cluster.replicas[2].kill();

    let ran = cluster.try_sh("echo lost > $a/f", op_timeout() * 4);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.err.contains("Read-only file system"), "{ran:?}");
    assert!(ran.took > op_timeout() / 2, "the write did not wait for a possible election: {ran:?}");

    assert_reads_succeed(&cluster);
    let status = cluster.replicas[0].status().unwrap();
    assert_eq!(status["quorum"], false);
    assert!(status["reason"].as_str().is_some_and(|reason| !reason.is_empty()), "{status}");

    cluster.run(&[1, 2]);
    eventually("writes succeed again without intervention", Duration::from_secs(30), || {
        cluster.try_sh("echo new > $a/f", op_timeout() * 4).code == Some(0)
    });
    cluster.wait_ready();
    assert_eq!(cluster.sh("cat $b/f $c/f"), "new\nnew");
}

#[test]
fn a_paused_leader_is_replaced_and_catches_up() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    cluster.sh("echo 0 > $a/counter");
    let paused = cluster.leader(0);
    let other = (paused + 1) % 3;
    let (paused_name, other_name) = (cluster.replicas[paused].name, cluster.replicas[other].name);
    cluster.replicas[paused].signal(libc::SIGSTOP);
    let ran = cluster.try_sh(&format!("echo 1 > ${other_name}/counter"), SOON);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    cluster.replicas[paused].signal(libc::SIGCONT);
    eventually("the resumed replica sees the write", SOON, || {
        cluster.try_sh(&format!("cat ${paused_name}/counter"), SOON).out.trim() == "1"
    });
    eventually("the resumed replica accepts writes", SOON, || {
        cluster.try_sh(&format!("echo 2 > ${paused_name}/counter"), SOON).code == Some(0)
    });
    assert_eq!(cluster.sh(&format!("cat ${other_name}/counter")), "2");
}

#[test]
fn a_lock_passes_between_mounts_and_from_a_dead_host() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    cluster.sh("touch $a/lck");
    let first = cluster.background("flock $a/lck sleep 1000");
    eventually("the lock is taken", SOON, || {
        cluster.try_sh("flock -n $b/lck true", SOON).code == Some(1)
    });
    let mut second = cluster.background("flock $b/lck true");
    wait_for_metric(&cluster.replicas[1].mount, "keepfs_lock_waiters", 1);
    assert!(second.is_running(), "the second locker did not wait");
    drop(first);
    eventually("the second locker gets the lock", SOON, || !second.is_running());

    let _holder = cluster.background("flock $c/lck sleep 1000");
    eventually("c holds the lock", SOON, || {
        cluster.try_sh("flock -n $b/lck true", SOON).code == Some(1)
    });
    cluster.replicas[2].kill();
    let start = Instant::now();
    let ran = cluster.try_sh("flock $b/lck true", Duration::from_secs(30));
    assert_eq!(ran.code, Some(0), "the lock of the dead host was not released: {ran:?}");
    assert!(
        start.elapsed() > Duration::from_millis(500),
        "the lock was released before the session could have expired"
    );
}

/// L8, L14: if a lock is granted to a paused daemon and its session then expires, the daemon
/// resumes without the lock, and its waiter queues again.
#[test]
fn a_lock_granted_to_a_paused_host_is_lost_with_its_session() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let got = cluster.dir.path().join("got");
    let holder = cluster.background("flock $a/lck sleep 1000");
    eventually("a holds the lock", SOON, || {
        cluster.try_sh("flock -n $b/lck true", SOON).code == Some(1)
    });
    // Lock by descriptor. Given a path, flock(1) would reopen it after EIO and queue again.
    let script = format!("exec 9>> $c/lck; flock 9; touch {}", got.display());
    let _sleeper = cluster.background(&script);
    eventually("c waits for the lock", SOON, || {
        cluster.sh("cat $a/.keepfs/locks").contains("flock 9")
    });
    cluster.replicas[2].signal(libc::SIGSTOP);
    drop(holder);
    let ran = cluster.try_sh("flock $b/lck sh -c 'echo mine > $b/f'", Duration::from_secs(40));
    let mut next = cluster.background("flock $b/lck sleep 1000");
    eventually("b holds the lock again", SOON, || {
        cluster.try_sh("flock -n $a/lck true", SOON).code == Some(1)
    });
    cluster.replicas[2].signal(libc::SIGCONT);
    assert_eq!(ran.code, Some(0), "the lock did not pass to b: {ran:?}");
    eventually("c waits again", SOON, || cluster.sh("cat $a/.keepfs/locks").contains("flock 9"));
    assert!(next.is_running() && !got.exists(), "two hosts held the lock");

    drop(next);
    eventually("c gets the lock", SOON, || got.exists());
}

#[test]
fn sigterm_unmounts_and_exits_with_zero() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.sh("echo kept > $a/f");
    assert_eq!(cluster.replicas[0].stop(), Some(0));
    let table = std::fs::read_to_string("/proc/self/mounts").unwrap();
    assert!(!table.contains(&cluster.replicas[0].mount.display().to_string()));
    cluster.run(&[0]);
    cluster.wait_ready();
    assert_eq!(cluster.sh("cat $a/f"), "kept");
}

/// E5: a replica that fails on a full disk leaves a disconnected mount, so that writes do not reach
/// the underlying directory.
#[test]
fn a_replica_that_fails_leaves_its_mount_dead() {
    if !can_mount() || !has_programs(&["mount", "dd"]) {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.sh("echo kept > $a/f");
    assert_eq!(cluster.replicas[0].stop(), Some(0));
    let data = cluster.replicas[0].data.display().to_string();
    shell::sh(&format!(
        "cp -a {data} {data}.old; mount -t tmpfs -o size=64m none {data}; chmod 700 {data}
         cp -a {data}.old/. {data}/"
    ));
    cluster.run(&[0]);
    cluster.wait_ready();
    let ran = cluster.try_sh(
        &format!(
            "dd if=/dev/zero of={data}/fill bs=64k 2>/dev/null || true
             for i in $(seq 500); do head -c 300000 /dev/urandom > $a/b$i || break; done
             for i in $(seq 100); do e=$(cat $a/f 2>&1) || true
               case $e in *'not connected'*) break;; esac; sleep 0.1; done
             echo \"$e\"; echo precious > $a/order && echo written; true"
        ),
        SOON,
    );
    let replica = &cluster.replicas[0];
    support::detach(&replica.mount);
    support::detach(&replica.data);
    assert!(ran.out.contains("not connected") && !ran.out.contains("written"), "{ran:?}");
}

#[test]
fn a_stopping_leader_transfers_leadership_and_closes_its_session() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start_with(3, LONG_TIMEOUTS);
    cluster.sh("touch $a/lck");
    let stopped = cluster.leader(0);
    let (leader, other) =
        (cluster.replicas[stopped].name, cluster.replicas[(stopped + 1) % 3].name);
    let _holder = cluster.background(&format!("flock ${leader}/lck sleep 1000"));
    eventually("the leader's host holds the lock", SOON, || {
        cluster.try_sh(&format!("flock -n ${other}/lck true"), SOON).code == Some(1)
    });
    let mut next = cluster.background(&format!("flock ${other}/lck true"));
    let moments = cluster.dir.path().join("moments");
    let writer = cluster.background(&format!(
        "while sleep 0.01; do echo x > ${other}/f; date +%s%N; done > {}",
        moments.display()
    ));
    let write_times = || std::fs::read_to_string(&moments).unwrap_or_default();
    eventually("the writer runs", SOON, || write_times().lines().count() >= 10);
    let start = Instant::now();
    assert_eq!(cluster.replicas[stopped].stop(), Some(0));
    let ran = cluster.try_sh(&format!("echo after > ${other}/f"), SOON);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    eventually("the next waiter gets the lock", SOON, || !next.is_running());
    // The election timeout is at least 10 s, and the session timeout is 40 s.
    let took = start.elapsed();
    assert!(took < Duration::from_secs(8), "the handover from {leader} took {took:?}");
    drop(writer);
    let write_times: Vec<u64> = write_times().lines().map(|line| line.parse().unwrap()).collect();
    let gap =
        write_times.windows(2).map(|pair| pair[1] - pair[0]).max().expect("at least two writes");
    assert!(gap < 4_000_000_000, "no write for {gap} ns while {leader} stopped");
    assert_ne!(cluster.leader((stopped + 1) % 3), stopped);
    cluster.run(&[stopped]);
    cluster.wait_ready();
    assert_fast_failover(&mut cluster);
}

/// Asserts that the followers notice a killed leader's closed connections and replace it before the
/// election timeout of 10 s.
fn assert_fast_failover(cluster: &mut Cluster) {
    let killed = cluster.leader(0);
    let other = (killed + 1) % 3;
    cluster.replicas[killed].kill();
    let ran = cluster.try_sh(&format!("echo on > ${}/f", cluster.replicas[other].name), SOON);
    assert_eq!(ran.code, Some(0), "{ran:?}");
    cluster.replicas[other].wait_for_log(", is down");
    let log = std::fs::read_to_string(cluster.replicas[other].log()).unwrap();
    let reports_loss = |line: &str| line.contains("the leader, ") && line.contains(", is down");
    assert!(log.lines().any(reports_loss), "{log}");
}

#[test]
fn a_cluster_of_one_grows_by_joins() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(1);
    cluster.sh("echo old > $a/f");
    for expected in [2, 3] {
        cluster.join();
        let newest = cluster.replicas.last().unwrap().name;
        assert_eq!(
            cluster.sh(&format!("cat ${newest}/f; echo {expected} > ${newest}/n; cat $a/n")),
            format!("old\n{expected}")
        );
        eventually("the new replica becomes a voter", SOON, || {
            let status = cluster.replicas[0].status().unwrap();
            let members = status["members"].as_array().unwrap();
            members.len() == expected && members.iter().all(|member| member["learner"] == false)
        });
    }
    // The cluster now survives the loss of its initial member.
    cluster.replicas[0].kill();
    let ran = cluster.try_sh("echo after > $b/f; cat $c/f", SOON);
    assert_eq!((ran.code, ran.out.trim()), (Some(0), "after"), "{ran:?}");
}

#[test]
fn keepfs_lock_runs_a_command_under_the_lock_with_its_token() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let keepfs = support::KEEPFS;
    let token = |mount: &str| -> u64 {
        let script = format!("{keepfs} lock ${mount}/lck -- sh -c 'echo $KEEPFS_TOKEN'");
        cluster.sh(&script).parse().expect("a token")
    };
    let (first, second) = (token("a"), token("b"));
    assert!(first < second, "the fencing token did not increase: {first} {second}");
    assert_eq!(
        cluster.try_sh(&format!("{keepfs} lock $a/lck -- sh -c 'exit 7'"), SOON).code,
        Some(7)
    );

    for (command, code) in [("no-such-command", 127), ("/etc/passwd", 126)] {
        let ran = cluster.try_sh(&format!("{keepfs} lock $a/lck -- {command}"), SOON);
        assert_eq!(ran.code, Some(code), "{ran:?}");
    }

    let _holder = cluster.background("flock $c/lck sleep 1000");
    eventually("c holds the lock", SOON, || {
        cluster.try_sh(&format!("{keepfs} lock -n $a/lck -- true"), SOON).code == Some(75)
    });
    let ran = cluster.try_sh(&format!("{keepfs} lock -n $a/lck -- true"), SOON);
    assert!(ran.err.contains("is locked by c"), "{ran:?}");
}

#[test]
fn keepfs_lock_kills_its_command_when_the_lock_is_lost() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let keepfs = support::KEEPFS;
    let mut job = cluster.background(&format!("{keepfs} lock $a/lck -- sleep 1000"));
    eventually("a holds the lock", SOON, || {
        cluster.try_sh("flock -n $b/lck true", SOON).code == Some(1)
    });
    // Without a quorum, a cannot renew its session lease.
    cluster.replicas[1].kill();
    cluster.replicas[2].kill();
    eventually("the command is killed", SOON, || !job.is_running());
}

/// C1: the leader announces a commit to its followers before it replies to the writer.
#[test]
fn the_last_write_of_a_burst_is_visible_while_the_leader_is_paused() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let leader_index = cluster.leader(0);
    let (leader, pid) = (&cluster.replicas[leader_index], cluster.replicas[leader_index].pid());
    let [one, other] = [1, 2].map(|next| cluster.replicas[(leader_index + next) % 3].name);
    let script = format!(
        "trap 'kill -CONT {pid}' EXIT
         for round in $(seq 12); do
             exec 3> ${}/$round; for n in $(seq 150); do printf . >&3; done; kill -STOP {pid}
             read -r one < ${one}/$round || :; read -r other < ${other}/$round || :
             kill -CONT {pid}; echo ${{#one}} ${{#other}}
         done",
        leader.name
    );
    let ran = cluster.try_sh(&script, SOON * 6);
    assert_eq!(ran.out.trim(), ["150 150"; 12].join("\n"), "{ran:?}");
}
