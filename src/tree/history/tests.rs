//! Compares reverted trees with clones that were kept while random commands ran.

use super::*;
use crate::tree::znodes::tests::fixture::Fixture;
use crate::tree::znodes::tests::random::{self, Dice};
use crate::tree::*;
use std::collections::BTreeMap;

/// Returns all that can be read from the tree, by path.
pub(crate) fn contents(tree: &Tree) -> BTreeMap<String, String> {
    let (mut all, mut pending) = (BTreeMap::new(), vec![(String::new(), Ino::ROOT)]);
    while let Some((path, ino)) = pending.pop() {
        let inode = tree.inodes.get(ino).unwrap();
        for (_, entry) in inode.directory().iter().flat_map(|found| found.entries.after(0)) {
            pending.push((format!("{path}/{}", entry.name.as_bytes().escape_ascii()), entry.ino));
        }
        let rest =
            (inode.ext.clone().unwrap_or_default(), inode.directory(), tree.znodes.nodes.get(ino));
        let rest = bincode::encode_to_vec(rest, bincode::config::standard()).unwrap();
        let data = tree.read(ino, 0, usize::MAX).map(|data| crc32fast::hash(&data));
        let mut places = Vec::from_iter(tree.places(ino));
        places.sort_unstable();
        let attributes = Attributes { stored: 0, ..inode.attributes(ino) };
        let (slots, fence) = (tree.slots(ino), tree.fenced.contains(ino));
        all.insert(path, format!("{:?}", (attributes, data, places, slots, fence, rest)));
    }
    all
}

/// Returns the records in a buffer, and checks that it encodes exactly like a [`Block`].
pub(crate) fn decode(buffer: RecordBuffer) -> Vec<Record> {
    let position = Tree::new().position();
    let mut bytes = Vec::new();
    buffer.encode_block(position, position, &mut bytes);

    let block = Block::from_bytes(&bytes).unwrap();
    assert!(block.to_bytes() == bytes);
    block.records
}

fn file_command(zk: &Fixture, dice: &mut Dice) -> Command {
    let own = |ino: &Ino| *ino >= Ino::FIRST_FREE && zk.tree.znodes().of(*ino).is_none();
    let all = zk.tree.inodes.iter().map(|(ino, _)| ino).filter(own).chain([Ino::ROOT]);
    let all = Vec::from_iter(all);
    let directories = Vec::from_iter(all.iter().filter(|ino| zk.tree.parent(**ino).is_some()));
    let (ino, parent, to) = (dice.pick(&all), *dice.pick(&directories), *dice.pick(&directories));
    let [name, new_name] = [(); 2].map(|()| Name::from([dice.pick(b"abc")]));
    let [offset, length] = [(); 2].map(|()| dice.pick(&[0, 1, 300, 4096, 5000, 65_536, 70_000]));
    match dice.below(16) {
        0..=2 => {
            let node = if dice.below(3) == 0 { NewNode::Directory } else { NewNode::File };
            let (mode, uid, gid, ticket, wait) = (0o755, 1, 1, None, true);
            Command::Create(Create { parent, name, node, mode, uid, gid, ticket, wait })
        }
        3..=6 => {
            use WritePosition::{At, End, Replace};
            let place = dice.pick(&[At(offset), At(offset), End, Replace(0)]);
            let data = vec![dice.below(3) as u8; length as usize].into();
            Command::Write(Write { ino, place, data, clear_set_id: false })
        }
        7 => Command::Allocate { ino, offset, length, how: AllocateMode::PunchHole },
        8 => {
            let (size, mode) = dice.pick(&[(Some(length), None), (None, Some(0o700))]);
            Command::SetAttributes { ino, set: SetAttributes { size, mode, ..Default::default() } }
        }
        9 => Command::Link { ino, parent, name },
        10 => Command::Unlink { parent, name },
        11 => Command::RemoveDirectory { parent, name },
        12 => {
            let how = dice.pick(&[RenameMode::Replace, RenameMode::Exchange]);
            Command::Rename { from: parent, name, to, new_name, how }
        }
        13 => Command::LetGo { inodes: all },
        _ => {
            let role = dice.pick(&["lock", "barrier", "ephemeral", "queue", "sequential", "plain"]);
            let xattrs = [(ROLE_XATTR, role), (SLOTS_XATTR, "3"), (b"user.a", role)];
            let (name, value) = dice.pick(&xattrs);
            let (name, value) = (name.into(), value.as_bytes().into());
            Command::SetXattr { ino: dice.pick(&[ino, parent]), name, value, how: XattrMode::Set }
        }
    }
}

/// Runs a random command of a mount or a ZooKeeper client.
pub(crate) fn random_step(zk: &mut Fixture, dice: &mut Dice) {
    if dice.below(3) == 0 {
        let state = random::read_all(zk);
        random::step(zk, dice, &state);
    } else {
        let author = Author { uid: dice.pick(&[0, 7]), pid: 1 };
        let command = zk.tree.with_author(file_command(zk, dice), author);
        let _ = zk.apply(dice.pick(&[zk.mount, zk.gateway]), command);
    }
}

#[test]
fn every_past_equals_the_tree_as_it_was() {
    crate::seeds::each(1..=crate::seeds::variable("SEEDS").unwrap_or(2).min(20), |seed| {
        let (mut zk, mut dice) = (Fixture::new(), Dice(seed));
        let mut kept = Vec::new();
        let mut buffer = RecordBuffer::default();
        zk.tree.start_recording();
        for _ in 0..500 {
            kept.push(zk.tree.clone());
            if kept.len() % 7 == 0 {
                zk.tree.take_records(&mut buffer, &mut Vec::new());
            }
            random_step(&mut zk, &mut dice);
        }
        for session in [zk.mount, zk.gateway] {
            zk.apply(session, Command::CloseSession).unwrap();
        }
        zk.tree.take_records(&mut buffer, &mut Vec::new());
        let mut records = decode(buffer);
        assert!(records.len() > 10, "{}", records.len());
        let mut past = Past::new(Tree::read_snapshot(&mut &zk.snapshot()[..], LEVEL).unwrap());
        for then in kept.iter().rev() {
            while let Some(record) = records.pop_if(|record| record.zxid > then.zxid()) {
                past.revert(&record);
            }
            assert!(contents(&past.tree) == contents(then), "seed {seed}, zxid {}", then.zxid());
            if then.zxid() % 16 == 0 {
                let mut source = past.clone();
                source.end_sessions();
                assert!(contents(&source.tree.without_sessions()) == contents(&source.tree));
            }
        }
    });
}

#[test]
fn an_author_cannot_wrap_a_command_that_is_reserved_for_replicas() {
    let mut zk = Fixture::new();
    zk.tree.level = 4;
    let limits = Command::SetLimits { file_bytes: None, tree_bytes: None, inodes: None };
    for inner in [limits, Erase { path: b"/".into() }.to_command()] {
        let wrapped =
            Authored { author: Author { uid: 1, pid: 1 }, command: inner.clone() }.to_command();
        assert_eq!(zk.apply(zk.mount, wrapped), Err(Refusal::Invalid));

        let bypasses_own_kernel = inner.bypasses_own_kernel();
        let wrapped = Attributed { bypasses_own_kernel, origin: origin(), command: inner };
        assert_eq!(zk.apply(zk.mount, wrapped.to_command()), Err(Refusal::Invalid));
    }
}

fn origin() -> Origin {
    let id = CommandId { since: 1, number: 2 };
    Origin { uid: 7, login: None, program: "sed".into(), id, extent: Extent::Whole }
}
