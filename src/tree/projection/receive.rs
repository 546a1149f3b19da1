//! Builds a projection from an image, and applies patches to it.

use super::delta::{Base, KnownBlocks};
use super::image::Image;
use super::record::{Form, Piece, PieceKind, Record};
use crate::tree::entry::EntryError;
use crate::tree::history::Journal;
use crate::tree::inode::directory::Entries;
use crate::tree::inode::parent_hint::ParentHint;
use crate::tree::inode::{Body, Inode};
use crate::tree::meta::session::{Session, SessionState};
use crate::tree::meta::tokens::Tokens;
use crate::tree::ops::orphan::Orphan;
use crate::tree::znodes::ZnodeTable;
use crate::tree::znodes::projection::ZnodeUpdate;
use crate::tree::{Change, Ino, Level, Newer, Proposal, Refusal, Reply, SessionId, Tree};
use crate::util::cow_map::CowMap;
use std::sync::Arc;

/// Stands for the next inode number, which would tell how much happens elsewhere.
const NEXT_INO: u64 = 1 << 43;

/// What a patch says of its log entry.
pub(crate) struct Patched {
    /// Set if the projection's host has proposed it.
    pub own: Option<Proposed>,
    pub origin: SessionId,
    pub changes: Vec<Change>,
}

/// An applied proposal, and its result.
pub(crate) struct Proposed {
    pub proposal: Proposal,
    pub reply: Result<Reply, Refusal>,
}

/// Collects the pieces of an image.
#[derive(Default)]
pub(crate) struct ImageReader {
    records: Vec<u8>,
    /// Set from an offer to the end of its image.
    base: Option<Base>,
}

pub(crate) enum ImageProgress {
    /// The replica waits for the result of [`ImageReader::build_on`].
    Offered,
    Incomplete,
    Complete(Box<Tree>),
}

#[cfg(any(test, feature = "sim"))]
impl Image {
    /// Returns the projection that a host builds from the pieces.
    pub fn into_tree(self) -> Tree {
        let mut reader = ImageReader::default();
        for piece in self {
            let piece = Piece::parse(&piece).expect("a piece has a header");
            let progress = reader.push(piece, Level::MAX).expect("an image is consistent");
            if let ImageProgress::Complete(tree) = progress {
                return *tree;
            }
        }
        unreachable!("an image has an end")
    }
}

impl ImageReader {
    /// Prepares for an image that leaves out what `projection` has.
    pub fn build_on(&mut self, projection: Option<Tree>, seed: u64) -> &KnownBlocks {
        let records = projection.map(Image::records_of).unwrap_or_default();
        &self.base.insert(Base::new(records, seed)).known
    }

    /// Adds a piece. `can` is the highest feature level that the caller supports.
    pub fn push(&mut self, piece: Piece<'_>, can: Level) -> Result<ImageProgress, EntryError> {
        match &self.base {
            Some(base) => base
                .expand(piece, &mut self.records)
                .ok_or_else(|| damaged("the image does not fit this host's blocks"))?,
            None => self.records.extend_from_slice(piece.records),
        }
        if piece.kind != PieceKind::ImageEnd {
            return Ok(ImageProgress::Incomplete);
        }

        self.base = None;
        let mut tree = Tree {
            zxid: piece.zxid,
            next_ino: NEXT_INO,
            journal: Journal::starting_after(piece.zxid),
            znodes: ZnodeTable::starting_after(piece.zxid),
            ..Tree::blank()
        };
        tree.apply_records(&std::mem::take(&mut self.records), can, &|_, _| {})?;

        match (tree.is_projection(), tree.inodes.contains(Ino::ROOT)) {
            (true, true) => Ok(ImageProgress::Complete(Box::new(tree))),
            (false, false) => Ok(ImageProgress::Offered),
            _ => Err(damaged("the image has no token or no root")),
        }
    }
}

impl Tree {
    /// Applies a patch to a projection. `hook` sees the host's own proposal before its effects.
    ///
    /// # Errors
    /// The patch does not fit the tree. Only an image can mend the tree then.
    pub(crate) fn apply_patch(
        &mut self,
        patch: Piece<'_>,
        can: Level,
        hook: &dyn Fn(&Tree, &Proposal),
    ) -> Result<Patched, EntryError> {
        if !self.is_projection() || patch.kind != PieceKind::Patch || patch.zxid <= self.zxid {
            return Err(damaged("the patch is not for this tree"));
        }

        let earlier = std::mem::replace(&mut self.zxid, patch.zxid);
        self.apply_records(patch.records, can, hook).inspect_err(|_| self.zxid = earlier)
    }

    fn apply_records(
        &mut self,
        mut bytes: &[u8],
        can: Level,
        hook: &dyn Fn(&Tree, &Proposal),
    ) -> Result<Patched, EntryError> {
        let mut patched = Patched { own: None, origin: SessionId::NONE, changes: Vec::new() };
        let mut may_release_sessions = false;

        while !bytes.is_empty() {
            let record = Record::take_from(&mut bytes).map_err(|it| damaged(&it.to_string()))?;
            match &record {
                Record::Head(head) => Newer::check(head.level, can)?,
                Record::Proposal { proposal, .. } => hook(self, proposal),
                Record::Applied { .. } | Record::Znodes(_) => {}
                Record::Inode { form: Form::Changed | Form::Edited(_), .. } => {}
                Record::Change(change) if !matches!(change, Change::SessionEnded { .. }) => {}
                _ => may_release_sessions = true,
            }
            self.apply_record(record, &mut patched)?;
        }

        if may_release_sessions {
            self.drop_unused_sessions();
        }
        Ok(patched)
    }

    fn apply_record(&mut self, record: Record, patched: &mut Patched) -> Result<(), EntryError> {
        match record {
            Record::Head(head) => head.store(self),
            Record::Token { token, records, scopes } => {
                self.projected_for = Some(token);
                self.tokens = Tokens::without_scopes(records);
                scopes.into_iter().for_each(|scope| _ = self.tokens.restore(scope));
            }
            Record::Applied { stamp, origin } => {
                self.stamp = stamp;
                patched.origin = origin;
            }
            Record::Proposal { proposal, reply } => {
                patched.own = Some(Proposed { proposal, reply })
            }
            Record::OwnSession { id, state } => match self.session_mut(id) {
                Some(session) => session.state = state,
                None => _ = self.sessions.insert(id, without_entries(state)),
            },
            Record::OtherSession { id, .. } if self.host_of(id).is_some() => {}
            Record::OtherSession { id, state } => {
                self.ended_sessions.insert(id, without_entries(state));
            }
            Record::Inode { ino, inode, appends, form } => {
                self.put_inode(ino, inode, appends, form)?
            }
            Record::Entry(entry) if !self.inodes.contains(entry.ino) => {
                return Err(damaged("an entry refers to a missing inode"));
            }
            Record::Entry(entry) => {
                self.read_entry(entry).map_err(|it| damaged(&it.to_string()))?
            }
            Record::NoEntry { directory, name } => _ = self.drop_entry(directory, &name),
            Record::Locks { ino, delta } => {
                self.locks.apply_delta(ino, delta);
                self.rebuild_hidden_tickets_of(ino);
            }
            Record::Orphan { ino, unlinked_at, path } => {
                self.orphans.insert(ino, Orphan { open_count: 0, unlinked_at, path });
                if unlinked_at > 0 {
                    self.watermarks.pending.insert((unlinked_at, ino), ());
                }
            }
            Record::Writers { ino, writers } => self.put_writers(ino, writers.as_deref()),
            Record::Jobs(states) => self.own_jobs = states.into(),
            Record::Kept { session, inodes } => self.set_kept(session, &inodes),
            Record::Gone { ino } => self.drop_inode(ino)?,
            Record::Znodes(update) => self.apply_znode_update(update),
            Record::Change(change) => {
                if let Change::SessionEnded { session } = change {
                    self.end_own_session(session);
                }
                patched.changes.push(change);
            }
        }
        Ok(())
    }

    /// Stores an inode. It keeps its names, and a directory keeps its entries.
    fn put_inode(
        &mut self,
        ino: Ino,
        mut inode: Inode,
        appends: u64,
        form: Form,
    ) -> Result<(), EntryError> {
        if let Some(directory) = inode.directory_mut() {
            directory.entries = Entries::new(self.name_key);
        }
        // This also drops an empty extension, which the replica had for the inode's other names.
        if appends > 0 || inode.ext.is_some() {
            inode.update_ext(|ext| ext.appends.0 = appends);
        }

        match (self.inodes.get_mut(ino), &form) {
            (Some(old), _) => {
                self.bytes -= old.stored();
                old.parent_hints().for_each(|hint| inode.add_parent_hint(hint));
                inherit_body(&mut inode, std::mem::replace(&mut old.body, Body::Fifo), &form);
            }
            (None, Form::Whole) => {}
            (None, _) => return Err(damaged("a change refers to a missing inode")),
        }
        if inode.links > 0 {
            self.orphans.remove(ino);
        }
        if matches!(form, Form::Whole) {
            self.put_writers(ino, None);
            self.locks.forget(ino);
            self.apply_znode_update(ZnodeUpdate::Node(ino, None));
        }

        match inode.ext.as_ref().is_some_and(|ext| ext.fence.is_some()) {
            true => self.fenced.insert(ino, ()),
            false => self.fenced.remove(ino),
        };
        self.bytes += inode.stored();
        self.inodes.insert(ino, inode);
        Ok(())
    }

    /// Returns `None` if there is no such entry.
    fn drop_entry(&mut self, parent: Ino, name: &[u8]) -> Option<()> {
        let directory = self.directory_mut(parent)?;
        let (cookie, ino) = directory.entries.find(name)?;
        directory.entries.remove(cookie);

        let owner = directory.owners.remove(cookie);
        if let Some(owner) = owner.and_then(|owner| self.owner_mut(owner)) {
            owner.ephemerals.remove((parent, cookie));
        }
        self.bytes -= name.len() as u64;
        self.inodes.get_mut(ino)?.remove_parent_hint(ParentHint::new(parent, cookie));
        Some(())
    }

    fn drop_inode(&mut self, ino: Ino) -> Result<(), EntryError> {
        let Some(inode) = self.inodes.get(ino) else { return Ok(()) };
        let has_entries = inode.directory().is_some_and(|it| !it.entries.is_empty());
        if has_entries || inode.parent_hint != ParentHint::NONE {
            return Err(damaged("an inode that is gone has a name or entries"));
        }

        self.bytes -= inode.stored();
        self.put_writers(ino, None);
        self.inodes.remove(ino);
        self.locks.forget(ino);
        self.fenced.remove(ino);
        self.apply_znode_update(ZnodeUpdate::Node(ino, None));

        if let Some(orphan) = self.orphans.remove(ino) {
            self.watermarks.pending.remove((orphan.unlinked_at, ino));
            for (session, _) in self.sessions.iter() {
                self.open_orphans.remove((session, ino));
            }
        }
        Ok(())
    }

    fn set_kept(&mut self, session: SessionId, inodes: &[Ino]) {
        for ino in Vec::from_iter(self.kept_by_name(session)) {
            self.open_orphans.remove((session, ino));
        }
        for ino in inodes.iter().filter(|ino| self.orphans.contains(**ino)) {
            self.open_orphans.insert((session, *ino), ());
        }
    }

    fn end_own_session(&mut self, id: SessionId) {
        let Some(session) = self.sessions.remove(id) else { return };
        self.set_kept(id, &[]);
        self.forget_gateway(id);
        self.own_jobs = self.own_jobs.iter().filter(|job| job.session != id).cloned().collect();

        let ended =
            Session { state: session.state.public(), ephemerals: session.ephemerals.clone() };
        self.ended_sessions.insert(id, Arc::new(ended));
    }

    /// Drops the other hosts' sessions that no lock and no entry refers to. They are stored as
    /// ended sessions, of which only the name is ever read.
    fn drop_unused_sessions(&mut self) {
        let sessions = self.ended_sessions.iter();
        let unused =
            sessions.filter(|(id, it)| it.ephemerals.is_empty() && !self.locks.has_session(*id));

        for id in Vec::from_iter(unused.map(|(id, _)| id)) {
            self.ended_sessions.remove(id);
        }
    }
}

/// Gives a record's inode the entries or the content that the record leaves out.
fn inherit_body(inode: &mut Inode, old: Body, form: &Form) {
    match (old, &mut inode.body, form) {
        (Body::Directory(mut old), Body::Directory(new), _) => {
            Arc::make_mut(&mut old).state = new.state.clone();
            *new = old;
        }
        (Body::File(mut old), Body::File(new), Form::Edited(edits)) => {
            old.apply(edits);
            *new = old;
        }
        _ => {}
    }
}

fn without_entries(state: SessionState) -> Arc<Session> {
    Arc::new(Session { state, ephemerals: CowMap::new() })
}

fn damaged(problem: &str) -> EntryError {
    EntryError::Damaged(problem.into())
}
