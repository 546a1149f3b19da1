//! Writes the patch that one log entry makes for the hosts with the same subtrees.
//!
//! A patch lists no subtree. If a directory with entries crosses the boundary, the host gets a new
//! image instead.

use super::effects::{Effects, NameChange};
use super::job_news::JobNews;
use super::paths::Path;
use super::record::{Form, Head, Piece, PieceKind, Record};
use super::writer::{RecordWriter, Sight};
use crate::limits::PEER_FRAME_BYTES_MAX;
use crate::tree::inode::{Body, Inode};
use crate::tree::znodes::projection::{Addressed, Recipients};
use crate::tree::{Change, Command, Ino, Outcome, Proposal, Reach, SessionId, Subtrees, Tree};
use std::collections::{BTreeMap, BTreeSet};

/// An image replaces a larger patch. This leaves room for one more record in a frame.
const PATCH_BYTES_MAX: usize = PEER_FRAME_BYTES_MAX / 2;

/// A log entry that has just been applied.
#[derive(Clone, Copy)]
pub(super) struct AppliedEntry<'a> {
    pub tree: &'a Tree,
    pub proposal: &'a Proposal,
    pub outcome: &'a Outcome,
    pub effects: &'a Effects,
    pub jobs: &'a JobNews,
    /// The certificate of the host that has proposed it.
    pub proposer: Option<u64>,
    /// The certificate of each observer's session.
    pub certificates: &'a BTreeMap<SessionId, u64>,
    /// Set if the entry has changed it.
    pub head: Option<&'a Head>,
}

/// The hosts that get the same patch.
pub(super) struct Audience {
    /// Those of their subtrees that the entry concerns.
    pub subtrees: Subtrees,
    /// Set for a single host, if the entry concerns one of its sessions.
    pub certificate: Option<u64>,
    /// What they may read, if they get less.
    pub allowed: Option<Subtrees>,
    /// Whether it is the process that has proposed the entry, and gets less than it may read.
    pub is_narrowed_proposer: bool,
}

/// No patch can express the entry.
pub(super) struct NeedsImage;

struct PatchWriter<'a> {
    entry: AppliedEntry<'a>,
    audience: &'a Audience,
    writer: RecordWriter,
    /// The changes to names that the hosts see.
    names: Vec<NameChange<'a>>,
    /// The inodes that have a record.
    written: BTreeSet<Ino>,
    /// The inodes that the hosts may have had, and do not get any more.
    gone: BTreeSet<Ino>,
}

impl AppliedEntry<'_> {
    pub fn patch_for(self, audience: &Audience) -> Result<Vec<u8>, NeedsImage> {
        let mut patch = PatchWriter {
            entry: self,
            audience,
            writer: RecordWriter::default(),
            names: Vec::new(),
            written: BTreeSet::new(),
            gone: BTreeSet::new(),
        };
        patch.names = self.outcome.changes.iter().filter_map(|it| patch.seen_name(it)).collect();
        let arrived = patch.find_arrivals()?;

        patch.put_start();
        patch.put_inodes(&arrived)?;
        patch.put_entries();
        patch.put_locks(&arrived);
        patch.put_gone();
        patch.put_znode_updates();
        patch.put_changes();
        patch.check_size()?;

        let records = &patch.writer.bytes;
        Ok(Piece { kind: PieceKind::Patch, zxid: self.tree.zxid, records }.encode())
    }
}

/// Decides what the hosts see.
impl PatchWriter<'_> {
    fn is_own(&self, session: SessionId) -> bool {
        let certificate = self.audience.certificate;
        certificate.is_some() && self.entry.certificates.get(&session) == certificate.as_ref()
    }

    /// Returns how much the hosts get of an inode that the entry has touched.
    fn sight(&self, ino: Ino) -> Option<Sight> {
        let touched = self.entry.effects.touched.get(&ino)?;
        self.sight_at(&touched.paths, touched.is_directory)
    }

    fn sight_at(&self, paths: &[Path], is_directory: bool) -> Option<Sight> {
        Sight::of(&self.audience.subtrees, self.audience.allowed.as_ref(), paths, is_directory)
    }

    /// Returns the reach of a name that has changed, if it refers to `ino`.
    fn reach_at(&self, parent: Ino, name: &[u8], ino: Ino) -> Reach {
        let effects = self.entry.effects;
        let path = effects.path_of(parent, name);
        self.audience.subtrees.reach_of(path.as_slice(), effects.is_directory(ino))
    }

    fn seen_name<'c>(&self, change: &'c Change) -> Option<NameChange<'c>> {
        let whole = NameChange::of(change)?;
        let is_seen = |ino: &Ino| self.reach_at(whole.parent, whole.name, *ino) != Reach::Outside;

        let old = whole.old.filter(is_seen);
        let new = whole.new.filter(is_seen);
        old.or(new).map(|_| NameChange { old, new, ..whole })
    }

    /// Returns the inode of a rename within the subtrees.
    fn moved_inside(&self, change: &Change) -> Option<Ino> {
        let Change::Moved { from, name, to, new_name, ino } = change else { return None };
        let ends = [self.reach_at(*from, name, *ino), self.reach_at(*to, new_name, *ino)];
        (ends == [Reach::Inside; 2]).then_some(*ino)
    }

    /// Returns the inodes that have got a name, and that the hosts may not have.
    fn find_arrivals(&self) -> Result<BTreeSet<Ino>, NeedsImage> {
        let AppliedEntry { tree, effects, outcome, .. } = self.entry;
        let moved =
            BTreeSet::from_iter(outcome.changes.iter().filter_map(|it| self.moved_inside(it)));

        let mut named = BTreeSet::new();
        let mut arrived = BTreeSet::new();
        for ino in self.names.iter().filter_map(|change| change.new) {
            if !named.insert(ino) || !moved.contains(&ino) {
                arrived.insert(ino);
            }
        }

        let unnamed = self.names.iter().filter_map(|change| change.old);
        let left = unnamed.filter(|ino| self.sight(*ino).is_none());
        let mut crossed = arrived.iter().copied().filter(|ino| !effects.is_new(*ino)).chain(left);
        if crossed.any(|ino| effects.had_entries(tree, ino)) {
            Err(NeedsImage)
        } else {
            Ok(arrived)
        }
    }

    fn check_size(&self) -> Result<(), NeedsImage> {
        if self.writer.bytes.len() > PATCH_BYTES_MAX { Err(NeedsImage) } else { Ok(()) }
    }
}

/// Writes the records, in the order in which a host can apply them.
impl PatchWriter<'_> {
    fn put_start(&mut self) {
        let AppliedEntry { tree, proposal, outcome, proposer, head, .. } = self.entry;
        if proposer.is_some() && proposer == self.audience.certificate {
            let reply = outcome.reply.clone();
            self.writer.put(Record::Proposal { proposal: proposal.clone(), reply });
        }
        self.writer.put(Record::Applied { stamp: tree.stamp, origin: proposal.origin() });
        head.into_iter().for_each(|head| self.writer.put(Record::Head(head.clone())));

        for change in &outcome.changes {
            if let Change::SessionOpened { session } | Change::SessionMoved { session } = change
                && self.is_own(*session)
            {
                self.writer.put_own_session(tree, *session);
            }
        }
    }

    fn put_inodes(&mut self, arrived: &BTreeSet<Ino>) -> Result<(), NeedsImage> {
        let AppliedEntry { tree, effects, .. } = self.entry;

        for (&ino, touched) in &effects.touched {
            let (Some(sight), Some(inode)) = (self.sight(ino), tree.inodes.get(ino)) else {
                continue;
            };

            let is_outline = matches!(sight, Sight::Outline { .. });
            if is_outline || arrived.contains(&ino) || effects.is_new(ino) {
                self.writer.put_whole(tree, ino, inode, sight);
            } else if sight != Sight::Ancestor || touched.differs_as_ancestor {
                self.put_changed(ino, inode, sight);
            } else {
                continue;
            }
            self.written.insert(ino);
            self.check_size()?;
        }
        Ok(())
    }

    fn put_changed(&mut self, ino: Ino, inode: &Inode, sight: Sight) {
        let AppliedEntry { tree, effects, .. } = self.entry;

        if let Some(Some(earlier)) = effects.inodes.get(&ino) {
            let edits = match (&earlier.body, &inode.body) {
                (Body::File(earlier), Body::File(later)) => earlier.patch_to(later),
                _ => None,
            };
            self.writer.put_inode(ino, inode, sight, edits.map_or(Form::Changed, Form::Edited));
        }
        if effects.znodes.contains_key(&ino) {
            self.writer.put_znode(tree, ino, sight);
        }
        // An unnamed file that is unlinked becomes another kind of orphan.
        let has_new_writers = effects.writers.contains_key(&ino);
        if effects.orphans.get(&ino).is_some_and(|earlier| earlier.is_none() || has_new_writers) {
            self.writer.put_orphan(tree, ino);
        }
        if has_new_writers {
            self.writer.put_writers(tree, ino);
        }
    }

    /// Writes the names that have changed, and those of the inodes that have another owner.
    fn put_entries(&mut self) {
        let AppliedEntry { tree, effects, .. } = self.entry;
        let mut places = BTreeSet::from_iter(self.names.iter().map(|it| (it.parent, it.name)));

        for &ino in &self.written {
            let earlier = effects.inodes.get(&ino).and_then(Option::as_ref);
            if earlier.is_some_and(|it| Some(it.owner()) != tree.inodes.get(ino).map(Inode::owner))
            {
                places.extend(tree.names_of(ino).into_iter().filter(|(parent, name)| {
                    let path = tree.entry_path(*parent, name);
                    self.audience.subtrees.reach_of(path.as_slice(), false) != Reach::Outside
                }));
            }
        }

        for &(directory, name) in &places {
            self.writer.put(Record::NoEntry { directory, name: name.into() });
        }
        for (parent, name) in places {
            let directory = tree.inodes.get(parent).and_then(Inode::directory);
            let Some((cookie, ino)) = directory.and_then(|it| it.entries.find(name)) else {
                continue;
            };

            let path = Vec::from_iter(tree.entry_path(parent, name));
            let is_directory = tree.parent(ino).is_some();
            if let Some(sight) = self.sight_at(&path, is_directory) {
                self.writer.put_entry(tree, parent, cookie, sight);
            }
        }
    }

    fn put_locks(&mut self, arrived: &BTreeSet<Ino>) {
        let AppliedEntry { tree, effects, proposal, .. } = self.entry;

        for &ino in &self.written {
            let delta = match self.sight(ino) {
                Some(Sight::Ancestor | Sight::Outline { .. }) => None,
                _ if arrived.contains(&ino) => tree.locks.whole_delta(ino),
                _ => tree.locks.delta_since(&effects.queues, ino),
            };
            if let Some(delta) = delta {
                self.gone.extend(effects.queues.removed_tickets(ino, &delta));
                self.writer.put_locks(tree, ino, delta);
            }
        }

        if let Some(jobs) = self.audience.certificate.and_then(|it| self.entry.jobs.get(&it)) {
            self.writer.put(Record::Jobs(jobs.clone()));
        }

        let changes_kept = matches!(proposal.command, Command::Orphans(_) | Command::LetGo { .. });
        if changes_kept && self.is_own(proposal.session) {
            self.writer.put_kept(tree, proposal.session);
        }
    }

    fn put_gone(&mut self) {
        let mut gone = std::mem::take(&mut self.gone);
        gone.extend(self.names.iter().filter_map(|change| change.old));

        for (&ino, touched) in &self.entry.effects.touched {
            let last_path = touched.last_path.as_slice();
            if self.audience.subtrees.reach_of(last_path, touched.is_directory) != Reach::Outside {
                gone.insert(ino);
            }
        }

        gone.retain(|ino| self.sight(*ino).is_none());
        gone.iter().for_each(|&ino| self.writer.put(Record::Gone { ino }));
        self.gone = gone;
    }

    fn put_znode_updates(&mut self) {
        // The event of a child's creation or deletion directly precedes that of its parent.
        let mut sees_child = false;

        for Addressed { update, to } in &self.entry.effects.znode_updates {
            let is_inside = |path| self.audience.subtrees.reach(path) == Reach::Inside;
            let update = match to {
                Recipients::Gateway(gateway) => self.is_own(*gateway).then(|| update.clone()),
                Recipients::Readers(path) => is_inside(path).then(|| update.clone()),
                Recipients::Listers(path) if is_inside(path) => Some(update.clone()),
                Recipients::Listers(path) => {
                    let is_above = self.audience.subtrees.reach(path) == Reach::Above;
                    (sees_child && is_above).then(|| update.as_of_ancestor())
                }
            };

            sees_child = update.is_some() && matches!(to, Recipients::Readers(_));
            update.into_iter().for_each(|update| self.writer.put(Record::Znodes(update)));
        }
    }

    fn put_changes(&mut self) {
        let listings = BTreeSet::from_iter(self.names.iter().map(|change| change.parent));
        let changes = &self.entry.outcome.changes;
        let mut seen =
            Vec::from_iter(changes.iter().filter_map(|it| self.seen_change(it, &listings)));

        // The proposer waits until all mounts show its change only if it sees one itself.
        let shows = |changes: &[Change]| changes.iter().any(Change::shows);
        if self.audience.is_narrowed_proposer && shows(changes) && !shows(&seen) {
            seen.push(Change::Attributes { ino: Ino::ROOT });
        }
        seen.into_iter().for_each(|change| self.writer.put(Record::Change(change)));

        for ino in std::mem::take(&mut self.gone) {
            // The kernel must not serve the pages of a file that lives on outside.
            if self.entry.tree.inodes.get(ino).is_some_and(|inode| inode.links > 0) {
                self.writer.put(Record::Change(Change::Stored { ino, offset: 0, length: 0 }));
            }
            self.writer.put(Record::Change(Change::Freed { ino }));
        }
    }

    /// Returns a change as the hosts see it. `listings` are the directories of the seen names.
    fn seen_change(&self, change: &Change, listings: &BTreeSet<Ino>) -> Option<Change> {
        if let Some(ino) = change.noticed_file() {
            return self.written.contains(&ino).then(|| change.clone());
        }

        let is_seen = match change {
            Change::Added { .. } | Change::Removed { .. } | Change::Replaced { .. } => {
                let NameChange { parent, name, old, new } = self.seen_name(change)?;
                let name = name.into();
                return match (old, new) {
                    (Some(old), Some(new)) => Some(Change::Replaced { parent, name, old, new }),
                    (Some(ino), None) => Some(Change::Removed { parent, name, ino }),
                    (None, new) => new.map(|ino| Change::Added { parent, name, ino }),
                };
            }
            Change::Moved { .. } => self.moved_inside(change).is_some(),
            Change::Attributes { ino } => self.written.contains(ino) || listings.contains(ino),
            Change::Data { ino, .. } | Change::Stored { ino, .. } | Change::Orphaned { ino } => {
                self.written.contains(ino)
            }
            Change::Granted { session, .. }
            | Change::Broken { session, .. }
            | Change::SessionOpened { session }
            | Change::SessionMoved { session }
            | Change::SessionEnded { session } => self.is_own(*session),
            Change::Members | Change::Programs | Change::Level { .. } => true,
            // Each inode that is gone gets one.
            Change::Freed { .. } => false,
        };
        is_seen.then(|| change.clone())
    }
}
