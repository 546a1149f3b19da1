//! Jobs whose daemon is stopped in order.

use super::support::cluster::Cluster;
use super::support::guest::Guest;
use super::support::{can_mount, send};
use super::{STEADY, Stubborn, ended, keepfs, play};
use std::path::Path;

fn passes_on_after_the_job(cluster: &Cluster, mount: &Path, stop: impl FnOnce()) {
    let (job, path) = (Stubborn::new(), mount.join("f").display().to_string());
    let mut first = keepfs(cluster, &["lock", "--grace", "100", &path, "bash", "-c", &job.script]);
    job.wait_for_all();
    let mut next = keepfs(cluster, &["lock", "$a/f", "pgrep", "-f", &format!("^{}", job.name)]);
    play(cluster, "queued /f 2");
    stop();
    assert_eq!(ended(&mut next).code(), Some(1), "the next one finds nothing of it");
    assert_eq!(ended(&mut first).code(), Some(76));
}

/// J3.
#[test]
fn a_daemon_that_stops_ends_its_jobs_before_their_locks_pass_on() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start_with(3, STEADY);
    let mut guest = Guest::start(&cluster, "web7", &[]);
    passes_on_after_the_job(&cluster, &guest.mount.clone(), || assert_eq!(guest.stop(), Some(0)));
    let replica = &cluster.replicas[2];
    passes_on_after_the_job(&cluster, &replica.mount, || send(replica.pid(), libc::SIGTERM));
}
