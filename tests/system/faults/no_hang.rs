//! E1, E6: runs every operation through each kind of fault. Reads keep working, writes fail in time
//! with a meaningful errno, and unrelated processes on the host do not block.

use crate::support;
use crate::support::cluster::{Cluster, LONG_TIMEOUTS, Settings, op_timeout, quoted};
use crate::support::events::wait_until_blocked;
use crate::support::guest::ObserverProcess;
use crate::support::network::Network;
use crate::support::system::let_former_holders_run;
use crate::support::{can_make_namespaces, can_mount, eventually, has_programs, shell};
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

/// An upper bound for an operation that does not wait for the cluster, even on a busy machine.
const SOON: Duration = Duration::from_secs(15);
/// The slack that a busy machine may add to a guaranteed time limit.
const SLACK: Duration = Duration::from_secs(5);

/// One command for each mutating operation. Each runs in its own directory `$d`, which holds a file
/// `f`. `$i` is the iteration number.
const CHANGES: [&str; 27] = [
    "echo $i > $d/f",
    "echo $i >> $d/f",
    ": > $d/new$i",
    "set -C; echo $i > $d/exclusive$i",
    "mkdir $d/directory$i",
    "mkdir $d/d; rmdir $d/d",
    "touch $d/t; rm $d/t",
    "mv $d/f $d/g; mv $d/g $d/f",
    "ln $d/f $d/link$i",
    "ln -s nowhere $d/symlink$i",
    "mkfifo $d/fifo$i",
    "chmod $((600 + i % 8)) $d/f",
    "chown $i $d/f",
    "touch -d @$i $d/f",
    "truncate -s $i $d/f",
    "fallocate -l $((i + 10)) $d/f",
    "dd if=/dev/zero of=$d/f bs=100k count=3 conv=fsync status=none",
    "cp /etc/passwd $d/copy",
    "sync $d/f",
    "setfattr -n user.a -v $i $d/f",
    "python3 -Sc 'import fcntl;fcntl.lockf(0,fcntl.LOCK_EX|fcntl.LOCK_NB)' <> $d/f",
    "flock -n $d/f true",
    "set -C; echo $$ > $lock/t; rm $lock/t",
    BLOCKING[0],
    BLOCKING[1],
    BLOCKING[2],
    BLOCKING[3],
];
/// The requests that wait through an outage: for a lock (L14), or for the page to store to (C7).
const BLOCKING: [&str; 4] = [
    "python3 -Sc 'import mmap;m=mmap.mmap(0,1);m[0]^=1;m.flush()' <> $d/f",
    "python3 -Sc 'import fcntl;fcntl.lockf(0,fcntl.LOCK_EX)' <> $d/f",
    "flock $d/f true",
    "echo $$ > $lock/t; rm $lock/t",
];

const READS: &str =
    "ls -lR $m/read; test -s $m/read/f; stat $m $m/read; df $m; test ! -e $m/read/absent
    find $m/read; cat $m/.keepfs/status $m/.keepfs/locks; (cd $m/read && pwd -P)";
/// Commands of an unrelated user of the host. They inspect only this cluster's processes and
/// mounts, because other tests pause theirs.
const BYSTANDER: &str = r#"ours=$(grep -lsF "${a%/*}" /proc/[0-9]*/cmdline | cut -d/ -f3 || true)
    ps ww -p "$(echo $ours | tr ' ' ,)" | grep -F "$a" > /dev/null; df $a ${b-} ${c-} || true"#;

/// A workload that repeats each of [`CHANGES`] in one mount until it fails. Each loop then writes
/// the duration of the failed attempt, in milliseconds, and its error to an outcome file.
struct Workload {
    _running: Vec<shell::Background>,
    outcomes: Vec<std::path::PathBuf>,
}

impl Workload {
    fn start(cluster: &Cluster, mount: &Path) -> Workload {
        let mount = quoted(mount);
        cluster.sh(&format!("m={mount}; mkdir $m/read; echo there > $m/read/f"));
        let outcome = |number| cluster.dir.path().join(format!("outcome{number}"));
        let outcomes: Vec<_> = (0..CHANGES.len()).map(outcome).collect();
        let start = |(number, change): (usize, &&str)| {
            let out = quoted(&outcomes[number]);
            // `bash -e` ignores failures inside a loop condition.
            let change = change.replace("; ", " && ");
            shell::background(&format!(
                "m={mount}; d=$m/d{number}; lock=$m/lock/l{number}; mkdir $d $lock; echo > $d/f; i=1
                 while began=$(date +%s%N); {{ ({change}); }} 2> {out}.said
                 do i=$((i + 1)); touch {out}.runs; sleep 0.3; done
                 echo $((($(date +%s%N) - began) / 1000000)) $(cat {out}.said) > {out}.new
                 mv {out}.new {out}"
            ))
        };
        let running = CHANGES.iter().enumerate().map(start).collect();
        let workload = Workload { _running: running, outcomes };
        eventually("every operation has succeeded once", SOON * 4, || {
            workload.outcomes.iter().all(|outcome| outcome.with_extension("runs").exists())
        });
        workload
    }

    /// Asserts that every operation fails with one of `errors`, and takes at most `within` plus
    /// slack. Those in `exempt` need not.
    fn assert_fails(self, within: Duration, errors: &[&str], exempt: &[&str]) {
        let failing = || CHANGES.iter().zip(&self.outcomes).filter(|(it, _)| !exempt.contains(it));
        eventually("every operation has failed", within + SOON * 4, || {
            failing().all(|(_, outcome)| outcome.exists())
        });
        let mut wrong = Vec::new();
        for (change, outcome) in failing() {
            let text = std::fs::read_to_string(outcome).unwrap();
            let (took, stderr) = text.split_once(' ').unwrap_or((text.trim(), ""));
            let in_time = took.parse().is_ok_and(|ms| Duration::from_millis(ms) < within + SLACK);
            if !in_time || !errors.iter().any(|error| stderr.contains(error)) {
                wrong.push(format!("{change}: {text}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }
}

fn assert_bystanders_do_not_block(cluster: &Cluster) {
    let ran = cluster.try_sh(BYSTANDER, SOON);
    assert_eq!(ran.code, Some(0), "{ran:#?}");
}

fn assert_reads_succeed(cluster: &Cluster, mount: &Path) {
    let mount = quoted(mount);
    let ran = cluster.try_sh(&format!("m={mount}; {READS}"), SOON);
    assert_eq!(ran.code, Some(0), "{ran:#?}");
}

/// Asserts that the part of sync(2) that concerns the mount of `directory` returns, with any
/// result. A whole sync(2) would also wait for the mounts that other tests have paused.
fn assert_sync_does_not_block(directory: File) {
    let (sender, returned) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let _ = rustix::fs::syncfs(directory);
        let _ = sender.send(());
    });
    returned.recv_timeout(SOON).expect("syncfs returns");
}

const NO_QUORUM: [&str; 3] = ["Read-only file system", "timed out", "Input/output error"];

#[test]
fn after_quorum_loss_lookups_succeed_and_writes_fail_in_time() {
    if !can_mount() || !has_programs(&["flock", "fallocate", "ps"]) {
        return;
    }
    let_former_holders_run();
    let mut cluster = Cluster::start(3);
    let workload = Workload::start(&cluster, &cluster.replicas[0].mount);
    cluster.replicas[1].kill();
    cluster.replicas[2].kill();
    assert_reads_succeed(&cluster, &cluster.replicas[0].mount);
    // These reads wait for the kernel's directory locks, but no longer than the writes that hold
    // them.
    let listing = cluster.try_sh("ls -l $a/d* || true", op_timeout() * 2 + SLACK);
    assert_eq!(listing.code, Some(0), "{listing:#?}");
    assert_bystanders_do_not_block(&cluster);
    workload.assert_fails(op_timeout() * 2, &NO_QUORUM, &BLOCKING);
    assert_reads_succeed(&cluster, &cluster.replicas[0].mount);
    let root = File::open(&cluster.replicas[0].mount).unwrap();
    let ran = cluster.try_sh("umount -l $a", SOON);
    assert_eq!(ran.code, Some(0), "{ran:#?}");
    assert_sync_does_not_block(root);
}

/// The replica is paused rather than killed, so the observer's connection stays open.
#[test]
fn on_a_stranded_observer_lookups_succeed_and_writes_fail_in_time() {
    if !can_mount() || !has_programs(&["flock", "fallocate", "ps"]) {
        return;
    }
    let_former_holders_run();
    let cluster = Cluster::start(1);
    let observer = ObserverProcess::start(&cluster, "g", &[]);
    let workload = Workload::start(&cluster, &observer.mount);
    cluster.sh("umount -l $a");
    cluster.replicas[0].signal(libc::SIGSTOP);
    assert_reads_succeed(&cluster, &observer.mount);
    assert_bystanders_do_not_block(&cluster);
    workload.assert_fails(op_timeout() * 4, &NO_QUORUM, &BLOCKING);
    assert_reads_succeed(&cluster, &observer.mount);
    cluster.replicas[0].signal(libc::SIGCONT);
}

/// **C4** Dirty mapped pages that cannot be written back do not block relaxed readers.
#[test]
fn c4_a_file_with_dirty_pages_is_readable_without_a_quorum() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let settings = [LONG_TIMEOUTS, &[("KEEPFS_MOUNT_OPTIONS", "relaxed")]].concat().leak();
    let mut cluster = Cluster::start_with(2, settings);
    let stored = cluster.dir.path().join("stored");
    let _stores = cluster.background(&format!(
        "echo old > $a/f; python3 -Sc 'import mmap,os,sys,time
m=mmap.mmap(0,4);m[:3]=b\"new\";os.mknod(sys.argv[1]);time.sleep(60)' {} <> $a/f",
        quoted(&stored)
    ));
    eventually("the mapping is dirty", SOON, || stored.exists());
    cluster.replicas[1].kill();
    let ran = cluster.try_sh("cat $a/f", SOON);
    assert_eq!((ran.code, &*ran.out), (Some(0), "new\n"), "{ran:#?}");
    cluster.replicas[0].kill();
}

/// **C1** A write burst is visible on hosts with idle mounts, even if the leader is paused right
/// after it acknowledges the last write.
#[test]
fn c1_a_write_burst_is_visible_while_the_leader_is_paused() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(3);
    let leader = cluster.leader(0);
    for name in ["one", "two", "three"] {
        let mut file = File::create(cluster.path(leader, name)).unwrap();
        let (begun, mut length) = (Instant::now(), 0);
        while begun.elapsed() < Duration::from_millis(400) {
            length += file.write(b"x").unwrap();
        }
        cluster.replicas[leader].signal(libc::SIGSTOP);
        let others = (0..3).filter(|other| *other != leader);
        let seen: Vec<_> = others.map(|other| std::fs::read(cluster.path(other, name))).collect();
        cluster.replicas[leader].signal(libc::SIGCONT);
        seen.into_iter().for_each(|seen| assert_eq!(seen.unwrap().len(), length));
    }
}

#[test]
fn during_a_partition_every_write_fails_in_time() {
    if !can_mount() || !can_make_namespaces() || !has_programs(&["flock", "fallocate", "ps"]) {
        return;
    }
    let_former_holders_run();
    let network = Network::new(3);
    let cluster = Cluster::at(network.addresses());
    // Isolate the leader. That is the worst case, because it acts as leader for a while longer.
    let cut = cluster.leader(0);
    let workload = Workload::start(&cluster, &cluster.replicas[cut].mount);
    network.cut(cut);
    assert_reads_succeed(&cluster, &cluster.replicas[cut].mount);
    assert_bystanders_do_not_block(&cluster);
    workload.assert_fails(op_timeout() * 2, &NO_QUORUM, &BLOCKING);
    network.heal(cut);
    let name = cluster.replicas[cut].name;
    eventually("the replica accepts writes again", SOON * 4, || {
        cluster.try_sh(&format!("echo again > ${name}/read/f"), SOON).code == Some(0)
    });
}

/// A paused leader is replaced, and programs on the other hosts see only a delay.
#[test]
fn when_the_leader_is_paused_the_others_keep_serving() {
    if !can_mount() || !has_programs(&["flock", "fallocate", "ps"]) {
        return;
    }
    let cluster = Cluster::start(3);
    let leader = cluster.leader(0);
    let other = (leader + 1) % 3;
    let workload = Workload::start(&cluster, &cluster.replicas[other].mount);
    cluster.replicas[leader].signal(libc::SIGSTOP);
    assert_reads_succeed(&cluster, &cluster.replicas[other].mount);
    let mount = quoted(&cluster.replicas[other].mount);
    for change in CHANGES {
        let script = format!(
            "m={mount}; d=$m/after; lock=$m/lock/after; i=7; mkdir -p $d $lock; echo > $d/f; {change}
             rm -r $d"
        );
        let ran = cluster.try_sh(&script, op_timeout() + SOON);
        assert_eq!(ran.code, Some(0), "{change}: {ran:#?}");
    }
    assert!(workload.outcomes.iter().all(|outcome| !outcome.exists()), "an operation failed");
    let log = cluster.replicas[other].current_log();
    let leader_message =
        |replica: &support::cluster::Replica| format!("replica {} leads", replica.name);
    assert!(
        cluster.replicas.iter().any(|it| log.contains(&leader_message(it))),
        "the log does not name the leader: {log}"
    );
    cluster.replicas[leader].signal(libc::SIGCONT);
}

#[test]
fn when_the_daemon_is_killed_every_change_fails_with_a_lost_connection() {
    if !can_mount() || !has_programs(&["flock", "fallocate", "ps"]) {
        return;
    }
    let_former_holders_run();
    let mut cluster = Cluster::start(1);
    let workload = Workload::start(&cluster, &cluster.replicas[0].mount);
    let root = File::open(&cluster.replicas[0].mount).unwrap();
    cluster.replicas[0].kill();
    // A page fault in a mapping has no errno. It fails with SIGBUS, which the shell reports.
    workload.assert_fails(Duration::ZERO, &["not connected", "connection abort", "Bus error"], &[]);
    assert_bystanders_do_not_block(&cluster);
    assert_sync_does_not_block(root);
    let ran = cluster.try_sh("ls $a 2>&1 || true; umount -l $a", SOON);
    assert_eq!(ran.code, Some(0), "{ran:#?}");
}

/// Timeouts that cannot expire during the test.
const NO_TIMEOUTS: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "600s"),
    ("KEEPFS_SESSION_TIMEOUT", "600s"),
    ("KEEPFS_ELECTION_TIMEOUT", "10s"),
    ("KEEPFS_HEARTBEAT", "100ms"),
];

/// **E6** A process that waits for a quorum can be killed, whatever its operation.
#[test]
fn e6_a_process_waiting_for_the_cluster_can_be_killed() {
    if !can_mount() || !has_programs(&["flock", "fallocate"]) {
        return;
    }
    let mut cluster = Cluster::start_with(3, NO_TIMEOUTS);
    let prepare = "mkdir $d; echo > $d/f; mkdir $lock";
    for number in 0..CHANGES.len() {
        cluster.sh(&format!("d=$a/d{number}; lock=$a/lock/l{number}; {prepare}"));
    }
    cluster.replicas[1].kill();
    cluster.replicas[2].kill();
    let mut waiting = Vec::new();
    for (number, change) in CHANGES.iter().enumerate() {
        let variables = format!("d=$a/d{number}; lock=$a/lock/l{number}; i=7");
        waiting.push((change, cluster.background(&format!("{variables}; {change}"))));
    }
    waiting.iter_mut().for_each(|(_, process)| wait_until_blocked(process));
    // Some operations detect the lost quorum and fail at once.
    let waits = waiting.iter_mut().map(|(_, process)| process.is_running());
    assert!(waits.filter(|waits| *waits).count() > CHANGES.len() / 2);
    waiting.iter().for_each(|(_, process)| process.kill());
    for (change, process) in &waiting {
        // A tenth of the timeouts, so only the kill can have ended the wait.
        eventually(change, Duration::from_secs(60), || !process.is_alive());
    }
    assert!(Path::new(&cluster.path(0, ".keepfs/status")).exists());
}

/// Takes locks while another thread registers a file of a hung filesystem with `epoll`. During that
/// call, reading the `epoll` descriptor's entry in `/proc` blocks.
const BESIDE_A_HUNG_FILESYSTEM: &str = r#"
import fcntl, os, select, signal, sys, threading, time
here, hung, daemon = sys.argv[1] + '/f', open(sys.argv[2] + '/f'), int(sys.argv[3])
os.mknod(here); asks = select.epoll(); reader, file = open(here), open(here, 'r+')
os.kill(daemon, signal.SIGSTOP); time.sleep(0.1)
threading.Thread(target=asks.register, args=[hung], daemon=True).start(); time.sleep(0.1)
for _ in range(100): fcntl.lockf(file, fcntl.LOCK_EX)
reader.close(); fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
os.kill(daemon, signal.SIGCONT)
"#;

/// **L6** Granting and releasing a lock do not depend on the process's other open files.
#[test]
fn l6_a_hung_filesystem_does_not_block_locks() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let (cluster, other) = (Cluster::start(1), Cluster::start(1));
    other.sh("echo > $a/f");
    let (hung, daemon) = (quoted(&other.path(0, ".")), other.replicas[0].pid());
    let script = format!("python3 - $a {hung} {daemon} <<'END'{BESIDE_A_HUNG_FILESYSTEM}END");
    let ran = cluster.try_sh(&script, SOON);
    other.replicas[0].signal(libc::SIGCONT);
    assert_eq!(ran.code, Some(0), "{ran:#?}");
}

/// Prints, at three points, whether the script's `/proc/PID/syscall` was opened since the last
/// check.
const INSPECTION_PROBE: &str = r#"
import ctypes, fcntl, os, select, sys, threading, time
here, there, libc = sys.argv[1] + '/f', sys.argv[2] + '/f', ctypes.CDLL(None)
os.mknod(here); looks, IN_OPEN = libc.inotify_init(), 0x20
libc.inotify_add_watch(looks, b'/proc/%d/syscall' % os.getpid(), IN_OPEN)
def looked(within): return bool(select.select([looks], [], [], within)[0] and os.read(looks, 4096))
with open(here) as file: fcntl.flock(file, fcntl.LOCK_SH); print(looked(0))
holder = open(there); fcntl.flock(holder, fcntl.LOCK_EX)
def hand_over():
    while open(sys.argv[2] + '/.keepfs/locks').read().count('/f') < 2: time.sleep(0.02)
    holder.close()
threading.Thread(target=hand_over).start()
with open(here) as file: fcntl.flock(file, fcntl.LOCK_SH); print(looked(0))
with open(here) as file: fcntl.lockf(file, fcntl.LOCK_SH); print(looked(5))
"#;

/// **L1** An `flock` does not inspect the process, whether it waits or not. An `fcntl` lock does.
#[test]
fn l1_granting_an_flock_does_not_inspect_its_process() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let output = Cluster::start(2).sh(&format!("python3 - $a $b <<'END'{INSPECTION_PROBE}END"));
    assert_eq!(output, "False\nFalse\nTrue");
}
