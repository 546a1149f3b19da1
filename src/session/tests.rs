//! Tests of sessions that pass to another process or replica, against a real tree.

use super::*;
use crate::tree::{
    Command, Create, Ino, LEVEL, NewNode, Proposal, ReplicaId, SessionId, Tree, XattrMode, entry,
};

const SECOND: u64 = 1_000_000_000;
const TIMEOUT: u64 = 9 * SECOND;

fn start(kept: Option<KeptSession>, timeout: u64, seed: u64) -> Client {
    let mut client = Client::new(b"a"[..].into(), b""[..].into(), timeout, seed);
    kept.into_iter().for_each(|kept| client.resume(kept));
    client
}

fn apply(log: &mut Tree, proposal: &Proposal) -> Result<Reply, Refusal> {
    let zxid = log.zxid() + 1;
    log.apply(zxid, zxid, proposal).reply
}

fn sessionless(command: Command) -> Proposal {
    Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command }
}

/// Returns the request for a lease that a client makes when its own tree is `local`.
fn request(client: &mut Client, local: &Tree, now: u64) -> Proposal {
    client.find_kept(local, now);
    sessionless(client.session_command(ReplicaId(1), local.zxid(), now).expect("a request is due"))
}

/// Applies a request for a lease, and returns the client's session afterwards.
fn commit(client: &mut Client, log: &mut Tree, request: &Proposal) -> Option<SessionId> {
    client.on_session_command(&request.command, &apply(log, request), 0);
    client.session()
}

fn connect(client: &mut Client, log: &mut Tree, now: u64) -> SessionId {
    let request = request(client, log, now);
    commit(client, log, &request).expect("one request is enough")
}

/// Returns a log with a session that its process has kept.
fn kept_session() -> (Tree, KeptSession) {
    let mut log = Tree::new();
    let mut first = start(None, TIMEOUT, 0);
    connect(&mut first, &mut log, 0);
    apply(&mut log, &create(&mut first, "first")).unwrap();
    (log, first.set_kept(true).unwrap())
}

fn create(client: &mut Client, name: &str) -> Proposal {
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
    client.submit(1, client.session().unwrap(), Command::Create(create), 0).unwrap();

    let mut sent = None;
    client.hand_over(1, 0, true, |proposal| sent = Some(proposal.clone()));
    sent.unwrap()
}

#[test]
fn an_xattr_with_the_bytes_of_another_command_makes_a_valid_log_entry() {
    let mut log = Tree::of_this_level();
    let mut client = start(None, TIMEOUT, 0);
    let session = connect(&mut client, &mut log, 0);

    for (ino, name, level) in [(Ino(0), "zk", 3), (Ino(0), "other", 1), (Ino::ROOT, "zk", 1)] {
        let name = name.as_bytes().into();
        let command = Command::SetXattr { ino, name, value: [0].into(), how: XattrMode::Set };
        client.submit(1, session, command, 0).unwrap();

        let mut bytes = Vec::new();
        client.hand_over(1, 0, true, |proposal| bytes = entry::encode(0, proposal));
        assert_eq!(entry::decode(&bytes, LEVEL).unwrap().1.command.level(), level);
    }
}

#[test]
fn successors_repeat_no_number_of_their_predecessors() {
    let (mut log, kept) = kept_session();
    let mut second = start(Some(kept), TIMEOUT, 1);
    let old_move = request(&mut second, &log, SECOND);
    assert_eq!(commit(&mut second, &mut log, &old_move), Some(kept.session));
    apply(&mut log, &create(&mut second, "second")).unwrap();
    let late = create(&mut second, "late");

    let mut third = start(Some(kept), TIMEOUT, 2);
    let new_move = request(&mut third, &log, 2 * SECOND);
    assert_eq!(commit(&mut third, &mut log, &old_move), None);
    assert_eq!(commit(&mut third, &mut log, &new_move), Some(kept.session));
    apply(&mut log, &create(&mut third, "third")).unwrap();
    apply(&mut log, &late).unwrap_err();

    let exists = |name: &str| log.lookup(Ino::ROOT, name.as_bytes()).is_ok();
    assert!(exists("second") && exists("third") && !exists("late"));
}

#[test]
fn a_successor_with_an_old_tree_does_not_end_the_session() {
    let (mut log, kept) = kept_session();
    let mut client = start(Some(kept), TIMEOUT, 1);
    let early = request(&mut client, &Tree::new(), SECOND);
    assert_eq!(commit(&mut client, &mut log, &early), None);

    client.depart(Vec::new());
    client.find_kept(&log, SECOND);
    assert!(client.give_up().is_none());
    assert_eq!(connect(&mut client, &mut log, SECOND), kept.session);
}

#[test]
fn a_session_that_has_ended_or_is_of_another_cluster_is_replaced_at_once() {
    let (log, kept) = kept_session();
    let mut expired = log.clone();
    let expiry = Command::ExpireSessions { sessions: vec![kept.session] };
    apply(&mut expired, &sessionless(expiry)).unwrap();

    for (mut log, kept) in [
        (expired, kept),
        (log.clone(), KeptSession { nonce: !kept.nonce, ..kept }),
        (log, KeptSession { session: SessionId(999), ..kept }),
    ] {
        let mut client = start(Some(kept), TIMEOUT, 1);
        assert_ne!(connect(&mut client, &mut log, SECOND), kept.session);
        assert!(!client.is_kept() && !client.is_resuming());
    }
}

#[test]
fn a_resumed_session_has_its_own_timeout_and_may_hold_locks() {
    let (mut log, kept) = kept_session();
    let mut client = start(Some(kept), 10 * TIMEOUT, 1);
    connect(&mut client, &mut log, SECOND);

    assert_eq!(client.lapse(SECOND + TIMEOUT / 3 * 2), Some(kept.session));
    assert_eq!(client.need(SECOND + TIMEOUT - 1), None);

    let next = connect(&mut client, &mut log, SECOND + TIMEOUT);
    assert_eq!(log.session_timeout_ms(next), Some(90_000));
}

#[test]
fn a_mounts_session_outlasts_its_lease_until_the_log_ends_it() {
    let mut log = Tree::new();
    let mut client = start(None, TIMEOUT, 0);
    client.set_outlasts_lease(true);
    let session = connect(&mut client, &mut log, 0);

    assert_eq!(client.lapse(TIMEOUT), None);
    assert!(client.session().is_none() && client.give_up().is_none());
    assert_eq!(connect(&mut client, &mut log, 100 * TIMEOUT), session);

    client.lapse(200 * TIMEOUT);
    assert_eq!(client.on_session_ended(session).unwrap().lease, LeaseChange::Lost);
    assert_ne!(connect(&mut client, &mut log, 200 * TIMEOUT), session);
}

#[test]
fn a_result_from_a_snapshot_is_held_until_the_session_has_moved() {
    let mut log = Tree::new();
    let mut client = start(None, TIMEOUT, 0);
    connect(&mut client, &mut log, 0);
    let reply = apply(&mut log, &create(&mut client, "f")).unwrap();

    // The new replica restores a snapshot from before the session, and then a current one.
    client.depart(Vec::new());
    for tree in [&Tree::new(), &log] {
        for transition in client.catch_up(tree) {
            assert_eq!(transition.lease, LeaseChange::Unchanged);
            assert!(transition.results.is_empty());
        }
    }

    let request = request(&mut client, &log, SECOND);
    let applied = apply(&mut log, &request);
    let moved = client.on_session_command(&request.command, &applied, SECOND).unwrap();
    assert_eq!(moved.lease, LeaseChange::Moved);
    assert_eq!(Vec::from_iter(moved.results.into_iter().map(|it| it.answer)), [Ok(reply)]);
}

#[test]
fn a_snapshot_without_the_session_ends_it_once_and_fails_its_changes() {
    let mut log = Tree::new();
    let mut client = start(None, TIMEOUT, 0);
    let session = connect(&mut client, &mut log, 0);
    create(&mut client, "lost");
    apply(&mut log, &sessionless(Command::ExpireSessions { sessions: vec![session] })).unwrap();

    let ended = client.catch_up(&log).pop().unwrap();
    assert_eq!(ended.lease, LeaseChange::Lost);
    assert_eq!(Vec::from_iter(ended.into_answers()), [(1, Err(Failure::SessionLost))]);
    assert!(client.on_session_ended(session).is_none());
}

#[test]
fn a_session_that_opens_too_late_for_a_lease_begins_with_a_move() {
    let mut log = Tree::new();
    let mut client = start(None, TIMEOUT, 0);
    let open = request(&mut client, &log, 0);
    assert_eq!(request(&mut client, &log, TIMEOUT), open);

    let late = client.on_session_command(&open.command, &apply(&mut log, &open), TIMEOUT).unwrap();
    assert_eq!((late.lease, client.session()), (LeaseChange::Late, None));

    let moving = request(&mut client, &log, TIMEOUT);
    client.renew_moving(late.session, 2 * TIMEOUT, 2 * TIMEOUT);
    let reply = apply(&mut log, &moving);
    let began = client.on_session_command(&moving.command, &reply, 2 * TIMEOUT).unwrap();
    assert_eq!((began.lease, client.session()), (LeaseChange::Began, Some(late.session)));
    assert_eq!(client.deadline(), 2 * TIMEOUT + TIMEOUT / 3 * 2);
}

#[test]
fn progress_does_not_lengthen_the_wait_for_a_session_that_is_refused() {
    let mut deadlines = Deadlines::new(TIMEOUT);
    let now = 2 * TIMEOUT;
    deadlines.record_progress(now);
    deadlines.record_quorum(now);

    let mut client = start(None, TIMEOUT, 0);
    client.await_session(7, 0);
    let open = request(&mut client, &Tree::new(), 0).command;
    assert_eq!(client.expire(now, deadlines, true, false), []);

    assert!(client.on_session_command(&open, &Err(Refusal::NotPermitted), now).is_none());
    assert_eq!(client.expire(now, deadlines, true, false), [(7, Failure::NoQuorum)]);
}

#[test]
fn large_proposals_share_one_probe_per_second() {
    let mut client = start(None, TIMEOUT, 0);
    let session = connect(&mut client, &mut Tree::new(), 0);
    let name = b"large"[..].into();
    let value = vec![0; 4096].into();
    let large = Command::SetXattr { ino: Ino::ROOT, name, value, how: XattrMode::Set };

    let mut sent = 0;
    for step in 0..50 {
        let now = step * SECOND / 10;
        if step < 10 {
            client.submit(step, session, large.clone(), now).unwrap();
        }
        client.hand_over(1, now, false, |_| sent += 1);
    }
    assert_eq!(sent, 10 + 4);
}
