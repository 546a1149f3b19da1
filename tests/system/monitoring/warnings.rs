//! Each warning begins and ends in the status, the metrics and the console of another host.

use super::{SOON, until};
use crate::support::cluster::Cluster;
use crate::support::console::{Role, curl, start_cluster};
use crate::support::guest::ObserverProcess;
use crate::support::zookeeper::LISTENER_SETTINGS;
use crate::support::{KEEPFS, can_make_namespaces, can_mount, eventually, free_address};
use std::path::Path;

/// Waits until replica a has `sample` in its metrics.
fn await_metric(cluster: &Cluster, sample: &str) {
    until(cluster, &format!("grep -qFx 'keepfs_{sample}' $a/.keepfs/metrics"));
}

/// Waits until replica a warns with `message`. `status` must still succeed, and satisfy `filter`.
fn await_warning(cluster: &Cluster, message: &str, filter: &str) {
    until(cluster, &format!("grep -qF '{message}' $a/.keepfs/status"));
    assert!(cluster.sh(&format!("{KEEPFS} status $a")).contains(message));
    cluster.sh(&format!("{KEEPFS} status --json $a | jq -e '{filter}'"));

    let overview = cluster.console(0, Role::Viewer).get("overview", &[]).ok();
    assert_eq!(overview["health"], "degraded");
    assert!(overview["alarms"].to_string().contains(message), "{overview}");
}

fn await_healthy(cluster: &Cluster) {
    let api = cluster.console(0, Role::Viewer);
    eventually("no alarm is open", SOON, || api.get("overview", &[]).ok()["health"] == "healthy");
}

/// O1, O4
#[test]
fn a_replica_warns_of_the_lost_mount_and_the_filling_disk_of_its_peer() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let addresses = (0..3).map(|_| (free_address(), None)).collect();
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, LISTENER_SETTINGS);
    let data = cluster.replicas[1].data.display().to_string();
    cluster.sh(&format!(
        "mkdir -p {data}; cd {data}; mount -t tmpfs -o size=200m,mode=700 none {data}
         cp -a . {data}"
    ));
    cluster.replicas.iter_mut().for_each(|replica| replica.http = Some(free_address()));
    cluster.run(&[0, 1, 2]);
    cluster.wait_ready();
    await_metric(&cluster, r#"disk_size_bytes{member="b"} 209715200"#);
    await_healthy(&cluster);

    cluster.sh(&format!(
        "cd {data}; fallocate -l $(($(df -k --output=avail . | tail -1) - 19000))K x"
    ));
    await_warning(&cluster, "the disk of b is filling up", ".disks[1].free_bytes < 2e7");
    await_metric(&cluster, r#"disk_filling{member="b"} 1"#);
    cluster.sh(&format!("rm {data}/x"));

    // Like a container's volume, the second mount keeps the FUSE connection open.
    cluster.sh("mkdir $b.volume; mount --bind $b $b.volume; umount -l $b");
    await_warning(&cluster, "the mount of b at ", r#".lost_mounts[0].host == "b" and .mounted"#);
    await_metric(&cluster, r#"mount_lost{host="b"} 1"#);
    cluster.sh("jq -e '.mounted == false' $b.volume/.keepfs/status.json");
    curl(&format!("{}/readyz", cluster.http(1)), &[]).expect(503, "the mount of b at ");

    cluster
        .sh("mount --bind $b.volume $b; umount $b.volume; jq -e .mounted $b/.keepfs/status.json");
    await_healthy(&cluster);
}

/// O1, O2
#[test]
fn an_observer_is_expected_until_it_is_retired() {
    if !can_mount() || !can_make_namespaces() {
        return;
    }
    let mut cluster = start_cluster(1);
    let mut observers = ["g", "h", "i"].map(|name| ObserverProcess::start(&cluster, name, &[]));
    for observer in &observers {
        await_metric(&cluster, &format!(r#"observer_missing{{host="{}"}} 0"#, observer.name));
    }
    let [returning, removed, interrupted] = &mut observers;

    cluster.sh(&format!("mount -t tmpfs none {}", returning.mount.display()));
    await_warning(&cluster, "the mount of g at ", r#".lost_mounts[0].host == "g""#);
    cluster.sh(&format!("umount {}", returning.mount.display()));

    interrupted.signal(libc::SIGINT);
    until(&cluster, "! ls $a/backup/.observers/i@*");
    returning.stop();
    removed.stop();
    cluster.replicas[0].stop();
    cluster.run(&[0]);
    cluster.wait_ready();
    await_metric(&cluster, r#"observer_missing{host="h"} 1"#);
    await_warning(&cluster, "observer g (", r#"[.missing_observers[].host] | sort == ["g", "h"]"#);

    returning.run();
    cluster.sh("rm $a/backup/.observers/h@*");
    await_healthy(&cluster);

    returning.stop();
    await_metric(&cluster, r#"observer_missing{host="g"} 1"#);
    cluster.sh(&format!(
        "{KEEPFS} token --at $a list --json | jq -r .[].id | xargs -n1 {KEEPFS} token --at $a revoke"
    ));
    await_healthy(&cluster);
}

/// O3
#[test]
fn a_job_is_failed_until_it_succeeds_or_is_removed() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let once = format!("{KEEPFS} once --at $a --per day --retry");
    let _running = cluster.background(&format!("{once} slow -- sleep 600"));
    until(&cluster, "test -s $a/once/slow");

    cluster.sh(&format!("{once} report -- sh -c 'exit 3' || test $? = 3"));
    await_warning(&cluster, "job report failed on a", "[.failed_jobs[].code] == [3]");
    await_metric(&cluster, "failed_jobs 1");

    cluster.sh("chmod 600 $a/once/report");
    await_warning(&cluster, "is private", ".failed_jobs == [{}]");

    cluster.sh(&format!("{once} report -- true; cp $a/once/slow $a/once/unlocked"));
    await_warning(&cluster, "was interrupted", r#"[.failed_jobs[].job] == ["unlocked"]"#);

    cluster.sh("rm $a/once/unlocked");
    await_healthy(&cluster);
}
