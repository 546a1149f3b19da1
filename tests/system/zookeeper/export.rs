//! `keepfs zookeeper export`, and Debian's ZooKeeper on what it wrote.

use super::import::load::{Listing, assert_same, listing, random_request};
use crate::support::cluster::{Cluster, Settings, quoted};
use crate::support::dice::Rng;
use crate::support::server::Server;
use crate::support::shell::{ScriptResult, sh, try_sh};
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually, free_address, seeds};
use rustix::fs::{FlockOperation, flock};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::thread;

const SUPER_DIGEST: &str = "super:lK75jTNcA+U9vtVEw5vB51mj/w4=";
const SETTINGS: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "20s"),
    ("KEEPFS_SESSION_TIMEOUT", "40s"),
    ("KEEPFS_MAX_FILE_SIZE", "4MiB"),
    ("KEEPFS_ZOOKEEPER_MAX_SESSION_TIMEOUT", "1h"),
    ("KEEPFS_ZOOKEEPER_TTL_NODES", "true"),
    ("KEEPFS_ZOOKEEPER_SUPER_DIGEST", SUPER_DIGEST),
];
const QUOTA_STATS: &str = "/zookeeper/quota/a/zookeeper_stats";

/// Exports `source`, which is a data directory, with the option `--at` or `--data`.
fn try_export(option: &str, source: &Path, target: &Path) -> ScriptResult {
    let arguments = format!("{} {option} {}", quoted(target), quoted(source));
    try_sh(&format!("{KEEPFS} zookeeper export {arguments}"), WAIT_TIMEOUT)
}

/// Returns all that a successful export prints.
fn export(option: &str, source: &Path, target: &Path) -> String {
    let result = try_export(option, source, target);
    assert_eq!(result.code, Some(0), "{result:?}");
    result.out + &result.err
}

#[track_caller]
fn assert_says(text: &str, expected: &[&str]) {
    expected.iter().for_each(|part| assert!(text.contains(part), "no {part:?} in:\n{text}"));
}

#[track_caller]
fn assert_fails(result: ScriptResult, expected: &str) {
    assert!(result.code == Some(1) && result.err.contains(expected), "{result:?}");
}

fn start_zookeeper(count: usize, exported: &Path) -> Ensemble {
    let settings = format!(
        "preAllocSize=64\nforceSync=no\nsyncLimit=60\n\
         DigestAuthenticationProvider.superDigest={SUPER_DIGEST}\n"
    );
    let options = ["-Djute.maxbuffer=3145728", "-Dznode.container.checkIntervalMs=100"];
    let options = [&QUICK_START[..], &options].concat();

    Ensemble::start_prepared(&[], count, &settings, &options, |data| {
        sh(&format!("cp -a {}/version-2 {}", quoted(exported), quoted(data)));
    })
}

fn as_administrator(mut client: Client) -> Client {
    client.call(Request::login("super:secret")).unwrap();
    client
}

fn write_randomly(client: &mut Client, seed: u64) {
    let mut rng = Rng(seed);
    (0..600).for_each(|_| client.send(&random_request(&mut rng)));
    while client.outstanding() > 0 {
        client.receive().unwrap();
    }
}

/// Creates what the random requests do not.
fn write_special_znodes(cluster: &Cluster, client: &mut Client) {
    let create = |path: &str, mode| Request::create(path, b"", mode);
    let steps = vec![
        create("/container", Mode::Container),
        create("/container/child", Mode::Persistent),
        create("/ttl", Mode::Ttl { millis: 1 }),
        create("/ttl/child", Mode::Persistent),
        create(&format!("/{}", "long".repeat(100)), Mode::Persistent),
        create("/zookeeper/quota/a", Mode::Persistent),
        create("/zookeeper/quota/a/zookeeper_limits", Mode::Persistent),
        create(QUOTA_STATS, Mode::Persistent),
    ];
    assert!(client.call(Request::Multi(steps)).unwrap().steps.iter().all(Result::is_ok));
    client.set("/", b"the root's data");

    cluster.sh(&format!(
        "cd $a/zk; umask 022
         head -c 2200000 /dev/urandom > large
         mkdir -m 700 private; echo secret > private/key
         mkdir -m 777 lock; {KEEPFS} role lock lock"
    ));
}

/// Returns the name of the next sequential child of each znode, or the error.
fn next_names(client: &mut Client, znodes: &Listing) -> Vec<Result<String, Code>> {
    for path in znodes.keys() {
        let child = format!("{}/next", path.trim_end_matches('/'));
        client.send(&Request::create(&child, b"", Mode::EphemeralSequential));
    }
    znodes.keys().map(|_| client.receive().unwrap().outcome.map(|it| it.path)).collect()
}

#[test]
fn zookeeper_starts_with_every_znode_of_a_running_cluster() {
    if !(can_mount() && has_zookeeper()) {
        return;
    }
    let cluster = start_cluster_as(Path::new(KEEPFS), 1, SETTINGS);
    let mut keepfs = as_administrator(Client::connect(cluster.zookeeper(0)));
    write_special_znodes(&cluster, &mut keepfs);
    write_randomly(&mut keepfs, seeds::of_commit());
    let mut expected = listing(&mut keepfs);
    assert!(expected.len() > 30, "{} znodes", expected.len());

    let exported = cluster.dir.path().join("exported");
    let report = export("--at", &cluster.replicas[0].data, &exported);
    let needs = ["jute.maxbuffer=3145728", "extendedTypesEnabled=true", "chown"];
    assert_says(&report, &needs);
    assert_says(&report, &["no znode has changed", "still connected", "(sessions: 1)"]);
    assert_says(&report, &["one session timeout: 1", "allows nothing: 1", "in them: 1"]);
    assert_fails(try_export("--at", &cluster.replicas[0].data, &exported), "move it away");

    let zookeeper = start_zookeeper(1, &exported);
    let address = &zookeeper.addresses[0];
    assert_eq!(Client::connect_with(address, &keepfs.resumption()).session.id, 0);
    assert_eq!(Client::connect(address).call(Request::get("/private/key")), Err(Code::NO_AUTH));

    let mut client = as_administrator(Client::connect(address));
    expected.get_mut("/private/key").unwrap().acl = vec![Acl::anyone(0)];
    assert_same(&listing(&mut client), &expected);

    for parent in ["/container", "/ttl"] {
        client.delete(&format!("{parent}/child"));
        eventually("ZooKeeper deletes it", WAIT_TIMEOUT, || client.stat(parent).is_none());
        expected.retain(|path, _| !path.starts_with(parent));
    }
    assert_eq!(next_names(&mut client, &expected), next_names(&mut keepfs, &expected));
    assert!(client.set("/", b"").mzxid > keepfs.last_zxid);
}

#[test]
fn a_session_moves_to_keepfs_and_back_to_an_ensemble() {
    if !has_zookeeper() {
        return;
    }
    let mut zookeeper = Ensemble::standalone("preAllocSize=64\nforceSync=no\n");
    let mut client = Client::connect(&zookeeper.addresses[0]);
    client.create("/mine", b"", Mode::Ephemeral);
    write_randomly(&mut client, seeds::of_commit());
    zookeeper.servers[0].kill();

    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let [config, target] = [&zookeeper.config(0), &data].map(|path| quoted(path));
    let settings = dir.path().join("keepfs.toml");
    fs::write(&settings, sh(&format!("{KEEPFS} zookeeper import {config} --data {target}")))
        .unwrap();

    let address = free_address();
    let mut serve = std::process::Command::new(KEEPFS);
    serve.args(["serve", "--listen", &free_address(), "--zookeeper", &address, "--config"]);
    serve.arg(&settings).envs(SETTINGS.iter().copied()).env("KEEPFS_RUN", dir.path().join("run"));
    let mut keepfs = Server::start(serve, &dir.path().join("log")).unwrap();
    client = client.resume_at(&address);

    // A recovery makes the zxids as large as the time in microseconds.
    keepfs.kill();
    sh(&format!("{KEEPFS} recover --force --yes-lose-acknowledged-changes {target}"));
    keepfs.restart();
    client = client.resume_at(&address);
    write_randomly(&mut client, seeds::of_commit() + 1);
    assert!(client.set("/mine", b"the last write").mzxid > 1 << 50);
    let expected = listing(&mut client);

    let exported = dir.path().join("exported");
    assert_fails(try_export("--data", &data, &exported), "its replica is running");
    keepfs.kill();
    let report = export("--data", &data, &exported);
    assert_says(&report, &["will resume: 1"]);
    assert!(!report.contains("warning"), "{report}");

    let ensemble = start_zookeeper(3, &exported);
    for address in &ensemble.addresses {
        assert_same(&listing(&mut client.resume_at(address)), &expected);
    }

    client = client.resume_at(&ensemble.addresses[0]);
    let last_zxid = expected["/mine"].stat.unwrap().mzxid;
    assert!(client.set("/mine", b"back").mzxid > last_zxid);
}

/// Exports from replica 0, and runs `meanwhile` after the export has got its zxid.
fn export_around(cluster: &Cluster, target: &Path, meanwhile: impl FnOnce()) -> String {
    fs::create_dir(target).unwrap();
    let source = &cluster.replicas[0].data;

    thread::scope(|scope| {
        let lock = File::open(target).unwrap();
        flock(&lock, FlockOperation::LockExclusive).unwrap();
        let inode = format!(":{} ", lock.metadata().unwrap().ino());

        let exporter = scope.spawn(|| export("--at", source, target));
        eventually("the export waits for its directory", WAIT_TIMEOUT, || {
            let locks = fs::read_to_string("/proc/locks").unwrap();
            locks.lines().any(|line| line.contains("->") && line.contains(&inode))
        });
        meanwhile();
        drop(lock);
        exporter.join().unwrap()
    })
}

#[test]
fn an_export_says_which_writes_it_may_lack() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(3);
    let dir = cluster.dir.path().to_owned();
    let mut client = Client::connect(cluster.zookeeper(1));
    let has_write = |name: &str, data: &str| {
        let script = format!("grep -rq {data} {}", quoted(&dir.join(name)));
        try_sh(&script, WAIT_TIMEOUT).code == Some(0)
    };

    client.set("/", b"earlier");
    let report = export_around(&cluster, &dir.join("busy"), || {
        client.set("/", b"meanwhile");
    });
    assert_says(&report, &["warning: znodes have changed"]);
    assert!(has_write("busy", "earlier"));

    // No later entry carries the commit of this write to the disks.
    client.set("/", b"acknowledged");
    cluster.replicas.iter_mut().for_each(|replica| replica.kill());
    let complete = cluster.replicas.iter().filter(|replica| {
        let name = format!("from-{}", replica.name);
        let report = export("--data", &replica.data, &dir.join(&name));
        assert_says(&report, &["warning: this replica cannot know whether", "ends in term"]);
        has_write(&name, "acknowledged")
    });
    assert!(complete.count() >= 2);

    cluster.replicas[0].settings = &[("KEEPFS_OP_TIMEOUT", "2s")];
    cluster.run(&[0]);
    eventually("a replica without a quorum refuses", WAIT_TIMEOUT, || {
        let result = try_export("--at", &cluster.replicas[0].data, &dir.join("alone"));
        assert_eq!(result.code, Some(1));
        result.err.contains("no quorum")
    });
    assert!(!dir.join("alone").exists());
}
