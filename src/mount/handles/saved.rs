//! The open-file table at a handover.
//!
//! Requests for a handle that is not carried over fail with EIO. That is how backup streams,
//! spooled files and backup requests fail, none of which could be continued.

use super::full_read::FullRead;
use super::grant::Grant;
use super::handle::FirstWrite;
use super::held_locks::{HeldLock, LockDetails};
use super::notes::Note;
use super::strategy_save::{SaveProgress, StrategySave};
use super::{Closing, FreshHandle, Handle, HandleKind, Handles, OpenInode, Table, Truncation};
use crate::backup_api::snapshots::Snapshot;
use crate::mount::backup::spool::spill::SpillRight;
use crate::mount::commands::Opener;
use crate::mount::control::Text;
use crate::mount::handles::Takeover;
use crate::mount::history::REQUEST_FILE;
use crate::tree::{Ino, Name, SessionId, Tree};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

#[derive(Encode, Decode)]
pub(crate) struct SavedHandles(Vec<SavedHandle>);

/// By handle.
#[derive(Encode, Decode)]
pub(in crate::mount) struct SpillRights(HashMap<u64, SpillRight>);

/// By handle.
#[derive(Default, Encode, Decode)]
pub(in crate::mount) struct HandleDetails(HashMap<u64, Details>);

/// The fields of a [`Handle`] that come near the end of the saved state.
#[derive(Default, Encode, Decode)]
struct Details {
    reads_draft_of: Option<u64>,
    grant: Option<Grant>,
    writes_in_place: bool,
    position: u64,
    lookalikes: usize,
    closing: Closing,
    stored_as: Option<Snapshot>,
    first_write: Option<FirstWrite>,
}

/// The other fields of a [`Handle`], and what its inode records about it.
#[derive(Encode, Decode)]
struct SavedHandle {
    fh: u64,
    ino: Ino,
    flags: i32,
    session: Option<SessionId>,
    kind: SavedKind,
    created: Option<Name>,
    opener: u32,
    strategy: Option<SavedStrategy>,
    direct: bool,
    last_full_read: Option<SavedRead>,
    takeover: Option<Takeover>,
    is_fresh: bool,
    truncates: bool,
    lock_session: u64,
    truncation_session: u64,
    truncation: Option<Truncation>,
    lock: Option<HeldLock>,
}

#[derive(Encode, Decode)]
enum SavedKind {
    File,
    Ticket,
    Control(Text),
}

#[derive(Encode, Decode)]
struct SavedStrategy {
    path: String,
    progress: SaveProgress,
}

impl SavedStrategy {
    fn of(StrategySave { path, progress }: &StrategySave) -> SavedStrategy {
        SavedStrategy { path: path.clone(), progress: progress.lock().clone() }
    }
}

#[derive(Encode, Decode)]
struct SavedRead {
    data: Vec<u8>,
    /// The pause does not count toward it.
    age: Duration,
}

impl SavedHandles {
    pub(crate) fn writers(mut self) -> SavedHandles {
        self.0.retain(|handle| handle.flags & libc::O_ACCMODE != libc::O_RDONLY);
        self
    }
}

impl Handles {
    pub(crate) fn all(&self) -> Vec<Arc<Handle>> {
        self.table.lock().handles.values().cloned().collect()
    }

    /// Saves the table and stops journaling. The writers also enter the holdings, where the keeper
    /// records their closes if no daemon comes in time.
    pub(in crate::mount) fn save(&self, tree: &Tree, details: &mut HandleDetails) -> SavedHandles {
        let mut table = self.table.lock();
        let writers = table.handles.values().filter(|handle| handle.is_writable());
        for fh in Vec::from_iter(writers.map(|handle| handle.fh)) {
            table.record_users(fh);
        }

        table.journal = None;
        table.holdings.file = None;
        SavedHandles(
            table.handles.values().filter_map(|handle| table.save(handle, tree, details)).collect(),
        )
    }

    pub(in crate::mount) fn restore(
        &self,
        saved: SavedHandles,
        mut commands: HashMap<u64, Opener>,
        SpillRights(spill_rights): SpillRights,
        HandleDetails(mut details): HandleDetails,
    ) {
        let mut table = self.table.lock();
        for handle in saved.0 {
            let spill_right = spill_rights.get(&handle.fh).copied().unwrap_or(SpillRight::None);
            let details = details.remove(&handle.fh).unwrap_or_default();

            table.restore(commands.remove(&handle.fh), spill_right, handle, details);
        }
    }

    pub(in crate::mount) fn save_spill_rights(&self) -> SpillRights {
        let entitled = self.all().into_iter().filter(|it| it.spill_right != SpillRight::None);
        SpillRights(entitled.map(|it| (it.fh, it.spill_right)).collect())
    }
}

impl Table {
    /// It names every field, so that a new one does not compile until it is saved or left out.
    fn save(
        &self,
        handle: &Handle,
        tree: &Tree,
        details: &mut HandleDetails,
    ) -> Option<SavedHandle> {
        #[rustfmt::skip]
        let Handle {
            fh, ino, flags, session, kind, created, opener, strategy, direct, last_full_read,
            takeover, reads_draft_of, grant, writes_in_place, position, lookalikes, closing,
            stored_as, truncates, lock_session, truncation_session, first_write,
            // These have parts of their own in the saved state.
            command: _, spill_right: _,
            // The keeper invalidates the size that the kernel has.
            settled_generation: _,
            // It matters only to `is_fresh`.
            used: _,
            // The successor may miss a change, so it assumes one.
            is_rewritten: _,
        } = handle;
        // The successor counts the handles again, and finds the orphans in the tree.
        // `emptying` has a part of its own in the saved state.
        let OpenInode { truncation, fresh, locks, handles: _, writers: _, orphan: _, emptying: _ } =
            &self.open[ino];

        let kind = match kind {
            HandleKind::File => SavedKind::File,
            HandleKind::Ticket => SavedKind::Ticket,
            HandleKind::Control(text) if *ino != REQUEST_FILE => {
                SavedKind::Control(Arc::clone(text))
            }
            _ => return None,
        };

        let own_details = Details {
            reads_draft_of: *reads_draft_of,
            grant: grant.clone(),
            writes_in_place: writes_in_place.load(Ordering::Relaxed),
            position: position.load(Ordering::Relaxed),
            lookalikes: *lookalikes,
            closing: *closing.lock(),
            stored_as: stored_as.get().cloned(),
            first_write: first_write.get().cloned(),
        };
        details.0.insert(*fh, own_details);

        Some(SavedHandle {
            fh: *fh,
            ino: *ino,
            flags: *flags,
            session: *session,
            kind,
            created: created.lock().clone(),
            opener: *opener,
            strategy: strategy.as_deref().map(SavedStrategy::of),
            direct: *direct,
            last_full_read: last_full_read.lock().and_then(|it| self.save_read(it, *ino, tree)),
            takeover: *takeover.lock(),
            is_fresh: fresh.iter().any(|it| it.handle.fh == *fh && it.is_fresh()),
            truncates: truncates.load(Ordering::Acquire),
            lock_session: lock_session.load(Ordering::Acquire),
            truncation_session: truncation_session.load(Ordering::Acquire),
            truncation: *truncation,
            lock: locks.iter().find(|lock| lock.fh == *fh).map(|it| self.without_reused_pids(it)),
        })
    }

    fn save_read(&self, read: FullRead, ino: Ino, tree: &Tree) -> Option<SavedRead> {
        // Barriers are not saved, so neither is a read that one may have outdated.
        let last_barrier = self.barriers.front().map(|(_, at)| *at);
        let is_needed = read.is_recent() && Some(read.at) > last_barrier;

        is_needed
            .then(|| SavedRead { data: read.equivalent_data(tree, ino), age: read.at.elapsed() })
    }

    fn restore(
        &mut self,
        command: Option<Opener>,
        spill_right: SpillRight,
        saved: SavedHandle,
        details: Details,
    ) {
        let now = Instant::now();
        let restore_read = |read: SavedRead| FullRead::new(&read.data, now - read.age);
        let restore_strategy = |SavedStrategy { path, progress }| {
            Box::new(StrategySave { path, progress: Mutex::new(progress) })
        };

        let handle = self.insert(Handle {
            fh: saved.fh,
            ino: saved.ino,
            flags: saved.flags,
            session: saved.session,
            kind: match saved.kind {
                SavedKind::File => HandleKind::File,
                SavedKind::Ticket => HandleKind::Ticket,
                SavedKind::Control(text) => HandleKind::Control(text),
            },
            created: saved.created.into(),
            opener: saved.opener,
            command,
            strategy: saved.strategy.map(restore_strategy),
            direct: saved.direct,
            last_full_read: saved.last_full_read.map(restore_read).into(),
            is_rewritten: true.into(),
            takeover: saved.takeover.into(),
            reads_draft_of: details.reads_draft_of,
            grant: details.grant,
            lookalikes: details.lookalikes,
            settled_generation: None,
            writes_in_place: details.writes_in_place.into(),
            position: details.position.into(),
            closing: details.closing.into(),
            stored_as: details.stored_as.map_or_else(OnceLock::new, OnceLock::from),
            spill_right,
            used: (!saved.is_fresh).into(),
            truncates: saved.truncates.into(),
            lock_session: saved.lock_session.into(),
            truncation_session: saved.truncation_session.into(),
            first_write: details.first_write.map_or_else(OnceLock::new, OnceLock::from),
        });

        let lock_details = saved.lock.as_ref().map(LockDetails::of);
        self.set_lock(saved.ino, saved.fh, saved.lock.zip(lock_details));

        let open = self.open.entry(saved.ino).or_default();
        open.truncation = saved.truncation;
        open.fresh.extend(saved.is_fresh.then_some(FreshHandle { handle, since: now }));

        if let Some(truncation) = saved.truncation {
            self.note_deferred(saved.ino, truncation);
        }
        if saved.is_fresh {
            self.set_note(Note::Opening { thread: saved.opener }, saved.ino.0);
        }
    }
}
