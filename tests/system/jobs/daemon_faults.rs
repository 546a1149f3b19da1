//! Tests of jobs whose daemon is stopped, restarted or paused, or loses its mount.

use super::{StubbornJob, keepfs, run_script, wait_for_exit};
use crate::support::cluster::{Cluster, LONG_TIMEOUTS};
use crate::support::guest::ObserverProcess;
use crate::support::is_root;
use crate::support::{can_mount, eventually, send};
use std::path::Path;
use std::time::Duration;

/// Runs a job on `mount` and calls `stop`. Asserts that the job is killed before the next waiter
/// gets its lock.
fn assert_job_dies_before_handover(
    cluster: &mut Cluster,
    mount: &Path,
    stop: impl FnOnce(&mut Cluster),
) {
    let (job, path) = (StubbornJob::new(), mount.join("f").display().to_string());
    let mut first = keepfs(cluster, &["lock", "--grace", "100", &path, "bash", "-c", &job.script]);
    job.wait_for_all();
    let mut next = keepfs(cluster, &["lock", "$a/f", "pgrep", "-f", &format!("^{}", job.name)]);
    run_script(cluster, "queued /f 2");
    stop(cluster);
    assert_eq!(
        wait_for_exit(&mut next).code(),
        Some(1),
        "the next job found processes of the first"
    );
    assert_eq!(wait_for_exit(&mut first).code(), Some(76));
}

/// J3: on replicas and observers, after a graceful stop and after a crash.
#[test]
fn a_stopping_daemon_kills_its_jobs_before_releasing_their_locks() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let mut observer = ObserverProcess::start(&cluster, "web7", &[]);
    let (observer_mount, replica_mount) =
        (observer.mount.clone(), cluster.replicas[2].mount.clone());
    assert_job_dies_before_handover(&mut cluster, &observer_mount, |_| {
        observer.kill();
        observer.run();
    });
    assert_job_dies_before_handover(&mut cluster, &observer_mount, |_| {
        assert_eq!(observer.stop(), Some(0))
    });
    assert_job_dies_before_handover(&mut cluster, &replica_mount, |cluster| {
        cluster.replicas[2].kill();
        cluster.run(&[2]);
        cluster.wait_ready();
    });
    let stop = |cluster: &mut Cluster| send(cluster.replicas[2].pid(), libc::SIGTERM);
    assert_job_dies_before_handover(&mut cluster, &replica_mount, stop);
}

/// J3, L4: after `umount -f`, jobs are killed before their locks are released.
#[test]
fn an_aborted_mount_releases_its_locks_after_its_jobs_exit() {
    if !can_mount() || !is_root() {
        return;
    }
    let mut cluster = Cluster::start(3);
    let mount = cluster.replicas[2].mount.clone();
    assert_job_dies_before_handover(&mut cluster, &mount, |it| drop(it.sh("umount -f $c || :")));
}

/// J3, J10: killing a failed leader's leftover processes does not depend on the daemon.
#[test]
fn leftovers_of_a_failed_leader_are_killed_while_its_daemon_is_paused() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(3, LONG_TIMEOUTS);
    let daemon = &cluster.replicas[0];
    let pid_file = cluster.dir.path().join("left");
    let script = format!(
        "sleep 100 & kill -STOP {}; echo $! > {}; exit 1",
        daemon.pid(),
        pid_file.display()
    );
    let mut elect = keepfs(&cluster, &["elect", "$a/e", "--", "bash", "-c", &script]);
    eventually("the leftover process exits", Duration::from_secs(30), || {
        let pid = std::fs::read_to_string(&pid_file).ok().and_then(|it| it.trim().parse().ok());
        pid.is_some_and(|pid| !keepfs::procfs::processes::is_alive(pid))
    });
    send(elect.id(), libc::SIGTERM);
    daemon.signal(libc::SIGCONT);
    wait_for_exit(&mut elect);
}

/// J2: a job is killed even if its killed supervisor is stuck in `close` on a paused mount.
#[test]
fn a_job_is_killed_while_its_dying_supervisor_blocks_in_close() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(3, LONG_TIMEOUTS);
    let observer = ObserverProcess::start(&cluster, "web7", &["-o", "direct_io"]);
    let (job, path) = (StubbornJob::new(), observer.path("f").display().to_string());
    let mut watchdog = keepfs(&cluster, &["lock", &path, "bash", "-c", &job.script]);
    job.wait_for_all();
    observer.signal(libc::SIGSTOP);
    send(keepfs::procfs::children(watchdog.id())[0], libc::SIGKILL);
    eventually("all processes of the job exit", Duration::from_secs(20), || job.count() == 0);
    observer.signal(libc::SIGCONT);
    assert_eq!(wait_for_exit(&mut watchdog).code(), Some(76));
}
