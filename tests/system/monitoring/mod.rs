//! Tests of the metrics, the alert rules, the Grafana dashboard and JSON logs.

mod json_logs;
mod notify;
mod page;
mod prometheus;
mod warnings;

use crate::support::cluster::{Cluster, Settings};
use crate::support::{KEEPFS, free_address};
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(120);

/// Starts `count` replicas and then an observer, each with an HTTP port and a ZooKeeper listener.
fn start_cluster(count: usize, settings: Settings) -> Cluster {
    let addresses = (0..count).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, settings);
    for replica in &mut cluster.replicas {
        (replica.http, replica.zookeeper) = (Some(free_address()), Some(free_address()));
    }
    cluster.run(&(0..count).collect::<Vec<_>>());
    cluster.wait_ready();
    let (http, zookeeper) = (free_address(), free_address());
    cluster.add_observer(None, vec![format!("--http={http}"), format!("--zookeeper={zookeeper}")]);
    let observer = &mut cluster.replicas[count];
    (observer.http, observer.zookeeper) = (Some(http), Some(zookeeper));
    cluster
}

/// Runs a script until it succeeds.
fn until(cluster: &Cluster, script: &str) {
    let ran = cluster.try_sh(&format!("until {script}; do sleep 0.2; done"), SOON);
    assert_eq!(ran.code, Some(0), "{script}: {ran:?}");
}
