//! The files and directories that the workload uses, with helpers to create and read them.

use crate::tree::{
    Command, Create, Ino, Kind, NewNode, ROLE_XATTR, SessionId, TicketInfo, Tree, XattrMode,
};

pub const REGISTERS: usize = 3;
pub const LOCK_FILES: usize = 4;
pub const MOVED_FILES: usize = 4;
pub const LOG: &str = "log";
pub const SEQUENTIAL: &str = "sequential";
pub const EPHEMERAL: &str = "ephemeral";
/// The two directories between which files are moved.
pub const MOVE: [&str; 2] = ["here", "there"];
pub const QUEUE: &str = "queue";
/// The directory of [`CURRENT`] and [`NEXT`]. Each is a file, or a directory with [`CONTENTS`].
pub const RELEASES: &str = "releases";
pub const CURRENT: &[u8] = b"current";
pub const NEXT: &[u8] = b"next";
pub const CONTENTS: &[u8] = b"contents";
/// A marker file, created last.
pub const READY: &str = "ready";

pub fn register(index: usize) -> String {
    format!("register{index}")
}

pub fn lock_file(index: usize) -> String {
    format!("lock{index}")
}

/// Returns the next command needed to create the layout, or `None` if it is complete.
pub fn next_step(tree: &Tree) -> Option<Command> {
    let mut required = vec![(Ino::LOCK, QUEUE.to_string(), NewNode::Directory)];
    let mut require = |name: String, node| required.push((Ino::ROOT, name, node));
    (0..REGISTERS).for_each(|index| require(register(index), NewNode::File));
    (0..LOCK_FILES).for_each(|index| require(lock_file(index), NewNode::File));
    require(LOG.to_string(), NewNode::File);
    [SEQUENTIAL, EPHEMERAL, MOVE[0], MOVE[1], RELEASES]
        .iter()
        .for_each(|name| require(name.to_string(), NewNode::Directory));
    for (parent, name, node) in required {
        if tree.lookup(parent, name.as_bytes()).is_err() {
            return Some(make(parent, name.as_bytes(), node));
        }
    }
    for role in [SEQUENTIAL, EPHEMERAL] {
        let ino = find(tree, role)?;
        if tree.attributes(ino).is_some_and(|found| found.role == Default::default()) {
            let (name, value) = (ROLE_XATTR.into(), role.as_bytes().into());
            return Some(Command::SetXattr { ino, name, value, how: XattrMode::Set });
        }
    }
    let here = find(tree, MOVE[0])?;
    let ready = find(tree, READY).is_some();
    let missing = (0..MOVED_FILES).map(|index| format!("moved{index}"));
    let mut missing = missing.filter(|name| tree.lookup(here, name.as_bytes()).is_err());
    match missing.next() {
        Some(name) if !ready => Some(make(here, name.as_bytes(), NewNode::File)),
        _ if !ready => Some(make(Ino::ROOT, READY.as_bytes(), NewNode::File)),
        _ => None,
    }
}

pub fn make(parent: Ino, name: &[u8], node: NewNode) -> Command {
    let mode = 0o755;
    let (ticket, wait) = (None, false);
    Command::Create(Create { parent, name: name.into(), node, mode, uid: 0, gid: 0, ticket, wait })
}

pub fn ticket(parent: Ino, name: &[u8], client: usize) -> Command {
    let Command::Create(create) = make(parent, name, NewNode::File) else {
        unreachable!("make() makes a Create")
    };
    Command::Create(Create { ticket: Some(ticket_info(client)), wait: true, ..create })
}

pub fn ticket_info(client: usize) -> TicketInfo {
    TicketInfo {
        pid: client as u32 + 1,
        uid: 0,
        command: format!("client {client}").as_bytes().into(),
    }
}

pub fn is_ready(tree: &Tree) -> bool {
    find(tree, READY).is_some()
}

pub fn find(tree: &Tree, name: &str) -> Option<Ino> {
    tree.lookup(Ino::ROOT, name.as_bytes()).ok()
}

/// Returns the inodes on the path to the current release's file, from [`RELEASES`] on.
pub fn current_release(tree: &Tree) -> Option<Vec<Ino>> {
    let releases = find(tree, RELEASES)?;
    let current = tree.lookup(releases, CURRENT).ok()?;

    let mut path = vec![releases, current];
    if tree.attributes(current)?.kind != Kind::File {
        path.push(tree.lookup(current, CONTENTS).ok()?);
    }
    Some(path)
}

/// What has the name [`NEXT`].
#[derive(PartialEq)]
pub enum Staged {
    Nothing,
    Empty(Ino),
    Ready,
    /// A release that is older than the current one.
    Former,
}

pub fn staged(tree: &Tree) -> Staged {
    let lookup = |name| tree.lookup(find(tree, RELEASES)?, name).ok();
    let Some(next) = lookup(NEXT) else { return Staged::Nothing };
    let is_file = tree.attributes(next).is_some_and(|found| found.kind == Kind::File);

    if lookup(CURRENT).is_some_and(|current| current > next) {
        Staged::Former
    } else if is_file || tree.lookup(next, CONTENTS).is_ok() {
        Staged::Ready
    } else {
        Staged::Empty(next)
    }
}

/// Returns a file's contents, or an empty vector if it does not exist.
pub fn file(tree: &Tree, name: &str) -> Vec<u8> {
    let read = |ino| tree.read(ino, 0, usize::MAX).ok();
    find(tree, name).and_then(read).unwrap_or_default()
}

pub fn names(tree: &Tree, directory: &str) -> Vec<Vec<u8>> {
    let mut names = Vec::new();
    if let Some(ino) = find(tree, directory) {
        let listed = tree.list(ino, 0, &mut |entry| {
            names.push(entry.name.to_vec());
            true
        });
        debug_assert!(listed.is_ok(), "{directory} is a directory");
    }
    names
}

/// Returns each entry of a directory with the session that owns it.
pub fn owners(tree: &Tree, directory: &str) -> Vec<(Vec<u8>, SessionId)> {
    let Some(parent) = find(tree, directory) else { return Vec::new() };
    let owner = |name: Vec<u8>| {
        let ino = tree.lookup(parent, &name).ok()?;
        Some((name, tree.attributes(ino)?.owner))
    };
    names(tree, directory).into_iter().filter_map(owner).collect()
}
