//! An observer has reconnected to its replica, and its old connection still delivers requests.

use super::commands::run;
use super::world::World;
use keepfs::replica::Notice;
use keepfs::replica::{ClientId, Input};
use keepfs::session::observer_name;
use keepfs::tree::{
    Command, Create, Ino, NewNode, Proposal, ReplicaId, SessionId, Tree, Write, WritePosition,
};

const OLD: ClientId = ClientId(10);
const NEW: ClientId = ClientId(11);

struct Scene {
    world: World,
    session: SessionId,
}

impl Scene {
    /// Starts three replicas, and opens an observer's session at the leader.
    fn new() -> Scene {
        let mut world = World::new();
        for line in ["cluster 3 sessions", "campaign 1", "run 3"] {
            run(&mut world, line);
        }

        let command = Command::OpenSession {
            host: b"web7"[..].into(),
            client: observer_name(7, None),
            replica: ReplicaId(1),
            nonce: 1,
            timeout_ms: 60_000,
            seen: 0,
        };
        let first = ClientId(9);
        let mut scene = Scene { world, session: SessionId::NONE };
        scene.world.step(1, scene.proposal(first, 0, command));
        scene.world.stabilize();
        scene.world.step(1, Input::ObserverLeft { client: first });

        scene.session = SessionId(scene.tree().zxid());
        assert_eq!(*scene.tree().session(scene.session).unwrap().host, *b"web7");
        scene
    }

    fn tree(&self) -> &Tree {
        &self.world.nodes[&1].tree
    }

    fn hello(&self, client: ClientId) -> Input {
        Input::ObserverCame { client, session: Some(self.session), zxid: Some(self.tree().zxid()) }
    }

    fn proposal(&self, client: ClientId, sequence: u64, command: Command) -> Input {
        let proposal = Proposal { session: self.session, sequence, acknowledged: 0, command };
        Input::Relay { client, proposals: vec![proposal] }
    }

    /// Lets the new connection create a file, and steps `late` before that is committed. The
    /// observer caches the file without registering it, so a write to it must ask for its report.
    fn assert_new_file_is_watched(&mut self, late: Input) {
        let as_of = Some(self.tree().zxid());
        self.world.step(1, self.hello(NEW));
        self.world.step(1, Input::Interest { client: NEW, id: 1, as_of, marks: Vec::new() });
        self.world.step(1, self.proposal(NEW, 1, create("new")));
        self.world.step(1, late);
        self.world.stabilize();

        let ino = self.tree().lookup(Ino::ROOT, b"new").unwrap();
        let data = b"x"[..].into();
        let write = Write { ino, place: WritePosition::End, data, clear_set_id: false };
        self.world.step(1, Input::Visible { client: NEW, zxid: self.tree().zxid() });
        self.world.notices.clear();
        self.world.submit(1, 99, Command::Write(write));
        self.world.stabilize();

        let awaited = Notice::Awaited { zxid: self.tree().zxid() };
        assert_eq!(self.world.notices, [(NEW, awaited)]);
    }
}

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

/// C1
#[test]
fn a_late_keep_alive_does_not_take_the_session_back() {
    let mut scene = Scene::new();
    scene.world.step(1, scene.hello(OLD));

    let late = Input::RelayKeepAlive { client: OLD, session: scene.session, sent: 1 };
    scene.assert_new_file_is_watched(late);
}

/// C1
#[test]
fn a_late_proposal_is_dropped() {
    let mut scene = Scene::new();
    scene.world.step(1, scene.hello(OLD));

    scene.assert_new_file_is_watched(scene.proposal(OLD, 2, create("late")));
    assert!(scene.tree().lookup(Ino::ROOT, b"late").is_err());
}

/// C1
#[test]
fn a_late_first_request_does_not_take_the_session() {
    let mut scene = Scene::new();
    scene.assert_new_file_is_watched(scene.hello(OLD));
}

/// C1
#[test]
fn a_connection_that_names_the_session_only_late_does_not_take_it() {
    let mut scene = Scene::new();
    scene.world.step(1, Input::ObserverCame { client: OLD, session: None, zxid: Some(0) });

    let late = Input::RelayKeepAlive { client: OLD, session: scene.session, sent: 1 };
    scene.assert_new_file_is_watched(late);
}

/// C1
#[test]
fn the_end_of_the_old_connection_leaves_the_session_to_the_new() {
    let mut scene = Scene::new();
    scene.world.step(1, scene.hello(OLD));

    scene.assert_new_file_is_watched(Input::ObserverLeft { client: OLD });
}
