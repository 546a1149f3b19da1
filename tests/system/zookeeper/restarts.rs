//! Restarts from a Raft snapshot.

use crate::support::cluster::Replica;
use crate::support::zookeeper::*;
use crate::support::{can_mount, eventually};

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
