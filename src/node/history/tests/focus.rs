//! Tests of reading by the index: a focus gets the same past as the whole tree, for less.

use super::host::{Host, files_in, is_index};
use super::*;
use crate::tree::history::Block;
use crate::tree::history::tests::random_step;
use crate::tree::znodes::tests::random::Dice;
use crate::tree::{Attributes, Create, NewNode};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The most records that [`cost`] may read. Each period of a walk can end in a block of up to 2,000
/// other changes, which each of its three readings gets.
const RECORDS_MAX: usize = 15_000;

/// Returns what a focus must get right. While a walk is under way, that leaves out the times and
/// counters of the directories whose entries it does not include.
fn seen(tree: &Tree, path: &str, depth: usize, has_arrived: bool) -> BTreeMap<String, String> {
    let mut seen = contents(tree);
    seen.retain(|other, all| {
        let below = depth_below(other.as_bytes(), path.as_bytes());
        let is_above = depth_below(path.as_bytes(), other.as_bytes()).is_some();
        let inode = tree.at_path(other.as_bytes()).and_then(|ino| tree.attributes(ino));
        if let Some(inode) =
            inode.filter(|it| it.is_directory() && below.is_none_or(|it| it >= depth))
        {
            *all = match has_arrived {
                true => format!("{:?}", Attributes { size: 0, stored: 0, ..inode }),
                false => format!("{:?}", (inode.ino, inode.uid, inode.mode, inode.role)),
            };
        }
        // An escaped name cannot be looked up.
        !other.contains('\\') && (is_above || below.is_some_and(|below| below <= depth))
    });
    seen
}

#[test]
fn a_focus_has_the_same_past_as_the_whole_tree() {
    crate::seeds::each(1..=crate::seeds::variable("SEEDS").unwrap_or(1).min(20), |seed| {
        let mut host = Host::new();
        let mut dice = Dice(seed);
        let mut kept = vec![host.zk.tree.clone()];
        for step in 1..=300 {
            // The gaps spread the entries over two periods of a walk.
            host.zk.tree.skip(host.zk.tree.zxid() + 5);
            host.run(|zk| random_step(zk, &mut dice));
            kept.push(host.zk.tree.clone());
            if step % 110 == 0 {
                host.history.start_sync();
            } else if step % 23 == 0 {
                host.settle();
            }
        }

        for _ in 0..12 {
            let then = &kept[dice.pick(&Vec::from_iter(0..kept.len()))];
            let paths = Vec::from_iter(
                contents(then)
                    .into_keys()
                    .filter(|it| !it.starts_with("/backup/") && !it.contains('\\')),
            );
            let path = &paths[dice.pick(&Vec::from_iter(0..paths.len()))];
            let depth = dice.pick(&[0, 1, usize::MAX]);
            let context = format!("seed {seed}, {path}, depth {depth}, zxid {}", then.zxid());
            let rewinder = || {
                let whole = Rewinder::new(&*host.history, host.zk.tree.clone());
                whole.focus(Ino::ROOT, path.as_bytes(), depth)
            };

            for when in [When::Zxid(then.zxid()), When::Time(then.stamp())] {
                let mut rewinder = rewinder();
                rewinder.rewind(when).unwrap();
                let past = &mut rewinder.past;
                assert_eq!(
                    seen(&past.tree, path, depth, true),
                    seen(then, path, depth, true),
                    "{context}"
                );

                past.end_sessions();
                assert!(
                    contents(&past.tree.without_sessions()) == contents(&past.tree),
                    "{context}"
                );
            }
            check_walk(rewinder(), &kept, |tree| seen(tree, path, depth, false), &context);
        }
    });
}

/// Checks that a walk visits each entry that changes what `seen` returns, once and in order.
fn check_walk(
    mut rewinder: Rewinder<'_>,
    kept: &[Tree],
    seen: impl Fn(&Tree) -> BTreeMap<String, String>,
    context: &str,
) {
    let mut visited = Vec::new();
    let oldest = rewinder.walk(When::Zxid(0), |past, record| {
        if let Some(after) = kept.iter().find(|tree| tree.zxid() == record.zxid) {
            assert_eq!(seen(&past.tree), seen(after), "{context}, at {}", record.zxid);
        }
        past.revert(record);
        visited.push(record.zxid);
        Ok(true)
    });

    assert_eq!(oldest.unwrap(), Some(kept[0].position()), "{context}");
    assert!(visited.is_sorted_by(|newer, older| newer > older), "{context}");
    for pair in kept.windows(2) {
        let is_visited =
            visited.iter().any(|it| (pair[0].zxid() + 1..=pair[1].zxid()).contains(it));
        assert!(is_visited || seen(&pair[0]) == seen(&pair[1]), "{context}, at {}", pair[1].zxid());
    }
}

/// Counts the records that a history yields, and the blocks that they are read from.
struct Counted<'a> {
    history: &'a History,
    records: AtomicUsize,
    blocks: AtomicUsize,
}

impl HistoryStore for Counted<'_> {
    fn reach(&self) -> Option<Reach> {
        self.history.reach()
    }

    fn read_back(&self, from: Zxid, each: Sink<'_>) -> io::Result<()> {
        self.select(&Selection::everything(from), each)
    }

    fn select(&self, selection: &Selection, each: Sink<'_>) -> io::Result<()> {
        self.history.select(selection, &mut |block| {
            let records = Block::from_bytes(block).unwrap().records.len();
            self.records.fetch_add(records, Relaxed);
            self.blocks.fetch_add(usize::from(records > 0), Relaxed);
            each(block)
        })
    }
}

/// The cost of listing `/d/conf` and of reading its past.
#[derive(Debug)]
struct Cost {
    records: usize,
    blocks: usize,
}

fn cost(host: &Host, then: Zxid) -> Cost {
    let store = Counted { history: &host.history, records: 0.into(), blocks: 0.into() };
    let rewinder = || Rewinder::new(&store, host.zk.tree.clone()).focus(Ino::ROOT, b"/d/conf", 1);
    let content = |tree: &Tree| Some(tree.read(tree.at_path(b"/d/conf")?, 0, 99).unwrap());

    let mut versions = Vec::new();
    let listed = rewinder().walk(When::Zxid(0), |past, record| {
        versions.extend(content(&past.tree));
        past.revert(record);
        Ok(true)
    });
    listed.unwrap();
    versions.dedup();
    assert_eq!(versions, [&b"bad"[..], b"good", b""]);

    let mut rewinder = rewinder();
    rewinder.rewind(When::Zxid(then)).unwrap();
    assert_eq!(content(&rewinder.past.tree).unwrap(), b"good");
    Cost { records: store.records.load(Relaxed), blocks: store.blocks.load(Relaxed) }
}

/// Creates, writes and removes a new name in `/d`, `rounds` times.
fn change_others(host: &mut Host, rounds: usize) {
    let parent = host.zk.ino("/d").unwrap();
    for _ in 0..rounds {
        let tree = &mut host.zk.tree;
        let apply = |tree: &mut Tree, command| {
            let zxid = tree.zxid() + 1;
            let proposal =
                Proposal { session: host.zk.mount, sequence: zxid, acknowledged: zxid, command };
            tree.apply(zxid, zxid * 1_000_000_000, &proposal).reply.unwrap();
        };
        let name = crate::tree::Name::from(tree.zxid().to_string().as_bytes());

        let create = Create {
            parent,
            name: name.clone(),
            node: NewNode::File,
            mode: 0o644,
            uid: 0,
            gid: 0,
            ticket: None,
            wait: true,
        };
        apply(tree, Command::Create(create));
        let ino = tree.lookup(parent, &name).unwrap();
        let data = [7; 100].into();
        apply(
            tree,
            Command::Write(Write { ino, place: WritePosition::End, data, clear_set_id: false }),
        );
        apply(tree, Command::Unlink { parent, name });
        host.history.record(tree);
    }
}

/// Returns a host whose `/d/conf` was `good` at the zxid, and was replaced after other changes.
fn host_with_file() -> (Host, Zxid) {
    let mut host = Host::new();
    let then = host.run(|zk| {
        zk.make("/d", NewNode::Directory, 0o755).unwrap();
        zk.make("/d/conf", NewNode::File, 0o644).unwrap();
        zk.write("/d/conf", "good").unwrap();
        zk.tree.zxid()
    });
    change_others(&mut host, 1000);
    host.run(|zk| {
        zk.make("/d/new", NewNode::File, 0o644).unwrap();
        zk.write("/d/new", "bad").unwrap();
        zk.rename("/d/new", "/d/conf").unwrap();
    });
    (host, then)
}

/// H7
#[test]
fn the_cost_of_one_file_does_not_grow_with_other_changes_in_its_directory() {
    let (mut host, then) = host_with_file();
    change_others(&mut host, 6_000);
    let before = cost(&host, then);

    change_others(&mut host, 54_000);
    let after = cost(&host, then);

    assert!(before.records.max(after.records) < RECORDS_MAX, "{before:?} {after:?}");
    let segments = host.files().iter().filter(|file| !is_index(file)).count();
    assert!(after.blocks <= before.blocks + 8 * segments, "{before:?} {after:?} {segments}");
}

#[test]
fn missing_and_damaged_indexes_are_built_again() {
    let (mut host, then) = host_with_file();
    change_others(&mut host, 10_000);
    let flip_pages = |index: &Path| {
        let mut bytes = fs::read(index).unwrap();
        let head = bytes.len() / 8;
        bytes[head..].iter_mut().for_each(|byte| *byte ^= 1);
        fs::write(index, bytes).unwrap();
    };

    let damages: [fn(&Path); 2] = [|index| fs::remove_file(index).unwrap(), flip_pages];
    for damage in damages {
        host.restart(|directory| {
            files_in(directory).iter().filter(|it| is_index(it)).for_each(|it| damage(it));
            fs::write(directory.join("7-7.index"), "of a segment that is gone").unwrap();
        });
        cost(&host, then);

        // The writer stores the next entry only after the index that it has begun.
        while !host.history.directory.is_indexed() {
            host.history.start_sync();
            std::thread::yield_now();
        }
        host.run(|zk| zk.chmod("/d/conf", 0o600)).unwrap();
        host.settle();

        assert!(cost(&host, then).records < RECORDS_MAX);
        assert!(!host.files().iter().any(|file| file.ends_with("7-7.index")));
    }
}
