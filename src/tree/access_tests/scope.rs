//! P6 and P7: every kind of command, in every kind of scope, inside and outside of it.

use crate::tree::graft::{Caller, EditBatch, Extra, Planner, RefusedEdit};
use crate::tree::history::Author;
use crate::tree::level::SCOPE_LEVEL;
use crate::tree::meta::scope::{SCOPE_PATHS_MAX, ScopeError};
use crate::tree::znodes::tests::fixture::{Fixture, PASSWORD, create, create_as, delete, set};
use crate::tree::znodes::*;
use crate::tree::*;

const TOKEN: u64 = 7;
const CERTIFICATE: u64 = 0xabc;
const USER: u32 = 1000;

fn scope(write: Option<&[&str]>, root_squash: bool) -> Scope {
    Scope { write: write.map(|paths| paths.iter().map(|it| it.to_string()).collect()), root_squash }
}

fn below(paths: &[&str]) -> Scope {
    scope(Some(paths), false)
}

fn issuing(token: u64, scope: Scope) -> Command {
    let terms = TokenTerms { mount: true, name: None, uses: 2, life: TOKEN_LIFE_MAX };
    ScopedToken { token, terms, scope }.to_command()
}

/// Returns a tree with the same entries in `/app`, `/apple`, `/zk/app` and `/zk/apple`. They belong
/// to root, and only `open` and the znodes of clients are writable by others.
fn populated() -> Fixture {
    let mut it = Fixture::new();
    it.tree.level = SCOPE_LEVEL;
    for top in ["/app", "/apple"] {
        for directory in ["", "/d", "/lock"] {
            it.make(&format!("{top}{directory}"), NewNode::Directory, 0o755).unwrap();
        }
        it.make(&format!("{top}/open"), NewNode::Directory, 0o777).unwrap();
        for file in ["f", "held"] {
            it.make(&format!("{top}/{file}"), NewNode::File, 0o644).unwrap();
            it.write(&format!("{top}/{file}"), "old").unwrap();
        }
        it.submit(xattr(&it, &format!("{top}/lock"), ROLE_XATTR, "lock")).unwrap();
        it.submit(xattr(&it, &format!("{top}/f"), b"user.a", "1")).unwrap();
        it.submit(lock(&it, &format!("{top}/held"), LockMode::Exclusive)).unwrap();

        it.run([create(top), create(&format!("{top}/z"))]).unwrap();
        it.make(&format!("/zk{top}/roots"), NewNode::File, 0o644).unwrap();
    }
    it
}

/// Returns [`populated`], in which the mount and the gateway are an observer with this scope.
fn scoped(scope: Scope) -> Fixture {
    let mut it = populated();
    it.submit(issuing(TOKEN, scope)).unwrap();
    it.become_observer(TOKEN, CERTIFICATE);
    it
}

impl Fixture {
    fn submit(&mut self, command: Command) -> Result<(), Refusal> {
        self.apply(self.mount, command).map(drop)
    }

    fn as_replica(&mut self, command: Command) {
        self.apply(SessionId(2), command).unwrap();
    }

    fn become_observer(&mut self, token: u64, joiner: u64) {
        self.as_replica(Command::RedeemToken { token, name: "web".into(), joiner });
        let host = b"web"[..].into();
        let client = format!("mount-{joiner:016x}.{:016x}", self.tree.zxid()).into_bytes().into();
        let replica = ReplicaId(1);
        let open = Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 1, seen: 0 };
        self.apply(SessionId::NONE, open).unwrap();

        self.mount = SessionId(self.tree.zxid());
        self.gateway = self.mount;
        self.client = self.connect();
    }

    fn inode(&self, path: &str) -> Ino {
        self.ino(path).expect(path)
    }

    fn link(&mut self, old: &str, directory: &str) -> Result<(), Refusal> {
        let name = b"link"[..].into();
        self.submit(Command::Link { ino: self.inode(old), parent: self.inode(directory), name })
    }

    /// Grafts `path` from a copy of the tree in which a replica has made `change`. The edits are
    /// planned without a scope, so that only the log entry can refuse them.
    fn graft_after(&mut self, path: &str, change: impl Fn(&mut Fixture)) -> Result<(), Refusal> {
        let session = SessionId(2);
        let mut copy = Fixture { tree: self.tree.clone(), mount: session, ..Fixture::new() };
        change(&mut copy);

        let (from, caller) = (path.as_bytes(), &Caller::ROOT);
        let extra = Extra::Remove;
        let source = &copy.tree;
        let planner = Planner { source, from, to: from, caller, extra, floor: None, session };
        let plan = planner.plan(&mut self.tree.clone()).unwrap();
        let edits = plan.into_iter().map(|it| it.edit).collect();

        let batch = EditBatch { caller: Caller::ROOT, source: 1, edits };
        let reply = self.apply(self.mount, batch.to_command())?;
        RefusedEdit::from_reply(&reply).map_or(Ok(()), |refused| Err(refused.refusal))
    }

    fn resume(&mut self, session: SessionId) -> ZnodeReply {
        let address = String::new();
        let password = PASSWORD;
        self.propose(&ZnodeCommand::ResumeSession { session, password, timeout_ms: 1, address })
    }

    fn reload(&mut self) {
        self.tree = Tree::read_snapshot(&mut &self.snapshot()[..], SCOPE_LEVEL).unwrap();
    }
}

fn xattr(it: &Fixture, path: &str, name: &[u8], value: &str) -> Command {
    let value = value.as_bytes().into();
    Command::SetXattr { ino: it.inode(path), name: name.into(), value, how: XattrMode::Set }
}

fn process() -> TicketInfo {
    TicketInfo { pid: 1, uid: 0, command: Box::default() }
}

fn lock(it: &Fixture, path: &str, mode: LockMode) -> Command {
    let ino = it.inode(path);
    let who = process();
    Command::Lock(Lock { ino, owner: 1, start: 0, end: u64::MAX, mode, wait: false, who })
}

fn writing(ino: Ino) -> Command {
    let data = b"new"[..].into();
    Command::Write(Write { ino, place: WritePosition::End, data, clear_set_id: false })
}

/// A change below a directory, which root on an unrestricted observer can make.
type Change = fn(&mut Fixture, &str) -> Result<(), Refusal>;

fn file(it: &Fixture, top: &str) -> Ino {
    it.inode(&format!("{top}/f"))
}

const CHANGES: &[(&str, Change)] = &[
    ("create", |it, top| it.make(&format!("{top}/new"), NewNode::File, 0o644).map(drop)),
    ("mkdir", |it, top| it.make(&format!("{top}/d/new"), NewNode::Directory, 0o755).map(drop)),
    ("write", |it, top| it.submit(writing(file(it, top)))),
    ("chmod", |it, top| it.chmod(&format!("{top}/f"), 0o600).map(drop)),
    ("chmod of the top", |it, top| it.chmod(top, 0o700).map(drop)),
    ("unlink", |it, top| it.remove(&format!("{top}/f")).map(drop)),
    ("rmdir", |it, top| it.remove(&format!("{top}/d")).map(drop)),
    ("rename", |it, top| it.rename(&format!("{top}/f"), &format!("{top}/d/f")).map(drop)),
    ("link", |it, top| it.link(&format!("{top}/f"), top)),
    ("xattr", |it, top| it.submit(xattr(it, top, b"user.b", "1"))),
    ("role", |it, top| it.submit(xattr(it, &format!("{top}/d"), ROLE_XATTR, "queue"))),
    ("fence", |it, top| it.submit(xattr(it, top, FENCE_XATTR, "/lock"))),
    ("ticket", |it, top| it.enqueue(&format!("{top}/lock/t")).map(drop)),
    ("drop set-id", |it, top| it.submit(Command::DropSetId { ino: file(it, top), bits: SET_ID })),
    ("remove xattr", |it, top| {
        it.submit(Command::RemoveXattr { ino: file(it, top), name: b"user.a"[..].into() })
    }),
    ("allocate", |it, top| {
        let how = AllocateMode::Grow;
        it.submit(Command::Allocate { ino: file(it, top), offset: 0, length: 9, how })
    }),
    ("write back", |it, top| {
        let ino = file(it, top);
        it.submit(Command::Store(Stored { ino, offset: 0, data: [1].into(), changed: [1].into() }))
    }),
    ("unlink as owner", |it, top| {
        let unlink = Command::Unlink { parent: it.inode(top), name: b"f"[..].into() };
        it.submit(unlink.by(std::iter::once(0..1).collect()))
    }),
    ("write with an author", |it, top| {
        it.submit(it.tree.with_author(writing(file(it, top)), Author { uid: USER, pid: 1 }))
    }),
    ("replace", |it, top| {
        let seen = it.tree.revision(file(it, top)).unwrap();
        it.submit(Replace { path: format!("{top}/f").into(), seen, data: [1].into() }.to_command())
    }),
    ("break a lock", |it, top| {
        let ino = it.inode(&format!("{top}/held"));
        let token = it.tree.lock_holder(ino).unwrap().token.unwrap();
        it.submit(ConditionalBreak { ino, token }.to_command())
    }),
    ("graft content", |it, top| {
        it.graft_after(top, |copy| copy.submit(writing(file(copy, top))).unwrap())
    }),
    ("graft a removal", |it, top| {
        it.graft_after(top, |copy| drop(copy.remove(&format!("{top}/d")).unwrap()))
    }),
    ("graft a znode", |it, top| {
        let path = &format!("/zk{top}/new");
        it.graft_after(path, |copy| drop(copy.make(path, NewNode::File, 0o644).unwrap()))
    }),
    ("promote a znode", |it, top| it.set_role(&format!("/zk{top}/z"), "lock").map(drop)),
];

/// Changes that need no root.
const USERS_CHANGES: &[(&str, Change)] = &[
    ("shared lock", |it, top| it.submit(lock(it, &format!("{top}/f"), LockMode::Shared))),
    ("exclusive lock", |it, top| it.submit(lock(it, &format!("{top}/f"), LockMode::Exclusive))),
    ("create as a user", |it, top| {
        it.submit(Command::Create(Create {
            parent: it.inode(&format!("{top}/open")),
            name: b"new"[..].into(),
            node: NewNode::File,
            mode: 0o644,
            uid: USER,
            gid: USER,
            ticket: None,
            wait: false,
        }))
    }),
];

/// Each scope, a directory, and whether root's and users' changes below it succeed.
fn expectations() -> [(Scope, &'static str, bool, bool); 8] {
    let paths: &[&str] = &["/app", "/zk/app"];
    [
        (scope(None, false), "/apple", true, true),
        (below(&[]), "/app", false, false),
        (scope(Some(&[]), true), "/app", false, false),
        (below(paths), "/app", true, true),
        (below(paths), "/apple", false, false),
        (scope(None, true), "/apple", false, true),
        (scope(Some(paths), true), "/app", false, true),
        (scope(Some(paths), true), "/apple", false, false),
    ]
}

#[test]
fn a_command_succeeds_only_within_the_scope() {
    for (scope, top, root_may, users_may) in expectations() {
        let mut it = scoped(scope.clone());
        it.reload();
        let before = it.tree.clone();

        for (changes, may) in [(CHANGES, root_may), (USERS_CHANGES, users_may)] {
            for (name, change) in changes {
                it.tree = before.clone();
                let expected = if may { Ok(()) } else { Err(Refusal::Squashed) };
                assert_eq!(change(&mut it, top), expected, "{name} in {top} with {scope:?}");

                let state = |tree: &Tree| (tree.change_mark(), tree.lock_count());
                assert!(may || state(&it.tree) == state(&before), "{name} changed the tree");
            }
        }
    }
}

#[test]
fn a_znode_changes_only_within_the_scope() {
    let acl = |path: String| Operation::SetAcl {
        path,
        acl: AclList::world(Permissions::ALL),
        version: ANY_VERSION,
    };
    for (scope, top, root_may, users_may) in expectations() {
        let at = |name| format!("{top}/{name}");
        let mut it = scoped(scope.clone());
        it.reload();
        let before = it.tree.clone();

        for (operations, may) in [
            (vec![Operation::Check { path: at("z"), version: ANY_VERSION }], true),
            (vec![create(&at("new")), set(&at("new"), "1"), create(&at("new/child"))], users_may),
            (vec![create_as(&at("e"), Lifetime::Ephemeral, true)], users_may),
            (vec![create(&at("z/child"))], users_may),
            (vec![set(top, "1")], users_may),
            (vec![acl(at("z"))], users_may),
            (vec![delete(&at("z"))], users_may),
            (vec![delete(&at("roots"))], root_may),
            (vec![create("/top")], root_may && scope.write.is_none()),
            (vec![set(&at("z"), "1"), create("/top")], root_may && scope.write.is_none()),
        ] {
            it.tree = before.clone();
            let expected = if may { Ok(()) } else { Err(ZnodeError::NoAuth) };
            assert_eq!(it.run(operations.clone()), expected, "{operations:?} with {scope:?}");
            assert!(may || it.tree.change_mark() == before.change_mark(), "{operations:?}");
        }
    }
}

#[test]
fn nothing_crosses_the_boundary() {
    let mut it = scoped(below(&["/app", "/app/f", "/apple/held"]));
    for (old, new) in [
        ("/apple/f", "/app/new"),
        ("/app/f", "/apple/new"),
        ("/app/f", "/apple/held"),
        ("/app", "/moved"),
        ("/apple", "/app/d/apple"),
    ] {
        assert_eq!(it.rename(old, new), Err(Refusal::Squashed), "{old} to {new}");
    }
    assert_eq!(it.link("/apple/f", "/app"), Err(Refusal::Squashed));
    assert_eq!(it.link("/app/f", "/apple"), Err(Refusal::Squashed));
    assert_eq!(it.remove("/apple/held"), Err(Refusal::Squashed));
    assert!(it.write("/apple/held", "a file can be a scope's path").is_ok());
    assert_eq!(it.submit(xattr(&it, "/", SQUASH_XATTR, "0")), Err(Refusal::Squashed));
    assert_eq!(it.submit(issuing(8, scope(None, false))), Err(Refusal::Squashed));

    // A file with a name outside is protected under all of its names.
    let (ino, parent) = (it.inode("/apple/f"), it.inode("/app"));
    it.as_replica(Command::Link { ino, parent, name: b"shared"[..].into() });
    assert_eq!(it.write("/app/shared", "x"), Err(Refusal::Squashed));
    it.rename("/app/shared", "/app/f").unwrap();
    assert_eq!(it.write("/app/f", "x"), Err(Refusal::Squashed));

    // The scope stays with the path, and does not follow a link there.
    let observer = std::mem::replace(&mut it.mount, SessionId(2));
    it.rename("/app", "/moved").unwrap();
    it.make("/app", NewNode::Symlink { target: b"moved"[..].into() }, 0o777).unwrap();
    it.mount = observer;
    assert_eq!(it.write("/moved/held", "x"), Err(Refusal::Squashed));
}

#[test]
fn unlinked_files_and_hidden_tickets_stay_writable() {
    let mut it = scoped(below(&["/app"]));
    let unlinked = it.inode("/app/f");
    it.remove("/app/f").unwrap();
    assert_eq!(it.submit(writing(unlinked)), Ok(()));

    it.enqueue("/app/lock/t").unwrap();
    let Ok(Reply::Queued { ino, .. }) = it.enqueue("/app/lock/t") else { panic!("not queued") };
    assert_eq!(it.submit(writing(ino)), Ok(()));
    assert_eq!(it.submit(Command::CloseSession), Ok(()));
}

#[test]
fn a_gateway_leaves_the_sessions_of_other_tokens_alone() {
    let refused = ZnodeReply::Rejected(ZnodeError::NoAuth);
    let mut it = populated();
    let of_replica = it.client;
    it.submit(issuing(TOKEN, below(&[]))).unwrap();
    it.submit(issuing(8, below(&[]))).unwrap();
    it.become_observer(8, 1);
    let of_other_token = it.client;
    it.become_observer(TOKEN, 2);
    let of_same_token = it.client;
    it.submit(Command::CloseSession).unwrap();
    it.become_observer(TOKEN, CERTIFICATE);
    it.reload();

    for foreign in [of_replica, of_other_token, of_same_token] {
        assert_eq!(it.propose(&ZnodeCommand::ExpireSessions(vec![foreign])), refused);
    }
    assert_eq!(it.resume(of_replica.session), refused);
    assert_eq!(it.resume(of_other_token.session), refused);
    assert_eq!(it.propose(&ZnodeCommand::Sweep(Vec::new())), refused);
    assert!(matches!(it.resume(of_same_token.session), ZnodeReply::Attached(_)));

    // On a replica, a session can gain znodes outside the scope. It cannot come back.
    let observer = std::mem::replace(&mut it.gateway, SessionId(1));
    assert!(matches!(it.resume(of_same_token.session), ZnodeReply::Attached(_)));
    it.gateway = observer;
    assert_eq!(it.resume(of_same_token.session), refused);

    assert_eq!(it.propose(&ZnodeCommand::ExpireSessions(vec![it.client])), ZnodeReply::Done);
    assert_eq!(it.resume(it.client.session), ZnodeReply::Rejected(ZnodeError::SessionExpired));
    assert_eq!(it.tree.tokens.of_client(it.client.session), None);
}

#[test]
fn a_scope_lasts_as_long_as_its_token_or_its_sessions() {
    let mut it = scoped(below(&[]));
    assert!(it.tree.admits_proposals(TOKEN, CERTIFICATE));
    assert!(!it.tree.admits_proposals(TOKEN, CERTIFICATE + 1), "it would have no scope");

    let mut recovered = Fixture { tree: it.tree.to_seed(0), ..Fixture::new() };
    recovered.reload();
    assert!(
        !recovered.tree.admits_mounts(TOKEN) || !recovered.tree.token_may_write(TOKEN, Ino::ROOT)
    );

    it.as_replica(Command::RevokeToken { token: TOKEN });
    assert!(!it.tree.admits_proposals(TOKEN, CERTIFICATE));
    it.tree.skip(it.tree.zxid() + TOKEN_LIFE_MAX / 1_000_000_000);
    it.as_replica(issuing(8, below(&[])));
    assert_eq!(it.write("/app/f", "x"), Err(Refusal::Squashed));

    it.submit(Command::CloseSession).unwrap();
    it.as_replica(issuing(9, below(&[])));
    assert!(it.tree.token(TOKEN).is_none() && !it.tree.tokens.has_scoped_hosts());
}

#[test]
fn a_scope_needs_its_level_and_valid_paths() {
    assert_eq!(Fixture::new().submit(issuing(TOKEN, below(&[]))), Err(Refusal::TooNew));

    let mut it = populated();
    it.make("/ln", NewNode::Symlink { target: b"app"[..].into() }, 0o777).unwrap();
    let long = "/a".repeat(513);
    for (path, expected) in [
        ("", "\"\" does not start with a slash"),
        ("app", "\"app\" does not start with a slash"),
        ("//", "/ is the whole tree"),
        ("/app/../apple", "such as `.` or `..`"),
        ("/app/f/x", "/app/f/x does not exist in the tree: create it first"),
        ("/a\nb", "/a\\nb does not exist"),
        ("/mnt/keep/app/d", "leave out the mount point"),
        ("/ln/d", "/ln is a symbolic link"),
        (&long, "longer than 1024 bytes"),
    ] {
        let scope = below(&[path]).normalized();
        let error = scope.check(&it.tree).unwrap_err().to_string();
        assert!(error.contains(expected), "{path}: {error}");
        assert_eq!(it.submit(issuing(TOKEN, scope)), Err(Refusal::Invalid), "{path}");
    }

    assert_eq!(
        below(&["/app"; SCOPE_PATHS_MAX + 1]).check(&it.tree),
        Err(ScopeError::TooManyPaths)
    );
    assert_eq!(below(&["/b", "//a//c/", "/b/"]).normalized(), below(&["/a/c", "/b"]));
}

/// The bytes are part of feature level 4.
#[test]
fn the_command_and_the_snapshot_records_keep_their_encoding() {
    let terms = TokenTerms { mount: true, name: None, uses: 2, life: 9 };
    let command = ScopedToken { token: TOKEN, terms, scope: scope(Some(&["/app"]), true) };
    let bytes = bincode::encode_to_vec(command.to_command(), bincode::config::standard()).unwrap();
    assert_eq!(bytes, b"\x0d\x00\x05token\x0d\x07\x01\x00\x02\x09\x01\x01\x04/app\x01\x00");

    let it = scoped(command.scope);
    let session = u8::try_from(it.client.session.0).unwrap();
    let records = [&b"\x00\x07\x01\x01\x04/app\x01\x01"[..], &[session, 7]].concat();
    assert!(it.snapshot().windows(records.len()).any(|bytes| bytes == records));
}

/// Returns a tree of the latest level, whose mount may write `paths`.
fn team(paths: &[&str]) -> Fixture {
    let mut it = scoped(below(paths));
    it.tree.level = LEVEL;
    it.checks_invariants = false;
    it
}

/// Returns the registration of a job that says that it holds `path` and had the ticket 99.
fn registration(it: &Fixture, path: &str, owner: u64) -> Command {
    let job = jobs::HeldLock {
        queue: it.ino(path).unwrap().0,
        ticket: Some(99),
        token: 1,
        shared: false,
    };
    jobs::Record::new(&it.tree, job, b"").register(owner, 1, 0)
}

/// J12
#[test]
fn a_team_registers_jobs_but_cannot_hinder_those_of_others() {
    let mut it = team(&["/app"]);
    for (owner, path) in (1..).zip(["/app/f", "/apple/f"]) {
        it.submit(registration(&it, path, owner)).unwrap();
        it.as_replica(registration(&it, path, owner));

        let predecessor = jobs::predecessor(&it.tree, SessionId(2), owner).unwrap();
        assert_eq!(predecessor.is_some(), path == "/app/f");
    }

    let Command::Lock(plain) = registration(&it, "/app/f", 3) else { unreachable!() };
    for command in [
        Command::Lock(Lock { mode: LockMode::Exclusive, ..plain.clone() }),
        Command::Lock(Lock { end: 5, ..plain.clone() }),
        Command::Unlock { ino: jobs::REGISTRY, owner: 1, start: 0, end: 5 },
        Command::BreakLock { ino: jobs::REGISTRY },
    ] {
        assert_eq!(it.submit(command), Err(Refusal::Squashed));
    }
    assert_eq!(team(&[]).submit(Command::Lock(plain.clone())), Err(Refusal::Squashed));
    assert_eq!(scoped(below(&["/app"])).submit(Command::Lock(plain)), Err(Refusal::Squashed));
}

#[test]
fn the_hosts_of_one_token_leave_locks_for_others() {
    let mut it = team(&["/app"]);
    it.tree.limits.inodes = 1000;

    let mut taken = 0;
    for host in b'a'..=b'e' {
        let client = format!("mount-{CERTIFICATE:016x}").into_bytes().into();
        let open = Command::OpenSession {
            host: [host].into(),
            client,
            replica: ReplicaId(1),
            nonce: 1,
            timeout_ms: 1,
            seen: 0,
        };
        it.apply(SessionId::NONE, open).unwrap();
        it.mount = SessionId(it.tree.zxid());

        taken += (0..)
            .take_while(|owner| it.submit(registration(&it, "/app/f", *owner)).is_ok())
            .count();
    }
    assert_eq!(taken as u64, it.tree.user_capacity().locks * 3 / 4);

    it.as_replica(issuing(TOKEN + 1, below(&["/apple"])));
    it.become_observer(TOKEN + 1, CERTIFICATE + 1);
    it.submit(registration(&it, "/apple/f", 1)).unwrap();
}
