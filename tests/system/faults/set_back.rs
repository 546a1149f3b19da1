//! Tests of observers whose cluster has returned to an earlier state of its disks, and of healthy
//! ones that are ahead of their replica.

use crate::support::cluster::{Cluster, quoted};
use crate::support::guest::ObserverProcess;
use crate::support::{KEEPFS, can_mount, eventually, shell};
use std::fs;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const WHOLE_TREE: &str = "";
const SUBTREE: &str = "--read /app";
const AHEAD: &str = "the cluster's log ends at";
const DIVERGED: &str = "is not this host's";

/// Starts an observer with a cache, and with these options for its token.
fn observe(cluster: &Cluster, scope: &str) -> ObserverProcess {
    cluster.sh("mkdir $a/app; echo first > $a/app/file");
    let token = cluster.sh(&format!("{KEEPFS} token --role observer {scope} --at $a"));
    let cache = cluster.dir.path().join("cache");

    ObserverProcess::enroll(cluster, "web7", &token, &["--cache", cache.to_str().unwrap()])
}

fn read(observer: &ObserverProcess) -> String {
    shell::sh(&format!("cat {}", quoted(&observer.path("app/file"))))
}

fn applied(cluster: &Cluster) -> u64 {
    cluster.replicas[0].status().unwrap()["applied"].as_u64().unwrap()
}

/// One replica with an earlier copy of its data, and an observer that has seen later changes.
struct Scene {
    observer: ObserverProcess,
    cluster: Cluster,
}

impl Scene {
    fn new(scope: &str) -> Scene {
        let cluster = Cluster::start(1);
        let mut scene = Scene { observer: observe(&cluster, scope), cluster };
        scene.while_stopped("cp -a $data $data.saved");

        scene.cluster.sh("for n in $(seq 40); do echo lost $n > $a/app/file; done");
        assert_eq!(read(&scene.observer), "lost 40");
        scene
    }

    fn while_stopped(&mut self, script: &str) {
        let replica = &mut self.cluster.replicas[0];
        assert_eq!(replica.stop(), Some(0));
        shell::sh(&format!("data={}; {script}", quoted(&replica.data)));

        self.cluster.run(&[0]);
        self.cluster.wait_ready();
    }

    fn set_back(&mut self) {
        self.while_stopped("rm -r $data; mv $data.saved $data");
    }

    /// Stops the observer, and returns the index of its cache.
    fn stop_observer(&mut self) -> u64 {
        assert_eq!(self.observer.stop(), Some(0));

        let record = fs::read_to_string(self.cluster.dir.path().join("cache/current")).unwrap();
        record.split_once(' ').unwrap().0.parse().unwrap()
    }

    /// Changes the file, and lets the log grow to `index` by single entries.
    fn grow_to(&self, index: u64) {
        self.cluster.sh("echo newest > $a/app/file");
        while applied(&self.cluster) < index {
            self.cluster.sh("chmod 755 $a/app");
        }
    }

    fn assert_refused(&mut self, finding: &str) {
        let code = self.observer.wait_for_exit();
        let log = fs::read_to_string(self.observer.log()).unwrap();
        assert!(code == Some(3) && log.contains(finding), "{code:?}: {log}");
        fs::remove_file(self.observer.log()).unwrap();
    }
}

/// C5
#[test]
fn a_running_observer_that_is_ahead_of_its_cluster_exits() {
    if !can_mount() {
        return;
    }
    for scope in [WHOLE_TREE, SUBTREE] {
        let mut scene = Scene::new(scope);
        scene.set_back();
        scene.assert_refused(AHEAD);
    }
}

/// C5: the cache is refused whether it is ahead, level or behind.
#[test]
fn a_cache_of_another_history_is_refused_until_it_is_emptied() {
    if !can_mount() {
        return;
    }
    let mut scene = Scene::new(WHOLE_TREE);
    let reached = scene.stop_observer();
    scene.set_back();

    scene.observer.spawn();
    scene.assert_refused(AHEAD);
    for index in [reached, reached + 20] {
        scene.grow_to(index);
        scene.observer.spawn();
        scene.assert_refused(DIVERGED);
    }

    fs::remove_dir_all(scene.cluster.dir.path().join("cache")).unwrap();
    scene.observer.run();
    assert_eq!(read(&scene.observer), "newest");
}

/// C5
#[test]
fn a_running_observer_exits_although_its_cluster_has_grown_past_it() {
    if !can_mount() {
        return;
    }
    let mut scene = Scene::new(WHOLE_TREE);
    scene.observer.signal(libc::SIGSTOP);
    let reached = applied(&scene.cluster);
    scene.set_back();
    scene.grow_to(reached + 20);

    scene.observer.signal(libc::SIGCONT);
    scene.assert_refused(DIVERGED);
}

/// C5
#[test]
fn a_scoped_host_takes_the_tree_of_a_cluster_that_has_reached_it() {
    if !can_mount() {
        return;
    }
    for lead in [0, 20] {
        let mut scene = Scene::new(SUBTREE);
        let reached = scene.stop_observer();
        scene.set_back();
        scene.grow_to(reached + lead);

        scene.observer.run();
        assert_eq!(read(&scene.observer), "newest");
    }
}

/// C5: the only replica in reach lacks what the observer has, until a quorum returns.
#[test]
fn an_observer_that_is_ahead_of_a_lagging_replica_keeps_running() {
    if !can_mount() {
        return;
    }
    for scope in [WHOLE_TREE, SUBTREE] {
        let mut cluster = Cluster::start(3);
        let observer = observe(&cluster, scope);
        assert_eq!(cluster.replicas[2].stop(), Some(0));
        cluster.sh("for n in $(seq 20); do echo missed $n > $a/app/file; done");
        assert_eq!(read(&observer), "missed 20");

        cluster.replicas[..2].iter_mut().for_each(|replica| replica.kill());
        cluster.run(&[2]);
        eventually("it follows c", TIMEOUT, || observer.follows(&cluster) == Some(2));
        cluster.run(&[0]);
        cluster.wait_ready();
        cluster.sh("echo later > $a/app/file");

        eventually("it is current", TIMEOUT, || observer.status()["quorum"] == true);
        eventually("it shows the change", TIMEOUT, || read(&observer) == "later");
        assert!(!fs::read_to_string(observer.log()).unwrap().contains("replacing the tree"));
    }
}
