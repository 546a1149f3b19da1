//! Jobs whose daemon is stopped in order, or killed and started again.

use super::support::cluster::Cluster;
use super::support::guest::Guest;
use super::support::{can_mount, send};
use super::{STEADY, Stubborn, ended, keepfs, play};
use std::path::Path;

fn passes_on_after_the_job(cluster: &mut Cluster, mount: &Path, stop: impl FnOnce(&mut Cluster)) {
    let (job, path) = (Stubborn::new(), mount.join("f").display().to_string());
    let mut first = keepfs(cluster, &["lock", "--grace", "100", &path, "bash", "-c", &job.script]);
    job.wait_for_all();
    let mut next = keepfs(cluster, &["lock", "$a/f", "pgrep", "-f", &format!("^{}", job.name)]);
    play(cluster, "queued /f 2");
    stop(cluster);
    assert_eq!(ended(&mut next).code(), Some(1), "the next one finds nothing of it");
    assert_eq!(ended(&mut first).code(), Some(76));
}

/// J3.
#[test]
fn a_daemon_that_stops_ends_its_jobs_before_their_locks_pass_on() {
    if !can_mount() {
        return;
    }
    let mut cluster = Cluster::start_with(3, STEADY);
    let mut guest = Guest::start(&cluster, "web7", &[]);
    let (of_guest, of_replica) = (guest.mount.clone(), cluster.replicas[2].mount.clone());
    passes_on_after_the_job(&mut cluster, &of_guest, |_| {
        guest.kill();
        guest.run();
    });
    passes_on_after_the_job(&mut cluster, &of_guest, |_| assert_eq!(guest.stop(), Some(0)));
    passes_on_after_the_job(&mut cluster, &of_replica, |cluster| {
        cluster.replicas[2].kill();
        cluster.run(&[2]);
        cluster.wait_ready();
    });
    let stop = |cluster: &mut Cluster| send(cluster.replicas[2].pid(), libc::SIGTERM);
    passes_on_after_the_job(&mut cluster, &of_replica, stop);
}
