//! `keepfs zookeeper import --follow`, and the cluster that follows Debian's ZooKeeper.

pub mod fixture;

use super::import::load::{listing, write_randomly};
use crate::support::cluster::{Cluster, quoted};
use crate::support::console::{Role, curl};
use crate::support::dice::Rng;
use crate::support::watcher::Watcher;
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually, free_address, free_port, key, seeds};
use fixture::{start_following, try_import, wait_for, wait_until_current};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

fn start_ensemble() -> Ensemble {
    // The leader then sends a snapshot to an observer that lacks more than 500 transactions.
    let options = [&QUICK_START[..], &["-Dzookeeper.snapshotSizeFactor=-1"]].concat();
    Ensemble::start(3, "forceSync=no\nreconfigEnabled=true\nskipACL=yes\n", &options)
}

/// Checks that the mount of host `index` has exactly the paths and data of the server at `address`.
#[track_caller]
fn assert_same_files(cluster: &Cluster, index: usize, address: &str) {
    let znodes = listing(Client::connect(address).sync());
    for (path, znode) in &znodes {
        let place = cluster.path(index, &format!("zk{path}"));
        let entries = fs::read_dir(&place).into_iter().flatten();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names = Vec::from_iter(names.filter(|name| name != ".zk-data"));
        names.sort();
        assert_eq!(names, znode.names, "{path}");

        let file = if place.is_dir() { place.join(".zk-data") } else { place };
        assert_eq!(
            fs::read(file).unwrap_or_default(),
            znode.data.clone().unwrap_or_default(),
            "{path}"
        );
    }
    assert!(znodes.len() > 10, "{} znodes", znodes.len());
}

/// Returns how many snapshots of ZooKeeper the replicas have begun to load.
fn snapshots(cluster: &Cluster) -> usize {
    let logs = cluster.replicas.iter().map(|it| fs::read_to_string(it.log()).unwrap());
    logs.map(|log| log.matches("loading a snapshot of ZooKeeper").count()).sum()
}

fn status_code(cluster: &Cluster, index: usize) -> Option<i32> {
    let mount = quoted(&cluster.replicas[index].mount);
    cluster.try_sh(&format!("{KEEPFS} status {mount}"), WAIT_TIMEOUT).code
}

/// Imports while clients write, so that the leader's snapshot is fuzzy.
fn start_under_load(zookeeper: &Ensemble, count: usize) -> Cluster {
    let is_over = &AtomicBool::new(false);
    let mut rng = Rng(seeds::of_commit());
    (0..20).for_each(|_| write_randomly(&zookeeper.addresses[1], &mut rng).unwrap());

    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                write_randomly(&zookeeper.addresses[1], &mut rng).unwrap();
            }
        });
        let started = scope.spawn(|| start_following(zookeeper, count)).join();
        is_over.store(true, Ordering::Relaxed);

        // The writer cannot ping during a handshake, so only another client ends a stall there.
        Client::connect(&zookeeper.addresses[1]).call(Request::CloseSession).unwrap();
        started.unwrap()
    })
}

#[test]
fn zk_is_a_live_read_only_view_on_every_mount() {
    if !(can_mount() && has_zookeeper()) {
        return;
    }
    let zookeeper = start_ensemble();
    let mut cluster = start_under_load(&zookeeper, 1);
    cluster.add_observer(None, vec!["--zookeeper".into(), zookeeper.addresses[1].clone()]);
    let mut client = Client::connect(&zookeeper.addresses[0]);
    client.create("/app", b"", Mode::Container);
    client.create("/app/conf", b"first\n", Mode::Persistent);
    for index in 0..2 {
        wait_until_current(&cluster, index, &zookeeper);
        assert_same_files(&cluster, index, &zookeeper.addresses[0]);
    }

    let mut watcher = Watcher::new(&[&cluster.path(1, "zk/app")]);
    client.set("/app/conf", b"second\n");
    client.set("/app/conf", b"third\n");
    watcher.expect_events(&["CLOSE_WRITE conf"]);
    client.create("/app/member", b"", Mode::Ephemeral);
    watcher.expect_events(&["CREATE member"]);
    client.call(Request::CloseSession).unwrap();
    watcher.expect_events(&["DELETE member"]);
    let history = cluster.sh(&format!("{KEEPFS} history --diff $a/zk/app/conf"));
    assert!(history.contains("+second") && history.contains("+third"), "{history}");

    check_read_only(&cluster);
    check_reports(&cluster);
    cluster.sh(&format!(
        "saved={}; {KEEPFS} tree save $saved --at $a
         {KEEPFS} tree restore $saved $a/copy --path /zk/app && diff -r $a/copy $b/zk/app",
        quoted(&cluster.dir.path().join("saved"))
    ));
    wait_until_current(&cluster, 0, &zookeeper);

    // An address that this host does not have is an error now, and not after the cut-over.
    let replica = &mut cluster.replicas[0];
    replica.kill();
    replica.zookeeper = Some("192.0.2.1:2181".into());
    cluster.run(&[0]);
    let (code, log) = cluster.replicas[0].wait_for_exit();
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("cannot listen for ZooKeeper clients on 192.0.2.1:2181"), "{log}");

    check_busy_port_after_cut_over(cluster, zookeeper);
}

fn check_busy_port_after_cut_over(mut cluster: Cluster, mut zookeeper: Ensemble) {
    let address = free_address();
    let busy = TcpListener::bind(&address).unwrap();
    cluster.replicas[0].zookeeper = Some(address.clone());
    cluster.run(&[0]);
    cluster.replicas[0].wait_ready();

    wait_until_current(&cluster, 0, &zookeeper);
    let refused = cluster.try_sh(
        &format!("{KEEPFS} zookeeper cut-over --wait --fewer-replicas --at $a"),
        WAIT_TIMEOUT,
    );
    assert!(
        refused.code == Some(1) && refused.err.contains("set zookeeper_skip_acl"),
        "{refused:?}"
    );
    zookeeper.servers.iter_mut().for_each(|server| server.kill());

    let _command = cluster
        .background(&format!("{KEEPFS} zookeeper cut-over --force --fewer-replicas --at $a"));
    eventually("the status names the busy port", WAIT_TIMEOUT, || {
        let status = cluster.replicas[0].status().unwrap_or_default();
        status["closed_listener"]["reason"].as_str().is_some_and(|it| it.contains(&address))
    });
    assert_eq!(status_code(&cluster, 0), Some(1));
    assert_eq!(curl(&format!("{}/readyz", cluster.http(0)), &[]).status, 503);
    let doctor = cluster.try_sh(&format!("{KEEPFS} doctor $a"), WAIT_TIMEOUT);
    assert!(doctor.code != Some(0) && doctor.out.contains(&address), "{doctor:?}");

    drop(busy);
    eventually("keepfs serves", WAIT_TIMEOUT, || {
        server_mode(&address).is_some() && status_code(&cluster, 0) == Some(0)
    });
}

fn check_read_only(cluster: &Cluster) {
    let put = format!("echo x | {KEEPFS} put $a/zk/app/conf");
    let changes = [
        "echo x > $a/zk/app/conf",
        ": > $b/zk/app/conf",
        "touch $b/zk/app/new",
        "mkdir $a/zk/new",
        "rm $b/zk/app/conf",
        "mv $a/zk/app/conf $a/zk/app/other",
        "chmod 600 $a/zk/app/conf",
        &put,
    ];
    for script in changes {
        let result = cluster.try_sh(script, WAIT_TIMEOUT);
        assert!(
            result.code != Some(0) && result.err.contains("not permitted"),
            "{script}: {}",
            result.err
        );
    }

    let undo = cluster.try_sh(&format!("{KEEPFS} undo $a/zk/app/conf"), WAIT_TIMEOUT);
    assert!(undo.code != Some(0) && undo.err.contains("until the cut-over"), "{undo:?}");
    assert_eq!(cluster.sh("echo x > $b/outside; cat $a/zk/app/conf").trim(), "third");
}

fn check_reports(cluster: &Cluster) {
    wait_for(cluster, 1, "nothing is missing", |it| it["behind"] == 0);
    let status = cluster.sh(&format!("{KEEPFS} status $b"));
    assert!(status.contains("live at zxid 0x") && status.contains("digests agree"), "{status}");

    let overview = cluster.console(0, Role::Viewer).get("overview", &[]).ok();
    assert_eq!(overview["following"]["phase"], "live");

    let metrics = fs::read_to_string(cluster.path(0, ".keepfs/metrics")).unwrap();
    assert!(metrics.contains("\nkeepfs_zookeeper_follow_live 1\n"), "{metrics}");
    let reference = include_str!("../../../../docs/reference/metrics.md");
    for line in metrics.lines().filter(|it| it.starts_with("# HELP keepfs_zookeeper_follow")) {
        let (name, help) = line.trim_start_matches("# HELP ").split_once(' ').unwrap();
        assert!(reference.contains(&format!("| `{name}` | gauge | {help} |")), "{line}");
    }
}

#[test]
fn following_outlasts_failures_on_both_sides() {
    if !(can_mount() && has_zookeeper()) {
        return;
    }
    let mut zookeeper = start_ensemble();
    let mut rng = Rng(seeds::of_commit());
    let mut write = |address: &str, batches| {
        (0..batches).for_each(|_| write_randomly(address, &mut rng).unwrap());
    };
    Client::connect(&zookeeper.addresses[0]).create("/untouched", b"", Mode::Persistent);
    let mut cluster = start_following(&zookeeper, 2);

    // Without a quorum there, the status is not ok. keepfs leaves the free ports alone.
    write(&zookeeper.addresses[0], 4);
    wait_until_current(&cluster, 1, &zookeeper);
    let leader = zookeeper.leader();
    let stopped = [leader, (leader + 1) % 3];
    stopped.iter().for_each(|index| zookeeper.servers[*index].kill());
    wait_for(&cluster, 1, "following has stopped", |it| it["phase"] == "stopped");
    assert_eq!(status_code(&cluster, 1), Some(1));
    stopped.iter().for_each(|index| zookeeper.servers[*index].restart());
    zookeeper.wait_ready();
    wait_until_current(&cluster, 1, &zookeeper);
    assert_eq!(status_code(&cluster, 1), Some(0));

    eventually("the second replica votes", WAIT_TIMEOUT, || {
        cluster.replicas[0].status().is_some_and(|it| it["members"][1]["learner"] == false)
    });
    cluster.transfer_leadership(1);
    write(&zookeeper.addresses[0], 4);
    wait_until_current(&cluster, 0, &zookeeper);
    assert_eq!(snapshots(&cluster), 0);

    let inode = |cluster: &Cluster| fs::metadata(cluster.path(0, "zk/untouched")).unwrap().ino();
    let before = inode(&cluster);
    cluster.replicas.iter_mut().for_each(|replica| replica.kill());
    write(&zookeeper.addresses[0], 15);
    cluster.run(&[0, 1]);
    cluster.wait_ready();
    wait_until_current(&cluster, 0, &zookeeper);
    assert_same_files(&cluster, 0, &zookeeper.addresses[0]);
    assert!(snapshots(&cluster) > 0);
    assert_eq!(inode(&cluster), before);

    check_obstacle(&cluster, &zookeeper);
    check_reconfig(&cluster, &zookeeper);
}

/// A znode that keepfs cannot hold stops following for as long as it exists.
fn check_obstacle(cluster: &Cluster, zookeeper: &Ensemble) {
    let mut client = Client::connect(&zookeeper.addresses[0]);
    let before = snapshots(cluster);
    client.create("/.zk-data", b"", Mode::Persistent);
    eventually("keepfs asks for a snapshot", WAIT_TIMEOUT, || snapshots(cluster) > before);
    wait_for(cluster, 0, "the status names the znode", |it| {
        it["reason"].as_str().is_some_and(|reason| reason.contains("znode /.zk-data"))
    });
    assert_eq!(status_code(cluster, 0), Some(1));

    client.delete("/.zk-data");
    wait_until_current(cluster, 0, zookeeper);
}

fn check_reconfig(cluster: &Cluster, zookeeper: &Ensemble) {
    const RECONFIG: i32 = 16;
    let [quorum, election, clients] = [(); 3].map(|()| free_port());
    let joining = format!("server.9=127.0.0.1:{quorum}:{election}:observer;{clients}");
    let mut body = Encoder::default();
    body.text(&joining).int(-1).int(-1).long(-1);
    let reconfig = Request::Raw { opcode: RECONFIG, body: body.0 };
    // The tests' client cannot decode the reply.
    let _ = Client::connect(&zookeeper.addresses[0]).try_call(&reconfig);
    let listed = Client::connect(&zookeeper.addresses[0]).sync().get("/zookeeper/config");
    assert!(String::from_utf8(listed).unwrap().contains("server.9="), "ZooKeeper refused");

    wait_for(cluster, 0, "keepfs knows the new member", |it| it["members"][3]["id"] == 9);
    wait_until_current(cluster, 0, zookeeper);
}

#[test]
fn a_replica_that_joins_an_ordinary_cluster_fails_on_a_busy_port() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    let data = cluster.dir.path().join("joiner");
    key::write_key(&data);
    let busy = TcpListener::bind(free_address()).unwrap();

    let script = format!(
        "KEEPFS_RUN={0}.run {KEEPFS} serve --name joiner --data {0} --listen {1} --join {2} \
         --zookeeper {3}",
        quoted(&data),
        free_address(),
        cluster.replicas[0].address,
        busy.local_addr().unwrap()
    );
    let result = cluster.try_sh(&script, WAIT_TIMEOUT);
    assert_eq!(result.code, Some(1), "{}", result.err);
    assert!(result.err.contains("cannot listen for ZooKeeper clients"), "{}", result.err);
}

#[test]
fn an_ensemble_that_cannot_be_followed_is_refused_with_the_reason() {
    let dir = tempfile::tempdir().unwrap();
    let config = dir.path().join("zoo.cfg");
    let data = dir.path().join("data");
    let server = |id| format!("server.{id}=127.0.0.1:{}:{}\n", free_port(), free_port());
    let servers: String = (1..=3).map(server).collect();

    for (settings, reason) in [
        (String::new(), "standalone"),
        (servers.clone(), "no voter leads"),
        (format!("{servers}sslQuorum=true"), "sslQuorum"),
        (format!("{servers}quorum.auth.serverRequireSasl=true"), "serverRequireSasl"),
    ] {
        let own =
            format!("dataDir={}/elsewhere\nclientPort={}\n", dir.path().display(), free_port());
        fs::write(&config, own + &settings).unwrap();
        let result = try_import(&config, &data);
        let error = result.err.lines().last().unwrap_or_default();
        assert!(error.contains(reason) && error.contains("without --follow"), "{}", result.err);
        assert_eq!(result.code, Some(1));
        assert!(result.out.is_empty() && !data.exists());
    }
}
