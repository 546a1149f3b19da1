//! The order of pipelined requests, of their replies, and of events.

use crate::support::zookeeper::*;
use crate::support::{can_mount, eventually, free_address};

#[test]
fn a_pipelined_read_sees_earlier_writes_and_no_later_ones() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(3);
    let observer = free_address();
    cluster.add_observer(None, vec!["--zookeeper".into(), observer.clone()]);

    for address in cluster.zookeepers().iter().chain([&observer]) {
        let mut client = Client::connect(address);
        let path = client.create("/n", b"", Mode::Sequential);
        for _ in 0..50 {
            client.send(&Request::set(&path, b""));
            client.send(&Request::delete("/missing"));
            client.send(&Request::get(&path).watched());
        }
        for version in 1..=50 {
            let [write, refused, read] = [(); 3].map(|()| client.receive().unwrap());
            assert!([write.zxid, refused.zxid, read.zxid].is_sorted());
            let stat = write.outcome.unwrap().stat.unwrap();
            assert_eq!(stat.version, version);
            assert!(stat.mzxid <= write.zxid);
            assert_eq!(refused.outcome, Err(Code::NO_NODE));
            assert_eq!(read.outcome.unwrap().stat, Some(stat));
            assert_eq!(client.take_events().len(), usize::from(version > 1));
        }
    }
}

/// Creates sequential children whose names start with the number that their suffix must get.
struct Writer {
    client: Client,
    parent: String,
    sent: usize,
    acknowledged: usize,
}

impl Writer {
    const BURST: usize = 100;

    fn new(address: &str) -> Writer {
        let mut client = Client::connect(address);
        let parent = client.create("/writer", b"", Mode::Sequential);
        Writer { client, parent, sent: 0, acknowledged: 0 }
    }

    fn send_burst(&mut self) {
        for number in self.sent..self.sent + Writer::BURST {
            let prefix = format!("{}/{number:010}-", self.parent);
            self.client.send(&Request::create(&prefix, b"", Mode::Sequential));
        }
        self.sent += Writer::BURST;
        // The server may be dead.
        let _ = self.client.flush();
    }

    /// Reads replies until `left` are outstanding, or the connection is closed.
    fn receive_until(&mut self, left: usize) {
        while self.client.outstanding() > left {
            match self.client.receive() {
                Ok(reply) => drop(reply.outcome.unwrap()),
                Err(error) => return assert_ne!(error.kind(), std::io::ErrorKind::InvalidData),
            }
            self.acknowledged += 1;
        }
    }

    /// Asserts that a prefix of the requests took effect, once each, with all acknowledged ones.
    fn check_at(mut self, address: &str) {
        self.receive_until(0);
        let children = self.client.resume_at(address).children(&self.parent);
        assert!(children.len() >= self.acknowledged, "an acknowledged write is lost");
        for (number, name) in children.iter().enumerate() {
            assert_eq!(*name, format!("{number:010}-{number:010}"));
        }
    }
}

#[test]
fn writes_keep_their_order_when_the_leader_is_killed() {
    if !can_mount() {
        return;
    }
    let mut cluster = start_cluster(3);
    for is_paused_first in [false, true] {
        let mut leader = None;
        eventually("all replicas serve", WAIT_TIMEOUT, || {
            leader = leader_among(&cluster.zookeepers());
            leader.is_some()
        });
        let leader = leader.unwrap();
        let mut writers = [0, 1, 2].map(|server| Writer::new(cluster.zookeeper(server)));
        writers.iter_mut().for_each(Writer::send_burst);
        writers.iter_mut().for_each(|writer| writer.receive_until(Writer::BURST - 1));
        if is_paused_first {
            // The next burst is lost with the leader, and competes with the last when it is resent.
            cluster.replicas[leader].signal(libc::SIGSTOP);
        }
        writers.iter_mut().for_each(Writer::send_burst);
        cluster.replicas[leader].kill();
        writers.iter_mut().for_each(Writer::send_burst);
        for writer in writers {
            writer.check_at(cluster.zookeeper((leader + 1) % 3));
        }
        cluster.run(&[leader]);
    }
}

#[test]
fn an_event_precedes_every_reply_that_shows_its_change() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(3);
    let [mut writer, mut watcher] = [0, 1].map(|server| Client::connect(cluster.zookeeper(server)));
    let changed = [EventKind::DataChanged.at("/n")];
    watcher.create("/n", b"", Mode::Persistent);
    for _ in 0..100 {
        let before = watcher.call(Request::get("/n").watched()).unwrap().stat;
        writer.send(&Request::set("/n", b""));
        writer.flush().unwrap();
        let start = std::time::Instant::now();
        while watcher.stat("/n") == before {
            assert!(start.elapsed() < WAIT_TIMEOUT, "the write did not arrive");
        }
        assert_eq!(watcher.take_events(), changed);
        writer.receive().unwrap();

        watcher.send(&Request::get("/n").watched());
        watcher.send(&Request::set("/n", b""));
        watcher.receive().unwrap();
        assert_eq!(watcher.take_events(), [], "the event precedes the reply that set its watch");
        watcher.receive().unwrap();
        assert_eq!(watcher.take_events(), changed);
    }
}
