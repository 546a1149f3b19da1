//! Random operations of clients and a mount on the same few names.

use super::fixture::*;
use crate::tree::znodes::*;
use crate::tree::*;
use crate::util::splitmix::mix;
use std::collections::BTreeMap;

pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: usize) -> usize {
        self.0 = mix(self.0, 1);
        self.0 as usize % bound
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// Returns an existing path, or a child of one.
    fn path(&mut self, state: &State) -> String {
        let known = state.keys().nth(self.below(state.len())).unwrap();
        let long = "x".repeat(300);
        match self.pick(&["", "", "", "", "a", "a", "b", ".zk-data", &long]) {
            "" => known.clone(),
            name => path::join(known, name),
        }
    }

    fn operation(&mut self, state: &State) -> Operation {
        let path = self.path(state);
        let lifetimes = [Lifetime::Persistent, Lifetime::Ephemeral, Lifetime::Container];
        match self.below(4) {
            0 | 1 => create_as(&path, self.pick(&lifetimes), self.below(4) == 0),
            2 => set(&path, self.pick(&["", "client"])),
            _ => delete(&path),
        }
    }
}

/// All that clients can read, by path.
type State = BTreeMap<String, (Stat, Option<Vec<u8>>)>;

pub fn read_all(zk: &Fixture) -> State {
    let (mut state, mut pending) = (State::new(), vec!["/".to_owned()]);
    while let Some(path) = pending.pop() {
        let view = zk.get(&path);
        pending.extend(view.children(zk.client.session).map(|name| path::join(&path, name)));
        state.insert(path, (view.stat(), view.data()));
    }
    state
}

/// Applies at most one entry, and returns whether it succeeded.
pub fn step(zk: &mut Fixture, dice: &mut Dice, state: &State) -> bool {
    let [file, other] = [(); 2].map(|()| format!("/zk{}", dice.path(state)));
    let roles = ["plain", "lock", "locks", "ephemeral", "sequential", "queue"];
    let result = match dice.below(14) {
        0 => zk.make(&file, NewNode::File, 0o666),
        1 => zk.make(&file, NewNode::Directory, 0o777),
        2 => zk.write(&file, dice.pick(&["", "mount"])),
        3 => zk.remove(&file),
        4 | 5 => zk.rename(&file, &other),
        6 => zk.set_role(&file, dice.pick(&roles)),
        7 => zk.enqueue(&file),
        8 => zk
            .ino(&file)
            .and_then(|ino| zk.apply(zk.mount, Command::EndEphemeral { ino, unrenewed: false })),
        _ => {
            let steps: Vec<_> = (0..=dice.below(3)).map(|_| dice.operation(state)).collect();
            return zk.run(steps).is_ok();
        }
    };
    result.is_ok()
}

fn assert_events_explain(zk: &Fixture, before: &State, after: &State) {
    let events = zk.events();
    let expect = |change, path: &str| {
        assert!(events.contains(&(change, path)), "no {change:?} for {path} in {events:?}");
    };
    for path in before.keys().filter(|path| !after.contains_key(*path)) {
        expect(ZnodeChange::Deleted, path);
    }
    for (path, (stat, data)) in after {
        let Some((old, old_data)) = before.get(path).filter(|(old, _)| old.czxid == stat.czxid)
        else {
            expect(ZnodeChange::Created, path);
            continue;
        };
        if data != old_data || stat.version != old.version {
            assert!(stat.version > old.version && stat.mzxid > old.mzxid, "{path}");
            expect(ZnodeChange::DataChanged, path);
        }
        if stat.num_children != old.num_children || stat.cversion != old.cversion {
            assert!(stat.cversion > old.cversion && stat.pzxid > old.pzxid, "{path}");
            expect(ZnodeChange::ChildrenChanged, path);
        }
    }
}

#[test]
fn every_change_has_its_event_and_a_failure_changes_nothing() {
    let seeds = crate::seeds::variable("SEEDS").unwrap_or(6).min(100);
    let successes = crate::seeds::each(1..=seeds, |seed| {
        let (mut zk, mut dice, mut successes) = (Fixture::new(), Dice(seed), 0);
        let mut before = read_all(&zk);
        for number in 0..600 {
            let succeeded = step(&mut zk, &mut dice, &before);
            let after = read_all(&zk);
            assert!(succeeded || after == before);
            assert_events_explain(&zk, &before, &after);
            (before, successes) = (after, successes + u32::from(succeeded));
            if number % 100 == 99 {
                zk.tree = Tree::read_snapshot(&mut &zk.snapshot()[..], LEVEL).unwrap();
                zk.apply(SessionId::NONE, Command::Work).unwrap();
                assert_eq!(read_all(&zk), before);
            }
        }
        zk.request(Request::Close);
        zk.apply(zk.mount, Command::CloseSession).unwrap();
        assert!(read_all(&zk).values().all(|(stat, _)| stat.ephemeral_owner == 0));
        successes
    });
    assert!(successes[0] > 60, "{successes:?}");
}
