//! Replays random logs, and compares each host's patched tree with a new image after every entry.

mod delta;
mod outline;

use super::*;
use crate::tree::znodes::tests::fixture::{Fixture, create};
use crate::tree::znodes::tests::random::{self, Dice};
use crate::tree::*;

const SECRET: &str = "top-secret";
const CERTIFICATE: u64 = 0xabc;
/// What the hosts read. The first host also writes. The last is a process that gets outlines.
const SCOPES: [&[&str]; 6] = [
    &["/a", "/b", "/zk", "/lock"],
    &["/a/a", "/b/b/a", "/zk/a"],
    &["/a", "/zk/a/b", "/zk/b"],
    &["/a/b", "/b/a/a"],
    &["/never/there"],
    &["/a/\0l", "/a/a/a", "/a/b/b/\0e", "/b/\0n", "/zk/\0l", "/lock/\0e"],
];

fn viewer(number: usize) -> Viewer {
    let subtrees = Arc::new(Subtrees::new(SCOPES[number]));
    let certificate = CERTIFICATE + number as u64;
    let viewer = Viewer { token: 1, certificate, subtrees: subtrees.clone(), narrowed: None };
    if number + 1 < SCOPES.len() {
        return viewer;
    }

    let whole = Viewer { subtrees: Arc::new(Subtrees::new(["/"])), ..viewer };
    let wanted = Wanted { paths: Vec::new(), client: Name::default() };
    Viewer { subtrees, ..whole.narrowed_to(wanted) }
}

fn image(tree: &Tree, number: usize) -> Image {
    Image::new(Arc::new(tree.clone()), viewer(number))
}

fn assert_no_secret(bytes: &[u8]) {
    assert!(!bytes.windows(SECRET.len()).any(|part| part == SECRET.as_bytes()));
}

/// A replica's tree, and the trees of its hosts.
struct Replay {
    tree: Tree,
    viewers: Viewers<usize>,
    hosts: Vec<Tree>,
    images: usize,
    patches: usize,
}

impl Replay {
    fn new(mut tree: Tree) -> Replay {
        let mut viewers = Viewers::default();
        (0..SCOPES.len()).for_each(|number| viewers.add(number, viewer(number), &tree));
        tree.set_watched(true);

        let hosts = vec![Tree::new(); SCOPES.len()];
        let mut replay = Replay { tree, viewers, hosts, images: 0, patches: 0 };
        replay.deliver();
        replay
    }

    fn follow(&mut self, entry: &[u8]) -> (Proposal, Outcome) {
        let (stamp, proposal) = entry::decode(entry, LEVEL).unwrap();
        let outcome = self.tree.apply(self.tree.zxid() + 1, stamp, &proposal);
        self.viewers.follow(&mut self.tree, &proposal, &outcome);
        (proposal, outcome)
    }

    /// Applies an entry, and returns the changes that each host has seen.
    fn apply(&mut self, entry: &[u8]) -> Vec<Vec<Change>> {
        let (proposal, outcome) = self.follow(entry);
        let seen = self.deliver();

        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.skip(self.tree.zxid());
            let expected = image(&self.tree, number).into_tree();
            let is_equal = host.projection_digest() == expected.projection_digest();
            assert!(is_equal, "host {number} after {proposal:?}: {:?}", outcome.changes);
            assert_eq!(host.usage().bytes, expected.usage().bytes);
            assert_eq!(host.locks, expected.locks);
        }
        seen
    }

    fn deliver(&mut self) -> Vec<Vec<Change>> {
        let mut seen = vec![Vec::new(); SCOPES.len()];
        for (number, feed) in self.viewers.take_feeds() {
            match feed {
                Feed::Image(new) => {
                    image(&self.tree, number).for_each(|piece| assert_no_secret(&piece));
                    delta::send(*new, &mut self.hosts[number]);
                    self.images += 1;
                }
                Feed::Patch { bytes, .. } => {
                    assert_no_secret(&bytes);
                    let patch = Piece::parse(&bytes).unwrap();
                    let patched = self.hosts[number].apply_patch(patch, LEVEL, &|_, _| {});
                    seen[number] = patched.unwrap().changes;
                    self.patches += 1;
                }
            }
        }
        seen
    }
}

/// Returns a tree with a scoped token, so that orphans have paths, and with a secret in `/s`.
fn fixture() -> Fixture {
    let mut it = Fixture::new();
    it.tree.level = LEVEL;
    it.tree.limit_work(3);
    it.checks_invariants = false;

    let terms = TokenTerms { mount: true, name: None, uses: 1, life: TOKEN_LIFE_MAX };
    let scope = Scope { write: Some(Vec::new()), root_squash: false };
    it.apply(it.mount, ScopedToken { token: 1, terms, scope }.to_command()).unwrap();
    for directory in ["/a", "/b", "/s", "/a/a", "/a/b", "/b/a", "/b/b"] {
        it.make(directory, NewNode::Directory, 0o777).unwrap();
    }
    it
}

fn open_session(it: &mut Fixture, client: String) -> SessionId {
    let (host, client) = (b"host"[..].into(), client.into_bytes().into());
    let replica = ReplicaId(1);
    let open = Command::OpenSession { host, client, replica, nonce: 1, timeout_ms: 1, seen: 0 };

    it.apply(SessionId::NONE, open).unwrap();
    SessionId(it.tree.zxid())
}

fn random_path(dice: &mut Dice) -> String {
    (0..=dice.below(4)).map(|_| dice.pick(&["/a", "/b"])).collect()
}

fn place(it: &Fixture, path: &str) -> Result<(Ino, Name), Refusal> {
    let (parent, name) = path.rsplit_once('/').unwrap();
    Ok((it.ino(parent)?, name.as_bytes().into()))
}

/// Returns a command on an inode, which may be an orphan or a ticket without a name.
fn inode_command(it: &Fixture, dice: &mut Dice, ino: Ino) -> Command {
    let who = TicketInfo { pid: 1, uid: 0, command: Box::default() };
    let owner = dice.below(2) as u64;
    let (start, end) = dice.pick(&[(0, u64::MAX), (0, 5), (3, 9)]);
    let offset = dice.pick(&[0, 3, 5000, 70_000, 200_000]);
    let length = dice.pick(&[1, 300, 66_000]);

    match dice.below(12) {
        0 | 1 => {
            let place = dice.pick(&[WritePosition::End, WritePosition::At(offset)]);
            let data = vec![it.tree.zxid() as u8; length as usize].into();
            Command::Write(Write { ino, place, data, clear_set_id: false })
        }
        2 => {
            let set = SetAttributes { size: Some(offset), ..SetAttributes::default() };
            Command::SetAttributes { ino, set }
        }
        3 => Command::Allocate { ino, offset, length, how: AllocateMode::PunchHole },
        4..=6 => {
            let mode = dice.pick(&[LockMode::Shared, LockMode::Exclusive]);
            Command::Lock(Lock { ino, owner, start, end, mode, wait: true, who })
        }
        7 => Command::Unlock { ino, owner, start, end },
        8 => Command::BreakLock { ino },
        9 => Command::LetGo { inodes: it.tree.kept_for(it.mount) },
        10 => OrphanCommand::Keep(vec![ino]).to_command(),
        _ => Command::EndEphemeral { ino, unrenewed: false },
    }
}

/// Applies at most one entry to the names below `/a` and `/b`.
fn step(it: &mut Fixture, dice: &mut Dice) -> Result<Reply, Refusal> {
    let [path, other] = [(); 2].map(|()| random_path(dice));
    let command = match dice.below(26) {
        20.. => return writers::tests::random_step(it, dice, &path),
        0 | 1 => return it.make(&path, NewNode::File, 0o666),
        2 | 3 => return it.make(&path, NewNode::Directory, 0o777),
        4 => return it.remove(&path),
        5 | 6 => return it.enqueue(&path),
        7 => return it.chmod(&path, dice.pick(&[0o700, 0o755, 0o777])),
        8 | 9 => {
            let ((from, name), (to, new_name)) = (place(it, &path)?, place(it, &other)?);
            let how = dice.pick(&[RenameMode::Replace, RenameMode::Replace, RenameMode::Exchange]);
            Command::Rename { from, name, to, new_name, how }
        }
        10 => {
            let (parent, name) = place(it, &other)?;
            Command::Link { ino: it.ino(&path)?, parent, name }
        }
        11 => {
            let role = dice.pick(&["plain", "lock", "locks", "ephemeral", "sequential", "queue"]);
            let (name, value) = (ROLE_XATTR.into(), role.as_bytes().into());
            Command::SetXattr { ino: it.ino(&path)?, name, value, how: XattrMode::Set }
        }
        12 => {
            let up_to = it.tree.zxid();
            let mark = ReplicaWatermark { replica: ReplicaId(1), up_to, as_of: up_to };
            return it.apply(SessionId::NONE, mark.to_command());
        }
        13 => return it.apply(SessionId::NONE, Command::Work),
        14 | 15 => {
            let recent = Ino(it.tree.next_ino - 1 - dice.below(8) as u64);
            let is_secret = it.tree.path(recent).is_some_and(|path| path.starts_with(b"/s"));
            inode_command(it, dice, if is_secret { Ino::LOCK } else { recent })
        }
        _ => inode_command(it, dice, it.ino(&path)?),
    };
    it.apply(it.mount, command)
}

/// Changes what no host may read.
fn plant_secret(it: &mut Fixture) {
    let path = format!("/s/{SECRET}");
    let name = format!("user.{SECRET}").into_bytes().into();
    let value = SECRET.as_bytes().into();

    it.mount = SessionId(2);
    let _ = it.remove(&path);
    it.make(&path, NewNode::File, 0o644).unwrap();
    it.write(&path, SECRET).unwrap();
    it.apply(it.mount, Command::SetXattr { ino: Ino::ROOT, name, value, how: XattrMode::Set })
        .unwrap();
    it.rename(&path, &format!("/{SECRET}")).unwrap();
}

/// P8
#[test]
fn a_patched_tree_equals_the_projection_and_holds_no_secret() {
    let seeds = crate::seeds::variable("SEEDS").unwrap_or(1).min(100);
    let counts = crate::seeds::each(1..=seeds, |seed| {
        let (mut it, mut dice) = (fixture(), Dice(seed));
        let names =
            [format!("mount-{CERTIFICATE:016x}"), "mount-0000000000000001".into(), "m".into()];
        let mut sessions = names.clone().map(|name| open_session(&mut it, name));
        it.gateway = sessions[0];
        it.client = it.connect();

        let mut replay = Replay::new(it.tree.clone());
        it.log.clear();
        for _ in 0..1000 {
            let number = dice.below(sessions.len());
            it.mount = sessions[number];
            match dice.below(60) {
                0 => plant_secret(&mut it),
                1 if number > 0 => {
                    it.apply(it.mount, Command::CloseSession).unwrap();
                    sessions[number] = open_session(&mut it, names[number].clone());
                }
                2..=12 => {
                    let state = random::read_all(&it);
                    random::step(&mut it, &mut dice, &state);
                }
                _ => _ = step(&mut it, &mut dice),
            }
            std::mem::take(&mut it.log).iter().for_each(|entry| _ = replay.apply(entry));
        }

        it.apply(sessions[0], Command::CloseSession).unwrap();
        replay.apply(&it.log[0]);
        assert_eq!(it.tree.check(), Ok(()));
        (replay.patches, replay.images)
    });
    assert!(counts.iter().all(|(patches, images)| *patches > 5 * images), "{counts:?}");
}

/// Runs `change` on the fixture, and returns what the host of `/a/a` sees of its last entry.
fn seen(it: &mut Fixture, change: impl Fn(&mut Fixture) -> Result<Reply, Refusal>) -> Vec<String> {
    let mut replay = Replay::new(it.tree.clone());
    change(it).unwrap();

    let changes = replay.apply(it.log.last().unwrap()).swap_remove(1);
    let kind = |change: &Change| format!("{change:?}").split(' ').next().unwrap().to_owned();
    changes.iter().map(kind).filter(|kind| kind != "Attributes").collect()
}

/// P8
#[test]
fn a_rename_across_the_boundary_looks_like_a_creation_or_a_removal() {
    let mut it = fixture();
    it.make("/s/f", NewNode::File, 0o644).unwrap();

    assert_eq!(seen(&mut it, |it| it.rename("/s/f", "/a/a/f")), ["Added"]);
    assert_eq!(seen(&mut it, |it| it.rename("/a/a/f", "/a/a/g")), ["Removed", "Added", "Moved"]);
    assert_eq!(seen(&mut it, |it| it.rename("/a/a/g", "/s/f")), ["Removed", "Stored", "Freed"]);
}

#[test]
fn a_file_with_two_names_loses_one_to_the_outside() {
    let mut it = fixture();
    it.make("/a/a/f", NewNode::File, 0o644).unwrap();
    let (parent, name) = place(&it, "/a/a/g").unwrap();
    it.apply(it.mount, Command::Link { ino: it.ino("/a/a/f").unwrap(), parent, name }).unwrap();

    assert_eq!(seen(&mut it, |it| it.rename("/a/a/g", "/s/g")), ["Removed"]);
}

#[test]
fn a_projection_has_the_subtrees_and_read_only_ancestors() {
    let mut it = fixture();
    it.make("/a/a/f", NewNode::File, 0o644).unwrap();
    it.write("/a/a/f", &"x".repeat(1 << 20)).unwrap();
    let (ino, parent) = (it.ino("/a/a/f").unwrap(), it.ino("/s").unwrap());
    it.apply(it.mount, Command::Link { ino, parent, name: b"link"[..].into() }).unwrap();
    assert!(image(&it.tree, 1).count() > 2);

    let host = image(&it.tree, 1).into_tree();
    let names = |path: &str| {
        let mut names = Vec::from_iter(host.names(host.at_path(path.as_bytes()).unwrap()));
        names.sort_unstable();
        String::from_utf8(names.join(&b' ')).unwrap()
    };
    assert_eq!(["/", "/a", "/b", "/b/b", "/a/a"].map(names), ["a b zk", "a", "b", "", "f"]);

    let attributes = |path: &str| host.attributes(host.at_path(path.as_bytes()).unwrap()).unwrap();
    assert_eq!([attributes("/a").mode, attributes("/a/a").mode], [0o555, 0o777]);
    assert_eq!((attributes("/a/a/f").links, attributes("/a/a/f").size), (1, 1 << 20));
}

#[test]
fn a_change_elsewhere_costs_a_host_nothing() {
    let mut it = fixture();
    let mut replay = Replay::new(it.tree.clone());
    it.log.clear();

    plant_secret(&mut it);
    it.make("/s/d", NewNode::Directory, 0o755).unwrap();
    it.log.iter().for_each(|entry| _ = replay.apply(entry));
    assert_eq!((replay.patches, replay.images), (0, SCOPES.len()));
}

fn wanted(path: &str, client: &str) -> Option<Wanted> {
    Some(Wanted { paths: vec![path.into()], client: client.as_bytes().into() })
}

/// J12
#[test]
fn a_command_keeps_the_file_that_it_locks_wherever_that_moves() {
    let client = format!("mount-{CERTIFICATE:016x}");
    for (moved, locks_first) in [("/a/a/f", true), ("/a", true), ("/a/a/f", false)] {
        let mut it = fixture();
        it.make("/a/a/f", NewNode::File, 0o644).unwrap();
        let ino = it.ino("/a/a/f").unwrap();
        let session = open_session(&mut it, client.clone());
        let who = TicketInfo { pid: 1, uid: 0, command: Box::default() };
        let lock =
            Lock { ino, owner: 1, start: 0, end: 9, mode: LockMode::Shared, wait: true, who };

        let mut replay = Replay::new(it.tree.clone());
        let connect = |replay: &mut Replay, number, client: &str| {
            let viewer = replay.tree.viewer(2, CERTIFICATE, wanted("/a/a", client)).unwrap();
            replay.viewers.add(number, viewer, &replay.tree);
        };
        connect(&mut replay, 0, &client);
        connect(&mut replay, 1, "another process");

        it.log.clear();
        for locks in [locks_first, !locks_first] {
            match locks {
                true => it.apply(session, Command::Lock(lock.clone())).unwrap(),
                false => it.rename(moved, "/s/new").unwrap(),
            };
        }
        it.log.iter().for_each(|entry| _ = replay.follow(entry));
        connect(&mut replay, 2, &client);
        replay.deliver();

        let sees_lock = [0, 1, 2].map(|number| replay.hosts[number].lock_holder(ino).is_some());
        assert_eq!(sees_lock, [true, false, true], "{moved}");
        assert_eq!(replay.hosts[0].at_path(b"/b"), None);
    }
}

#[test]
fn a_command_gets_the_paths_that_it_names_and_what_their_links_lead_to() {
    let mut it = fixture();
    it.make("/a/link", NewNode::Symlink { target: b"../b"[..].into() }, 0o777).unwrap();

    let paths = |path: &str| {
        let viewer = it.tree.viewer(2, 2, wanted(path, "job")).unwrap();
        let viewer = it.tree.widened(&viewer).unwrap_or(viewer);
        Vec::from_iter(viewer.subtrees.paths()).join(" ").replace("/\0", ":")
    };
    assert_eq!(["/a/b", "/a/link/a"].map(paths), ["/a/b", "/a:e /a/link:e /b:e /b/a"]);
    assert!(it.tree.viewer(2, 2, None).is_none());

    it.tree.level = 4;
    assert!(it.tree.viewer(2, 2, wanted("/a/b", "job")).is_none());
}

/// U4: the file holds entries, then their patches, an image and the snapshot, one per line.
#[test]
fn entries_patches_and_images_keep_their_encoding() {
    (READ_SCOPE_LEVEL..=LEVEL).for_each(compare_with_golden);
}

fn compare_with_golden(level: Level) {
    let golden = format!("{}/tests/golden/level{level}/projection.txt", env!("CARGO_MANIFEST_DIR"));
    let mut it = fixture();
    it.tree.level = level;
    let mut tree = it.tree.clone();
    it.log.clear();

    let terms = TokenTerms { mount: true, name: None, uses: 1, life: TOKEN_LIFE_MAX };
    let scope = Scope { write: Some(vec!["/a".into(), "/zk".into()]), root_squash: false };
    let issued = ScopedToken { token: 2, terms, scope };
    it.apply(it.mount, ReadToken { issued, read: vec!["/b".into()] }.to_command()).unwrap();
    it.mount = open_session(&mut it, format!("mount-{CERTIFICATE:016x}"));
    it.gateway = it.mount;
    it.client = it.connect();

    it.run([create("/z")]).unwrap();
    it.make("/lock/l", NewNode::Directory, 0o755).unwrap();
    it.enqueue("/lock/l/me").unwrap();
    it.make("/a/f", NewNode::File, 0o644).unwrap();
    it.write("/a/f", "text").unwrap();
    let ino = it.ino("/a/f").unwrap();
    it.remove("/a/f").unwrap();
    it.apply(it.mount, OrphanCommand::Keep(vec![ino]).to_command()).unwrap();
    let up_to = it.tree.zxid();
    let mark = ReplicaWatermark { replica: ReplicaId(1), up_to, as_of: up_to };
    it.apply(SessionId::NONE, mark.to_command()).unwrap();
    if level >= WRITERS_LEVEL {
        writers::tests::apply_each_command(&mut it);
    }

    let mut viewers = Viewers::default();
    viewers.add(0, viewer(0), &tree);
    tree.set_watched(true);
    for entry in &it.log {
        let (stamp, proposal) = entry::decode(entry, LEVEL).unwrap();
        let outcome = tree.apply(tree.zxid() + 1, stamp, &proposal);
        viewers.follow(&mut tree, &proposal, &outcome);
    }

    let patches = viewers.take_feeds().into_iter().filter_map(|(_, feed)| match feed {
        Feed::Patch { bytes, .. } => Some(bytes.to_vec()),
        Feed::Image(_) => None,
    });
    let lines = it.log.iter().cloned().chain(patches).chain(image(&tree, 0)).chain([it.snapshot()]);
    let text = String::from_iter(lines.map(|bytes| hex::encode(bytes) + "\n"));
    if std::env::var_os("KEEPFS_MAKE_GOLDEN").is_some() && !std::fs::exists(&golden).unwrap() {
        std::fs::write(&golden, &text).unwrap();
    }
    assert!(text == std::fs::read_to_string(&golden).unwrap(), "{golden} differs");
}

#[test]
fn a_host_follows_the_founding_of_the_cluster() {
    let mut replay = Replay::new(Tree { level: LEVEL, ..Tree::new() });
    let name_key = NameKey::new([7; 16]);
    let limits = replay.tree.limits;
    let command = Command::Found { cluster: 1, members: Vec::new(), limits, name_key };
    let proposal = Proposal { session: SessionId::NONE, sequence: 0, acknowledged: 0, command };

    replay.apply(&entry::encode(1, &proposal));

    assert!(replay.hosts.iter().all(|host| host.name_key == name_key));
    assert!(replay.hosts[0].at_path(b"/lock").is_some());
}
