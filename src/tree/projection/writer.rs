//! Writes parts of a tree as records, without what the host may not know.

use super::outline;
use super::paths::Path;
use super::record::{Form, Record};
use crate::tree::inode::directory::{Directory, DirectoryState};
use crate::tree::inode::{Body, Inode};
use crate::tree::locks::LockDelta;
use crate::tree::snapshot::EntryRecord;
use crate::tree::tracked::BeforeImage;
use crate::tree::types::cookie_key::Cookie;
use crate::tree::znodes::projection::ZnodeUpdate;
use crate::tree::{
    ATOMIC_XATTR, Content, Ino, Name, NameKey, Reach, Role, SQUASH_XATTR, SessionId, Subtrees,
    Time, Tree,
};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The bits of a mode that an ancestor keeps.
const READ_AND_SEARCH: u32 = 0o555;

#[derive(Default)]
pub(super) struct RecordWriter {
    pub bytes: Vec<u8>,
    /// The sessions that have a record.
    named: BTreeSet<SessionId>,
}

/// How much of an inode a host gets.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Sight {
    Ancestor,
    /// Its attributes, with at most this many links.
    Outline {
        paths: u32,
    },
    /// All of it, with at most this many links.
    Full {
        paths: u32,
    },
}

impl Sight {
    /// `allowed` is what a narrowed viewer may read. All names there count as links.
    pub fn of(
        subtrees: &Subtrees,
        allowed: Option<&Subtrees>,
        paths: &[Path],
        is_directory: bool,
    ) -> Option<Sight> {
        let readable = allowed.unwrap_or(subtrees);
        let count = paths.iter().filter(|path| readable.reach(path) == Reach::Inside).count();
        let is_outlined = || paths.iter().any(|path| subtrees.outlines(path));

        match subtrees.reach_of(paths, is_directory) {
            Reach::Outside => None,
            Reach::Above if is_outlined() => Some(Sight::Outline { paths: count as u32 }),
            Reach::Above => Some(Sight::Ancestor),
            Reach::Inside => Some(Sight::Full { paths: count as u32 }),
        }
    }

    fn show(self, inode: &Inode) -> Inode {
        let (Sight::Outline { paths } | Sight::Full { paths }) = self else {
            return as_ancestor(inode);
        };

        let mut shown = match inode.directory() {
            Some(_) => inode.before_image(),
            None => Inode { links: inode.links.min(paths), ..inode.clone() },
        };
        if shown.ext.is_some() {
            shown.update_ext(|ext| {
                ext.sealed.take_if(|secret| !secret.is_empty());
                ext.claimed.iter_mut().for_each(|origin| origin.1 = Name::default());
            });
        }
        if matches!(self, Sight::Outline { .. }) {
            outline::reduce(&mut shown, inode);
        }
        shown
    }
}

/// The settings that hold in all directories below.
const INHERITED_XATTRS: [&[u8]; 2] = [SQUASH_XATTR, ATOMIC_XATTR];

/// Returns a directory without anything that its other entries would change.
fn as_ancestor(inode: &Inode) -> Inode {
    let DirectoryState { parent, .. } = inode.directory().expect("an ancestor").state;
    let directory = Directory::new(parent, Role::Plain, 0, NameKey::default());
    let body = Body::Directory(Arc::new(directory));

    let mode = inode.mode() & READ_AND_SEARCH;
    let mut shown = Inode::new(body, mode, inode.uid, inode.gid, 0, Time::of(0));
    shown.links = inode.links.min(1);

    for name in INHERITED_XATTRS {
        if let Some(value) = inode.ext.as_ref().and_then(|ext| ext.xattrs.get(name)) {
            shown.update_ext(|ext| ext.xattrs.insert(name.into(), value.clone()));
        }
    }
    shown
}

/// Returns whether two states of a directory look the same as ancestors.
pub(super) fn are_equal_ancestors(earlier: &Inode, later: &Inode) -> bool {
    let summary = |inode: &Inode| {
        let parent = inode.directory().map(|directory| directory.state.parent);
        (parent, inode.mode() & READ_AND_SEARCH, inode.uid, inode.gid, inode.links.min(1))
    };
    let settings =
        |inode: &Inode| INHERITED_XATTRS.map(|name| inode.ext.as_ref()?.xattrs.get(name).cloned());

    summary(earlier) == summary(later) && settings(earlier) == settings(later)
}

impl RecordWriter {
    pub fn put(&mut self, record: Record) {
        record.append_to(&mut self.bytes);
    }

    pub fn put_own_session(&mut self, tree: &Tree, id: SessionId) {
        if let Some(session) = tree.sessions.get(id) {
            self.named.insert(id);
            self.put(Record::OwnSession { id, state: session.state.clone() });
        }
    }

    pub fn put_kept(&mut self, tree: &Tree, session: SessionId) {
        self.put(Record::Kept { session, inodes: tree.kept_by_name(session).collect() });
    }

    fn name_session(&mut self, tree: &Tree, id: SessionId) {
        let session = tree.sessions.get(id).or_else(|| tree.ended_sessions.get(id));
        if let Some(session) = session.filter(|_| self.named.insert(id)) {
            self.put(Record::OtherSession { id, state: session.state.public() });
        }
    }

    /// Writes an inode that the host may not have, with its znode and its state as an orphan.
    pub fn put_whole(&mut self, tree: &Tree, ino: Ino, inode: &Inode, sight: Sight) {
        self.put_inode(ino, inode, sight, Form::Whole);
        if tree.znodes.nodes.contains(ino) {
            self.put_znode(tree, ino, sight);
        }
        self.put_orphan(tree, ino);
        if tree.writers.files.contains(ino) {
            self.put_writers(tree, ino);
        }
    }

    pub fn put_writers(&mut self, tree: &Tree, ino: Ino) {
        self.put(Record::Writers { ino, writers: tree.writers.files.get(ino).cloned() });
    }

    pub fn put_inode(&mut self, ino: Ino, inode: &Inode, sight: Sight, form: Form) {
        let mut shown = sight.show(inode);
        if matches!(form, Form::Edited(_)) {
            shown.body = Body::File(Content::empty());
        }

        self.put(Record::Inode { ino, appends: shown.appends(), inode: shown, form });
    }

    pub fn put_znode(&mut self, tree: &Tree, ino: Ino, sight: Sight) {
        let znode = tree.znodes.nodes.get(ino).map(|znode| match sight {
            Sight::Ancestor => znode.as_ancestor(),
            Sight::Outline { .. } | Sight::Full { .. } => znode.clone(),
        });
        self.put(Record::Znodes(ZnodeUpdate::Node(ino, znode)));
    }

    pub fn put_orphan(&mut self, tree: &Tree, ino: Ino) {
        if let Some(orphan) = tree.orphans.get(ino) {
            let path = orphan.path.clone();
            self.put(Record::Orphan { ino, unlinked_at: orphan.unlinked_at, path });
        }
    }

    /// Writes a directory's entry, which must exist. An ancestor does not show its owner.
    pub fn put_entry(&mut self, tree: &Tree, directory: Ino, cookie: Cookie, sight: Sight) {
        let listed = tree.inodes.get(directory).and_then(Inode::directory).expect("a directory");
        let entry = listed.entries.get(cookie).expect("an entry");

        let owner = listed.owners.get(cookie).copied().filter(|_| sight != Sight::Ancestor);
        owner.into_iter().for_each(|owner| self.name_session(tree, owner));

        let name = entry.name.as_bytes().into();
        self.put(Record::Entry(EntryRecord { directory, cookie, name, ino: entry.ino, owner }));
    }

    /// Writes a change to an inode's locks. It must follow the entries of their tickets.
    pub fn put_locks(&mut self, tree: &Tree, ino: Ino, delta: LockDelta) {
        delta.sessions().for_each(|session| self.name_session(tree, session));
        self.put(Record::Locks { ino, delta });
    }
}
