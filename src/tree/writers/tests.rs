//! Tests of holds, drafts and publications.

use crate::tree::graft::{
    Caller, Comparison, Publication, PublishedEdit, Publisher, Source, SourceEntry,
};
use crate::tree::znodes::tests::fixture::Fixture;
use crate::tree::znodes::tests::random::Dice;
use crate::tree::*;

const DRAFT: Purpose = Purpose::Draft(1);

fn fixture() -> Fixture {
    let mut it = Fixture::new();
    it.tree.level = WRITERS_LEVEL;
    it.make("/a", NewNode::Directory, 0o777).unwrap();
    it
}

fn send(it: &mut Fixture, command: WriteCommand) -> Result<Reply, Refusal> {
    it.apply(it.mount, command.to_command())
}

fn create(
    it: &mut Fixture,
    path: &str,
    purpose: Purpose,
    if_taken: IfTaken,
) -> Result<Ino, Refusal> {
    let create = it.creation(path, NewNode::File, 0o666)?;
    send(it, WriteCommand::Create(NewFile { create, purpose, if_taken })).map(ino_of)
}

fn ino_of(reply: Reply) -> Ino {
    let Reply::Created { ino, .. } = reply else { panic!("{reply:?}") };
    ino
}

fn reserve(ino: Ino, purpose: Purpose, size: u64) -> WriteCommand {
    WriteCommand::Reserve(Reserve { ino, purpose, size, stored: size })
}

fn version(ino: Ino, hold: Purpose, data: &[u8]) -> Publish {
    Publish { hold: Some(hold), contents: NewContents::Whole(data.into()), ..Publish::name_of(ino) }
}

fn append(ino: Ino, closed: Vec<Close>) -> WriteCommand {
    let write = Write { ino, place: WritePosition::End, data: [1].into(), clear_set_id: false };
    WriteCommand::InPlace { closed, stays_open: true, command: Command::Write(write) }
}

/// Stages the edits that leave a directory with only these files, which hold their names.
fn stage(it: &mut Fixture, directory: &str, names: &[&str]) -> Result<Command, Refusal> {
    let entry = |node, name: &str| {
        (name.into(), SourceEntry { node, mode: 0o777, data: name.as_bytes().into() })
    };
    let mut source = Source::from([entry(NewNode::Directory, "")]);
    source.extend(names.iter().map(|name| entry(NewNode::File, name)));

    let comparison = Comparison {
        tree: &it.tree,
        caller: &Caller::ROOT,
        directory: directory.as_bytes(),
        source: &source,
        deletes: true,
        is_excluded: &|_, _| false,
        has_runs: &|_| false,
        shown: &|it| it,
    };
    let mut first = comparison.plan().map_err(|error| error.refusal)?.edits;
    let edits = first.split_off(first.len() / 2);

    let top = it.ino(directory)?;
    let part = send(it, WriteCommand::Stage { top, part: PublishedEdit::encode_part(&first) })?;
    let publisher = Publisher { caller: Caller::ROOT, uid: 0, gid: 0 };
    Ok(Publication { publisher, parts: vec![ino_of(part)], edits }.to_command())
}

/// Applies a random command of a writer to `path`, or to a file that the session holds.
pub(in crate::tree) fn random_step(
    it: &mut Fixture,
    dice: &mut Dice,
    path: &str,
) -> Result<Reply, Refusal> {
    let mut holds = Vec::from_iter(it.tree.holds_of(it.mount));
    holds.push(Close::last(it.ino(path).unwrap_or(Ino::LOCK), DRAFT));
    let hold = dice.pick(&holds);
    let Close { ino, purpose, .. } = hold;

    let command = match dice.below(12) {
        0..=3 => {
            let purpose = dice.pick(&[DRAFT, Purpose::Draft(2), Purpose::Scratch]);
            let if_taken = dice.pick(&[IfTaken::Fail, IfTaken::Share, IfTaken::Replace]);
            return create(it, path, purpose, if_taken).map(|_| Reply::Done);
        }
        4 => reserve(ino, purpose, 5000),
        5..=7 => WriteCommand::Publish(Publish {
            stays_open: dice.below(2) == 0,
            new_name: (dice.below(4) == 0)
                .then(|| NewName { name: (*b"a").into(), replaces: true }),
            ..version(ino, purpose, &vec![it.tree.zxid() as u8; dice.pick(&[0, 9, 70_000])])
        }),
        8 => append(ino, vec![dice.pick(&holds)]),
        9 => WriteCommand::Close(vec![hold]),
        10 => WriteCommand::Unlink(ino),
        _ => {
            let publication = stage(it, path, &[dice.pick(&["/a", "/b"])])?;
            return it.apply(it.mount, publication);
        }
    };
    send(it, command)
}

/// Applies each command of level 6 below `/a`, and leaves holds behind.
pub(in crate::tree) fn apply_each_command(it: &mut Fixture) {
    let ino = create(it, "/a/a/f", DRAFT, IfTaken::Share).unwrap();
    send(it, reserve(ino, DRAFT, 4)).unwrap();
    send(it, WriteCommand::Publish(version(ino, DRAFT, b"text"))).unwrap();
    send(it, append(ino, vec![Close::last(ino, Purpose::InPlace)])).unwrap();
    send(it, WriteCommand::Close(vec![Close::last(ino, Purpose::InPlace)])).unwrap();

    let scratch = create(it, "/a/a/g", Purpose::Scratch, IfTaken::Fail).unwrap();
    send(it, WriteCommand::Unlink(scratch)).unwrap();

    it.make("/a/a/extra", NewNode::File, 0o644).unwrap();
    let publication = stage(it, "/a/a", &["/f", "/g"]).unwrap();
    assert_eq!(it.apply(it.mount, publication), Ok(Reply::Done));
    create(it, "/a/a/f", DRAFT, IfTaken::Replace).unwrap();
}

#[test]
fn a_repeated_version_does_not_overwrite_a_later_one() {
    let mut it = fixture();
    let ino = create(&mut it, "/a/f", DRAFT, IfTaken::Fail).unwrap();
    let publish = || WriteCommand::Publish(version(ino, DRAFT, b"first"));

    send(&mut it, publish()).unwrap();
    it.write("/a/f", "later").unwrap();

    assert_eq!(send(&mut it, publish()), Err(Refusal::Stale));
    assert_eq!(it.tree.read(ino, 0, 9).unwrap(), b"later");
}

#[test]
fn the_end_of_a_session_frees_what_it_has_reserved() {
    let mut it = fixture();
    let before = it.tree.usage().bytes;

    let ino = create(&mut it, "/a/f", DRAFT, IfTaken::Fail).unwrap();
    send(&mut it, reserve(ino, DRAFT, 5000)).unwrap();
    stage(&mut it, "/a", &["/g"]).unwrap();
    assert!(it.tree.usage().bytes > before + 5000);
    assert_eq!(it.make("/a/f", NewNode::Directory, 0o755), Err(Refusal::AlreadyExists));

    it.apply(it.mount, Command::CloseSession).unwrap();
    assert_eq!(it.tree.usage().bytes, before);
    assert_eq!(it.tree.reserved_for(it.ino("/a").unwrap(), b"f"), None);
}

/// F17
#[test]
fn a_publication_that_meets_a_change_leaves_nothing() {
    let mut it = fixture();
    let publication = stage(&mut it, "/a", &["/f", "/g"]).unwrap();
    create(&mut it, "/a/g", DRAFT, IfTaken::Fail).unwrap();

    assert_ne!(it.apply(it.mount, publication), Ok(Reply::Done));
    assert_eq!(it.ino("/a/f"), Err(Refusal::NotFound));
    assert!(it.tree.holds_of(it.mount).all(|hold| hold.purpose == DRAFT));
}

/// The fixture checks the invariants after each entry.
#[test]
fn random_writers_keep_the_invariants_and_survive_a_snapshot() {
    crate::seeds::each(1..=crate::seeds::variable("SEEDS").unwrap_or(20).min(500), |seed| {
        let mut it = fixture();
        let mut dice = Dice(seed);
        let sessions = [it.mount, it.gateway];
        let path = |dice: &mut Dice| {
            [dice.pick(&["/a", "/zk"]), dice.pick(&["", "/a"]), dice.pick(&["/a", "/b"])].concat()
        };
        let set = |it: &mut Fixture, path: &str, name: &[u8], value: &str| {
            let ino = it.ino(path)?;
            let value = value.as_bytes().into();
            it.apply(
                it.mount,
                Command::SetXattr { ino, name: name.into(), value, how: XattrMode::Set },
            )
        };

        for _ in 0..300 {
            it.mount = dice.pick(&sessions);
            let at = path(&mut dice);
            let _ = match dice.below(14) {
                0 | 1 => it.make(&at, NewNode::Directory, 0o777),
                2 | 3 => it.remove(&at),
                4 => it.rename(&at, &path(&mut dice)),
                5 => set(&mut it, &at, QUOTA_XATTR, "bytes=80000"),
                6 => {
                    set(&mut it, &at, ROLE_XATTR, dice.pick(&["ephemeral", "sequential", "queue"]))
                }
                _ => random_step(&mut it, &mut dice, &at),
            };
        }

        let loaded = Tree::read_snapshot(&mut &it.snapshot()[..], LEVEL).unwrap();
        assert_eq!(loaded.check(), Ok(()));
        assert_eq!(loaded.digest(), it.tree.digest());
        assert_eq!(loaded.usage().bytes, it.tree.usage().bytes);

        for session in sessions {
            it.apply(session, Command::CloseSession).unwrap();
        }
        assert_eq!(it.tree.writers.files.iter().count(), 0);
    });
}
