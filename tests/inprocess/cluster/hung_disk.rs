//! A replica whose disk hangs gives up its leadership, and can be stopped.

use crate::support::node;
use crate::support::{SetOnDrop, free_address};
use keepfs::disk::{FaultInjector, FileOperation};
use keepfs::node::{Cluster as _, Node, NodeConfig};
use keepfs::tree::{Command, Create, Ino, NewNode, Reply};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

/// Long enough for heartbeats to arrive on a busy machine.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

fn config(name: &str, data: &Path, members: &[(String, String)]) -> NodeConfig {
    NodeConfig {
        op_timeout: Duration::from_secs(60),
        session_timeout: Duration::from_secs(60),
        election_timeout: ELECTION_TIMEOUT,
        ..node::founder(name, data, members)
    }
}

/// Returns a fault injector that blocks every sync until `is_working` is set.
fn faults(is_working: &Arc<AtomicBool>) -> FaultInjector {
    let is_working = Arc::clone(is_working);
    Arc::new(move |operation, _: &Path| {
        while operation == FileOperation::Sync && !is_working.load(Ordering::Acquire) {
            sleep(Duration::from_millis(10));
        }
        Ok(())
    })
}

fn create(name: String) -> Command {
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

/// Returns the leader's name if all nodes agree on it.
fn agreed_leader(nodes: &[Node]) -> Option<String> {
    let leader = nodes[0].status().leader?;
    nodes.iter().all(|node| node.status().leader.as_ref() == Some(&leader)).then_some(leader)
}

#[test]
fn a_leader_with_a_hung_disk_answers_its_clients_and_hands_over() {
    let names = ["a", "b", "c"];
    let members = names.map(|name| (name.to_string(), free_address()));
    let directories = names.map(|_| tempfile::tempdir().unwrap());
    let disks = names.map(|_| Arc::new(AtomicBool::new(true)));
    let start = |at: usize| {
        let config = config(names[at], directories[at].path(), &members);
        Node::start_with_faults(config, Some(faults(&disks[at]))).unwrap()
    };
    let nodes = [0, 1, 2].map(start);

    // A founder's vote counts only once the log has recorded its incarnation.
    let has_all_voters = |node: &Node| {
        node.tree().members().iter().filter(|member| member.incarnation != 0).count() == 3
    };
    crate::support::eventually("the cluster is complete", Duration::from_secs(60), || {
        nodes.iter().all(has_all_voters) && agreed_leader(&nodes).is_some()
    });
    let leader = agreed_leader(&nodes).unwrap();
    let at = names.iter().position(|name| *name == leader).unwrap();
    let session = nodes[at].wait_for_session().unwrap();

    disks[at].store(false, Ordering::Release);
    let blocked = SetOnDrop(&disks[at]);
    nodes[at].submit_and_wait(session, create("meanwhile".into())).unwrap();
    crate::support::eventually("another replica leads", Duration::from_secs(60), || {
        agreed_leader(&nodes).is_some_and(|new| new != leader)
    });

    drop(blocked);
    let answer = nodes[at].submit_and_wait(session, create("afterwards".into()));
    assert!(matches!(answer, Ok(Reply::Created { .. })), "{answer:?}");
}

#[test]
fn a_stop_gives_up_on_a_hung_log_and_keeps_the_directory_locked_until_the_write_ends() {
    let data = tempfile::tempdir().unwrap();
    let config = config("a", data.path(), &[("a".into(), free_address())]);
    let is_working = Arc::new(AtomicBool::new(true));
    let node = Node::start_with_faults(config, Some(faults(&is_working))).unwrap();
    node.wait_for_session().unwrap();
    let is_locked = || keepfs::disk::DataDirectory::user_of(data.path()).unwrap().is_some();

    // The stop closes the session, which is a write.
    is_working.store(false, Ordering::Release);
    let blocked = SetOnDrop(&is_working);
    node.stop();
    assert!(is_locked());

    drop(blocked);
    drop(node);
    crate::support::eventually("the lock is free", Duration::from_secs(30), || !is_locked());
}
