//! Replicas with the default settings, whose filesystems are frozen.
//!
//! Each daemon's log is in its data directory, so it hangs too.

use crate::support::cluster::{Cluster, quoted};
use crate::support::console::{Role, WAIT_TIMEOUT, curl, prepare_cluster, run_cluster};
use crate::support::disk::{Disk, Filesystem, can_make_disks};
use crate::support::shell::Background;
use crate::support::zookeeper::{Client, Mode};
use crate::support::{KEEPFS, can_mount, eventually, node};
use serde_json::Value;
use std::fs;

/// The index of the observer `d`.
const OBSERVER: usize = 3;

/// Three replicas and an observer. A field that names a replica is its index.
struct Hosts {
    cluster: Cluster,
    disks: Vec<Disk>,
    /// The first leader, which the observer follows.
    leader: usize,
    followers: [usize; 2],
}

impl Hosts {
    fn start() -> Hosts {
        let mut cluster = prepare_cluster(3, &[]);
        let disks = cluster.add_disks(Filesystem::Ext4);
        run_cluster(&mut cluster);
        cluster.add_observer(None, Vec::new());

        let leader = followed(&cluster).unwrap();
        cluster.transfer_leadership(leader);
        Hosts { cluster, disks, leader, followers: [1, 2].map(|step| (leader + step) % 3) }
    }

    fn path(&self, host: usize, path: &str) -> String {
        quoted(&self.cluster.path(host, path))
    }

    fn status(&self, host: usize) -> Value {
        self.cluster.replicas[host].status().expect("the status does not wait for the disk")
    }

    fn write(&self, host: usize) {
        self.cluster.sh(&format!("echo x > {}", self.path(host, &format!("from-{host}"))));
    }

    /// Starts a job that holds or awaits the lock `name`, and ends if it loses it.
    fn lock(&self, host: usize, name: &str) -> Background {
        let requests = || self.cluster.sh(&format!("wc -l < {}", self.path(host, ".keepfs/locks")));
        let before = requests();

        let script = format!("exec {KEEPFS} lock {} -- sleep 600", self.path(host, name));
        let job = self.cluster.background(&script);
        eventually("the lock is requested", WAIT_TIMEOUT, || requests() != before);
        job
    }

    /// Returns the words by which messages name the disk of `host`.
    fn disk_name(&self, host: usize) -> String {
        let replica = &self.cluster.replicas[host];
        format!("{} ({})", replica.name, replica.data.display())
    }

    /// Waits until `keepfs status` on `host` exits with `code`, and names the disk of `sick`.
    fn await_report(&self, host: usize, sick: usize, code: i32) {
        let script = format!("{KEEPFS} status {}", self.path(host, ""));
        eventually(&format!("{script} names disk {sick}, with code {code}"), WAIT_TIMEOUT, || {
            let ran = self.cluster.try_sh(&script, WAIT_TIMEOUT);
            ran.code == Some(code) && ran.out.contains(&self.disk_name(sick))
        });
    }

    fn expect_page(&self, host: usize, path: &str, status: u16, text: &str) {
        curl(&format!("{}{path}", self.cluster.http(host)), &[]).expect(status, text);
    }

    fn await_recovery(&self) {
        for host in 0..=OBSERVER {
            let script = format!("echo x > {}", self.path(host, "recovered"));
            eventually("the host writes, and reports no stall", WAIT_TIMEOUT, || {
                let status = self.status(host);
                status["quorum"] == true
                    && status["stalled_disks"] == Value::Array(Vec::new())
                    && self.cluster.try_sh(&script, WAIT_TIMEOUT).code == Some(0)
            });
        }
    }
}

/// Returns the replica that the observer follows.
fn followed(cluster: &Cluster) -> Option<usize> {
    let status = cluster.replicas[OBSERVER].status()?;
    cluster.replicas.iter().position(|it| status["role"] == format!("observer of {}", it.name))
}

/// E7, E8
#[test]
fn a_leader_hands_over_and_holds_up_nobody_and_rejoins() {
    if !can_mount() || !can_make_disks() {
        return;
    }
    let hosts = Hosts::start();
    let cluster = &hosts.cluster;
    let sick = hosts.leader;
    let [healthy, other] = hosts.followers;

    let mut jobs = [healthy, OBSERVER].map(|host| hosts.lock(host, &format!("job-{host}")));
    let holder = hosts.lock(healthy, "queue");
    let _waiter = hosts.lock(sick, "queue");
    let mut stays = Client::connect(cluster.zookeeper(healthy));
    let mut moves = Client::connect(cluster.zookeeper(sick));
    moves.create("/mine", b"", Mode::Ephemeral);

    let frozen = hosts.disks[sick].freeze();
    eventually("writes succeed until the sick replica gives up", WAIT_TIMEOUT, || {
        hosts.write(healthy);
        hosts.status(sick)["quorum"] == false
    });
    assert_ne!(cluster.leader(healthy), sick);
    assert!(hosts.status(sick)["reason"].to_string().contains(&hosts.disk_name(sick)));
    stays.create("/during", b"", Mode::Persistent);

    drop(holder);
    cluster.sh(&format!("flock {} true", hosts.path(other, "queue")));

    moves.wait_for_close();
    let mut moved = moves.resume_at(cluster.zookeeper(other));
    assert_eq!(moved.set("/mine", b"moved").ephemeral_owner, moves.session.id);
    assert_ne!(followed(cluster), Some(sick));
    hosts.write(OBSERVER);

    drop(frozen);
    hosts.await_recovery();
    let script = format!("flock -n -E 9 {} true", hosts.path(other, "queue"));
    eventually("the waiter has queued again, and holds the lock", WAIT_TIMEOUT, || {
        cluster.try_sh(&script, WAIT_TIMEOUT).code == Some(9)
    });
    assert!(jobs.iter_mut().all(Background::is_running), "a healthy host lost its lock");
}

/// E7, E10
#[test]
fn a_follower_keeps_serving_and_every_report_names_its_disk() {
    if !can_mount() || !can_make_disks() {
        return;
    }
    let hosts = Hosts::start();
    let [sick, healthy] = hosts.followers;
    let replica = &hosts.cluster.replicas[sick];
    let disk = hosts.disk_name(sick);
    let gauge = format!("keepfs_disk_stalled_seconds{{data=\"{}\"}}", replica.data.display());

    let frozen = hosts.disks[sick].freeze();
    hosts.write(healthy);
    hosts.await_report(sick, sick, 1);
    hosts.await_report(healthy, sick, 0);
    hosts.await_report(hosts.leader, sick, 0);
    hosts.write(sick);

    let script = format!("{KEEPFS} status --json {}", quoted(&replica.data));
    let ran = hosts.cluster.try_sh(&script, WAIT_TIMEOUT);
    let status: Value = serde_json::from_str(&ran.out).unwrap();
    assert_eq!(ran.code, Some(1));
    assert_eq!(status["stalled_disks"][0]["member"], replica.name);

    let script = format!("{KEEPFS} doctor --at {}", hosts.path(sick, ""));
    let ran = hosts.cluster.try_sh(&script, WAIT_TIMEOUT);
    assert!(ran.code == Some(1) && ran.out.contains(&disk), "{ran:?}");

    hosts.expect_page(sick, "/readyz", 503, &disk);
    hosts.expect_page(sick, "/healthz", 200, "ok");
    hosts.expect_page(healthy, "/readyz", 200, "ok");
    hosts.cluster.sh(&format!("grep '^{gauge} [1-9]' {}", hosts.path(sick, ".keepfs/metrics")));
    for host in [sick, healthy] {
        let overview = hosts.cluster.console(host, Role::Viewer).get("overview", &[]).ok();
        assert_eq!(overview["health"], "degraded");
        assert_eq!(overview["alarms"].to_string().matches(&disk).count(), 1, "{overview}");
        assert_eq!(overview["members"][sick]["disk_stalled"], true);
    }

    drop(frozen);
    hosts.await_recovery();
    hosts.expect_page(sick, "/metrics", 200, &format!("{gauge} 0\n"));
    eventually("the log has the start and the end of the stall", WAIT_TIMEOUT, || {
        let log = fs::read_to_string(replica.log()).unwrap();
        ["has been stalled", "works again"].iter().all(|it| log.contains(&format!("{disk} {it}")))
    });
}

/// E9, E10
#[test]
fn when_all_disks_hang_the_cluster_waits_and_says_so() {
    if !can_mount() || !can_make_disks() {
        return;
    }
    let hosts = Hosts::start();
    let mut jobs = [0, 1, 2, OBSERVER].map(|host| hosts.lock(host, &format!("job-{host}")));
    let term = hosts.status(hosts.leader)["term"].clone();

    let frozen = Vec::from_iter(hosts.disks.iter().map(Disk::freeze));
    let _writers =
        ["a", "b", "c", "d"].map(|it| hosts.cluster.background(&format!("touch ${it}/x")));
    for host in 0..=OBSERVER {
        (0..3).for_each(|sick| hosts.await_report(host, sick, 1));
    }
    hosts.expect_page(0, "/readyz", 503, "no quorum: ");
    hosts.expect_page(0, "/metrics", 200, "\nkeepfs_has_quorum 0\n");

    let timeout = node::defaults().session_timeout.0.as_secs();
    eventually("the stall outlasts the session timeout", WAIT_TIMEOUT, || {
        hosts.status(0)["stalled_disks"][0]["seconds"].as_u64() > Some(timeout + 2)
    });

    drop(frozen);
    hosts.await_recovery();
    assert_eq!(hosts.status(hosts.leader)["term"], term);
    assert_eq!(jobs.each_mut().map(Background::is_running), [true; 4], "the locks are kept");
}
