//! The peer transport: authentication, message delivery and bulk transfers.

mod bulk;
mod priority;
mod receiver;
mod reconnect;
mod tokens;
mod unauthorized;

use crate::inprocess::eventually;
use crate::support::{free_address, key};
use keepfs::peers::identity::{Keyring, Role, Secret, Subject, Token};
use keepfs::peers::wire::framed::Frames;
use keepfs::peers::{EnrollError, Listener, PeerHandler, Peers, PeersConfig, Reason, TurnedAway};
use keepfs::replica::PeerMessage;
use keepfs::tree::{LEVEL, Level, Member, ReplicaId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

/// The applied index that every test host reports.
const APPLIED: u64 = 100;

/// A handler that records every event.
#[derive(Default)]
struct RecordingHandler {
    messages: Mutex<Vec<(ReplicaId, PeerMessage)>>,
    unreachable: Mutex<Vec<ReplicaId>>,
    exited: Mutex<Vec<ReplicaId>>,
    /// The latest incarnation and boot id seen from each peer.
    known_peers: Mutex<BTreeMap<ReplicaId, (u64, u64)>>,
    /// The boot ids that this host's data directory has recorded.
    boot_ids: Mutex<Vec<u64>>,
    /// The reason given when a peer showed this data directory to be an old copy.
    old_copy_reason: Mutex<Option<String>>,
    rejections: Mutex<Vec<TurnedAway>>,
    /// The token that each joiner has redeemed, by joiner.
    redeemed: Mutex<BTreeMap<u64, u64>>,
    /// Tokens that no longer admit mounts.
    revoked: Mutex<BTreeSet<u64>>,
    /// Number of calls of `admits_mounts` that have begun.
    token_checks: AtomicI64,
    observers: Mutex<Vec<Frames>>,
    /// Number of upcoming token redemptions to answer with "try later".
    deferrals: AtomicI64,
}

impl PeerHandler for RecordingHandler {
    fn received(&self, from: ReplicaId, messages: Vec<PeerMessage>) {
        self.messages.lock().extend(messages.into_iter().map(|message| (from, message)));
    }

    fn unreachable(&self, peer: ReplicaId) {
        self.unreachable.lock().push(peer);
    }

    fn deserted(&self, peer: ReplicaId) {
        self.exited.lock().push(peer);
    }

    fn applied(&self) -> u64 {
        APPLIED
    }

    fn join(&self, name: &str, _: &str, _: u64, _: Level) -> Result<Vec<Member>, String> {
        Err(format!("no room for {name}"))
    }

    fn redeem(&self, token: u64, _: &str, joiner: u64) -> Result<(), EnrollError> {
        if self.deferrals.fetch_sub(1, Ordering::Relaxed) > 0 {
            return Err(EnrollError::Later("no quorum yet".into()));
        }
        let mut redeemed = self.redeemed.lock();
        if !redeemed.contains_key(&joiner) && !redeemed.is_empty() {
            return Err(EnrollError::Refused("used up".into()));
        }
        redeemed.insert(joiner, token);
        Ok(())
    }

    fn admits_mounts(&self, token: u64) -> bool {
        self.token_checks.fetch_add(1, Ordering::Relaxed);

        let used = self.redeemed.lock().values().any(|redeemed| *redeemed == token);
        used && !self.revoked.lock().contains(&token)
    }

    fn observe(self: Arc<Self>, _: &Subject, _: u64, frames: Frames) -> io::Result<()> {
        self.observers.lock().push(frames);
        Ok(())
    }

    fn meet(&self, id: ReplicaId, incarnation: u64, start: u64) -> Result<(), String> {
        let known = self.known_peers.lock().insert(id, (incarnation, start)).is_some();
        let delivered = self.messages.lock().iter().any(|(from, _)| *from == id);
        assert!(known || !delivered, "a message was delivered before the handshake");
        Ok(())
    }

    fn remembered(&self, id: ReplicaId) -> u64 {
        self.known_peers.lock().get(&id).map_or(0, |(_, start)| *start)
    }

    fn has_lived_through(&self, start: u64) -> bool {
        self.boot_ids.lock().contains(&start)
    }

    fn is_copy(&self, reason: &str) {
        *self.old_copy_reason.lock() = Some(reason.to_owned());
    }

    fn turned_away(&self, _: ReplicaId, rejection: &TurnedAway) {
        self.rejections.lock().push(rejection.clone());
    }
}

struct Host {
    peers: Peers,
    events: Arc<RecordingHandler>,
}

impl Host {
    /// Returns the zxids of the `Visible` messages received so far.
    fn visible(&self) -> Vec<u64> {
        let messages = self.events.messages.lock();
        let zxid = |(_, message): &(ReplicaId, PeerMessage)| match message {
            PeerMessage::Visible { zxid } => Some(*zxid),
            _ => None,
        };
        messages.iter().filter_map(zxid).collect()
    }

    /// Sends a `Visible` message, which the tests use as a numbered payload.
    fn send(&self, to: u64, zxid: u64) {
        self.peers.queue(ReplicaId(to), PeerMessage::Visible { zxid });
        self.peers.flush();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.peers.stop();
    }
}

fn member(id: u64, address: &str) -> Member {
    Member {
        id: ReplicaId(id),
        name: format!("r{id}"),
        address: address.into(),
        learner: false,
        incarnation: id,
    }
}

/// The settings that can differ between the two ends of a connection.
#[derive(Clone)]
struct Identity {
    id: u64,
    name: String,
    incarnation: u64,
    start: u64,
    cluster: Option<u128>,
    bootstrap: u64,
    keyring: Keyring,
}

fn keyring() -> Keyring {
    Keyring::parse(key::KEY).unwrap()
}

fn identity(id: u64) -> Identity {
    let (name, cluster, keyring) = (format!("r{id}"), Some(7), keyring());
    Identity { id, name, incarnation: id, start: 10 + id, cluster, bootstrap: 0, keyring }
}

/// Listens on a port of this test's own. After a host has stopped, an ephemeral port could pass to
/// a host of another test, which has the same key and ids.
fn listen() -> Listener {
    Listener::bind(&free_address()).unwrap()
}

fn run(listener: Listener, identity: Identity, members: &[Member]) -> Host {
    run_with(listener, identity, members, |_| {})
}

fn run_with(
    listener: Listener,
    identity: Identity,
    members: &[Member],
    prepare: impl FnOnce(&RecordingHandler),
) -> Host {
    let events = Arc::new(RecordingHandler::default());
    events.boot_ids.lock().push(identity.start);
    prepare(&events);
    let peers = Peers::new(
        listener,
        PeersConfig {
            id: ReplicaId(identity.id),
            name: identity.name,
            incarnation: identity.incarnation,
            start: identity.start,
            bootstrap: identity.bootstrap,
            cluster: identity.cluster,
            members: members.to_vec(),
            keyring: identity.keyring,
        },
    )
    .unwrap();
    peers.run(events.clone()).unwrap();
    Host { peers, events }
}

/// Starts replicas 1 and 2 of one member list, with the given identities.
fn pair(one: Identity, two: Identity) -> (Host, Host) {
    let listeners = [listen(), listen()];
    let members = [
        member(1, &listeners[0].address().to_string()),
        member(2, &listeners[1].address().to_string()),
    ];
    let [first, second] = listeners;
    (run(first, one, &members), run(second, two, &members))
}

/// Waits until a message from `from` reaches `to`, which has the id `id`. Then clears the messages
/// that `to` has received.
fn wait_connected(from: &Host, to: &Host, id: u64) {
    eventually("the peers are connected", || {
        from.send(id, 0);
        !to.visible().is_empty()
    });
    to.events.messages.lock().clear();
}

#[test]
fn messages_arrive_in_order_small_and_large() {
    let (one, two) = pair(identity(1), identity(2));
    wait_connected(&one, &two, 2);
    for zxid in 1..=500 {
        let large = PeerMessage::Raft(vec![7; 40_000]);
        assert!(one.peers.queue(ReplicaId(2), PeerMessage::Visible { zxid }));
        assert!(one.peers.queue(ReplicaId(2), large));
        one.peers.flush();
    }
    eventually("all messages have arrived", || two.events.messages.lock().len() >= 1000);
    let received: Vec<u64> = two.visible().into_iter().filter(|zxid| *zxid > 0).collect();
    assert_eq!(received, (1..=500).collect::<Vec<_>>());
    let messages = two.events.messages.lock();
    assert!(messages.iter().all(|(from, _)| *from == ReplicaId(1)));
    assert!(two.peers.heard(ReplicaId(1)).unwrap() < Duration::from_secs(15));
}

/// Calls `send` repeatedly, until a connection that `from` dialed meanwhile has failed.
fn send_until_refused(from: &Host, send: impl Fn()) {
    let failures = || from.events.unreachable.lock().len();
    // The next failure may be that of an earlier dial.
    let expected = failures() + 2;
    eventually("the connection is refused", || {
        send();
        failures() >= expected
    });
}

/// Asserts that replica 1 cannot send messages or bulk data to replica 2.
fn assert_rejected(one: Identity, two: Identity) {
    let (one, two) = pair(one, two);
    send_until_refused(&one, || one.send(2, 1));
    assert!(one.events.unreachable.lock().contains(&ReplicaId(2)));
    assert!(two.visible().is_empty());
    let error = one.peers.bulk().push(ReplicaId(2), "any", "x", 0, &mut io::empty()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
}

#[test]
fn another_cluster_is_rejected() {
    assert_rejected(identity(1), Identity { cluster: Some(8), ..identity(2) });
}

#[test]
fn another_bootstrap_list_is_rejected() {
    let bootstrapping = |id, bootstrap| Identity { cluster: None, bootstrap, ..identity(id) };
    assert_rejected(bootstrapping(1, 5), bootstrapping(2, 6));
}

#[test]
fn another_name_under_a_known_id_is_rejected() {
    assert_rejected(Identity { name: "stranger".into(), ..identity(1) }, identity(2));
}

#[test]
fn another_key_is_rejected() {
    let other = Keyring::new(Secret::generate().unwrap(), None);
    assert_rejected(identity(1), Identity { keyring: other, ..identity(2) });
}

#[test]
fn both_keys_are_accepted_during_a_rotation() {
    let old = Keyring::parse(key::KEY).unwrap();
    let (new, both) = (Secret::generate().unwrap(), |first: &Secret, other: &Secret| {
        Keyring::new(first.clone(), Some(other.clone()))
    });
    let one = Identity { keyring: both(old.signs(), &new), ..identity(1) };
    let two = Identity { keyring: both(&new, old.signs()), ..identity(2) };
    let (one, two) = pair(one, two);
    wait_connected(&one, &two, 2);
    wait_connected(&two, &one, 1);
}

#[test]
fn a_replica_other_than_the_one_dialed_is_rejected() {
    assert_rejected(identity(1), Identity { id: 3, ..identity(2) });
}

#[test]
fn a_second_process_with_the_same_id_is_ignored() {
    let (one, two) = pair(identity(1), identity(2));
    wait_connected(&one, &two, 2);
    let listener = listen();
    let members =
        [member(1, &listener.address().to_string()), member(2, &two.peers.address().to_string())];
    // The copy was made while the original ran, so it knows the original's boot id.
    let copy = Identity { start: 21, ..identity(1) };
    let copy = run_with(listener, copy, &members, |events| events.boot_ids.lock().push(11));
    send_until_refused(&copy, || {
        one.send(2, 1);
        copy.send(2, 666);
    });
    eventually("a message of the original arrives", || two.visible().contains(&1));
    assert!(!two.visible().contains(&666), "a message of the copy was delivered");
    drop(one);
    eventually("the copy is accepted after the original has exited", || {
        copy.send(2, 666);
        two.visible().contains(&666)
    });
}

/// Simulates a paused virtual machine, and a copy of its disk that was started during the pause.
#[test]
fn of_two_processes_with_one_id_the_paused_one_stops() {
    let (one, two) = pair(identity(1), identity(2));
    wait_connected(&one, &two, 2);
    // Stay silent for longer than a live peer may.
    std::thread::sleep(Duration::from_millis(2500));
    let listener = listen();
    let members =
        [member(1, &listener.address().to_string()), member(2, &two.peers.address().to_string())];
    let copy = Identity { start: 21, ..identity(1) };
    let copy = run_with(listener, copy, &members, |events| events.boot_ids.lock().push(11));
    eventually("the copy is accepted", || {
        copy.send(2, 666);
        two.visible().contains(&666)
    });
    eventually("the paused process learns that it is an old copy", || {
        copy.send(2, 666);
        one.send(2, 1);
        one.events
            .old_copy_reason
            .lock()
            .as_ref()
            .is_some_and(|reason| reason.contains("an old copy"))
    });
    assert!(!two.visible().contains(&1), "a message of the paused process was delivered");
    assert_eq!(*copy.events.old_copy_reason.lock(), None);
}

#[test]
fn a_peer_that_does_not_read_uses_bounded_memory_and_never_blocks() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let listener = listen();
    let members = [
        member(1, &listener.address().to_string()),
        member(2, &silent.local_addr().unwrap().to_string()),
    ];
    let one = run(listener, identity(1), &members);
    let started = Instant::now();
    let message = || PeerMessage::Raft(vec![0; 1 << 20]);
    let queued = (0..400).filter(|_| one.peers.queue(ReplicaId(2), message())).count();
    one.peers.flush();
    assert!(queued <= 128, "{queued} MiB were queued");
    assert!(started.elapsed() < Duration::from_secs(5));
}

#[test]
fn garbage_on_the_port_does_not_affect_peers() {
    let (one, two) = pair(identity(1), identity(2));
    for noise in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 4096], &[b'k', 1, 1, 0, 255, 255, 255, 255]]
    {
        let mut stream = TcpStream::connect(two.peers.address()).unwrap();
        io::Write::write_all(&mut stream, noise).unwrap();
    }
    wait_connected(&one, &two, 2);
}

#[test]
fn a_port_in_use_is_reported_with_advice() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let error = Listener::bind(&taken.local_addr().unwrap().to_string()).err().unwrap().to_string();
    assert!(error.contains("in use") && error.contains("--listen"), "{error}");
}

#[test]
fn a_refused_join_reports_the_reason() {
    let (one, _two) = pair(identity(1), identity(2));
    let address = one.peers.address().to_string();
    let ask_to_join = keepfs::peers::ask_to_join;
    let error =
        ask_to_join(&address, "new", 5, keyring(), "127.0.0.1:1", LEVEL).unwrap_err().to_string();
    assert!(error.contains("no room for new") && error.contains(&address), "{error}");
}

#[test]
fn another_incarnation_of_a_member_is_rejected_with_advice() {
    let (one, two) = pair(identity(1), Identity { incarnation: 99, ..identity(2) });
    eventually("the rejection arrives", || !two.events.rejections.lock().is_empty());
    let rejection = two.events.rejections.lock()[0].clone();
    assert_eq!(rejection.reason, Reason::Forgotten);
    assert!(rejection.text.contains("keepfs member replace r2"), "{rejection}");
    send_until_refused(&two, || two.send(1, 1));
    send_until_refused(&one, || one.send(2, 1));
    assert!(one.visible().is_empty() && two.visible().is_empty(), "a message was delivered");
    assert!(one.events.known_peers.lock().is_empty());
}

#[test]
fn a_data_directory_that_lacks_a_known_boot_id_is_an_old_copy() {
    let listeners = [listen(), listen()];
    let members = [
        member(1, &listeners[0].address().to_string()),
        member(2, &listeners[1].address().to_string()),
    ];
    let [first, second] = listeners;
    let remembers = |events: &RecordingHandler| {
        events.known_peers.lock().insert(ReplicaId(2), (2, 5));
    };
    let one = run_with(first, identity(1), &members, remembers);
    let two = run_with(second, identity(2), &members, |events| events.boot_ids.lock().push(5));
    eventually("the replica that has the boot id is accepted", || {
        two.send(1, 7);
        one.visible().contains(&7)
    });
    assert_eq!(
        one.events.known_peers.lock()[&ReplicaId(2)],
        (2, 12),
        "expected the latest boot id"
    );
    drop(two);
    let listener = Listener::bind(&members[1].address).unwrap();
    let copy = run(listener, Identity { start: 13, ..identity(2) }, &members);
    eventually("the replica without the boot id detects the rollback", || {
        copy.events.old_copy_reason.lock().is_some()
    });
    let reason = copy.events.old_copy_reason.lock().clone().unwrap();
    assert!(
        reason.contains("an old copy") && reason.contains("keepfs member replace r2"),
        "{reason}"
    );
    send_until_refused(&copy, || copy.send(1, 8));
    assert!(!one.visible().contains(&8));
    assert_eq!(
        one.events.known_peers.lock()[&ReplicaId(2)],
        (2, 12),
        "the copy's boot id was recorded"
    );
}
