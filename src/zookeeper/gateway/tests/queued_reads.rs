//! Reads between the writes of one connection.

use super::host::*;
use crate::tree::znodes::tests::fixture;
use crate::zookeeper::gateway::limits::*;
use crate::zookeeper::protocol::jute::Reader;

fn get(path: &str) -> Vec<u8> {
    read(GET_DATA, path, false)
}

/// Returns the data of each read, and a letter for each write and event.
fn summary(received: &[Received]) -> String {
    let parts = received.iter().map(|one| match one.xid {
        GET_DATA => Reader::new(&one.body).string().unwrap(),
        EVENT => "e",
        _ => "w",
    });
    parts.collect()
}

/// Returns `count` reads of `path` between two writes to `/`.
fn between_writes(path: &str, count: usize) -> Vec<Vec<u8>> {
    [vec![set("/", b"1")], vec![get(path); count], vec![set("/", b"2")]].concat()
}

#[test]
fn one_round_trip_serves_a_mixed_pipeline_and_fires_each_watch() {
    let mut host = Host::new();
    let (id, _) = host.open();
    for data in [b"1", b"2", b"3"] {
        host.send(id, &[set("/", data), read(GET_DATA, "/", true), get("/")]);
    }
    host.send(id, &[request(CLOSE_SESSION, |out| out)]);

    let answers = host.commit();
    assert_eq!(answers.len(), 4);
    assert!(host.receive(id).is_empty(), "no write is visible on the mounts yet");

    host.answer(answers);
    assert_eq!(summary(&host.receive(id)), "w11ew22ew33w");
}

#[test]
fn a_read_does_not_wait_for_a_later_write() {
    let mut host = Host::new();
    let (id, _) = host.open();
    host.send(id, &between_writes("/", 1));

    for (write, expected) in host.propose().into_iter().zip(["w1", "w"]) {
        let answer = host.apply(write);
        host.answer([answer]);
        assert_eq!(summary(&host.receive(id)), expected);
    }
}

#[test]
fn events_precede_exactly_the_reads_that_show_their_change() {
    let mut host = Host::new();
    let (id, _) = host.open();
    host.cluster.run([fixture::create("/a")]).unwrap();
    host.call(id, watch_recursively("/a"));
    host.send(id, &between_writes("/a", 1));

    for (write, data) in host.propose().into_iter().zip(["3", "4"]) {
        let answer = host.apply(write);
        host.answer([answer]);
        host.cluster.run([fixture::set("/a", data)]).unwrap();
    }
    assert_eq!(summary(&host.receive(id)), "ew3ew");
}

#[test]
fn no_response_carries_the_zxid_of_an_event_that_is_held() {
    let mut host = Host::new();
    let (id, _) = host.open();
    let sync = request(SYNC, |out| out.string("/"));
    host.send(id, &[set("/missing", b""), sync, read(EXISTS, "/", true), set("/", b""), ping()]);

    let answers = host.commit();
    host.wait(1000);
    host.answer(answers);

    let received = host.receive(id);
    let xids: Vec<_> = received.iter().map(|one| one.xid).collect();
    assert_eq!(xids, [PING, SET_DATA, SYNC, EXISTS, EVENT, SET_DATA]);
    assert!(received[..4].iter().all(|earlier| earlier.zxid < received[4].zxid));
}

#[test]
fn a_queued_read_has_the_permissions_of_its_place() {
    let mut host = Host::new();
    let login = request(AUTH, |out| out.int(0).string("digest").string("ann:secret"));
    let [owner, other] = [host.open().0, host.open().0];
    host.call(owner, login.clone());
    host.call(owner, create(CREATE, "/private", "auth", 0));

    let reads = between_writes("/private", 1);
    host.send(other, &[reads.clone(), vec![login], reads].concat());

    let errors: Vec<_> = host.receive(other).iter().map(|one| one.error).collect();
    assert_eq!(errors, [0, ErrorCode::NoAuth as i32, 0, 0, 0, 0, 0]);
}

#[test]
fn a_snapshot_that_skips_a_read_closes_its_connection() {
    let mut host = Host::new();
    let (id, session) = host.open();
    host.runs_hook = false;
    host.send(id, &between_writes("/", 1));

    assert_eq!(host.xids(id), [SET_DATA]);
    assert!(!host.is_open(id) && host.is_alive(session));
}

#[test]
fn large_reads_hold_back_later_writes_and_then_complete() {
    let mut host = Host::new();
    let (id, _) = host.open();
    host.call(id, create(CREATE, "/a", "world", 0));

    // The data is in the pipeline in the first round, and in the tree in the second.
    for first in [set("/a", &vec![0; 100_000]), set("/", b"")] {
        host.send(id, &[vec![first], vec![get("/a"); 20], vec![set("/", b"")]].concat());
        let answers = host.commit();
        assert_eq!(answers.len(), 1);

        host.answer(answers);
        assert_eq!((0..20).map(|_| host.receive(id).len()).sum::<usize>(), 22);
    }
}

#[test]
fn connections_share_a_limit_and_return_their_part_when_they_end() {
    let mut host = Host::new();
    let data = "x".repeat(CONNECTION_QUEUED_READ_BYTES_MAX - 1000);
    host.cluster.run([fixture::create("/a"), fixture::set("/a", &data)]).unwrap();

    for _ in 0..2 {
        let ids = [(); 20].map(|()| host.open().0);
        ids.iter().for_each(|id| host.send(*id, &between_writes("/a", 1)));
        assert_eq!(host.propose().len(), ids.len() + QUEUED_READ_BYTES_MAX / data.len());
        ids.iter().for_each(|id| host.gateway.disconnect(*id));
    }
}

#[test]
fn reads_that_outgrow_the_limit_close_only_their_connection() {
    const SIZE: usize = 1_000_000;
    let mut host = Host::new();
    let [greedy, modest] = [host.open().0, host.open().0];
    host.send(greedy, &between_writes("/a", 1000));
    let mut writes = host.propose();
    host.send(modest, &between_writes("/", 1));
    writes.extend(host.propose());

    host.cluster.run([fixture::create("/a"), fixture::set("/a", &"x".repeat(SIZE))]).unwrap();
    let answers: Vec<_> = writes.into_iter().map(|write| host.apply(write)).collect();
    host.answer(answers);

    let responses: usize = (0..50).map(|_| host.receive(greedy).len()).sum();
    assert_eq!(responses, 1 + EVALUATED_BYTES_MAX.div_ceil(SIZE));
    assert!(!host.is_open(greedy));
    assert_eq!(summary(&host.receive(modest)), "w1w");
}
