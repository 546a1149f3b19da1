//! Tests of jobs that run under cluster-wide locks: the J guarantees of
//! `docs/reference/semantics.md`.

mod break_lock;
mod daemon_faults;
mod ephemeral;
mod no_mount;
mod once_elect;
mod replaced_lock_file;
mod reregister;
mod rollouts;
mod signals;
mod single_file_volume;
mod subtrees;
mod wait_watch;

use crate::support::cluster::Cluster;
use crate::support::{KEEPFS, can_mount, eventually, send};
use no_mount::RemoteHost;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

fn three_replicas() -> Cluster {
    Cluster::start(3)
}

/// A job that is hard to kill. Its descendants ignore SIGTERM, and some start their own session or
/// are orphaned. They all have `name` as their `argv[0]`.
struct StubbornJob {
    name: String,
    script: String,
}

impl StubbornJob {
    fn new() -> StubbornJob {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("stubborn-{}-{count}-", std::process::id());
        let sleep = format!("exec -a {name} sleep 1000");
        let script = format!(
            "trap '' TERM; setsid bash -c '{sleep}' & (setsid bash -c '{sleep} & {sleep}' &); \
             ({sleep}) & wait"
        );
        StubbornJob { name, script }
    }

    /// Returns the number of the job's running `sleep` processes.
    fn count(&self) -> usize {
        let processes = std::fs::read_dir("/proc").unwrap().flatten();
        let lines = processes.filter_map(|entry| std::fs::read(entry.path().join("cmdline")).ok());
        lines.filter(|line| line.starts_with(self.name.as_bytes())).count()
    }

    fn wait_for_all(&self) {
        eventually("all processes of the job run", SOON, || self.count() == 4);
    }
}

/// Spawns `keepfs` in its own process group. In `arguments`, `$a` and `$b` stand for the mounts of
/// replicas a and b.
fn keepfs(cluster: &Cluster, arguments: &[&str]) -> Child {
    // A process that a shell starts in the background ignores SIGINT, and its children inherit
    // that.
    let mut command = Command::new("env");
    command.args(["--default-signal=INT", KEEPFS]);
    for argument in arguments {
        let mount = |index: usize| cluster.replicas[index].mount.display().to_string();
        command.arg(argument.replace("$a", &mount(0)).replace("$b", &mount(1)));
    }
    command.stdin(Stdio::null()).stdout(Stdio::null()).process_group(0).spawn().unwrap()
}

fn wait_for_exit(child: &mut Child) -> ExitStatus {
    let mut status = None;
    eventually("the process exits", SOON, || {
        status = child.try_wait().unwrap();
        status.is_some()
    });
    status.unwrap()
}

fn exit_code(cluster: &Cluster, arguments: &[&str]) -> Option<i32> {
    wait_for_exit(&mut keepfs(cluster, arguments)).code()
}

fn is_free(cluster: &Cluster, path: &str) -> bool {
    cluster.try_sh(&format!("flock -n $b/{path} true"), SOON).code == Some(0)
}

/// Runs a script that must succeed, and returns its output.
///
/// `$k` is keepfs and `$t` is a new local directory. `soon COMMAND` retries the command until it
/// succeeds. `queued PATH N` waits until the path has `N` holders and waiters in total.
fn run_script(cluster: &Cluster, script: &str) -> String {
    let prelude = r#"export a b c k t=$(mktemp -dp $a/..)
        trap 'kill -9 $(jobs -p) 2>/dev/null || true' EXIT
        soon() { until "$@" >/dev/null 2>&1; do sleep 0.05; done; }
        queued() { until [ "$(grep -c "^$1" $a/.keepfs/locks)" = $2 ]; do sleep 0.05; done; }"#;
    let ran = cluster.try_sh(&format!("k={KEEPFS}\n{prelude}\n{script}"), SOON);
    assert_eq!(ran.code, Some(0), "{script}\n{ran:#?}");
    ran.out.trim_end().to_owned()
}

fn children(parent: u32) -> Vec<u32> {
    let listed = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
    listed.unwrap_or_default().split_whitespace().map(|pid| pid.parse().unwrap()).collect()
}

/// J1: background processes of the command keep the lock, unless `-o` is given.
#[test]
fn the_lock_is_held_until_all_descendants_have_exited() {
    if !can_mount() {
        return;
    }
    RemoteHost::lock_both_ways(|cluster, lock| {
        let flag = cluster.dir.path().join("stays");
        // The background loop also exits if the test's directory is removed.
        let script =
            format!("touch {0}; (while test -e {0}; do sleep 0.1; done) & exit 5", flag.display());
        assert_eq!(wait_for_exit(&mut lock("$a/j1", &["bash", "-c", &script])).code(), Some(5));
        assert!(!is_free(cluster, "j1"), "the background process did not keep the lock");
        std::fs::remove_file(&flag).unwrap();
        eventually("the lock is released", SOON, || is_free(cluster, "j1"));
        assert_eq!(
            wait_for_exit(&mut lock("$a/j1", &["-o", "bash", "-c", &script])).code(),
            Some(5)
        );
        assert!(is_free(cluster, "j1"), "the background process kept the lock despite -o");
        std::fs::remove_file(&flag).unwrap();
    });
}

/// J2: if the watchdog or the supervisor is killed, the job is killed before its lock passes on.
#[test]
fn killing_the_watchdog_or_supervisor_ends_the_job_before_the_next_starts() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    for kill_supervisor in [false, true] {
        let job = StubbornJob::new();
        let arguments = ["lock", "--grace", "0.5", "$a/j2", "bash", "-c", &job.script];
        let mut watchdog = keepfs(&cluster, &arguments);
        job.wait_for_all();
        let supervisor = children(watchdog.id())[0];
        let next = cluster.background("flock $b/j2 sleep 1000");
        eventually("the next locker waits", SOON, || {
            cluster.sh("cat $b/.keepfs/locks").contains("/j2 sleep 1000")
        });
        send(if kill_supervisor { supervisor } else { watchdog.id() }, libc::SIGKILL);
        eventually("the next locker holds the lock", SOON, || {
            let left = job.count();
            let holder = cluster.sh("getfattr --only-values -n user.keepfs.holder $b/j2");
            assert!(
                left == 0 || !holder.starts_with("b:") || job.count() == 0,
                "the lock passed on while the job still ran"
            );
            holder.starts_with("b:")
        });
        assert_eq!(job.count(), 0);
        let status = wait_for_exit(&mut watchdog);
        let expected = if kill_supervisor { (Some(76), None) } else { (None, Some(libc::SIGKILL)) };
        assert_eq!((status.code(), status.signal()), expected);
        drop(next);
    }
}

/// J2, J5: a signal leaves no lock, waiter or process behind. The delays cover the wait, the grant,
/// and the start and exit of the command.
#[test]
fn a_signal_at_any_moment_leaves_nothing_behind() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    let job = StubbornJob::new();
    let script = format!("exec -a {} sleep 0.02", job.name);
    for millis in 0..60 {
        let signal = if millis % 2 == 0 { libc::SIGINT } else { libc::SIGKILL };
        let mut watchdog = keepfs(&cluster, &["lock", "$a/sweep", "bash", "-c", &script]);
        std::thread::sleep(Duration::from_millis(millis));
        send(watchdog.id(), signal);
        let status = wait_for_exit(&mut watchdog);
        assert!(status.code() == Some(0) || status.signal() == Some(signal), "{status}");
    }
    let free = cluster.try_sh("flock -w 50 $b/sweep true", SOON);
    assert_eq!((free.code, job.count()), (Some(0), 0), "{free:?}");
    eventually("no waiter is left", SOON, || !cluster.sh("cat $a/.keepfs/locks").contains("sweep"));
}

/// J4: `keepfs lock` accepts the options of flock(1) and has the documented exit codes.
#[test]
fn options_match_flock_and_exit_codes_are_as_documented() {
    if !can_mount() {
        return;
    }
    let cluster = three_replicas();
    let check = |arguments: &[&str], expected| {
        assert_eq!(exit_code(&cluster, arguments), Some(expected), "{arguments:?}");
    };
    check(&["lock", "$a/j4", "--", "sh", "-c", "exit 7"], 7);
    check(&["lock", "$a/j4", "sh", "-c", "exit 7", "-n"], 7);
    check(&["lock", "$a/j4", "-c", "kill -9 $$"], 128 + 9);
    check(&["lock", "$a/j4", "-w", "0.001", "true"], 0);
    check(&["lock", "$a/j4", "-c", "test $KEEPFS_LOCK = $a/j4 && test $KEEPFS_TOKEN -gt 0"], 0);
    check(&["lock", "$a/j4", "no-such-program"], 127);
    check(&["lock", "$a/j4", "/dev/null"], 126);
    check(&["lock", "/dev/null", "true"], 77);
    check(&["lock", "$a", "true"], 77);
    check(&["lock", "$a/../outside", "--slots", "2", "true"], 77);
    assert!(!cluster.dir.path().join("outside").exists());
    check(&["lock", "$a/j4", "--slots", "2", "true"], 77);
    cluster.sh("mkdir $a/lock/queue");
    assert!(
        run_script(&cluster, "$k lock -s $a/lock/queue true 2>&1").contains("-s has no effect")
    );
    check(&["lock", "$a/lock/queue/x", "true"], 0);
    check(&["lock", "$a/lock/queue", "-w", "50", "-c", "test $(ls $a/lock/queue | wc -l) = 1"], 0);
    eventually("no ticket is left", SOON, || cluster.sh("ls $a/lock/queue").is_empty());
    check(&["lock", "$a/j4"], 2);

    let _holder = cluster.background("flock -s $b/j4 sleep 1000");
    eventually("b holds a shared lock", SOON, || !is_free(&cluster, "j4"));
    check(&["lock", "$a/j4", "-s", "true"], 0);
    check(&["lock", "$a/j4", "-n", "true"], 75);
    check(&["lock", "$a/j4", "-w", "0.2", "true"], 75);
    check(&["lock", "$a/j4", "-w", "0.2", "-E", "9", "true"], 9);
    // J6: `--any-of` takes the lock that is free.
    check(
        &["lock", "$a/j4", "--any-of", "$a/j4b", "--", "sh", "-c", "test $KEEPFS_LOCK = $a/j4b"],
        0,
    );
}

/// J6: with `--slots 2`, exactly two jobs run at a time.
#[test]
fn slots_limit_the_number_of_concurrent_jobs() {
    if !can_mount() {
        return;
    }
    RemoteHost::lock_both_ways(|cluster, lock| {
        let out = cluster.dir.path().join("slots");
        // The first job waits for the second. Each then stays long enough for a third to intrude.
        let line = format!(
            r#"echo + >>{0}; while [ "$(grep -c + {0})" = 1 ]; do sleep 0.02; done
        sleep 0.3; echo - >>{0}"#,
            out.display()
        );
        let mount = |index: usize| if index.is_multiple_of(2) { "$a/slots" } else { "$b/slots" };
        let start = |index| lock(mount(index), &["--slots", "2", "-c", &line]);
        let mut all: Vec<Child> = (0..6).map(start).collect();
        assert!(all.iter_mut().all(|child| wait_for_exit(child).code() == Some(0)));
        let mut inside = 0;
        let events = std::fs::read_to_string(&out).unwrap();
        let concurrency = events.lines().map(|line| {
            inside += if line == "+" { 1 } else { -1 };
            inside
        });
        assert_eq!((concurrency.max(), events.lines().count()), (Some(2), 12), "{events}");
        std::fs::remove_file(out).unwrap();
    });
}

/// J5: a signal terminates a waiting `keepfs lock`, and is forwarded once the command runs.
#[test]
fn signals_are_forwarded_once_the_command_runs() {
    if !can_mount() {
        return;
    }
    RemoteHost::lock_both_ways(|cluster, lock| {
        let begun = cluster.dir.path().join("begun");
        let line =
            format!("trap 'exit 9' TERM; touch {}; while :; do sleep 0.1; done", begun.display());
        let mut watchdog = lock("$a/j5", &["bash", "-c", &line]);
        eventually("the command starts", SOON, || begun.exists());
        let mut waiting = lock("$b/j5", &["true"]);
        let is_queued = || cluster.sh("grep '^/j5 ' $a/.keepfs/locks").contains(" true");
        eventually("the second job waits", SOON, is_queued);
        send(waiting.id(), libc::SIGINT);
        assert_eq!(wait_for_exit(&mut waiting).signal(), Some(libc::SIGINT));
        eventually("the second job leaves the queue", SOON, || !is_queued());
        send(watchdog.id(), libc::SIGTERM);
        assert_eq!(wait_for_exit(&mut watchdog).code(), Some(9));
        std::fs::remove_file(begun).unwrap();
    });
}

pub fn can_kill_control_groups() -> bool {
    let probe = r#"own=$(findmnt -nft cgroup2 -o target)$(sed -n 's/^0:://p' /proc/self/cgroup)
        mkdir $own/keepfs-probe-$$; trap 'rmdir $own/keepfs-probe-$$' EXIT
        test -e $own/keepfs-probe-$$/cgroup.kill"#;
    let works = crate::support::shell::try_sh(probe, SOON).code == Some(0);
    crate::support::needs::needs("a writable cgroup v2 with cgroup.kill", works)
}

/// J2: the job's whole cgroup is killed, including a process that is not a descendant of the job.
#[test]
fn a_job_is_killed_with_its_cgroup_where_supported() {
    if !can_mount() || !can_kill_control_groups() {
        return;
    }
    let script = r#"root=$(findmnt -nft cgroup2 -o target)
        job='sed -n "s/^0:://p" /proc/self/cgroup >$t/group; exec sleep 100'
        $k lock $a/grouped --grace 0 -c "$job" & guard=$!; soon test -s $t/group
        grep keepfs-job-$guard $t/group; group=$root$(cat $t/group)
        sleep 100 & echo $! >$group/cgroup.procs
        kill -9 $guard; wait $! || test $? = 137
        soon sh -c "$k lock $a/grouped true; test ! -e $group""#;
    run_script(&three_replicas(), script);
}
