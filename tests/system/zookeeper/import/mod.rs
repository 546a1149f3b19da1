//! `keepfs zookeeper import` on data that Debian's ZooKeeper wrote.

pub(super) mod load;
mod rehearsal;

use crate::support::cluster::{Cluster, quoted};
use crate::support::dice::Rng;
use crate::support::server::Server;
use crate::support::shell::{ScriptResult, sh, try_sh};
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually, free_address, seeds};
use load::{assert_same, listing};
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// Small logs, and no syncs: the tests kill only the process.
const QUICK_LOGS: &str = "preAllocSize=64\nforceSync=no\n";

fn try_import(zookeeper: &Ensemble, member: usize, data: &Path) -> ScriptResult {
    let (config, data) = (quoted(&zookeeper.config(member)), quoted(data));
    try_sh(&format!("{KEEPFS} zookeeper import {config} --data {data}"), WAIT_TIMEOUT)
}

/// Imports a member's data, checks that it stays unchanged, and returns the path of the settings.
fn import(zookeeper: &Ensemble, member: usize, data: &Path) -> PathBuf {
    let source = quoted(&zookeeper.data(member));
    let describe_source = || sh(&format!("find {source} -printf '%p %s %C@\\n' | sort"));
    let before = describe_source();
    let result = try_import(zookeeper, member, data);
    eprintln!("{}", result.err);
    assert_eq!(result.code, Some(0));
    assert!(!result.err.contains("do not match"));
    assert_eq!(describe_source(), before);
    let settings = data.with_extension("toml");
    fs::write(&settings, result.out).unwrap();
    settings
}

/// Starts keepfs with the printed settings and further arguments.
fn start(settings: &Path, arguments: &[&str]) -> Server {
    let mut command = Command::new(KEEPFS);
    command.args(arguments).arg("--config").arg(settings).envs(LISTENER_SETTINGS.iter().copied());
    command.env("KEEPFS_RUN", settings.with_extension("run"));
    Server::start(command, &settings.with_extension("log")).unwrap()
}

#[track_caller]
fn assert_fails(result: ScriptResult, expected: &str) {
    assert!(matches!(result.code, Some(1 | 2)) && result.err.contains(expected), "{}", result.err);
}

fn snapshots(zookeeper: &Ensemble) -> Vec<PathBuf> {
    let entries = fs::read_dir(zookeeper.data(0).join("version-2")).unwrap().map(Result::unwrap);
    let snapshots = entries.filter(|it| it.file_name().to_string_lossy().starts_with("snapshot."));
    snapshots.map(|entry| entry.path()).collect()
}

/// Kills ZooKeeper while several clients write, after it has taken snapshots under that load.
fn kill_under_load(zookeeper: &mut Ensemble) {
    let (address, replies) = (&zookeeper.addresses[0].clone(), &AtomicUsize::new(0));
    thread::scope(|scope| {
        for seed in (seeds::of_commit()..).take(3) {
            scope.spawn(move || load::write_until_killed(address, Rng(seed), replies));
        }
        let is_enough = || replies.load(Ordering::Relaxed) > 5000 && snapshots(zookeeper).len() > 3;
        let waited = thread::scope(|inner| {
            inner.spawn(|| eventually("ZooKeeper takes snapshots", WAIT_TIMEOUT, is_enough)).join()
        });
        // The writers end only with the server, so it is killed even if the wait has failed.
        zookeeper.servers[0].kill();
        waited.unwrap();
    });
}

fn compare_after_a_kill(compression: &str) {
    if !(has_zookeeper() && has_kazoo()) {
        return;
    }
    let settings =
        format!("{QUICK_LOGS}snapCount=500\nsnapshot.compression.method={compression}\n");
    let mut zookeeper = Ensemble::standalone(&settings);
    let mut client = Client::connect(&zookeeper.addresses[0]);
    client.set("/", b"the root's data");
    client.create("/container", b"", Mode::Container);
    client.create(&format!("/container/{}", "long".repeat(100)), &[7; 300_000], Mode::Ephemeral);
    kill_under_load(&mut zookeeper);
    assert!(snapshots(&zookeeper).iter().all(|it| it.to_string_lossy().ends_with(compression)));

    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    let settings = import(&zookeeper, 0, &dir.path().join("data"));
    let _keepfs =
        start(&settings, &["serve", "--listen", &free_address(), "--zookeeper", &address]);

    // The reference replays its whole log: its own recovery from a fuzzy snapshot can lose ACLs.
    for path in snapshots(&zookeeper) {
        if !path.to_string_lossy().contains("/snapshot.0") {
            fs::remove_file(path).unwrap();
        }
    }
    // It also fails to start if it was killed before it had written a record to its newest log.
    let logs = quoted(&zookeeper.data(0).join("version-2"));
    sh(&format!("find {logs} -name 'log.*' -size -17c -delete"));
    zookeeper.servers[0].restart();
    zookeeper.wait_ready();
    let mut clients = [client.resume_at(&address), client.resume_at(&zookeeper.addresses[0])];
    let [found, expected] = clients.each_mut().map(listing);
    assert!(expected.len() > 100, "{} znodes", expected.len());
    assert_same(&found, &expected);
    let [found, expected] = [&address, &zookeeper.addresses[0]]
        .map(|address| Program::python(&["examples/zookeeper_list.py", address]).finish());
    assert!(found.lines().count() > 100 && found == expected, "the guide's listings differ");
    let [name, expected_name] = clients.each_mut().map(|it| it.create("/n", b"", Mode::Sequential));
    assert_eq!(name, expected_name);
    assert!(clients[0].stat(&name).unwrap().czxid > clients[1].last_zxid);
}

#[test]
fn every_znode_survives_a_kill_with_plain_snapshots() {
    compare_after_a_kill("");
}

#[test]
fn every_znode_survives_a_kill_with_gzip_snapshots() {
    compare_after_a_kill("gz");
}

#[test]
fn every_znode_survives_a_kill_with_snappy_snapshots() {
    compare_after_a_kill("snappy");
}

const CONNECTED_CLIENT: &str = "
import sys
from kazoo.client import KazooClient
zk = KazooClient(sys.argv[1], timeout=600, connection_retry=dict(max_tries=-1, max_delay=1))
states = []
zk.add_listener(states.append)
zk.start(100)
zk.create('/leader', b'me', ephemeral=True)
session, stat = zk.client_id, zk.exists('/leader')
print('connected')
input()
assert (zk.exists('/leader'), zk.client_id) == (stat, session)
assert 'SUSPENDED' in states and 'LOST' not in states, states
zk.set('/leader', b'still me', stat.version)
print('resumed')
sys.stdin.read()
zk.stop()
";

#[test]
fn a_connected_client_keeps_its_session_and_an_absent_one_expires() {
    if !(can_mount() && has_zookeeper() && has_kazoo()) {
        return;
    }
    // ZooKeeper expires sessions only at ticks, so the short session outlasts it.
    let settings = format!("{QUICK_LOGS}tickTime=2000000000\nminSessionTimeout=1000\n");
    let mut zookeeper = Ensemble::standalone(&settings);
    let address = zookeeper.addresses[0].clone();
    let mut connected = Program::python(&["-c", CONNECTED_CLIENT, &address]);
    connected.wait_for("connected");
    let short = Handshake::with_timeout(std::time::Duration::from_secs(5));
    eventually("a short session has an ephemeral znode", WAIT_TIMEOUT, || {
        let create = Request::create("/absent", b"", Mode::EphemeralSequential);
        Client::connect_with(&address, &short).try_call(&create).is_ok()
    });
    zookeeper.servers[0].kill();

    // The cluster is not started. It provides the directories, and unmounts when it is dropped.
    let host = Cluster::prepare(Path::new(KEEPFS), vec![(free_address(), None)], LISTENER_SETTINGS);
    let replica = &host.replicas[0];
    let settings = import(&zookeeper, 0, &replica.data);
    let mount = replica.mount.to_str().unwrap();
    let _keepfs = start(&settings, &["up", mount, "--listen", &replica.address]);
    let mut other = Client::connect(&address);
    connected.proceed();
    connected.wait_for("resumed");
    eventually("the mount shows the write", WAIT_TIMEOUT, || {
        fs::read(host.path(0, "zk/leader")).is_ok_and(|data| data == b"still me")
    });
    eventually("the absent client's znode is deleted", WAIT_TIMEOUT, || {
        other.children("/") == ["leader", "zookeeper"]
    });
    connected.finish();
    eventually("the closed session's znode is deleted", WAIT_TIMEOUT, || {
        other.stat("/leader").is_none()
    });
}

#[test]
fn an_ensemble_becomes_a_cluster_that_outlives_its_first_replica() {
    if !(can_mount() && has_zookeeper()) {
        return;
    }
    let mut zookeeper = Ensemble::start(2, &format!("{QUICK_LOGS}syncLimit=60\n"), &QUICK_START);
    let mut client = Client::connect(&zookeeper.addresses[0]);
    client.create("/app", b"settings", Mode::Persistent);
    client.create("/app/member", b"", Mode::EphemeralSequential);
    let expected = listing(&mut client);
    zookeeper.servers.iter_mut().for_each(Server::kill);
    // A long-lived ensemble has had many elections.
    fs::write(zookeeper.data(0).join("version-2/acceptedEpoch"), "70000").unwrap();

    let addresses = (0..3).map(|_| (free_address(), None)).collect();
    let publishing = [LISTENER_SETTINGS, &[("KEEPFS_ZOOKEEPER_PUBLISH_ADDRESSES", "true")]];
    let mut cluster = Cluster::prepare(Path::new(KEEPFS), addresses, publishing.concat().leak());
    cluster.replicas.iter_mut().for_each(|replica| replica.zookeeper = Some(free_address()));
    let settings = import(&zookeeper, 0, &cluster.replicas[0].data);
    let serve = format!("{KEEPFS} serve --config {}", quoted(&settings));
    sh(&format!("{serve} --check"));
    let join = format!("{serve} --join {}", cluster.replicas[1].address);
    assert_fails(try_sh(&join, WAIT_TIMEOUT), "holds an import");

    // The first replica has another name and address than the printed ones.
    let others = cluster.replicas.split_off(1);
    cluster.run(&[0]);
    cluster.wait_ready();
    cluster.replicas.extend(others);
    (1..3).for_each(|index| cluster.rejoin(index, 0));
    let mut client = client.resume_at(cluster.zookeeper(2));
    let mut config = String::new();
    eventually("all replicas vote", WAIT_TIMEOUT, || {
        config = String::from_utf8(client.get("/zookeeper/config")).unwrap();
        config.matches(":participant;").count() == 3
    });
    let mut ids = config.lines().filter_map(|line| line.strip_prefix("server.")?.split_once('='));
    assert!(ids.all(|(id, _)| id.parse::<i32>().is_ok()), "Solr cannot parse {config}");
    cluster.replicas[0].kill();
    let mut client = client.resume_at(cluster.zookeeper(1));
    assert_same(&listing(&mut client), &expected);
    assert!(client.set("/app", b"changed").mzxid > 80_000 << 32);
    cluster.rejoin(0, 1);
    assert_eq!(client.resume_at(cluster.zookeeper(0)).get("/app"), b"changed");
    cluster.add_observer(None, Vec::new());
    assert_eq!(fs::read(cluster.path(3, "zk/app/.zk-data")).unwrap(), b"changed");
}

#[test]
fn a_refused_import_leaves_nothing() {
    if !has_zookeeper() {
        return;
    }
    let mut zookeeper = Ensemble::standalone(QUICK_LOGS);
    Client::connect(&zookeeper.addresses[0]).create("/a", b"", Mode::Persistent);
    let (dir, source) = (tempfile::tempdir().unwrap(), zookeeper.data(0).join("version-2"));
    let data = dir.path().join("parent/data");
    assert_fails(try_import(&zookeeper, 0, &data), "ZooKeeper is still running");
    zookeeper.servers[0].kill();
    assert_fails(try_import(&zookeeper, 0, &source.join("data")), "is inside ZooKeeper's");
    let (config, target) = (quoted(&zookeeper.config(0)), quoted(&data));
    let to_full_disk = format!("{KEEPFS} zookeeper import {config} --data {target} > /dev/full");
    assert_fails(try_sh(&to_full_disk, WAIT_TIMEOUT), "No space left");
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);

    // This is what a kill during the last step leaves.
    fs::create_dir_all(data.join("imported.new")).unwrap();
    let own = free_address();
    let serve =
        format!("{KEEPFS} serve --name a --data {target} --listen {own} --bootstrap a={own}");
    assert_fails(try_sh(&serve, WAIT_TIMEOUT), "holds an unfinished import");
    let report = try_import(&zookeeper, 0, &data).err;
    assert!(report.contains("the znodes match ZooKeeper's digest"), "{report}");
    assert_fails(try_import(&zookeeper, 0, &data), "is not empty");

    let data = dir.path().join("second");
    let log = fs::File::options().write(true).open(source.join("log.1"));
    log.unwrap().write_all_at(b"damage", 40).unwrap();
    assert_fails(try_import(&zookeeper, 0, &data), "log.1 is damaged: at offset 16");
    assert!(!data.exists());
}

#[test]
fn a_directory_in_place_of_the_settings_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let mut import = Command::new(KEEPFS);
    import.args(["zookeeper", "import", ".", "--data", "new"]).current_dir(dir.path());
    let error = String::from_utf8(import.output().unwrap().stderr).unwrap();
    assert!(error.contains("give the path of zoo.cfg"), "{error}");
}
