//! Quotas, the reserve and the limits on locks, on a tree without a cluster.

use super::room::Allowance;
use super::*;
use crate::limits::LOCK_COMMAND_BYTES_MAX;
use crate::tree::history::Author;
use crate::tree::history::tests::random_step;
use crate::tree::znodes::ZnodeError;
use crate::tree::znodes::tests::fixture::{Fixture, create, create_as, set};
use crate::tree::znodes::tests::random::Dice;
use crate::tree::*;

type Checked = Result<(), Refusal>;

const OVER: Checked = Err(Refusal::OVER_QUOTA);
const FULL: Checked = Err(Refusal::NoSpace);
const NO_LOCKS: Checked = Err(Refusal::NoLocks);
const ROOT: u32 = 0;
const USER: u32 = 1000;

fn at_level(level: Level) -> Fixture {
    let mut it = Fixture::new();
    it.tree.level = level;
    it
}

/// Returns a tree with `/free`, and with `/q`, which has this quota.
fn with_quota(limits: &str) -> Fixture {
    let mut it = at_level(5);
    it.mkdir("/free").and(it.mkdir("/q")).and(it.limit("/q", limits)).unwrap();
    it
}

/// Returns a tree of 100,000 bytes and 1,000 inodes, with the writable `/d` and `/d/f`.
fn small(level: Level) -> Fixture {
    let mut it = at_level(level);
    it.tree.limits = TreeLimits { file_bytes: 100_000, tree_bytes: 100_000, inodes: 1000 };
    it.mkdir("/d").and(it.touch("/d/f")).unwrap();
    it.checks_invariants = false;
    it
}

impl Fixture {
    fn ino_of(&self, path: &str) -> Ino {
        self.ino(path).expect(path)
    }

    fn run_as(&mut self, uid: u32, command: Command) -> Checked {
        let command = self.tree.with_user(command, Author { uid, pid: 1 });
        self.apply(self.mount, command).map(drop)
    }

    fn mkdir(&mut self, path: &str) -> Checked {
        self.make(path, NewNode::Directory, 0o777).map(drop)
    }

    fn touch(&mut self, path: &str) -> Checked {
        self.make(path, NewNode::File, 0o666).map(drop)
    }

    fn create_in(&mut self, uid: u32, directory: &str) -> Checked {
        let parent = self.ino_of(directory);
        let name = self.tree.zxid().to_string().into_bytes().into();
        let node = NewNode::File;

        let new = Create { parent, name, node, mode: 0o666, uid, gid: 1, ticket: None, wait: true };
        self.run_as(uid, Command::Create(new))
    }

    fn fill(&mut self, uid: u32, ino: Ino, length: usize) -> Checked {
        let place = WritePosition::Replace(0);
        let data = vec![1; length].into();
        self.run_as(uid, Command::Write(Write { ino, place, data, clear_set_id: false }))
    }

    fn put(&mut self, path: &str, length: usize) -> Checked {
        if self.ino(path).is_err() {
            self.touch(path)?;
        }
        self.fill(ROOT, self.ino_of(path), length)
    }

    fn xattr_as(&mut self, uid: u32, path: &str, name: &[u8], value: &str) -> Checked {
        let ino = self.ino_of(path);
        let value = value.as_bytes().into();
        self.run_as(uid, Command::SetXattr { ino, name: name.into(), value, how: XattrMode::Set })
    }

    fn limit(&mut self, path: &str, limits: &str) -> Checked {
        self.xattr_as(ROOT, path, QUOTA_XATTR, limits)
    }

    fn link_into(&mut self, path: &str, directory: &str) -> Checked {
        let name = b"link"[..].into();
        self.run_as(
            ROOT,
            Command::Link { ino: self.ino_of(path), parent: self.ino_of(directory), name },
        )
    }

    fn mv(&mut self, old: &str, new: &str) -> Checked {
        self.rename(old, new).map(drop)
    }

    fn used(&self, path: &str) -> SubtreeUsage {
        self.tree.quota(self.ino_of(path)).unwrap().used
    }

    fn restart(&mut self) {
        self.tree = Tree::read_snapshot(&mut &self.snapshot()[..], LEVEL).unwrap();
    }

    /// Makes a new session of `host` the mount.
    fn move_to(&mut self, host: &str, client: &str) {
        let host = host.as_bytes().into();
        let client = client.as_bytes().into();
        let replica = ReplicaId(1);

        let open = Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 1, seen: 0 };
        self.apply(SessionId::NONE, open).unwrap();
        self.mount = SessionId(self.tree.zxid());
    }

    /// Moves the mount to an observer whose token may write everywhere below `/d`.
    fn move_to_scoped_host(&mut self) {
        let terms = TokenTerms { mount: true, name: None, uses: 1, life: TOKEN_LIFE_MAX };
        let scope = Scope { write: Some(vec!["/d".into()]), root_squash: false };

        self.run_as(ROOT, ScopedToken { token: 7, terms, scope }.to_command()).unwrap();
        self.run_as(ROOT, Command::RedeemToken { token: 7, name: "web".into(), joiner: 1 })
            .unwrap();
        self.move_to("web", "mount-0000000000000001.1");
    }

    fn lock_range(&mut self, uid: u32, path: &str, start: u64, end: u64) -> Checked {
        let who = TicketInfo { pid: 1, uid, command: Box::default() };
        let mode = LockMode::Shared;

        let lock = Lock { ino: self.ino_of(path), owner: 1, start, end, mode, wait: false, who };
        self.run_as(uid, Command::Lock(lock))
    }

    /// Takes ranges of three bytes in new files until one is refused, and returns their number.
    fn hoard_locks(&mut self, uid: u32) -> u64 {
        let mut path = String::new();
        for count in 0..5000 {
            if count % 50 == 0 {
                path = format!("/d/{}", self.tree.zxid());
                self.touch(&path).unwrap();
            }
            if let Err(refusal) = self.lock_range(uid, &path, 4 * count, 4 * count + 2) {
                assert_eq!(refusal, Refusal::NoLocks);
                return count;
            }
        }
        panic!("no lock was refused")
    }
}

#[test]
fn limits_are_parsed_strictly() {
    let both = QuotaLimits { bytes: Some(5), inodes: Some(0) };
    assert_eq!(QuotaLimits::parse(b" inodes=0 bytes=5\n"), Some(both));
    assert_eq!(both.to_string(), "bytes=5 inodes=0");

    for wrong in ["", "5", "bytes=", "bytes=-1", "bytes=1M", "bytes=1 bytes=2", "files=1"] {
        assert_eq!(with_quota("bytes=1").limit("/q", wrong), Err(Refusal::Invalid), "{wrong}");
    }
}

/// M8
#[test]
fn a_quota_refuses_growth_to_the_byte_and_never_a_reduction() {
    let mut it = with_quota("bytes=1000 inodes=3");
    it.touch("/q/a").and(it.touch("/q/b")).unwrap();
    assert_eq!(it.touch("/q/c"), OVER);
    assert_eq!(it.touch("/q/a"), Err(Refusal::AlreadyExists));

    let left = 1000 - it.used("/q").bytes as usize;
    assert_eq!(it.put("/q/a", left + 1), OVER);
    assert_eq!(it.put("/q/a", left), Ok(()));
    assert_eq!(it.xattr_as(ROOT, "/q/b", b"user.a", ""), OVER);
    assert_eq!(it.mv("/q/b", "/q/bb"), OVER);
    assert_eq!(it.mv("/q/b", "/q/c"), Ok(()));
    assert_eq!(it.put("/free/a", 5000), Ok(()));

    it.limit("/q", "bytes=1").unwrap();
    assert_eq!(it.put("/q/a", 10), Ok(()));
    it.run_as(ROOT, Command::RemoveXattr { ino: it.ino_of("/q"), name: QUOTA_XATTR.into() })
        .unwrap();
    assert_eq!(it.put("/q/a", 5000), Ok(()));
    assert!(it.tree.ledger == Ledger::default());
}

/// M8
#[test]
fn an_inner_quota_does_not_lift_an_outer_one() {
    let mut it = with_quota("bytes=1000");
    it.mkdir("/q/inner").and(it.limit("/q/inner", "bytes=9000 inodes=2")).unwrap();

    assert_eq!(it.put("/q/inner/a", 2000), OVER);
    assert_eq!(it.touch("/q/inner/b"), OVER);

    let room = it.tree.room_at(it.ino_of("/q/inner/a"));
    assert_eq!(room.bytes, Allowance { limit: 1000, free: 1000 - it.used("/q").bytes as u64 });
    assert_eq!(room.inodes, Allowance { limit: 2, free: 0 });

    it.tree.drop_ledger();
    assert_eq!(it.tree.room_at(it.ino_of("/q/inner/a")), room);
}

/// M8
#[test]
fn renames_and_links_are_charged() {
    let mut it = with_quota("bytes=1000");
    it.put("/free/large", 2000).and(it.put("/free/small", 600)).and(it.touch("/q/old")).unwrap();
    it.mkdir("/free/d").and(it.mkdir("/q/d")).unwrap();

    assert_eq!(it.mv("/free/large", "/q/new"), OVER);
    assert_eq!(it.mv("/free/large", "/q/old"), OVER);
    assert_eq!(it.link_into("/free/large", "/q"), OVER);
    assert_eq!(it.mv("/free/d", "/q/e"), Err(Refusal::CrossDevice));
    assert_eq!(it.mv("/q/d", "/free/e"), Err(Refusal::CrossDevice));

    // A file counts once, and through whichever name it is written.
    assert_eq!(it.link_into("/free/small", "/q").and(it.link_into("/free/small", "/q/d")), Ok(()));
    assert_eq!(it.put("/free/small", 2000), OVER);
    it.remove("/q/link").unwrap();
    assert_eq!(it.put("/free/small", 2000), OVER);
    it.mv("/q/d/link", "/free/link").unwrap();
    assert_eq!(it.put("/free/small", 2000), Ok(()));
    assert_eq!(it.mv("/q", "/free/q"), Ok(()));
}

/// M8
#[test]
fn a_removed_file_is_charged_until_it_is_released() {
    let mut it = with_quota("bytes=1000");
    it.mkdir("/q/d").and(it.put("/q/d/f", 600)).unwrap();
    let open = it.ino_of("/q/d/f");
    let directory = it.ino_of("/q/d");
    it.remove("/q/d/f").and(it.remove("/q/d")).unwrap();

    let release = |it: &mut Fixture, ino| {
        for session in [it.mount, it.gateway] {
            it.apply(session, Command::LetGo { inodes: vec![ino] }).unwrap();
        }
    };
    release(&mut it, directory);
    it.restart();
    assert_eq!(it.fill(ROOT, open, 2000), OVER);
    assert_eq!(it.put("/q/new", 600), OVER);

    release(&mut it, open);
    assert_eq!(it.put("/q/new", 600), Ok(()));
}

/// M8
#[test]
fn only_root_of_an_unrestricted_host_sets_a_quota() {
    let refused = Err(Refusal::NotPermitted);
    assert_eq!(small(4).limit("/d", "bytes=1"), refused);
    assert_eq!(small(5).limit("/d/f", "bytes=1"), Err(Refusal::NotADirectory));
    assert_eq!(small(5).xattr_as(USER, "/d", QUOTA_XATTR, "bytes=1"), refused);

    let mut scoped = small(5);
    scoped.move_to_scoped_host();
    assert_eq!(scoped.limit("/d", "bytes=1"), refused);

    let mut it = small(5);
    let replica = it.mount;
    it.move_to("web", "mount-1");
    assert_eq!(it.limit("/d", "bytes=1"), Ok(()));

    let observer = std::mem::replace(&mut it.mount, replica);
    it.xattr_as(ROOT, "/", SQUASH_XATTR, "1").unwrap();
    it.mount = observer;
    assert_eq!(it.limit("/d", "bytes=2"), refused);
}

#[test]
fn a_subtree_above_its_quota_is_saved_with_it() {
    let mut it = with_quota("bytes=1000");
    it.put("/q/f", 600).and(it.limit("/q", "bytes=100")).unwrap();

    let saved = it.tree.extract(b"/q").ok().unwrap();
    let quota = saved.quota(saved.at_path(b"/q").unwrap()).unwrap();
    assert_eq!((quota.limits.bytes, quota.used), (Some(100), it.used("/q")));
}

/// M8
#[test]
fn a_directory_quota_holds_for_zookeeper_clients() {
    let mut it = at_level(5);
    it.mkdir("/zk/a").and(it.limit("/zk/a", "bytes=1000 inodes=5")).unwrap();
    let exceeded = Err(ZnodeError::QuotaExceeded);
    let data = "x".repeat(600);

    let two_large = [create("/a/1"), set("/a/1", &data), create("/a/1/2"), set("/a/1/2", &data)];
    assert_eq!(it.run(two_large), exceeded);
    assert_eq!(it.run([create("/a/1"), set("/a/1", &data), create("/a/1/2")]), Ok(()));
    assert_eq!(it.run([create("/a/3"), create("/a/4")]), exceeded);
    assert_eq!(it.run([create("/b"), set("/b", &data)]), Ok(()));
}

/// M8
#[test]
fn a_hard_quota_of_zookeeper_holds_for_mounts_from_level_5() {
    for (level, expected) in [(4, Ok(())), (5, OVER)] {
        let mut it = at_level(level);
        let limits = "/zookeeper/quota/a/zookeeper_limits";
        it.run([create("/zookeeper/quota/a"), create(limits)]).unwrap();
        it.run([create("/zookeeper/quota/a/zookeeper_stats")]).unwrap();
        it.run([set(limits, "countHardLimit=3;byteHardLimit=10")]).unwrap();

        it.mkdir("/zk/a").and(it.put("/zk/a/1", 6)).and(it.put("/zk/a/2", 4)).unwrap();
        it.put("/zk/outside", 5).unwrap();
        assert_eq!(it.mv("/zk/a/2", "/zk/a/3"), Ok(()));

        assert_eq!(it.put("/zk/a/1", 7), expected);
        assert_eq!(it.touch("/zk/a/4"), expected);
        assert_eq!(it.mv("/zk/outside", "/zk/a/3"), expected);
        assert_eq!(it.tree.room_at(it.ino_of("/zk/a")).inodes.limit == 3, expected == OVER);
    }
}

/// The fixture compares the ledger with a new one after every entry.
#[test]
fn no_random_change_escapes_the_ledger_or_the_limit() {
    crate::seeds::each(1..=crate::seeds::variable("SEEDS").unwrap_or(6).min(200), |seed| {
        let mut it = with_quota("bytes=100000 inodes=8");
        it.mkdir("/q/inner").and(it.limit("/q/inner", "inodes=4")).unwrap();
        it.limit("/zk", "inodes=30").unwrap();
        let quota = it.ino_of("/q");
        let mut dice = Dice(seed);

        for step in 0..500 {
            random_step(&mut it, &mut dice);
            if step == 250 {
                it.limit("/", "inodes=1000").unwrap();
            }

            // Each orphan's list of quotas is added without a check.
            let used = it.tree.quota(quota).unwrap().used;
            assert!(used.count <= 8 && used.bytes <= 100_000 + 8 * 50, "{used:?}");
        }

        it.apply(it.mount, Command::CloseSession).unwrap();
        it.apply(it.gateway, Command::CloseSession).unwrap();
    });
}

/// M9
#[test]
fn only_root_of_an_unrestricted_host_takes_the_reserve() {
    let mut old = small(4);
    assert_eq!(old.fill(USER, old.ino_of("/d/f"), 99_000), Ok(()));

    let mut it = small(5);
    let file = it.ino_of("/d/f");
    let left = 95_000 - it.tree.usage().bytes as usize;
    assert_eq!(it.fill(USER, file, left + 1), FULL);
    assert_eq!(it.fill(USER, file, left), Ok(()));
    assert_eq!(it.tree.room_at(Ino::ROOT).user_bytes, 0);
    assert_eq!(it.create_in(USER, "/d"), FULL);
    assert_eq!(it.run([create("/znode")]), Err(ZnodeError::QuotaExceeded));

    assert_eq!(it.create_in(ROOT, "/d"), Ok(()));
    assert_eq!(it.fill(ROOT, file, left + 5001), FULL);
    assert_eq!(it.fill(ROOT, file, left + 1000), Ok(()));

    it.move_to_scoped_host();
    assert_eq!(it.fill(ROOT, file, left + 1001), FULL);
    assert_eq!(it.fill(ROOT, file, 0), Ok(()));
    while it.create_in(ROOT, "/d").is_ok() {}
    assert_eq!(it.tree.usage().inodes, 950);

    it.move_to("b", "");
    assert_eq!(it.create_in(USER, "/backup/lock"), FULL);
    assert_eq!(it.create_in(ROOT, "/backup/lock"), Ok(()));
}

/// M10
#[test]
fn locks_are_limited_for_each_host_and_in_all() {
    let mut it = small(5);
    it.mkdir("/zk/queue").unwrap();
    it.xattr_as(ROOT, "/zk/queue", ROLE_XATTR, "lock").unwrap();
    it.lock_range(USER, "/d/f", 0, 2).unwrap();
    assert_eq!(it.hoard_locks(USER), 972);

    it.restart();
    assert_eq!(it.create_in(USER, "/backup/lock"), NO_LOCKS);
    let ticket = create_as("/queue/t", znodes::Lifetime::Ephemeral, true);
    assert_eq!(it.run([ticket]), Err(ZnodeError::QuotaExceeded));

    // A range can be extended and shortened, but not split.
    let ino = it.ino_of("/d/f");
    let unlock = |start, end| Command::Unlock { ino, owner: 1, start, end };
    assert_eq!(it.lock_range(USER, "/d/f", 3, 5), Ok(()));
    assert_eq!(it.run_as(USER, unlock(1, 1)), NO_LOCKS);
    assert_eq!(it.run_as(USER, unlock(0, 1)), Ok(()));

    it.move_to("a", "second session");
    assert_eq!(it.hoard_locks(USER), 0);
    assert_eq!(it.hoard_locks(ROOT), 51);

    for (host, expected) in [("b", 973), ("c", 973), ("d", 922), ("e", 0)] {
        it.move_to(host, "");
        assert_eq!(it.hoard_locks(USER), expected, "{host}");
    }
    assert_eq!(it.hoard_locks(ROOT), 204);
    assert_eq!(it.tree.check(), Ok(()));
}

/// M10
#[test]
fn the_limits_on_locks_begin_at_level_5() {
    for (level, is_limited) in [(4, false), (5, true)] {
        let mut it = small(level);
        let command = vec![0; LOCK_COMMAND_BYTES_MAX + 1].into();
        let who = TicketInfo { pid: 1, uid: 0, command };
        let mode = LockMode::Shared;
        let lock =
            Lock { ino: it.ino_of("/d/f"), owner: 1, start: 0, end: 1, mode, wait: false, who };
        assert_eq!(it.run_as(ROOT, Command::Lock(lock)).is_err(), is_limited);

        (1..1000).for_each(|n| it.lock_range(ROOT, "/d/f", 4 * n, 4 * n).unwrap());
        assert_eq!(it.lock_range(USER, "/d", 0, 0).is_err(), is_limited);
    }
}
