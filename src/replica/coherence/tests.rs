//! C1: which writes wait for a reader that has yet to confirm an earlier one.

use super::*;
use crate::session::interest::mark;
use crate::session::signals::Pledged;
use crate::tree::znodes::tests::fixture::{Fixture, create};
use crate::tree::{Ino, LEVEL, NewNode, Refusal, Reply, entry};

const READERS_REPLICA: ReplicaId = ReplicaId(1);
const PEER: ReplicaId = ReplicaId(2);
const READER: ClientId = ClientId(7);

type Step = fn(&mut Fixture) -> Result<Reply, Refusal>;

/// Makes two changes. Returns whether the second waits for a reader that caches `/`, `/zk`, `/app`
/// and `/app/status`, with its writer on the reader's replica and on another.
fn second_waits(steps: [Step; 2], extent: Extent, is_ordered: bool) -> [bool; 2] {
    let waits = second_waits_behind(None, steps, extent, is_ordered);
    let behind_own = second_waits_behind(Some(READER), steps, extent, is_ordered);

    assert_eq!(behind_own, waits, "it does not matter whether the reader made the first change");
    waits
}

fn second_waits_behind(
    first_by: Option<ClientId>,
    steps: [Step; 2],
    extent: Extent,
    is_ordered: bool,
) -> [bool; 2] {
    let mut it = Fixture::new();
    ["/app", "/other"].iter().for_each(|path| _ = it.make(path, NewNode::Directory, 0o755));
    it.make("/app/v1", NewNode::Directory, 0o755).unwrap();
    for path in ["/app/status", "/app/v1/f", "/other/f"] {
        it.make(path, NewNode::File, 0o644).unwrap();
    }
    let mut tree = it.tree.clone();

    let [mut near, mut peer] = [READERS_REPLICA, PEER].map(|id| Coherence::new(id, u64::MAX));
    let marks = ["/app", "/app/status", "/zk"].map(|path| mark(it.ino(path).unwrap()));
    let marks = [&marks[..], &[mark(Ino::ROOT)]].concat();
    near.applied(tree.zxid());
    near.add_observer(READER, tree.zxid());
    near.update_interest(READER, Some(tree.zxid()), &marks);
    near.tick_any_interest(u64::MAX / 2);
    peer.record_peer(READERS_REPLICA, tree.zxid());

    for (step, by) in steps.into_iter().zip([first_by, None]) {
        step(&mut it).unwrap();
        let (stamp, proposal) = entry::decode(it.log.last().unwrap(), LEVEL).unwrap();
        let index = tree.zxid() + 1;
        let outcome = tree.apply(index, stamp, &proposal);

        near.changed(&tree, by, &outcome.changes);
        near.await_visible(index, PEER, 0);
        for replica in [&mut near, &mut peer] {
            let result = PendingResult { id: index, shows: Some(index), answer: Ok(Reply::Done) };
            replica.hold((ClientId::OWN, it.mount), index, extent, result, 0);
            replica.applied(index);
        }
    }

    let early = deliver(&mut near, &mut peer, is_ordered);
    assert!(early.iter().flatten().all(|index| *index == tree.zxid()), "the first change waits");

    near.record_local(READER, tree.zxid(), 0);
    deliver(&mut near, &mut peer, is_ordered);
    assert!(near.held.is_empty() && peer.held.is_empty());
    early.map(|indexes| indexes.is_empty())
}

/// Passes on the reports of the reader's replica, and returns the entries that each then answers.
fn deliver(near: &mut Coherence, peer: &mut Coherence, is_ordered: bool) -> [Vec<Zxid>; 2] {
    let mut outbox = Outbox::default();
    near.notify_peers(&mut outbox);

    for (_, message) in outbox.effects.send {
        match message {
            PeerMessage::Visible { zxid } => peer.record_peer(READERS_REPLICA, zxid),
            PeerMessage::Pledge { term, zxid } if Pledged::decode(term) == Pledged::Visible => {
                peer.record_peer_entry(READERS_REPLICA, zxid);
            }
            other => panic!("unexpected: {other:?}"),
        }
    }
    [near, peer]
        .map(|it| it.take_deliverable(0, |_| is_ordered).iter().map(|it| it.index).collect())
}

const POLLED: Step = |it| it.write("/app/status", "up");
const UNRELATED: Step = |it| it.write("/other/f", "x");
const NEW_FILE: Step = |it| it.make("/app/new", NewNode::File, 0o644);
const NEW_DIRECTORY: Step = |it| it.make("/app/new", NewNode::Directory, 0o755);

#[test]
fn a_write_passes_a_change_that_cannot_hide_it() {
    let removal: Step = |it| it.remove("/app/status");
    let rename: Step = |it| it.rename("/app/status", "/app/old");
    let multi: Step =
        |it| Ok(it.run(["/a", "/b", "/a/c"].map(create)).map(|()| Reply::Done).unwrap());

    let firsts = [POLLED, NEW_FILE, NEW_DIRECTORY, removal, rename, multi].into_iter();
    for (number, first) in firsts.enumerate() {
        let waits = second_waits([first, UNRELATED], Extent::Entry, false);
        assert_eq!(waits, [false; 2], "case {number}");
    }
}

fn link(it: &mut Fixture, path: &str, target: &str) -> Result<Reply, Refusal> {
    it.make(path, NewNode::Symlink { target: target.as_bytes().into() }, 0o777)
}

#[test]
fn a_write_waits_for_a_change_to_its_file_or_to_a_path() {
    let cases: [[Step; 2]; 10] = [
        [NEW_DIRECTORY, |it| it.make("/app/new/f", NewNode::File, 0o644)],
        [POLLED, POLLED],
        [NEW_FILE, |it| it.write("/app/new", "x")],
        [|it| it.rename("/other/f", "/app/status"), POLLED],
        [|it| it.rename("/other", "/app/d"), |it| it.write("/app/d/f", "x")],
        [|it| it.chmod("/app", 0o700), UNRELATED],
        [|it| link(it, "/app/current", "v1"), UNRELATED],
        [|it| link(it, "/to", "other/new"), |it| it.make("/other/new", NewNode::File, 0o644)],
        [|it| it.rename("/app/v1", "/app/v2"), UNRELATED],
        [|it| link(it, "/app/to", "/mnt/keepfs/other"), UNRELATED],
    ];

    for (number, steps) in cases.into_iter().enumerate() {
        assert_eq!(second_waits(steps, Extent::Entry, false), [true; 2], "case {number}");
    }
}

#[test]
fn a_reply_that_stands_for_earlier_changes_waits_for_them() {
    assert_eq!(second_waits([POLLED, UNRELATED], Extent::Log, false), [true; 2]);
    assert_eq!(second_waits([POLLED, UNRELATED], Extent::Entry, true), [true; 2]);
}

/// Returns whether an observer is reported as slow if, in each period, it confirms another host's
/// write right after the late reply to its own change.
fn is_reported_after(own: [Step; 2]) -> bool {
    const PERIOD: u64 = 200_000_000;

    let mut it = Fixture::new();
    it.make("/v1", NewNode::Directory, 0o755).unwrap();
    ["/v1/f", "/g"].iter().for_each(|path| _ = it.make(path, NewNode::File, 0o644));
    let mut tree = it.tree.clone();

    let mut replica = Coherence::new(READERS_REPLICA, u64::MAX);
    replica.applied(tree.zxid());
    replica.add_observer(READER, tree.zxid());

    let other: Step = |it| it.write("/g", "x");
    let mut is_reported = false;
    for period in 1..=20 {
        let now = period * PERIOD;
        for (step, by) in [(own[period as usize % 2], Some(READER)), (other, None)] {
            step(&mut it).unwrap();
            let (stamp, proposal) = entry::decode(it.log.last().unwrap(), LEVEL).unwrap();
            let outcome = tree.apply(tree.zxid() + 1, stamp, &proposal);
            replica.changed(&tree, by, &outcome.changes);
            replica.applied(tree.zxid());
        }

        let index = tree.zxid() - 1;
        let result = PendingResult { id: 0, shows: Some(index), answer: Ok(Reply::Done) };
        replica.hold((READER, it.mount), index, Extent::Entry, result, now);
        replica.take_confirm_requests(now);

        let late = now + PERIOD / 2;
        assert_eq!(replica.take_deliverable(late, |_| true).len(), 1);
        replica.record_local(READER, tree.zxid(), late);
        is_reported |= !replica.delays.tick(late, PERIOD).is_empty();
    }
    is_reported
}

#[test]
fn only_the_reply_to_a_changed_path_excuses_a_late_confirmation() {
    let write: Step = |it| it.write("/v1/f", "x");

    assert!(is_reported_after([write, write]));
    assert!(!is_reported_after([|it| it.rename("/v2", "/v1"), |it| it.rename("/v1", "/v2")]));
    assert!(!is_reported_after([|it| it.rename("/h", "/v1/f"), |it| it.rename("/v1/f", "/h")]));
}
