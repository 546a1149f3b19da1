//! Differential test against a local filesystem.
//!
//! The same random operations run on a local directory and on three mounts of a cluster, with a
//! random mount for each step. Results, errnos, attributes and the set of changed mtimes must be
//! equal.

mod operation;
mod sandbox;

use crate::support;
use crate::support::dice::Rng;
use crate::support::mounted::Mounted;
use crate::support::seeds;
use operation::Operation;
use sandbox::Sandbox;
use std::collections::VecDeque;

const SEEDS: u64 = 4;
/// A seed that renames a directory right after another host has given it a new parent.
const MOVED_TWICE: u64 = 1_187_392_774;
const STEPS: usize = 300;
/// Every this many steps, the test also compares which mtimes the operation changes.
const MTIME_CHECK_INTERVAL: usize = 12;
/// The number of recent operations that a failure prints.
const HISTORY_LENGTH: usize = 30;

#[test]
fn a_mount_behaves_like_a_local_filesystem() {
    if !support::can_mount() {
        return;
    }
    let cluster = Mounted::start(3);
    let count = seeds::variable("POSIX_SEEDS").unwrap_or(SEEDS);
    seeds::each((0..count).chain([MOVED_TWICE]), |seed| {
        let local = tempfile::tempdir().unwrap();
        let mounted = cluster.fresh(&format!("seed-{seed}"));
        compare(seed, Sandbox::new(&vec![local.path().into(); 3]), Sandbox::new(&mounted));
    });
}

fn compare(seed: u64, mut local: Sandbox, mut mounted: Sandbox) {
    let mut rng = Rng(seed);
    let mut history = VecDeque::new();
    for step in 0..STEPS {
        let operation = Operation::choose(&mut rng);
        let host = rng.below(3) as usize;
        let checks_mtimes = step % MTIME_CHECK_INTERVAL == 0;
        let outcomes = [&mut local, &mut mounted].map(|sandbox| {
            if checks_mtimes {
                sandbox.backdate();
            }
            let outcome = sandbox.run(host, &operation);
            let changed = if checks_mtimes { sandbox.changed() } else { String::new() };
            format!("{outcome}{changed}")
        });
        history.push_back(format!("{step}, host {host}: {operation:?} -> {}", outcomes[0]));
        if history.len() > HISTORY_LENGTH {
            history.pop_front();
        }
        let trace = Vec::from(history.clone()).join("\n");
        assert_eq!(outcomes[0], outcomes[1], "seed {seed}, after\n{trace}");
    }
    assert_eq!(local.dump(), mounted.dump(), "seed {seed}, at the end");
}
