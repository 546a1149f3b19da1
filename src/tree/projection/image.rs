//! [`Image`]: the records that build a projection from nothing.

use super::paths::{Path, join};
use super::record::{Head, Piece, PieceKind, Record};
use super::viewer::Viewer;
use super::writer::{RecordWriter, Sight};
use crate::tree::access::observer_certificate;
use crate::tree::inode::Inode;
use crate::tree::level::IMAGE_DELTA_LEVEL;
use crate::tree::types::cookie_key::Cookie;
use crate::tree::{Ino, Reach, SessionId, Subtrees, Tree, Zxid};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The size of the records in one piece.
const PIECE_BYTES: usize = 256 << 10;

/// An iterator over the pieces of an image. It visits only the host's subtrees, a piece at a time.
pub(crate) struct Image {
    tree: Arc<Tree>,
    viewer: Viewer,
    writer: RecordWriter,
    /// The bytes of `writer` that are in earlier pieces.
    sent: usize,
    /// The next step is the last.
    steps: Vec<Step>,
    is_complete: bool,
}

enum Step {
    Start,
    /// Writes the entries after a cookie, in a directory that the host reads or gets a listing of.
    List {
        directory: Ino,
        after: Cookie,
        /// Its path, if the host gets only its outline.
        outlined: Option<Path>,
    },
    /// Writes the entries that lead from an ancestor to the subtrees.
    Descend {
        directory: Ino,
        path: Path,
    },
    /// Writes the tickets that have no entry, and then the locks.
    Locks {
        ino: Ino,
    },
    /// Writes what the host's sessions keep, which needs the orphans.
    Kept {
        session: SessionId,
    },
}

impl Image {
    pub fn new(tree: Arc<Tree>, viewer: Viewer) -> Image {
        let writer = RecordWriter::default();
        Image { tree, viewer, writer, sent: 0, steps: vec![Step::Start], is_complete: false }
    }

    pub fn zxid(&self) -> Zxid {
        self.tree.zxid
    }

    /// Returns the records of an image that a host writes of its own projection.
    pub(super) fn records_of(tree: Tree) -> Vec<u8> {
        let Some(token) = tree.projected_for else { return Vec::new() };
        let subtrees = tree.token_subtrees(token).cloned().unwrap_or_else(|| Subtrees::new(["/"]));
        let own = tree.sessions.iter().find_map(|it| observer_certificate(&it.1.state.client));
        let certificate = own.unwrap_or_default();
        let viewer = Viewer { token, certificate, subtrees: Arc::new(subtrees), narrowed: None };

        let mut image = Image::new(Arc::new(tree), viewer);
        let mut records = Vec::new();
        while !image.is_complete {
            records.extend_from_slice(image.next_records());
        }
        records
    }

    /// Returns the piece that asks a host which blocks it has, if the cluster's level allows that.
    /// It is an image of only the head.
    pub fn offer(&self) -> Option<Vec<u8>> {
        let mut records = Vec::new();
        Record::Head(Head::of(&self.tree)).append_to(&mut records);

        let piece = Piece { kind: PieceKind::ImageEnd, zxid: self.zxid(), records: &records };
        (self.tree.level >= IMAGE_DELTA_LEVEL).then(|| piece.encode())
    }

    /// Returns the records of the next piece.
    pub(super) fn next_records(&mut self) -> &[u8] {
        assert!(!self.is_complete, "only an incomplete image has another piece");
        if !self.is_piece_full() {
            self.writer.bytes.drain(..std::mem::take(&mut self.sent));
        }

        let tree = Arc::clone(&self.tree);
        while !self.is_piece_full()
            && let Some(step) = self.steps.pop()
        {
            self.take_step(&tree, step);
        }

        self.is_complete = !self.is_piece_full();
        let unsent = &self.writer.bytes[self.sent..];
        let records = &unsent[..unsent.len().min(PIECE_BYTES)];
        self.sent += records.len();
        records
    }

    /// Returns whether the last piece was taken.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    fn take_step(&mut self, tree: &Tree, step: Step) {
        match step {
            Step::Start => self.start(tree),
            Step::List { directory, after, outlined } => {
                self.list(tree, directory, after, outlined)
            }
            Step::Descend { directory, path } => self.descend(tree, directory, &path),
            Step::Locks { ino } => self.put_locks(tree, ino),
            Step::Kept { session } => self.writer.put_kept(tree, session),
        }
    }

    fn start(&mut self, tree: &Tree) {
        let Viewer { token, certificate, .. } = self.viewer;
        let tokens = tree.tokens.of_host(token, certificate);
        let scopes = tokens.scope_records().collect();
        self.writer.put(Record::Token { token, records: tokens.records().clone(), scopes });
        self.writer.put(Record::Head(Head::of(tree)));
        self.writer.put(Record::Applied { stamp: tree.stamp, origin: SessionId::NONE });

        let sessions = tree.sessions.iter();
        let own =
            sessions.filter(|it| observer_certificate(&it.1.state.client) == Some(certificate));
        let own = BTreeSet::from_iter(own.map(|(session, _)| session));
        for &session in &own {
            self.writer.put_own_session(tree, session);
            self.steps.push(Step::Kept { session });
        }
        for update in tree.znodes.of_gateways(&own) {
            self.writer.put(Record::Znodes(update));
        }

        let jobs = tree.jobs_of_host(certificate);
        if !jobs.is_empty() {
            self.writer.put(Record::Jobs(jobs));
        }

        let orphans = tree.orphans.iter().filter_map(|(ino, it)| Some((ino, it.path.as_deref()?)));
        for (ino, path) in orphans.chain([(Ino::ROOT, &[][..])]) {
            self.visit(tree, ino, path);
        }
    }

    /// Writes the inode at `path`, if the host gets it, and plans what it contains.
    fn visit(&mut self, tree: &Tree, ino: Ino, path: &[u8]) -> Option<Sight> {
        let inode = tree.inodes.get(ino)?;
        let Viewer { subtrees, .. } = &self.viewer;
        if subtrees.reach_of(&[path], inode.is_directory()) == Reach::Outside {
            return None;
        }

        let paths = if has_one_name(inode) { vec![path.into()] } else { tree.paths_of(ino) };
        let sight = self.sight(&paths, inode);
        if matches!(sight, Sight::Full { .. }) {
            return Some(self.visit_inside(tree, ino, inode));
        }

        if inode.is_directory() {
            self.steps.push(match subtrees.outlines_entries(path) {
                true => Step::List { directory: ino, after: 0, outlined: Some(path.into()) },
                false => Step::Descend { directory: ino, path: path.into() },
            });
        }
        self.writer.put_whole(tree, ino, inode, sight);
        Some(sight)
    }

    fn sight(&self, paths: &[Path], inode: &Inode) -> Sight {
        let sight =
            Sight::of(&self.viewer.subtrees, self.viewer.allowed(), paths, inode.is_directory());
        sight.expect("the host gets one of its paths")
    }

    fn visit_inside(&mut self, tree: &Tree, ino: Ino, inode: &Inode) -> Sight {
        let sight = match has_one_name(inode) {
            true => Sight::Full { paths: 1 },
            false => self.sight(&tree.paths_of(ino), inode),
        };
        self.writer.put_whole(tree, ino, inode, sight);

        if inode.is_directory() {
            let list = Step::List { directory: ino, after: 0, outlined: None };
            self.steps.extend([Step::Locks { ino }, list]);
        } else {
            self.put_locks(tree, ino);
        }
        sight
    }

    fn list(&mut self, tree: &Tree, directory: Ino, after: Cookie, outlined: Option<Path>) {
        let listed = tree.inodes.get(directory).and_then(Inode::directory).expect("a directory");

        for (cookie, entry) in listed.entries.after(after) {
            let inode = tree.inodes.get(entry.ino).expect("an entry has an inode");
            let pauses = inode.is_directory() || self.is_piece_full();
            if pauses {
                self.steps.push(Step::List {
                    directory,
                    after: cookie,
                    outlined: outlined.clone(),
                });
            }

            let sight = match &outlined {
                None => Some(self.visit_inside(tree, entry.ino, inode)),
                Some(path) => self.visit(tree, entry.ino, &join(path, entry.name.as_bytes())),
            };
            self.writer.put_entry(
                tree,
                directory,
                cookie,
                sight.expect("the host gets each entry"),
            );
            if pauses {
                return;
            }
        }
    }

    fn descend(&mut self, tree: &Tree, directory: Ino, path: &[u8]) {
        let listed = tree.inodes.get(directory).and_then(Inode::directory).expect("a directory");
        let subtrees = Arc::clone(&self.viewer.subtrees);
        let below = subtrees.paths().filter_map(|top| top.as_bytes().strip_prefix(path));
        let names =
            below.filter_map(|rest| rest.strip_prefix(b"/")?.split(|it| *it == b'/').next());

        for name in BTreeSet::from_iter(names) {
            if let Some((cookie, ino)) = listed.entries.find(name)
                && let Some(sight) = self.visit(tree, ino, &join(path, name))
            {
                self.writer.put_entry(tree, directory, cookie, sight);
            }
        }
    }

    fn put_locks(&mut self, tree: &Tree, ino: Ino) {
        let Some(delta) = tree.locks.whole_delta(ino) else { return };

        let directory = tree.inodes.get(ino).and_then(Inode::directory);
        for (_, &ticket) in directory.into_iter().flat_map(|it| it.hidden.iter()) {
            self.visit_inside(
                tree,
                ticket,
                tree.inodes.get(ticket).expect("a ticket has an inode"),
            );
        }
        self.writer.put_locks(tree, ino, delta);
    }

    fn is_piece_full(&self) -> bool {
        self.writer.bytes.len() - self.sent >= PIECE_BYTES
    }
}

fn has_one_name(inode: &Inode) -> bool {
    inode.is_directory() || inode.links <= 1
}

impl Iterator for Image {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        if self.is_complete {
            return None;
        }

        let length = self.next_records().len();
        let records = &self.writer.bytes[self.sent - length..self.sent];
        let kind = PieceKind::of_image(self.is_complete);
        Some(Piece { kind, zxid: self.zxid(), records }.encode())
    }
}
