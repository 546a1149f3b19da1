//! One client's large change, as its bystanders see it.

use super::host::*;
use crate::limits::{UNSENT_EVENT_BYTES_MAX, WORK_IN_ONE_ENTRY_MAX, ZNODE_EVENT_BYTES_MAX};
use crate::tree::znodes::tests::fixture;
use crate::tree::znodes::{Lifetime, Request};
use crate::tree::{Command, SessionId, Write, WritePosition};
use crate::zookeeper::gateway::ConnectionId;
use crate::zookeeper::gateway::limits::BUFFER_BYTES_MAX;
use crate::zookeeper::protocol::jute::Reader;

const DEPTH: usize = 64;
const PATH_BYTES: usize = DEPTH * 250;

/// Returns a host with a znode whose path is long, and that path.
fn host_with_long_path() -> (Host, String) {
    let mut host = Host::new();
    host.cluster.checks_invariants = false;
    host.wait(100);
    // The gateway has given up the session that it inherited.
    host.cluster.client = host.cluster.connect();

    let name = format!("/{}", "x".repeat(PATH_BYTES / DEPTH - 1));
    let creations = (1..=DEPTH).map(|depth| fixture::create(&name.repeat(depth)));
    host.cluster.run(Vec::from_iter(creations)).unwrap();
    (host, name.repeat(DEPTH))
}

fn watch_everything(host: &mut Host) -> ConnectionId {
    let (id, _) = host.open();
    host.call(id, watch_recursively("/"));
    id
}

/// Reads until the gateway has nothing more to send.
fn read_all(host: &mut Host, id: ConnectionId) -> Vec<Received> {
    let batches = std::iter::repeat_with(|| host.receive(id));
    batches.take_while(|batch| !batch.is_empty()).flatten().collect()
}

fn path_of(event: &Received) -> &str {
    Reader::new(&event.body[8..]).string().unwrap()
}

#[test]
fn the_end_of_a_large_session_reaches_every_watcher() {
    let (mut host, parent) = host_with_long_path();
    let count = ZNODE_EVENT_BYTES_MAX / PATH_BYTES + 1;
    let child = fixture::create_as(&format!("{parent}/"), Lifetime::Ephemeral, true);
    host.cluster.run(vec![child; count]).unwrap();
    let watchers = [(); 40].map(|()| watch_everything(&mut host));
    assert!(watchers.len() * count * PATH_BYTES > BUFFER_BYTES_MAX);
    let (bystander, _) = host.open();
    host.call(bystander, read(EXISTS, "/later", true));

    host.cluster.request(Request::Close);
    host.cluster.client = host.cluster.connect();
    host.cluster.run([fixture::create("/later")]).unwrap();
    assert_eq!(host.xids(bystander), [EVENT]);

    for id in [watchers[0], watchers[39]] {
        host.send(id, &[ping()]);
        let received = read_all(&mut host, id);
        assert_eq!(received.len(), count + 2);
        for (number, event) in received[..count].iter().enumerate() {
            assert!(path_of(event) == format!("{parent}/{number:010}"));
        }
        assert_eq!(path_of(&received[count]), "/later");
        assert_eq!(received[count + 1].xid, PING);
    }
    assert!(watchers.iter().all(|id| host.is_open(*id)));
}

#[test]
fn a_large_session_is_closed_when_its_last_znode_is_gone() {
    let mut host = Host::new();
    let (id, _) = host.open();
    let creations = vec![create(CREATE, "/e", "world", 3); WORK_IN_ONE_ENTRY_MAX + 1];
    host.call(id, multi(MULTI, &creations));

    host.send(id, &[request(CLOSE_SESSION, |out| out)]);
    host.wait(1000);
    assert!(host.receive(id).is_empty() && host.is_open(id));

    host.cluster.apply(SessionId::NONE, Command::Work).unwrap();
    host.wait(500);
    assert_eq!(host.xids(id), [CLOSE_SESSION]);
}

#[test]
fn only_a_watcher_that_does_not_read_loses_events() {
    let (mut host, path) = host_with_long_path();
    let stuck = watch_everything(&mut host);
    let (bystander, _) = host.open();
    host.call(bystander, read(EXISTS, "/later", true));

    // Each batch has more events than a host retains by itself.
    let count = ZNODE_EVENT_BYTES_MAX / PATH_BYTES + 1;
    let limit = UNSENT_EVENT_BYTES_MAX / ZNODE_EVENT_BYTES_MAX;
    let ino = host.cluster.ino(&format!("/zk{path}")).unwrap();
    let place = WritePosition::Replace(0);
    let write = Command::Write(Write { ino, place, data: b"a"[..].into(), clear_set_id: false });
    for batch in 0..=limit {
        if batch == limit - 1 {
            assert!(!host.receive(stuck).is_empty() && host.is_open(stuck));
        }
        for _ in 0..count {
            host.cluster.apply(host.cluster.mount, write.clone()).unwrap();
        }
        host.send(stuck, &[ping()]);
        host.wait(100);
        host.call(bystander, ping());
    }

    assert!(read_all(&mut host, stuck).len() < count && !host.is_open(stuck));
    host.cluster.run([fixture::create("/later")]).unwrap();
    assert_eq!(host.xids(bystander), [EVENT]);
}

#[test]
fn a_ping_that_overtakes_events_carries_an_earlier_zxid() {
    let (mut host, path) = host_with_long_path();
    let id = watch_everything(&mut host);
    host.send(id, &[set("/", b"")]);
    let _unanswered = host.propose();

    host.cluster.run(vec![fixture::set(&path, ""); 3]).unwrap();
    let zxid = host.cluster.tree.zxid();
    host.send(id, &[ping()]);
    host.wait(1000);

    let received = read_all(&mut host, id);
    assert_eq!(Vec::from_iter(received.iter().map(|it| it.xid)), [EVENT, PING, EVENT, EVENT]);
    assert!(received[1].zxid < zxid);
}
