//! Restarts from a Raft snapshot, and the rolling upgrade that opens the listener.

use crate::support::aging::AGING;
use crate::support::cluster::{Cluster, Replica};
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually, free_address};
use crate::system::releases::Release;
use std::time::Duration;

fn has_snapshot_after(replica: &Replica, zxid: i64) -> bool {
    let files = std::fs::read_dir(replica.data.join("snapshots")).unwrap().flatten();
    let index = |name: &str| name.strip_suffix(".snapshot")?.split_once('-')?.0.parse::<i64>().ok();
    files.filter_map(|file| index(file.file_name().to_str()?)).any(|index| index > zxid)
}

/// Returns the data, ACL, children and Stat of `path` and of everything below it.
fn dump(client: &mut Client, path: &str) -> Vec<Response> {
    let reads =
        [Request::get(path), Request::GetAcl { path: path.into() }, Request::children(path)];
    let mut all = Vec::from(reads.map(|read| client.call(read).unwrap()));
    for child in client.children(path) {
        all.extend(dump(client, &format!("{path}/{child}")));
    }
    all
}

#[test]
fn znodes_and_sessions_survive_a_restart_from_a_snapshot() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(1);
    let mut client = Client::connect(cluster.zookeeper(0));
    client.call(Request::login("ann:secret")).unwrap();
    client.create("/app", b"parent", Mode::Container);
    client.create("/app/ephemeral", b"mine", Mode::Ephemeral);
    client.create("/app/ttl-", b"", Mode::SequentialTtl { millis: 3_600_000 });
    let path = client.create(&format!("/app/{}", "long".repeat(100)), b"", Mode::Persistent);
    client.call(Request::SetData { path: path.clone(), data: None, version: 0 }).unwrap();
    let acl = vec![Acl::new(Acl::ALL, "auth", "")];
    client.call(Request::SetAcl { path: path.clone(), acl, version: 0 }).unwrap();
    let deleted = client.create("/app/", b"", Mode::Sequential);
    client.delete(&deleted);
    client.create("/filler", b"", Mode::Persistent);
    let (zxid, filler) = (client.last_zxid, vec![7; 1_000_000]);
    eventually("a snapshot has the znodes", WAIT_TIMEOUT, || {
        client.set("/filler", &filler);
        has_snapshot_after(&cluster.replicas[0], zxid)
    });
    client.set("/app", b"only in the log");
    let before = dump(&mut client, "/app");

    cluster.replicas[0].kill();
    cluster.run(&[0]);
    let mut client = client.resume_at(cluster.zookeeper(0));
    assert_eq!(client.call(Request::get(&path)), Err(Code::NO_AUTH));
    client.call(Request::login("ann:secret")).unwrap();
    assert_eq!(dump(&mut client, "/app"), before);
    assert_eq!(client.create("/app/", b"", Mode::Sequential), "/app/0000000004");
    client.call(Request::CloseSession).unwrap();
    assert_eq!(Client::connect(cluster.zookeeper(0)).stat("/app/ephemeral"), None);
}

#[test]
fn the_listener_serves_once_the_last_replica_is_upgraded() {
    if !can_mount() || !Release::V0_1_2.is_built() {
        return;
    }
    let mut cluster = Release::V0_1_2.start(AGING);
    cluster.sh("echo old > $a/file");
    let upgrade = |cluster: &mut Cluster, index: usize| {
        let replica = &mut cluster.replicas[index];
        assert_eq!(replica.stop(), Some(0));
        (replica.program, replica.zookeeper) = (KEEPFS.into(), Some(free_address()));
        cluster.run(&[index]);
        cluster.wait_ready();
    };
    upgrade(&mut cluster, 0);
    upgrade(&mut cluster, 1);
    cluster.transfer_leadership(0);
    eventually("the leader knows that two members are upgraded", Duration::from_secs(60), || {
        let status = cluster.replicas[0].status().unwrap_or_default();
        (0..2).all(|member| status["members"][member]["level"] == keepfs::tree::LEVEL)
    });
    // A raise of the feature level would precede this write in the log.
    cluster.sh("touch $a/barrier; sync $a $b");
    for address in cluster.zookeepers() {
        assert!(Client::try_connect(&address, &Handshake::default()).is_err());
    }
    cluster.sh("echo mixed >> $c/file; test ! -e $c/zk");

    upgrade(&mut cluster, 2);
    for address in cluster.zookeepers() {
        Client::connect(&address).create("/new-", b"new\n", Mode::Sequential);
    }
    assert_eq!(cluster.sh("sync $c/file; cat $c/file $c/zk/new-*"), "old\nmixed\nnew\nnew\nnew");
}
