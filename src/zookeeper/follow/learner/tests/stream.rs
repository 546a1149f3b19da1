//! What the client makes of a leader's packets, and what it answers.

use super::leader::*;
use crate::zookeeper::follow::learner::packet::{Packet, encode, kind};
use crate::zookeeper::follow::learner::{Event, Opening, Start, StreamError, connect};
use std::io::Write;
use std::net::TcpListener;
use std::thread;
use std::time::{Duration, Instant};

fn delivered(zxid: u64) -> Event {
    Event::Transaction(transaction(zxid))
}

#[test]
fn a_diff_delivers_each_committed_transaction_once() {
    let old = 2 << 32 | 9;
    let reconfig = [&[0; 8][..], &transaction(zxid(3)).bytes].concat();
    let script = [
        opening(kind::DIFF, zxid(1)),
        carrying(kind::PROPOSAL, old + 1),
        bare(kind::COMMIT, old + 1),
        bare(kind::PING, zxid(1)),
        carrying(kind::PROPOSAL, zxid(1)),
        bare(kind::COMMIT, zxid(1)),
        carrying(kind::INFORM, zxid(1)),
        carrying(kind::PROPOSAL, zxid(2)),
        encode(kind::NEW_LEADER, zxid(0), b"server.1=a:1:2"),
        bare(kind::UP_TO_DATE, u64::MAX),
        carrying(kind::INFORM, zxid(2)),
        encode(kind::INFORM_AND_ACTIVATE, zxid(3), &reconfig),
        carrying(kind::PROPOSAL, zxid(4)),
        bare(kind::PING, zxid(4)),
    ];
    let leader = Leader::sending(vec![script.concat()]);

    let mut connection = connect(&leader.voters(), Start::After(old)).unwrap();
    connection.echo_interval = Duration::from_secs(3600);
    assert_eq!((connection.epoch, connection.opening), (EPOCH, Opening::Diff(old)));
    let (events, end) = drain(connection);
    let expected = [
        delivered(old + 1),
        delivered(zxid(1)),
        Event::Configuration("server.1=a:1:2".to_owned()),
        Event::UpToDate,
        delivered(zxid(2)),
        delivered(zxid(3)),
        Event::Ping { last_proposed: zxid(4) },
    ];
    assert_eq!(events, expected);
    assert!(matches!(end, StreamError::Closed), "{end}");

    // It claims no epoch, acknowledges no proposal, and answers no ping before NEWLEADER.
    let sent = leader.received();
    let headers: Vec<_> = sent.iter().map(|packet| (packet.kind, packet.zxid)).collect();
    let handshake = [(kind::OBSERVER_INFO, 0), (kind::ACK_EPOCH, old)];
    assert_eq!(headers, [handshake, [(kind::ACK, zxid(0)), (kind::PING, zxid(4))]].concat());
    assert_eq!(sent[1].data, [0xff; 4]);
}

#[test]
fn a_truncation_leads_to_a_snapshot_in_the_format_of_a_file() {
    let second = [opening(kind::SNAP, zxid(5)), snapshot(), carrying(kind::INFORM, zxid(6))];
    let leader = Leader::sending(vec![opening(kind::TRUNC, zxid(5)), second.concat()]);

    let mut connection = connect(&leader.voters(), Start::After(zxid(8))).unwrap();
    assert_eq!(connection.opening, Opening::Snapshot(zxid(5)));
    let mut file = Vec::new();
    connection.copy_snapshot(&mut file).unwrap();
    assert_eq!(drain(connection).0, [delivered(zxid(6))]);

    let body = [&b"ZKSN\0\0\0\x02"[..], &[0; 8], &snapshot_records()].concat();
    let checksum = u64::from(adler2::adler32_slice(&body)).to_be_bytes();
    assert_eq!(file, [&body[..], &checksum, b"\0\0\0\x01/"].concat());

    let sent = leader.received();
    assert_eq!(sent[3].zxid as i64, -1);
    assert_eq!(sent[0].data, sent[2].data, "a follower keeps one server id");
}

#[test]
fn a_broken_stream_ends_with_its_cause() {
    let mut endless = bare(kind::INFORM, zxid(2));
    endless[12..16].copy_from_slice(&i32::MAX.to_be_bytes());
    let cases = [
        (carrying(kind::INFORM, zxid(3)), "skipped from zxid 0x300000001 to 0x300000003"),
        (carrying(kind::INFORM, 4 << 32 | 1), "a later epoch"),
        (encode(kind::INFORM, zxid(2), &transaction(zxid(3)).bytes), "does not match its zxid"),
        (bare(kind::INFORM_AND_ACTIVATE, zxid(2)), "does not match its zxid"),
        (bare(kind::COMMIT, zxid(2)), "a commit without its proposal"),
        (bare(kind::SNAP, zxid(2)), "unexpected packet of type 15"),
        (endless, "a record of 2147483647 bytes; the limit is 64.0 MiB"),
    ];
    for (packet, expected) in cases {
        let script = [opening(kind::DIFF, zxid(1)), synchronized(), packet];
        let leader = Leader::sending(vec![script.concat()]);
        let (events, end) = drain(connect(&leader.voters(), Start::After(zxid(1))).unwrap());
        assert_eq!(events, [Event::UpToDate]);
        assert!(end.to_string().contains(expected), "{end}");
    }
}

#[test]
fn an_echo_follows_what_was_committed_before_it_was_asked_for() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let voters = [listener.local_addr().unwrap().to_string()];
    let leader = thread::spawn(move || {
        let (mut socket, _) = listener.accept().unwrap();
        socket.write_all(&[opening(kind::TRUNC, zxid(1)), synchronized()].concat()).unwrap();
        while Packet::read(&mut socket).unwrap().kind != kind::REVALIDATE {}
        let received = Instant::now();
        let answer = [carrying(kind::INFORM, zxid(2)), encode(kind::REVALIDATE, 0, &[0; 9])];
        socket.write_all(&answer.concat()).unwrap();
        received
    });

    let mut connection = connect(&voters, Start::Now).unwrap();
    connection.echo_interval = Duration::from_millis(1);
    assert_eq!(connection.opening, Opening::Diff(zxid(1)));
    let (events, _) = drain(connection);
    let [Event::UpToDate, Event::Transaction(_), Event::Echo { asked }] = events[..] else {
        panic!("{events:?}");
    };
    assert!(asked <= leader.join().unwrap());
}
