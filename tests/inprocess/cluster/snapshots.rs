//! Validation of Raft snapshots that a replica receives from its peers.

use crate::inprocess::eventually;
use crate::support::free_address;
use crate::support::node;
use keepfs::cluster::Cluster as _;
use keepfs::disk::DataDirectory;
use keepfs::node::{Node, NodeConfig};
use keepfs::replica::SnapshotMark;
use keepfs::tree::{Command, Create, Ino, NameKey, NewNode, Proposal, SessionId, Tree, TreeLimits};
use std::path::Path;

const LIMITS: TreeLimits = TreeLimits { file_bytes: 1 << 20, tree_bytes: 1 << 30, inodes: 1 << 20 };
const FAR_INDEX: u64 = 5000;

fn start(name: &str, data: &Path, members: &[(String, String)]) -> Node {
    let config = NodeConfig { limits: LIMITS, ..node::founder(name, data, members) };
    Node::start(config).unwrap()
}

fn create_file(node: &Node, name: &str) {
    let create = Create {
        parent: Ino::ROOT,
        name: name.as_bytes().into(),
        node: NewNode::File,
        mode: 0o644,
        uid: 0,
        gid: 0,
        ticket: None,
        wait: false,
    };
    let session = node.wait_for_session().unwrap();
    node.submit_and_wait(session, Command::Create(create)).unwrap();
}

/// Returns a valid snapshot of an empty tree of `cluster` at index [`FAR_INDEX`].
fn far_snapshot(cluster: u128) -> Vec<u8> {
    let mut tree = Tree::new();
    (1..FAR_INDEX).for_each(|zxid| tree.skip(zxid));
    let command = Command::Found {
        cluster,
        members: Vec::new(),
        limits: LIMITS,
        name_key: NameKey::default(),
    };
    let (session, sequence, acknowledged) = (SessionId::NONE, 0, 0);
    let bootstrap = Proposal { session, sequence, acknowledged, command };
    tree.apply(FAR_INDEX, 1, &bootstrap).reply.unwrap();
    let temp_dir = tempfile::tempdir().unwrap();
    let directory = DataDirectory::open(temp_dir.path()).unwrap();
    let mark = SnapshotMark { index: FAR_INDEX, term: 9, ..SnapshotMark::default() };
    let file = directory.snapshots().unwrap().write(&mark, |to| tree.write_snapshot(to)).unwrap();
    std::fs::read(file.path).unwrap()
}

fn push(from: &Node, to: &Node, bytes: &[u8]) -> std::io::Result<()> {
    let name = format!("{FAR_INDEX}-9");
    from.bulk().push(to.id(), "snapshot", &name, bytes.len() as u64, &mut &*bytes).map(drop)
}

#[test]
fn a_snapshot_must_come_from_the_leader_and_be_accepted_by_raft() {
    let members = [("a".to_owned(), free_address()), ("b".to_owned(), free_address())];
    let data = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let nodes = [0, 1].map(|at: usize| start(&members[at].0, data[at].path(), &members));
    eventually("both replicas have a session", || {
        nodes.iter().all(|node| node.session().is_some())
    });
    create_file(&nodes[0], "kept");
    let leader = nodes[0].status().leader.unwrap();
    let (leader_index, follower_index) = if leader == "a" { (0, 1) } else { (1, 0) };
    let cluster = nodes[0].status().cluster.unwrap();
    let bytes = far_snapshot(u128::from_str_radix(&cluster, 16).unwrap());

    let refused = push(&nodes[follower_index], &nodes[leader_index], &bytes).unwrap_err();
    assert!(refused.to_string().contains("only the leader"), "{refused}");
    let foreign = push(&nodes[leader_index], &nodes[follower_index], &far_snapshot(7)).unwrap_err();
    assert!(foreign.to_string().contains("another cluster"), "{foreign}");
    push(&nodes[leader_index], &nodes[follower_index], &bytes)
        .expect("a valid snapshot from the leader should be accepted");

    // Raft never received a message for the snapshot, so it is not installed, even after a restart.
    create_file(&nodes[leader_index], "later");
    let [first, second] = nodes;
    let (_leader_node, follower_node) =
        if follower_index == 1 { (first, second) } else { (second, first) };
    follower_node.stop();
    drop(follower_node);
    let restarted = start(&members[follower_index].0, data[follower_index].path(), &members);
    assert!(restarted.status().applied < FAR_INDEX && restarted.status().snapshot < FAR_INDEX);
    eventually("the restarted replica has a session", || restarted.session().is_some());
    create_file(&restarted, "last");
    for name in ["kept", "later", "last"] {
        restarted.tree().lookup(Ino::ROOT, name.as_bytes()).expect(name);
    }
}
