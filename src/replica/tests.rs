//! Pins what admission and the tree decide for every command, well-formed or not.
//!
//! The golden file has the decisions of release 22364b9, which stored logs rely on.

use super::clients::observers::{Observer, may_propose};
use super::inbound::authorize::{ProposalContext, ProposalVerdict, authorize_proposal};
use crate::tree::graft::{Caller, EditBatch, Extra, Planner};
use crate::tree::history::{Author, Erase};
use crate::tree::znodes::ZnodeCommand;
use crate::tree::*;
use xxhash_rust::xxh3::Xxh3;

const REPLICA: ReplicaId = ReplicaId(1);
const MOUNT: SessionId = SessionId(1);
const OBSERVER: SessionId = SessionId(2);
const ENDED: SessionId = SessionId(3);
/// The entry that locks [`FILE`].
const GRANT: Zxid = 4;
const FILE: Ino = Ino::FIRST_FREE;
const AUTHOR: Author = Author { uid: 7, pid: 8 };

#[derive(Clone, Copy)]
enum Guard {
    None,
    RootSquash,
    Fence,
}

/// The file and the directory that a sample command changes.
#[derive(Clone, Copy)]
struct Target {
    path: &'static str,
    parent: Ino,
    name: &'static str,
    ino: Ino,
}

const TARGETS: [Target; 2] = [
    Target { path: "/f", parent: Ino::ROOT, name: "f", ino: FILE },
    Target {
        path: "/backup/strategy/full",
        parent: Ino::BACKUP_STRATEGY,
        name: "full",
        ino: Ino::BACKUP_STRATEGY_FULL,
    },
];

fn bytes(text: &str) -> Box<[u8]> {
    text.as_bytes().into()
}

fn encode(value: impl bincode::Encode) -> Vec<u8> {
    bincode::encode_to_vec(value, bincode::config::standard()).unwrap()
}

fn set_xattr(ino: Ino, name: &[u8], value: &[u8]) -> Command {
    Command::SetXattr { ino, name: name.into(), value: value.into(), how: XattrMode::Set }
}

fn open_session(client: &str) -> Command {
    let client = bytes(client);
    let host = bytes("a");
    Command::OpenSession { host, client, replica: REPLICA, nonce: 1, timeout_ms: 9, seen: 0 }
}

fn creation(parent: Ino, name: &str) -> Create {
    let name = bytes(name);
    let node = NewNode::File;
    Create { parent, name, node, mode: 0o666, uid: 0, gid: 0, ticket: None, wait: false }
}

fn process() -> TicketInfo {
    TicketInfo { pid: 1, uid: 0, command: bytes("sh") }
}

fn lock(ino: Ino) -> Command {
    let mode = LockMode::Shared;
    Command::Lock(Lock { ino, owner: 1, start: 0, end: 9, mode, wait: false, who: process() })
}

fn write(ino: Ino, place: WritePosition) -> Command {
    Command::Write(Write { ino, place, data: bytes("data"), clear_set_id: false })
}

fn declare() -> Command {
    let program = Program { level: 3, version: "1".into() };
    Command::DeclareProgram { replica: REPLICA, program }
}

fn run(tree: &mut Tree, session: SessionId, command: Command) {
    let zxid = tree.zxid() + 1;
    let proposal = Proposal { session, sequence: zxid, acknowledged: 0, command };
    tree.apply(zxid, zxid, &proposal).reply.unwrap();
}

fn prepared_tree(level: Level, guard: Guard) -> Tree {
    let mut tree = Tree::new();
    run(&mut tree, SessionId::NONE, open_session(""));
    run(&mut tree, SessionId::NONE, open_session("mount-1"));
    run(&mut tree, MOUNT, Command::Create(creation(Ino::ROOT, "f")));
    run(&mut tree, MOUNT, lock(FILE));

    let address = "a:1".into();
    let member = Member { id: REPLICA, name: "a".into(), address, learner: false, incarnation: 1 };
    run(&mut tree, SessionId::NONE, Command::SetMembers { members: vec![member] });
    run(&mut tree, SessionId::NONE, declare());
    run(&mut tree, SessionId::NONE, Command::RaiseLevel { to: level });
    if level == 3 {
        run(&mut tree, MOUNT, ZnodeCommand::Enable.to_command());
    }

    match guard {
        Guard::None => {}
        Guard::RootSquash => run(&mut tree, MOUNT, set_xattr(Ino::ROOT, SQUASH_XATTR, b"1")),
        Guard::Fence => run(&mut tree, MOUNT, set_xattr(Ino::ROOT, FENCE_XATTR, b"/backup/lock")),
    }
    tree
}

fn file_commands(Target { parent, name, ino, .. }: Target) -> Vec<Command> {
    let name = || bytes(name);
    let rename =
        |how| Command::Rename { from: parent, name: name(), to: parent, new_name: bytes("n"), how };
    let chmod = SetAttributes { mode: Some(0o600), ..Default::default() };
    let touch = SetAttributes { mtime: Some(TimeOrStamp::Stamp), ..Default::default() };
    let create = Box::new(creation(parent, "n"));

    let for_owners = [
        Command::Unlink { parent, name: name() },
        Command::RemoveDirectory { parent, name: name() },
        rename(RenameMode::Replace),
        rename(RenameMode::Claim(ino)),
        Command::SetAttributes { ino, set: chmod },
        Command::SetAttributes { ino, set: touch },
    ];
    let as_owner = for_owners.clone().map(|command| command.by(vec![0..1, 5..6]));
    let others = [
        Command::Create(creation(parent, "n")),
        Command::Link { ino, parent, name: bytes("n") },
        write(ino, WritePosition::At(1)),
        write(ino, WritePosition::Truncated { version: 0, size: 0, offset: None }),
        Command::Allocate { ino, offset: 1, length: 20, how: AllocateMode::Grow },
        Command::Store(Stored { ino, offset: 0, data: bytes("x"), changed: [1].into() }),
        set_xattr(ino, b"user.a", b"b"),
        Command::RemoveXattr { ino, name: bytes("user.a") },
        Command::DropSetId { ino, bits: SET_ID },
        lock(ino),
        Command::JoinQueue {
            directory: parent,
            name: name(),
            ticket: process(),
            create,
            wait: true,
        },
        Command::DropTicket { directory: parent, ticket: ino },
        Command::EndEntry { parent, name: name(), ino },
    ];
    [&for_owners[..], &as_owner, &others].concat()
}

fn other_commands() -> Vec<Command> {
    let host = Ino::BACKUP_NODE;
    let limits = TreeLimits { file_bytes: 1 << 20, tree_bytes: 1 << 30, inodes: 9999 };
    let terms = TokenTerms { mount: true, name: None, uses: 1, life: 9 };
    vec![
        open_session("mount-1.2"),
        Command::MoveSession { session: OBSERVER, nonce: 1, moves: 2, replica: REPLICA },
        Command::CloseSession,
        Command::ExpireSessions { sessions: vec![MOUNT] },
        Command::LetGo { inodes: vec![FILE] },
        Command::Unlock { ino: FILE, owner: 1, start: 2, end: 3 },
        Command::CancelWait { ino: FILE, waiter: GRANT },
        Command::LeaveQueue { ino: FILE, waiter: GRANT },
        Command::BreakLock { ino: FILE },
        Command::EndEphemeral { ino: FILE, unrenewed: true },
        Command::RecordSnapshot { host, name: bytes("s"), size: None, manifest: bytes("m") },
        Command::AmendSnapshot {
            host,
            name: bytes("s"),
            seen: 1,
            manifest: bytes("m"),
            shows: None,
        },
        Command::ForgetSnapshot { host, name: bytes("s"), seen: 1 },
        Command::KeepSealed { ino: Ino::BACKUP, old: None, new: bytes("k") },
        Command::Found { cluster: 1, members: Vec::new(), limits, name_key: NameKey::default() },
        Command::SetMembers { members: Vec::new() },
        Command::Work,
        Command::IssueToken { token: 1, terms },
        Command::RedeemToken { token: 1, name: "b".into(), joiner: 2 },
        Command::RevokeToken { token: 1 },
        declare(),
        Command::RaiseLevel { to: 3 },
        Command::Probe { level: 0 },
        Command::Probe { level: 4 },
        Command::SetLimits { file_bytes: None, tree_bytes: None, inodes: Some(9999) },
    ]
}

/// Returns a graft that changes the target's content.
fn graft(tree: &Tree, target: Target) -> Command {
    let mut source = tree.clone();
    run(&mut source, MOUNT, write(target.ino, WritePosition::End));

    let planner = Planner {
        source: &source,
        from: target.path.as_bytes(),
        to: target.path.as_bytes(),
        caller: &Caller::ROOT,
        extra: Extra::Keep,
        floor: None,
        session: MOUNT,
    };
    let plan = planner.plan(&mut tree.clone()).unwrap();
    let edits = plan.into_iter().map(|planned| planned.edit).collect();
    EditBatch { caller: Caller::ROOT, source: 1, edits }.to_command()
}

fn envelopes(tree: &Tree) -> Vec<Command> {
    let zk = tree.at_path(b"/zk").unwrap();
    let mut commands = vec![
        ZnodeCommand::Enable.to_command(),
        ZnodeCommand::Announce { replica: REPLICA, address: Some("a:2".into()) }.to_command(),
        ZnodeCommand::Promote { ino: zk, role: bytes("lock") }.to_command(),
        Erase { path: b"/f".into() }.to_command(),
        ConditionalBreak { ino: FILE, token: GRANT }.to_command(),
        ConditionalBreak { ino: FILE, token: 1 }.to_command(),
        tree.with_author(write(FILE, WritePosition::End), AUTHOR),
        tree.with_author(Command::Link { ino: FILE, parent: zk, name: bytes("n") }, AUTHOR),
        set_xattr(Ino(0), b"unknown", b"x"),
        set_xattr(FILE, b"zk", &[0]),
    ];
    for target in TARGETS {
        let seen = tree.revision(target.ino).unwrap();
        commands.push(Replace { path: target.path.into(), seen, data: bytes("x") }.to_command());
        commands.push(Replace { path: b"/gone".into(), seen, data: bytes("x") }.to_command());
        commands.push(graft(tree, target));
    }
    commands
}

/// Returns the inode, name and value of the `SetXattr` as which a command is encoded.
fn as_set_xattr(command: &Command) -> (Ino, Box<[u8]>, Box<[u8]>) {
    let decoded = bincode::decode_from_slice(&encode(command), bincode::config::standard());
    let (_number, ino, name, value): (u32, _, _, _) = decoded.unwrap().0;
    (ino, name, value)
}

struct Sample {
    label: String,
    command: Command,
}

/// Returns every command, each envelope in forms that keepfs never writes, and each command with an
/// author.
fn samples() -> Vec<Sample> {
    let mut samples = Vec::new();
    let mut add =
        |label, command: Command| samples.push(Sample { label, command: command.open_envelope() });
    let authored = |command: &Command| set_xattr(Ino(0), b"by", &encode((AUTHOR, command)));

    for command in TARGETS.into_iter().flat_map(file_commands).chain(other_commands()) {
        let label: String =
            format!("{command:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        add(label.clone(), command.clone());
        add(format!("{label}/authored"), authored(&command));
    }

    for command in envelopes(&prepared_tree(3, Guard::None)) {
        let (ino, name, value) = as_set_xattr(&command);
        let label = name.escape_ascii().to_string();
        // The first integer takes three bytes instead of one.
        let wide = [&[251, value[0], 0], &value[1..]].concat();
        add(label.clone(), command.clone());
        add(format!("{label}/authored"), authored(&command));
        add(format!("{label}/cut"), set_xattr(ino, &name, &value[..value.len() - 1]));
        add(format!("{label}/padded"), set_xattr(ino, &name, &[&value[..], &[0]].concat()));
        add(format!("{label}/wide"), set_xattr(ino, &name, &wide));
        add(
            format!("{label}/mode"),
            Command::SetXattr { ino, name, value, how: XattrMode::Create },
        );
    }
    samples
}

/// Applies `command` to a copy of `tree`, and adds every decision and effect to `hash`.
fn observe(tree: &Tree, session: SessionId, command: &Command, hash: &mut Xxh3) -> Outcome {
    let proposal = Proposal { session, sequence: 99, acknowledged: 0, command: command.clone() };
    let entry = entry::encode(99, &proposal);
    assert_eq!(entry::decode(&entry, Level::MAX), Ok((99, proposal.clone())));
    hash.update(&encode((&entry, proposal.origin())));

    let observer = Observer { host: bytes("a"), client: bytes("mount-1") };
    let context = ProposalContext {
        from: REPLICA,
        name: Some("a"),
        session_owner: tree.session(session).map(|view| view.replica),
        applied: tree.zxid(),
        last: tree.zxid(),
        level: tree.level(),
    };
    let is_appended = authorize_proposal(&proposal, &context) == ProposalVerdict::Propose;
    let is_relayed = may_propose(&observer, REPLICA, &proposal, tree);
    hash.update(&encode((is_appended, is_relayed, tree.squash(&mut command.clone()))));

    let mut tree = tree.clone();
    tree.start_recording();
    let outcome = tree.apply(tree.zxid() + 1, 99, &proposal);

    let mut snapshot = Vec::new();
    let mut records = Default::default();
    let mut erasures = Vec::new();
    tree.write_snapshot(&mut snapshot).unwrap();
    tree.take_records(&mut records, &mut erasures);
    let records = crate::tree::history::tests::decode(records);
    hash.update(&encode((tree.digest(), snapshot, records, erasures.len())));
    outcome
}

/// U4: a line has a command, its level, and its results at level 3. These are for no session, a
/// replica and an observer: unguarded, under root squashing and under a fence. The hash at the end
/// also covers the lower levels, admission, the snapshot and the history.
#[test]
fn every_command_is_decided_as_in_the_release() {
    let guards = [Guard::None, Guard::RootSquash, Guard::Fence];
    let trees = [1, 2, 3].map(|level| guards.map(|guard| prepared_tree(level, guard)));

    let mut lines = Vec::new();
    for Sample { label, command } in samples() {
        let mut line = format!("{label} {}", command.level());
        let mut hash = Xxh3::new();
        for tree in trees.as_flattened() {
            for session in [SessionId::NONE, MOUNT, OBSERVER, ENDED] {
                let reply = observe(tree, session, &command, &mut hash).reply;
                if tree.level() == 3 && session != ENDED {
                    line += &reply.map_or_else(|refusal| format!(" {refusal:?}"), |_| " ok".into());
                }
            }
        }
        lines.push(format!("{line} {:016x}", hash.digest()));
    }

    let golden = include_str!("../../tests/golden/level3/commands.txt");
    assert_eq!(lines.len(), golden.lines().count());
    for (line, expected) in lines.iter().zip(golden.lines()) {
        assert_eq!(line, expected);
    }
}
