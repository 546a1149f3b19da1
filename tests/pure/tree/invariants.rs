//! Property tests on random logs, invalid commands included.
//!
//! For any log, the tree keeps its invariants, is deterministic, reports every change, and survives
//! a snapshot round trip. A failure prints its seed.

use super::random_log::Log;
use crate::support::dice::Rng;
use crate::support::seeds;
use keepfs::tree::*;
use std::collections::{BTreeMap, BTreeSet};

const SEEDS: u64 = 24;
const ENTRIES: u64 = 600;

fn snapshot(tree: &Tree) -> Vec<u8> {
    let mut bytes = Vec::new();
    tree.write_snapshot(&mut bytes).expect("writing to memory cannot fail");
    bytes
}

fn read(bytes: &[u8]) -> std::io::Result<Tree> {
    Tree::read_snapshot(&mut &bytes[..], LEVEL)
}

/// Returns an empty tree. For even seeds the deferred-work budget is small, so that session cleanup
/// stays pending over many entries.
fn new_tree(seed: u64) -> Tree {
    let mut tree = Tree::of_this_level();
    set_work_budget(&mut tree, seed);
    tree
}

fn set_work_budget(tree: &mut Tree, seed: u64) {
    if seed.is_multiple_of(2) {
        tree.limit_work(1 + seed as usize / 2 % 4);
    }
}

/// Generates and applies a random log, calling `on_entry` after each entry. Returns the log and the
/// tree.
fn run_log(seed: u64, mut on_entry: impl FnMut(&Tree, &Proposal, &Outcome)) -> (Log, Tree) {
    let (mut log, mut tree) = (Log::default(), new_tree(seed));
    let mut dice = Rng(seed);
    for _ in 0..ENTRIES {
        let (zxid, stamp, proposal) = log.generate(&mut dice, &tree);
        let outcome = tree.apply(zxid, stamp, &proposal);
        log.record(&proposal, &outcome);
        on_entry(&tree, &proposal, &outcome);
    }
    (log, tree)
}

/// The directory entries of a tree, reconstructed from its change events.
#[derive(Default)]
struct Mirror(BTreeMap<(Ino, Name), Ino>);

impl Mirror {
    fn apply(&mut self, change: &Change) {
        match change.clone() {
            Change::Added { parent, name, ino } => {
                assert_eq!(self.0.insert((parent, name), ino), None, "{change:?}");
            }
            Change::Removed { parent, name, ino } => {
                assert_eq!(self.0.remove(&(parent, name)), Some(ino), "{change:?}");
            }
            Change::Replaced { parent, name, old, new } => {
                assert_eq!(self.0.insert((parent, name), new), Some(old), "{change:?}");
            }
            _ => {}
        }
    }

    /// Lists the entries of all directories with an inode number below `inodes`.
    fn from_tree(tree: &Tree, inodes: u64) -> Mirror {
        let mut mirror = Mirror::default();
        for parent in (1..inodes).map(Ino) {
            let listed = tree.list(parent, 0, &mut |entry| {
                mirror.0.insert((parent, entry.name.into()), entry.ino);
                true
            });
            assert!(matches!(listed, Ok(()) | Err(Refusal::NotADirectory | Refusal::Stale)));
        }
        mirror
    }
}

#[test]
fn invariants_hold_and_changes_report_every_name() {
    seeds::each(0..SEEDS, |seed| {
        let (mut mirror, mut entries) = (Mirror::from_tree(&Tree::of_this_level(), 16), 0);
        let (_, tree) = run_log(seed, |tree, proposal, outcome| {
            if outcome.reply.is_err() {
                assert_eq!(
                    outcome.changes,
                    [],
                    "a rejected command must change nothing: {proposal:?}"
                );
            }
            outcome.changes.iter().for_each(|change| mirror.apply(change));
            entries += 1;
            if entries % 20 == 0 {
                tree.check().unwrap_or_else(|problem| panic!("{problem} after {proposal:?}"));
            }
        });
        assert_eq!(mirror.0, Mirror::from_tree(&tree, ENTRIES * 3).0);
        finish(tree);
    });
}

/// Ends every session, runs all deferred work, and asserts that no lock or orphan remains.
fn finish(mut tree: Tree) {
    let cluster =
        |command| Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };
    let sessions = tree.sessions().iter().map(|session| session.session).collect();
    tree.apply(tree.zxid() + 1, 0, &cluster(Command::ExpireSessions { sessions }));
    for _ in 0..ENTRIES * 10 {
        if !tree.has_work() {
            break;
        }
        tree.apply(tree.zxid() + 1, 0, &cluster(Command::Work));
    }
    assert!(!tree.has_work(), "deferred work does not finish");
    tree.check().unwrap_or_else(|problem| panic!("{problem} after all sessions ended"));
    assert_eq!((tree.locks(), tree.usage().orphans), (Vec::new(), 0));
}

#[test]
fn each_grant_is_reported_once_to_a_queued_waiter() {
    seeds::each(0..SEEDS, |seed| {
        let (mut waiting, mut answered) = (BTreeMap::new(), BTreeSet::new());
        run_log(seed, |tree, proposal, outcome| {
            let is_new = !answered.contains(&(proposal.session, proposal.sequence));
            answered.insert((proposal.session, proposal.sequence));
            if let (Ok(Reply::Queued { ino, waiter }), true) = (&outcome.reply, is_new) {
                assert_eq!(waiting.insert((proposal.session, *waiter), *ino), None);
            }
            for change in &outcome.changes {
                if let Change::Granted { session, ino, waiter, token } = change {
                    assert_eq!(waiting.remove(&(*session, *waiter)), Some(*ino), "{change:?}");
                    assert_eq!(*token, tree.zxid(), "a grant's token is its entry's zxid");
                }
            }
        });
    });
}

#[test]
fn a_log_gives_the_same_tree_with_or_without_a_restart() {
    seeds::each(0..SEEDS, |seed| {
        let (log, tree) = run_log(seed, |_, _, _| {});
        let (mut replayed, mut restarted) = (new_tree(seed), new_tree(seed));
        let mut midpoint = None;
        for (zxid, stamp, proposal) in &log.entries {
            let outcome = replayed.apply(*zxid, *stamp, proposal);
            assert_eq!(outcome, restarted.apply(*zxid, *stamp, proposal));
            if *zxid == ENTRIES / 2 {
                let bytes = snapshot(&restarted);
                restarted = read(&bytes).expect("a snapshot can be read");
                set_work_budget(&mut restarted, seed);
                restarted.check().expect("a restored tree keeps its invariants");
                midpoint = Some((replayed.clone(), bytes));
            }
        }
        let bytes = snapshot(&tree);
        assert_eq!((replayed.digest(), restarted.digest()), (tree.digest(), tree.digest()));
        assert!(bytes == snapshot(&replayed) && bytes == snapshot(&restarted), "the trees differ");
        let (clone, before) = midpoint.expect("the middle of the log");
        assert!(snapshot(&clone) == before, "a clone changed along with its original");
    });
}

#[test]
fn a_duplicate_proposal_gets_the_cached_reply() {
    seeds::each(0..SEEDS, |seed| {
        let (log, mut tree) = run_log(seed, |_, _, _| {});
        let (_, stamp, last) = log.entries.last().expect("entries").clone();
        let command = Command::OpenSession {
            host: b"again"[..].into(),
            client: [].into(),
            replica: ReplicaId(1),
            nonce: 1,
            timeout_ms: 1,
            seen: tree.zxid(),
        };
        let open = Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };
        let session = SessionId(tree.zxid() + 1);
        tree.apply(session.0, stamp, &open);
        let proposal = Proposal { session, sequence: 1, acknowledged: 1, ..last };
        let first = tree.apply(tree.zxid() + 1, stamp, &proposal);
        let second = tree.apply(tree.zxid() + 1, stamp, &proposal);
        if matches!(proposal.command, Command::CloseSession) {
            assert_eq!(second.reply, Err(Refusal::SessionExpired));
        } else if tree.session(session).is_some() {
            assert_eq!(second.reply, first.reply);
            assert_eq!(second.changes, []);
            assert_eq!(tree.answer(session, 1), Some(first.reply));
        }
    });
}

#[test]
fn a_damaged_snapshot_is_refused() {
    seeds::each([1], damage_a_snapshot);
}

fn damage_a_snapshot(seed: u64) {
    let (_, tree) = run_log(seed, |_, _, _| {});
    let bytes = snapshot(&tree);
    let mut dice = Rng(seed);
    for _ in 0..300 {
        let at = dice.below(bytes.len() as u64) as usize;
        let mut damaged = bytes.clone();
        damaged[at] ^= 1 << dice.below(8);
        assert!(read(&damaged).is_err(), "a bit flipped in byte {at}");
        let cut = read(&bytes[..at]).err().map(|error| error.kind());
        assert_eq!(cut, Some(std::io::ErrorKind::InvalidData), "truncated at byte {at}");
    }
}

#[test]
fn a_different_timestamp_changes_the_state_hash() {
    let (log, tree) = run_log(2, |_, _, _| {});
    for late in 0..5 {
        let mut other = new_tree(2);
        for (zxid, stamp, proposal) in &log.entries {
            let stamp = if *zxid == late * 7 + 1 { stamp + 10_000 } else { *stamp };
            other.apply(*zxid, stamp, proposal);
        }
        assert_ne!(other.digest(), tree.digest());
    }
}
