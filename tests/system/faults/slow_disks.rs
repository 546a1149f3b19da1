//! Replicas with the default settings, whose syncs are slow.

use crate::support::cluster::{Cluster, Settings};
use crate::support::probe::{Field, Probe};
use crate::support::{can_mount, eventually};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(120);

/// Returns a cluster in which `a` leads, and each sync takes `millis`.
fn slow_cluster(probe: &Probe, millis: u64) -> Cluster {
    let cluster = Cluster::start_with(3, probe.added_to(&[]));
    cluster.transfer_leadership(0);
    for replica in &cluster.replicas {
        probe.delay_syncs(replica.pid(), Duration::from_millis(millis));
    }
    cluster
}

/// E11: a sync takes longer than the longest election timeout.
#[test]
fn a_leader_is_elected() {
    if !can_mount() {
        return;
    }
    let probe = Probe::delaying();
    let mut cluster = slow_cluster(&probe, 1200);
    cluster.sh("mkdir $b/before");

    cluster.replicas[0].kill();
    eventually("a write works", WAIT, || cluster.try_sh("touch $b/before", WAIT).code == Some(0));
}

/// K2: a restart has only as long as the session's lease.
#[test]
fn a_start_waits_for_few_syncs_in_a_row() {
    const SLOW: Settings = &[("PROBE_DELAY_MICROS", "450000")];
    if !can_mount() {
        return;
    }
    let probe = Probe::delaying();
    let mut cluster = slow_cluster(&probe, 0);
    cluster.replicas.iter_mut().for_each(|replica| _ = replica.stop());

    // Without a quorum, it writes nothing to its log.
    cluster.replicas[0].settings = probe.added_to(SLOW);
    cluster.run(&[0]);
    eventually("it has mounted", WAIT, || cluster.replicas[0].status().is_some());

    let pids = [cluster.replicas[0].pid()];
    let [all, in_a_row] = [Field::Syncs, Field::SyncsInARow].map(|it| probe.sum(&pids, it));
    assert!(all >= 12 && in_a_row <= 5, "{in_a_row} of {all} syncs in a row");
}
