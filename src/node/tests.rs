//! Tests of a node that stops, and of the sessions that outlive it.

use super::*;
use crate::disk::permissions;
use crate::tree::{Create, Ino, NewNode, TreeLimits};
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
