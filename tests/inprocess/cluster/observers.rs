//! Observers: non-voting hosts that follow the log, mount the tree, and change it in their own
//! sessions.

use crate::support::mounted::{Mounted, observe};
use crate::support::{self, can_mount, eventually};
use keepfs::cluster::{Cluster, Failure};
use keepfs::mount::{Mount, MountConfig};
use keepfs::node::{Node, TokenTerms};
use keepfs::observer::{Observer, ObserverKind};
use keepfs::peers::redeem_mount;
use keepfs::peers::rpc::observer::{ReplicaConnection, Request, Update, follow};
use keepfs::tree::{
    Command, Create, Ino, NewNode, Proposal, Refusal, Reply, SessionId, Write, WritePosition,
};
use std::fs::{self, File};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(30);

fn create(name: &str) -> Command {
    Command::Create(Create {
        parent: Ino::ROOT,
        name: name.as_bytes().into(),
        node: NewNode::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    })
}

fn mount_terms() -> TokenTerms {
    TokenTerms { mount: true, name: None, uses: 1, life: 3600 * 1_000_000_000 }
}

/// C1: the mounts of replicas and of an observer see each other's changes at once, despite caching.
#[test]
fn an_observers_mount_and_a_replicas_show_each_change_at_once() {
    if !can_mount() {
        return;
    }
    let cluster = Mounted::start(3);
    let observer = cluster.observer("web7");
    let mountpoint = tempfile::tempdir().unwrap();
    let mounted =
        Mount::start(Arc::new(observer.clone()), MountConfig::new(mountpoint.path())).unwrap();
    let roots = [cluster.root(0), mountpoint.path().to_path_buf(), cluster.root(2)];
    let known = |at: usize| roots[at].join("known");
    fs::write(known(0), "").unwrap();
    for n in 0..150 {
        let (writer, reader) = (n % 3, (n + 1) % 3);
        let text = format!("{n}").repeat(1 + n % 5);
        fs::write(known(writer), &text).unwrap();
        assert_eq!(fs::read_to_string(known(reader)).unwrap(), text, "{n}");
        let name = format!("new {n}");
        assert!(!roots[reader].join(&name).exists());
        fs::write(roots[writer].join(&name), "").unwrap();
        assert!(roots[reader].join(&name).exists(), "{name}");
        fs::remove_file(roots[reader].join(&name)).unwrap();
        assert!(!roots[writer].join(&name).exists(), "{name}");
    }
    // All mounts share one lock queue.
    let [on_observer, on_replica] = [1, 0].map(|at| File::open(known(at)).unwrap());
    on_observer.lock().unwrap();
    assert!(on_replica.try_lock().is_err(), "the observer should hold the lock");
    on_observer.unlock().unwrap();
    on_replica.try_lock().unwrap();
    assert!(on_observer.try_lock().is_err());
    on_observer.sync_all().unwrap();
    let status = fs::read_to_string(mountpoint.path().join(".keepfs/status")).unwrap();
    assert!(status.contains("observer of ") && status.contains("web7"), "{status}");
    // The observer's replica may have applied the last lock request before this one.
    eventually("the trees are equal", Duration::from_secs(30), || {
        let ours = observer.tree().digest();
        ours == cluster.node(0).tree().digest()
    });
    mounted.unmount();
    observer.stop();
}

#[test]
fn an_observer_uses_only_its_own_session_and_closes_it_on_stop() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let observer = cluster.observer("web7");
    let session = observer.wait_for_session().unwrap();
    let view = node.tree().session(session).unwrap();
    assert_eq!(&*view.host, b"web7");
    observer.submit_and_wait(session, create("one")).unwrap();
    assert!(node.tree().lookup(Ino::ROOT, b"one").is_ok(), "an answered change should be applied");
    let again = observer.submit_and_wait(session, create("one"));
    assert_eq!(again, Err(Failure::Refused(Refusal::AlreadyExists)));
    let other = node.wait_for_session().unwrap();
    assert_eq!(observer.submit_and_wait(other, create("two")), Err(Failure::SessionLost));
    node.submit_and_wait(other, create("three")).unwrap();
    let (sender, receiver) = crossbeam_channel::bounded(1);
    observer.barrier(Box::new(move |answer| sender.send(answer).unwrap()));
    receiver.recv_timeout(TIMEOUT).unwrap().unwrap();
    assert!(observer.tree().lookup(Ino::ROOT, b"three").is_ok(), "stale read after a barrier");
    observer.stop();
    eventually("its session is closed", TIMEOUT, || node.tree().session(session).is_none());
}

/// Opens a raw observer connection, on which a test can send any request. Returns it with the
/// number of its certificate.
fn connect_raw(node: &Node, name: &str) -> (ReplicaConnection, u64) {
    let token = node.issue_token(mount_terms()).unwrap();
    let certificate = redeem_mount(&token, name).unwrap();
    let connection = follow(&token.addresses[0], &certificate).unwrap();
    let first = Request::Follow { after: 0, session: None, relaxed: true };
    connection.speaking.request(&first).unwrap();
    (connection, certificate.number())
}

/// Reads updates until the connection fails, and returns the error.
fn read_until_closed(mut connection: ReplicaConnection) -> io::Error {
    connection.speaking.set_timeouts(Some(TIMEOUT), TIMEOUT).unwrap();
    loop {
        match connection.hearing.next_update() {
            Ok(_) => {}
            Err(error) => return error,
        }
    }
}

#[test]
fn an_unauthorized_proposal_disconnects_the_observer() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let session = node.wait_for_session().unwrap();
    let zxid = node.tree().zxid();
    let foreign = |session, command| Proposal { session, sequence: 99, acknowledged: 0, command };
    let open = |host: &[u8], client: &[u8], replica| Command::OpenSession {
        host: host.into(),
        client: client.into(),
        replica,
        nonce: 1,
        timeout_ms: 1000,
        seen: 0,
    };
    let move_session = Command::MoveSession { session, nonce: 0, moves: 1, replica: node.id() };
    let terms = mount_terms();
    let unauthorized = [
        foreign(session, create("stolen")),
        foreign(session, Command::CloseSession),
        foreign(SessionId::NONE, Command::ExpireSessions { sessions: vec![session] }),
        foreign(SessionId::NONE, open(b"a", b"", node.id())),
        foreign(SessionId::NONE, open(b"thief", b"mount-0000000000000000", node.id())),
        foreign(SessionId::NONE, move_session),
        foreign(session, Command::IssueToken { token: 5, terms }),
    ];
    for proposal in unauthorized {
        let (thief, _) = connect_raw(node, "thief");
        thief.speaking.request(&Request::Propose(vec![proposal.clone()])).unwrap();
        let error = read_until_closed(thief);
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{proposal:?}: {error}");
    }
    assert!(node.tree().lookup(Ino::ROOT, b"stolen").is_err());
    assert!(node.tree().session(session).is_some() && node.tree().zxid() > zxid);
}

#[test]
fn the_answer_to_a_keep_alive_overtakes_entries_that_wait_for_an_observer() {
    const LARGE: usize = 1 << 20;
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let (mut connection, key) = connect_raw(node, "slow");
    let send = |request| connection.speaking.request(&request).unwrap();
    let propose = |session, sequence, command| {
        send(Request::Propose(vec![Proposal { session, sequence, acknowledged: 0, command }]));
    };
    let (host, client) = (b"slow"[..].into(), keepfs::session::observer_name(key, None));
    let (replica, timeout_ms) = (node.id(), 600_000);
    let open = Command::OpenSession { host, client, replica, nonce: 1, timeout_ms, seen: 0 };
    propose(SessionId::NONE, 0, open);
    let opened = || node.tree().sessions().into_iter().find(|view| *view.host == *b"slow");
    eventually("its session is open", TIMEOUT, || opened().is_some());
    let (session, own) = (opened().unwrap().session, node.wait_for_session().unwrap());
    node.submit_and_wait(own, create("large")).unwrap();
    let ino = node.tree().lookup(Ino::ROOT, b"large").unwrap();
    for _ in 0..6 {
        let data = vec![7; LARGE].into();
        let write = Write { ino, place: WritePosition::Replace(0), data, clear_set_id: false };
        node.submit_and_wait(own, Command::Write(write)).unwrap();
    }
    send(Request::KeepAlive { session, sent: 1 });
    // The keep-alive is answered before a change that follows this one.
    propose(session, 1, create("marker"));
    eventually("the marker is committed", TIMEOUT, || {
        node.tree().lookup(Ino::ROOT, b"marker").is_ok()
    });
    node.submit_and_wait(own, create("later")).unwrap();

    let mut bytes_before = 0;
    loop {
        match connection.hearing.next_update().unwrap() {
            Update::Entries { entries, .. } => bytes_before += entries.concat().len(),
            Update::KeptAlive { .. } => break,
            _ => {}
        }
    }
    assert!(bytes_before < 3 * LARGE, "{bytes_before} bytes of entries came first");
}

/// A connection whose first request is late is the older one too.
#[test]
fn a_new_connection_closes_the_older_ones_of_its_session() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let token = node.issue_token(mount_terms()).unwrap();
    let certificate = redeem_mount(&token, "web7").unwrap();
    let connect = || follow(&token.addresses[0], &certificate).unwrap();
    let begin = |connection: &mut ReplicaConnection, session| {
        connection.speaking.set_timeouts(Some(TIMEOUT), TIMEOUT).unwrap();
        connection
            .speaking
            .request(&Request::Follow { after: 0, session, relaxed: false })
            .unwrap();
    };

    let late = &mut connect();
    let old = &mut connect();
    begin(old, None);
    let command = Command::OpenSession {
        host: b"web7"[..].into(),
        client: keepfs::session::observer_name(certificate.number(), None),
        replica: node.id(),
        nonce: 1,
        timeout_ms: 600_000,
        seen: 0,
    };
    let open = Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };
    old.speaking.request(&Request::Propose(vec![open])).unwrap();
    let opened = || node.tree().sessions().into_iter().find(|view| *view.host == *b"web7");
    eventually("its session is open", TIMEOUT, || opened().is_some());

    let session = opened().unwrap().session;
    let keep_alive = |connection: &mut ReplicaConnection| {
        connection.speaking.request(&Request::KeepAlive { session, sent: 1 }).unwrap();
        while !matches!(connection.hearing.next_update().unwrap(), Update::KeptAlive { .. }) {}
    };
    keep_alive(old);

    let new = &mut connect();
    begin(new, Some(session));
    eventually("the old one is closed", TIMEOUT, || old.hearing.next_update().is_err());
    begin(late, Some(session));
    eventually("the late one is closed", TIMEOUT, || late.hearing.next_update().is_err());
    keep_alive(new);
}

/// Opens `count` raw connections with one certificate, and reads nothing from them.
fn connect_many(node: &Node, count: usize) -> Vec<ReplicaConnection> {
    let token = node.issue_token(mount_terms()).unwrap();
    let certificate = redeem_mount(&token, "many").unwrap();
    let connect = |_| {
        let connection = follow(&token.addresses[0], &certificate).unwrap();
        connection.speaking.set_timeouts(Some(TIMEOUT), TIMEOUT).unwrap();
        let first = Request::Follow { after: 0, session: None, relaxed: true };
        connection.speaking.request(&first).unwrap();
        connection
    };
    (0..count).map(connect).collect()
}

#[test]
fn observers_take_no_threads_and_each_gets_every_entry_once() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let session = node.wait_for_session().unwrap();
    let count_threads = || fs::read_dir("/proc/self/task").unwrap().count();
    let before = count_threads();

    let mut connections = connect_many(node, 100);
    for number in 0..20 {
        node.submit_and_wait(session, create(&number.to_string())).unwrap();
    }

    let last = node.tree().zxid();
    for connection in &mut connections {
        let mut next = 1;
        while next <= last {
            if let Update::Entries { first, entries } = connection.hearing.next_update().unwrap() {
                assert_eq!(first, next);
                next += entries.len() as u64;
            }
        }
    }
    eventually("the handshakes' threads end", TIMEOUT, || count_threads() < before + 10);
}

#[test]
fn an_observer_that_reads_nothing_delays_no_other_and_is_disconnected() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let session = node.wait_for_session().unwrap();
    let _stalled = connect_many(node, 1);
    let observer = cluster.observer("web7");
    let has_observers = |count| node.metrics().contains(&format!("\nkeepfs_observers {count}\n"));
    eventually("both follow", TIMEOUT, || has_observers(2));

    let own = observer.wait_for_session().unwrap();
    node.submit_and_wait(session, create("large")).unwrap();
    let ino = node.tree().lookup(Ino::ROOT, b"large").unwrap();
    for _ in 0..12 {
        let data = vec![7; 1 << 20].into();
        let write = Write { ino, place: WritePosition::Replace(0), data, clear_set_id: false };
        observer.submit_and_wait(own, Command::Write(write)).unwrap();
    }

    eventually("only one follows", TIMEOUT, || has_observers(1));
    observer.submit_and_wait(own, create("later")).unwrap();
}

/// Observers that write all the time move to a replica that has come back.
#[test]
fn observers_spread_out_again_and_keep_their_sessions() {
    let directory = tempfile::tempdir().unwrap();
    let members = ["a", "b", "c"].map(|name| (name.to_owned(), support::free_address()));
    let start = |name: &str| {
        Node::start(support::node::founder(name, &directory.path().join(name), &members)).unwrap()
    };
    let [first, _second, third] = ["a", "b", "c"].map(start);
    eventually("the third has a session", TIMEOUT, || third.session().is_some());
    third.stop();

    let observers = Vec::from_iter((0..15).map(|n| observe(&first, &format!("web{n}"), |_| {})));
    let sessions = Vec::from_iter(observers.iter().map(|it| it.wait_for_session().unwrap()));
    let third = start("c");

    let mut names = (0..).map(|number: u32| number.to_string());
    eventually("the third has its share", TIMEOUT, || {
        for (observer, session) in observers.iter().zip(&sessions) {
            observer.submit_and_wait(*session, create(&names.next().unwrap())).unwrap();
        }
        let sessions = first.tree().sessions();
        sessions.iter().filter(|it| it.replica == third.id()).count() >= 4
    });
    assert!(observers.iter().map(|it| it.session().unwrap()).eq(sessions));
}

#[test]
fn revoking_a_token_disconnects_its_observer() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let mut token = 0;
    let observer = observe(node, "web7", |config| {
        token = config.certificate.subject().incarnation;
    });
    let session = observer.wait_for_session().unwrap();
    node.revoke_token(token).unwrap();
    eventually("the observer is disconnected", TIMEOUT, || !observer.status().quorum);
    eventually("its status gives the reason", TIMEOUT, || {
        observer.status().reason.is_some_and(|reason| reason.contains("revoked"))
    });
    assert!(matches!(observer.check(), Err(keepfs::error::Error::Refused(_))));
    assert!(observer.submit_and_wait(session, create("late")).is_err());
    assert!(observer.tree().lookup(Ino::ROOT, b"lock").is_ok(), "reads should keep working");
    observer.stop();
}

#[test]
fn an_observer_behind_the_compacted_log_fetches_a_snapshot() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let session = node.wait_for_session().unwrap();
    node.submit_and_wait(session, create("large")).unwrap();
    let ino = node.tree().lookup(Ino::ROOT, b"large").unwrap();
    let data: Box<[u8]> = vec![7; 1 << 20].into();
    eventually("the log is compacted", Duration::from_secs(120), || {
        for _ in 0..8 {
            let (place, data) = (WritePosition::Replace(0), data.clone());
            let write = Write { ino, place, data, clear_set_id: false };
            node.submit_and_wait(session, Command::Write(write)).unwrap();
        }
        node.status().log_first > 1
    });
    let (mut early, _) = connect_raw(node, "early");
    let mut needed = false;
    while let Ok(update) = early.hearing.next_update() {
        needed |= update == Update::SnapshotNeeded;
        if needed {
            break;
        }
    }
    assert!(needed);
    let observer = cluster.observer("web7");
    eventually("the trees are equal", Duration::from_secs(30), || {
        let ours = observer.tree().digest();
        ours == node.tree().digest()
    });
    let session = observer.wait_for_session().unwrap();
    observer.submit_and_wait(session, create("after")).unwrap();
    assert!(node.tree().lookup(Ino::ROOT, b"after").is_ok());
    observer.stop();
}

/// A mount that never acknowledges changes delays writers by one timeout. It does not delay them at
/// all if it is relaxed, or has not cached the changed inode.
#[test]
fn a_lagging_observer_costs_at_most_one_timeout() {
    // Long enough to tell the wait from a busy machine.
    const VISIBILITY: Duration = Duration::from_secs(2);
    const ALMOST_TIMEOUT: Duration = Duration::from_millis(1900);
    let data = tempfile::tempdir().unwrap();
    let members = [("a".to_owned(), support::free_address())];
    let mut config = support::node::founder("a", data.path(), &members);
    config.visibility_timeout = VISIBILITY;

    let node = &Node::start(config).unwrap();
    eventually("the level is the latest", TIMEOUT, || node.tree().level() == keepfs::tree::LEVEL);
    let session = node.wait_for_session().unwrap();
    let kinds = [
        (ObserverKind::RelaxedMount, true, 0),
        (ObserverKind::Mount, true, 1),
        (ObserverKind::Mount, false, 0),
    ];
    for (kind, caches_root, expected_waits) in kinds {
        let observer = observe(node, "web7", |config| {
            config.guest = kind;
            config.visibility_timeout = VISIBILITY;
        });
        if caches_root {
            register_interest_in_root(&observer);
        }
        wait_until_in_sync(&observer, kind);

        let _silent = observer.subscribe(None);
        let waits = (0..3).filter(|n| {
            let begun = Instant::now();
            let name = format!("{kind:?} {caches_root} {n}");
            node.submit_and_wait(session, create(&name)).unwrap();
            begun.elapsed() >= ALMOST_TIMEOUT
        });
        assert_eq!(waits.count(), expected_waits, "{kind:?}, cached: {caches_root}");
        observer.stop();
    }
    node.stop();
}

/// C1: a kernel follows its old entries until its own change of a name is answered. The writer
/// keeps that answer back, because its own cache does not show the name yet.
#[test]
fn a_write_waits_for_the_answer_to_another_hosts_new_link() {
    const VISIBILITY: Duration = Duration::from_secs(10);
    let data = tempfile::tempdir().unwrap();
    let members = [("a".to_owned(), support::free_address())];
    let mut config = support::node::founder("a", data.path(), &members);
    config.visibility_timeout = VISIBILITY;

    let node = &Node::start(config).unwrap();
    eventually("the level is the latest", TIMEOUT, || node.tree().level() == keepfs::tree::LEVEL);
    let observer = &observe(node, "web7", |config| config.visibility_timeout = VISIBILITY);
    register_interest_in_root(observer);
    wait_until_in_sync(observer, ObserverKind::Mount);

    let _caches = [node.subscribe(None), observer.subscribe(None)];
    check_write_behind_link(observer, node, "of-observer");
    check_write_behind_link(node, observer, "of-replica");

    observer.stop();
    node.stop();
}

fn check_write_behind_link(linker: &dyn Cluster, writer: &dyn Cluster, name: &str) {
    let submit = |host: &dyn Cluster, command| {
        let (sender, answer) = crossbeam_channel::bounded(1);
        let done = Box::new(move |answer| sender.send(answer).unwrap());
        host.submit(host.wait_for_session().unwrap(), command, done);
        answer
    };
    let show = |host: &dyn Cluster, name: &str| {
        let has_name = || host.tree().lookup(Ino::ROOT, name.as_bytes()).is_ok();
        eventually("the entry is applied", TIMEOUT, has_name);
        let zxid = host.tree().zxid();
        host.made_visible(zxid);
    };

    let Command::Create(file) = create(name) else { unreachable!() };
    let node = NewNode::Symlink { target: b"elsewhere"[..].into() };
    let linked = submit(linker, Command::Create(Create { node, ..file }));
    show(linker, name);

    let behind = format!("behind-{name}");
    let written = submit(writer, create(&behind));
    show(linker, &behind);
    assert!(written.recv_timeout(Duration::from_millis(300)).is_err(), "{name}");

    show(writer, &behind);
    linked.recv_timeout(TIMEOUT).unwrap().unwrap();
    written.recv_timeout(TIMEOUT).unwrap().unwrap();
}

/// Waits until the replica has the observer's interest set, and knows that it has caught up.
fn wait_until_in_sync(observer: &Observer, kind: ObserverKind) {
    observer.wait_for_session().unwrap();
    let mut unused_inodes = (1 << 40..).map(Ino);
    eventually("the interest set is sent", TIMEOUT, || {
        kind == ObserverKind::RelaxedMount || !observer.is_followed(unused_inodes.next().unwrap())
    });

    // The first round trip follows the set, and the second follows the observer's confirmation.
    for _ in 0..2 {
        let (sender, receiver) = crossbeam_channel::bounded(1);
        observer.barrier(Box::new(move |answer| sender.send(answer).unwrap()));
        receiver.recv_timeout(TIMEOUT).unwrap().unwrap();
    }
}

fn register_interest_in_root(observer: &Observer) {
    let (sender, receiver) = crossbeam_channel::bounded(1);
    observer.follow(vec![Ino::ROOT], Box::new(move || sender.send(()).unwrap()));
    receiver.recv_timeout(TIMEOUT).unwrap();
}

/// The first read of an inode on an observer reflects every acknowledged change to it.
#[test]
fn the_first_read_of_an_inode_sees_acknowledged_changes() {
    let cluster = Mounted::start(1);
    let node = cluster.node(0);
    let session = node.wait_for_session().unwrap();
    let observer = cluster.observer("web7");
    observer.wait_for_session().unwrap();
    let is_in_interest_set = |ino: Ino| observer.is_followed(ino);
    // Until the interest set is negotiated, every inode that is queried counts as cached.
    let mut unused_inodes = (1 << 40..).map(Ino);
    eventually("the interest set is negotiated", TIMEOUT, || {
        !is_in_interest_set(unused_inodes.next().unwrap())
    });
    for n in 0..200 {
        let name = format!("{n}");
        let reply = node.submit_and_wait(session, create(&name)).unwrap();
        let Reply::Created { ino, .. } = reply else { panic!("{reply:?}") };
        if is_in_interest_set(ino) {
            // Another inode maps to the same bit of the interest set.
            continue;
        }
        let (sender, receiver) = crossbeam_channel::bounded(1);
        observer.follow(vec![ino], Box::new(move || sender.send(()).unwrap()));
        receiver.recv_timeout(TIMEOUT).unwrap();
        assert!(observer.tree().attributes(ino).is_some(), "{n}");
        assert!(is_in_interest_set(ino));
    }
    observer.stop();
}

/// P4: the state machine enforces root squashing, even if the observer does not.
#[test]
fn root_squash_is_enforced_against_observers() {
    let cluster = Mounted::start(1);
    let observer = cluster.observer("liar");
    support::system::set_xattr(&cluster.root(0), "user.keepfs.root_squash", b"1", 0).unwrap();
    let off = Command::RemoveXattr { ino: Ino::ROOT, name: keepfs::tree::SQUASH_XATTR.into() };
    let unlink = Command::Unlink { parent: Ino::ROOT, name: b"ready-0"[..].into() };
    for command in [create("roots"), off, unlink] {
        let answer = observer.submit_and_wait(observer.wait_for_session().unwrap(), command);
        assert_eq!(answer.unwrap_err().errno(), libc::EACCES);
    }
}
