//! Tests of a node that stops or whose disk hangs, and of the sessions that outlive it.

use super::*;
use crate::disk::permissions;
use crate::peers::identity::MountCertificate;
use crate::peers::rpc::observer::{self, ReplicaConnection, Request, Update};
use crate::tree::{Create, Ino, NewNode, Proposal, TreeLimits, Zxid};
use std::net::TcpStream;
use std::time::Instant;

const WAIT: Duration = Duration::from_secs(60);

fn start(data: &Path, kept: Option<KeptSession>) -> Node {
    permissions::write(&data.join(KEY_FILE), "ab".repeat(32).as_bytes()).unwrap();

    // Nothing dials the only member, so its address need not follow its port.
    let address = "127.0.0.1:1".to_owned();
    let config = NodeConfig {
        name: "a".into(),
        program: Program::this(),
        data: data.to_owned(),
        start: Start::Bootstrap(vec![("a".into(), address.clone())]),
        listen: "127.0.0.1:0".into(),
        advertise: Some(address),
        key: None,
        op_timeout: WAIT,
        session_timeout: WAIT,
        election_timeout: Duration::from_secs(1),
        heartbeat: Duration::from_millis(20),
        visibility_timeout: Duration::from_secs(1),
        limits: TreeLimits { file_bytes: 1 << 20, tree_bytes: 64 << 20, inodes: 1 << 16 },
    };
    Node::start_resuming(config, HistoryLimits::default(), kept).unwrap()
}

fn run(client: &dyn Cluster, command: Command) {
    client.submit_and_wait(client.wait_for_session().unwrap(), command).unwrap();
}

/// Unlinks a file, and returns whether `session` still has it after a round of releases.
fn keeps_orphans(node: &Node, session: SessionId) -> bool {
    let other = node.attach(b"other");
    let create = Create {
        parent: Ino::ROOT,
        name: b"f"[..].into(),
        node: NewNode::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    };
    run(&other, Command::Create(create));
    run(&other, Command::Unlink { parent: Ino::ROOT, name: b"f"[..].into() });

    // A round takes the clients in the order in which they were attached.
    let has_orphans = |session| !node.tree().letting_go(session).is_empty();
    let began = Instant::now();
    while has_orphans(other.session().unwrap()) {
        assert!(began.elapsed() < WAIT, "no round of releases");
        std::thread::sleep(Duration::from_millis(10));
    }
    has_orphans(session)
}

#[test]
fn a_kept_session_and_its_orphans_survive_restarts() {
    let data = tempfile::tempdir().unwrap();
    let node = start(data.path(), None);
    let session = node.wait_for_session().unwrap();
    let kept = node.keep_session();
    assert!(keeps_orphans(&node, session));
    node.stop();

    // Successors that fail, before and after the move.
    start(data.path(), kept).stop();
    assert_eq!(start(data.path(), kept).wait_for_session(), Ok(session));

    let node = start(data.path(), kept);
    assert_eq!(node.wait_for_session(), Ok(session));
    node.close_session_at_stop();
    assert!(keeps_orphans(&node, session));
    node.stop();

    let node = start(data.path(), kept);
    let fresh = node.wait_for_session().unwrap();
    assert_ne!(fresh, session);
    assert!(!keeps_orphans(&node, fresh));
}

#[test]
fn an_attached_client_resumes_its_session_and_can_replace_it() {
    let data = tempfile::tempdir().unwrap();
    let node = start(data.path(), None);
    let client = node.attach(b"mount");
    let session = client.wait_for_session().unwrap();
    let kept = client.keep_session();
    drop((client, node));

    let client = start(data.path(), None).attach_resuming(b"mount", kept);
    assert_eq!(client.wait_for_session(), Ok(session));

    run(&client, Command::CloseSession);
    assert_ne!(client.wait_for_session().unwrap(), session);
}

#[test]
fn a_stop_closes_the_port_before_it_waits_for_the_disk() {
    let data = tempfile::tempdir().unwrap();
    let node = start(data.path(), None);
    let address = node.shared().services.peers.address();
    let slow_writer = move || {
        while TcpStream::connect(address).is_ok() {
            std::thread::sleep(Duration::from_millis(10));
        }
    };
    node.running.threads.spawn("slow-writer", slow_writer).unwrap();

    // A stop that gives up on a thread leaves the directory locked.
    node.stop();
    start(data.path(), None);
}

/// Connects to `node` as an observer whose tree is at `after`.
fn follow(node: &Node, certificate: &MountCertificate, after: Zxid) -> ReplicaConnection {
    let address = node.shared().services.peers.address().to_string();
    let connection = observer::follow(&address, certificate).unwrap();

    connection.speaking.set_timeouts(Some(WAIT), WAIT).unwrap();
    connection.speaking.request(&Request::Follow { after, session: None, relaxed: true }).unwrap();
    connection
}

/// Reads updates up to the first that `is_wanted`, and returns how many of them had entries.
fn read_until(connection: &mut ReplicaConnection, is_wanted: impl Fn(&Update) -> bool) -> usize {
    let began = Instant::now();
    let updates = std::iter::repeat_with(|| connection.hearing.next_update().unwrap());
    let earlier = updates.take_while(|update| !is_wanted(update));

    let earlier = earlier.inspect(|_| assert!(began.elapsed() < WAIT, "the update does not come"));
    earlier.filter(|update| matches!(update, Update::Entries { .. })).count()
}

#[test]
fn a_read_of_the_log_that_hangs_delays_no_keep_alive() {
    let data = tempfile::tempdir().unwrap();
    let node = start(data.path(), None);
    let terms = TokenTerms { mount: true, name: None, uses: 1, life: WAIT.as_nanos() as u64 };
    let mut token = node.issue_token(terms).unwrap();
    token.addresses = vec![node.shared().services.peers.address().to_string()];
    let certificate = crate::peers::redeem_mount(&token, "web").unwrap();

    let zxid = node.tree().zxid();
    let mut current = follow(&node, &certificate, zxid);
    let command = Command::OpenSession {
        host: b"web"[..].into(),
        client: crate::session::observer_name(certificate.number(), None),
        replica: node.id(),
        nonce: 1,
        timeout_ms: 600_000,
        seen: 0,
    };
    let open = Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };
    current.speaking.request(&Request::Propose(vec![open])).unwrap();
    let opened = || node.tree().sessions().into_iter().find(|it| *it.host == *b"web");
    read_until(&mut current, |_| opened().is_some());
    let keep_alive = Request::KeepAlive { session: opened().unwrap().session, sent: 7 };

    let blocked = node.shared().services.block_disk();
    let mut lagging = follow(&node, &certificate, 0);
    for _ in 0..2 {
        assert_eq!(read_until(&mut lagging, |update| matches!(update, Update::Standing(_))), 0);
    }
    current.speaking.request(&keep_alive).unwrap();
    read_until(&mut current, |update| matches!(update, Update::KeptAlive { sent: 7, .. }));

    drop(blocked);
    read_until(&mut lagging, |update| matches!(update, Update::Entries { first: 1, .. }));
}
