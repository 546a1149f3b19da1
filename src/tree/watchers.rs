//! The records of `keepfs watch`: what each watcher has applied, and with which result.
//!
//! A record is an xattr of an empty, private file in `/.watchers`. That directory is `ephemeral`
//! and bound to processes, so a record ends with its watcher or its host, and saved trees, backups
//! and undo leave it out. The history skips the xattr.
//!
//! The host and the user of a record are those of its entry, so a watcher cannot speak for
//! another. All else in it is the user's text.

use super::{BIND_XATTR, Command, Create, Ino, Kind, NewNode, ROLE_XATTR, Role};
use super::{SessionId, Tree, XattrMode, jobs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The name of the records' directory in the root.
pub(crate) const DIRECTORY: &str = super::recovery::WATCHERS_NAME;
/// The inode number of the root, by which a front end knows a mount of the whole tree.
pub(crate) const ROOT_INODE: u64 = Ino::ROOT.0;
/// The inode number of `/backup`, which the version of a watcher of the root leaves out.
pub(crate) const BACKUP_INODE: u64 = Ino::BACKUP.0;
/// The most commands that [`setup_step`] returns in a row.
pub(crate) const SETUP_STEPS: usize = 3;
pub(crate) const RECORD_XATTR: &[u8] = b"user.watch.record";
/// The longest path and the most names in it.
const PATH_BYTES_MAX: usize = 1024;
const NAMES_MAX: usize = 64;
/// The most symbolic links that are followed to decide who may see a path.
const LINKS_MAX: usize = 2;

/// The JSON in [`RECORD_XATTR`]. Other releases read it, so only optional fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// From the root of the tree, with its symbolic links unresolved.
    pub path: String,
    pub recursive: bool,
    pub pid: u32,
    /// A hash of the command, which is too short to reveal a secret in it.
    pub command: u16,
    pub progress: Progress,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// A hash of the watched entries, once the command has run for all their changes.
    pub version: Option<u64>,
    /// The inodes of the directories that the watcher may not read. `version` omits their entries.
    pub unread: BTreeSet<u64>,
    /// The command's exit code, or `None` until it has run.
    pub code: Option<u8>,
}

/// A running watcher, as one user may see it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Watcher {
    pub host: String,
    pub uid: u32,
    /// If set, the record has no progress, and its path ends at a directory that hides the rest.
    pub is_private: bool,
    pub record: Record,
}

impl Record {
    /// Returns whether the path is absolute, stays in the tree, and is within the limits.
    pub fn has_valid_path(&self) -> bool {
        self.path.starts_with('/')
            && self.path.len() <= PATH_BYTES_MAX
            && self.path.matches('/').count() <= NAMES_MAX
            && self.path.split('/').all(|name| name != ".." && !name.contains('\0'))
    }
}

impl Watcher {
    /// Reads an entry of the records' directory. Returns `None` unless it is a live record.
    pub fn read(tree: &Tree, directory: Ino, name: &[u8]) -> Option<Watcher> {
        let (ino, session) = tree.owned(directory, name)?;
        let record: Record = serde_json::from_slice(&tree.xattr(ino, RECORD_XATTR).ok()?).ok()?;

        // A second name could be another user's work.
        let file = tree.attributes(ino).filter(|it| it.kind == Kind::File && it.links == 1)?;
        let host = String::from_utf8_lossy(tree.host_or_address(session)?).into_owned();
        let watcher = Watcher { host, uid: file.uid, is_private: false, record };
        watcher.record.has_valid_path().then_some(watcher)
    }

    /// Hides what a user cannot find out by listing directories.
    pub fn hide_private(&mut self, tree: &Tree, may_list: impl Fn(Ino) -> bool) {
        let visible = visible_length(tree, &self.record.path, may_list);
        if visible < self.record.path.len() {
            self.is_private = true;
            self.record.path.truncate(visible);
            self.record.progress = Progress::default();
        }
    }
}

pub(crate) fn directory(tree: &Tree) -> Option<Ino> {
    tree.lookup(Ino::ROOT, DIRECTORY.as_bytes()).ok()
}

pub(crate) fn all(tree: &Tree) -> Vec<Watcher> {
    let Some(directory) = directory(tree) else { return Vec::new() };
    tree.names(directory).filter_map(|name| Watcher::read(tree, directory, name)).collect()
}

/// Returns whether the scope of the session's host lets it write a record.
pub(crate) fn may_record(tree: &Tree, session: SessionId) -> bool {
    tree.session_may_write(session, directory(tree).unwrap_or(Ino::ROOT))
}

/// Returns the next command that sets up the records' directory, or `None` if it is ready.
pub(crate) fn setup_step(tree: &Tree) -> Option<Command> {
    let Some(ino) = directory(tree) else {
        let root = tree.attributes(Ino::ROOT)?;
        return Some(Command::Create(Create {
            parent: Ino::ROOT,
            name: DIRECTORY.as_bytes().into(),
            node: NewNode::Directory,
            mode: jobs::SHARED_DIRECTORY_MODE,
            uid: root.uid,
            gid: root.gid,
            ticket: None,
            wait: false,
        }));
    };

    let (name, value) = match tree.terms(ino) {
        None => (ROLE_XATTR, Role::Ephemeral.name()),
        Some(terms) if !terms.bound => (BIND_XATTR, "process"),
        Some(_) => return None,
    };
    let value = value.as_bytes().into();
    Some(Command::SetXattr { ino, name: name.into(), value, how: XattrMode::Set })
}

/// Returns the length of `path` up to the first directory that a user may not list, or up to a
/// symbolic link that cannot be followed. Names that do not exist hide nothing.
pub(crate) fn visible_length(tree: &Tree, path: &str, may_list: impl Fn(Ino) -> bool) -> usize {
    let mut at = Ino::ROOT;
    let mut links = 0..LINKS_MAX;

    for (slash, _) in path.match_indices('/') {
        let above = &path[..slash];
        if let Some((_, name)) = above.rsplit_once('/') {
            let Ok(next) = tree.lookup(at, name.as_bytes()) else { break };
            at = next;
        }

        if tree.symlink_target(at).is_ok() {
            let target = links.next().and_then(|_| jobs::resolve(tree, above.as_bytes()));
            match target.filter(|target| tree.above(*target).all(&may_list)) {
                Some(target) => at = target,
                None => return slash,
            }
        }
        if !may_list(at) {
            return slash.max(1);
        }
    }
    path.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_in_the_tree_and_within_the_limits() {
        let cases = [
            ("/".to_owned(), true),
            ("/a/..b".to_owned(), true),
            ("/a".repeat(NAMES_MAX), true),
            ("/a".repeat(NAMES_MAX + 1), false),
            (format!("/{}", "a".repeat(PATH_BYTES_MAX)), false),
            ("a".to_owned(), false),
            ("/a/../../etc".to_owned(), false),
            ("/a\0".to_owned(), false),
        ];
        for (path, is_valid) in cases {
            let record = Record { path, ..Record::default() };
            assert_eq!(record.has_valid_path(), is_valid, "{:?}", record.path);
        }
    }
}
