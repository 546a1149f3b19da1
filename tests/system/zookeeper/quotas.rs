//! Hard quotas, compared with Debian's ZooKeeper and under concurrent clients.

use crate::support::cluster::{Cluster, Settings};
use crate::support::dice::Rng;
use crate::support::zookeeper::*;
use crate::support::{KEEPFS, can_mount, eventually, seeds};
use std::fs;
use std::path::Path;

const SETTINGS: Settings = &[
    ("KEEPFS_OP_TIMEOUT", "20s"),
    ("KEEPFS_SESSION_TIMEOUT", "40s"),
    ("KEEPFS_ELECTION_TIMEOUT", "3s"),
    ("KEEPFS_ZOOKEEPER_MAX_SESSION_TIMEOUT", "1h"),
    ("KEEPFS_ZOOKEEPER_ENFORCE_QUOTA", "true"),
];

fn start_enforcing(count: usize) -> Cluster {
    let cluster = start_cluster_as(Path::new(KEEPFS), count, SETTINGS);
    eventually("all replicas are at level 5", WAIT_TIMEOUT, || {
        let mut statuses = cluster.replicas.iter().map(|replica| replica.status());
        statuses.all(|status| status.is_some_and(|it| it["level"].as_u64() >= Some(5)))
    });
    cluster
}

fn set_quota(client: &mut Client, subject: &str, limits: &str) {
    let quota = format!("/zookeeper/quota{subject}");
    client.create(&quota, b"", Mode::Persistent);
    client.create(&format!("{quota}/zookeeper_limits"), limits.as_bytes(), Mode::Persistent);
    client.create(&format!("{quota}/zookeeper_stats"), b"count=0,bytes=0", Mode::Persistent);
}

fn random_request(rng: &mut Rng) -> Request {
    let subject = *rng.pick(&["/count", "/bytes", "/soft"]);
    let below: String = (0..rng.below(3)).map(|_| *rng.pick(&["/a", "/b", "/c"])).collect();
    let path = format!("{subject}{below}");
    let data = vec![b'x'; rng.below(12) as usize];

    match rng.below(20) {
        0 => {
            let limits = format!("count=-1,bytes=-1=;byteHardLimit={}", rng.below(40));
            Request::set("/zookeeper/quota/bytes/zookeeper_limits", limits.as_bytes())
        }
        1 => Request::SetData { path, data: Some(data), version: 1000 },
        2 => Request::Multi(vec![Request::create(&path, &data, Mode::Persistent)]),
        3 | 4 => Request::get(&format!("/zookeeper/quota{subject}/zookeeper_stats")),
        5..9 => Request::delete(&path),
        9..13 => Request::set(&path, &data),
        _ => Request::create(&path, &data, Mode::Persistent),
    }
}

#[test]
fn writes_are_refused_exactly_when_zookeeper_refuses_them() {
    if !(can_mount() && has_zookeeper()) {
        return;
    }
    let zookeeper = Ensemble::standalone("forceSync=no\nenforceQuota=true\n");
    let cluster = start_enforcing(1);
    let mut clients = [zookeeper.addresses[0].as_str(), cluster.zookeeper(0)].map(Client::connect);
    for client in &mut clients {
        set_quota(client, "/count", "count=1,bytes=-1=;countHardLimit=4");
        set_quota(client, "/bytes", "count=-1,bytes=-1=;byteHardLimit=20");
        set_quota(client, "/soft", "count=2,bytes=5");
    }

    let mut rng = Rng(seeds::of_commit());
    let mut refusals = 0;
    for number in 0..800 {
        let request = random_request(&mut rng);
        let [expected, found] = clients.each_mut().map(|client| {
            let errors =
                |steps: &[Outcome]| Vec::from_iter(steps.iter().map(|it| it.clone().err()));
            client.call(request.clone()).map(|response| (errors(&response.steps), response.data))
        });
        assert_eq!(found, expected, "step {number}: {request:?}");
        refusals += usize::from(found == Err(Code::QUOTA_EXCEEDED));
    }
    assert!(refusals > 10, "{refusals} refusals");

    clients[1].call(Request::create("/soft", b"", Mode::Persistent)).ok();
    eventually("a soft limit is logged", WAIT_TIMEOUT, || {
        clients[1].create("/soft/more", b"too much", Mode::Sequential);
        fs::read_to_string(cluster.replicas[0].log()).unwrap().contains("beyond the soft quota")
    });
}

#[test]
fn clients_of_different_servers_cannot_exceed_a_quota_together() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_enforcing(3);
    let mut clients = Vec::from_iter(cluster.zookeepers().iter().map(|it| Client::connect(it)));
    clients[0].create("/app", b"", Mode::Persistent);
    set_quota(&mut clients[0], "/app", "bytes=9=;countHardLimit=51");
    let shown = |path: &str| {
        cluster.sh(&format!("sync $a; {KEEPFS} limits $a{path} | sed -n /^znode/p | xargs"))
    };
    assert!(shown("/zk/app").contains("znodes used 1"), "a znode without children");

    for client in &mut clients {
        (0..40).for_each(|_| client.send(&Request::create("/app/n", b"", Mode::Sequential)));
        client.flush().unwrap();
    }
    let mut errors = Vec::new();
    for client in &mut clients {
        errors.extend((0..40).filter_map(|_| client.receive().unwrap().outcome.err()));
    }
    assert_eq!(errors, [Code::QUOTA_EXCEEDED; 70]);

    let limits = shown("/zk/app");
    for row in ["znodes 51", "znodes used 51", "znode bytes -", "znode bytes soft 9"] {
        assert!(limits.contains(row), "{limits}");
    }
    assert_eq!(shown("/zk"), "");
    assert!(cluster.try_sh("touch $a/zk/app/file", WAIT_TIMEOUT).err.contains("quota exceeded"));

    cluster.replicas[2].stop();
    cluster.run(&[2]);
    let mut client = Client::connect(cluster.zookeeper(2));
    client.delete("/app/n0000000000");
    client.create("/app/last", b"", Mode::Persistent);
    let refused = client.call(Request::create("/app/more", b"", Mode::Persistent));
    assert_eq!(refused, Err(Code::QUOTA_EXCEEDED));
}
