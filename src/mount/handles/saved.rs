//! The open-file table across a restart: saved at a handover, and journaled for a crash.
//!
//! Requests for a handle that is not carried over fail with EIO. That is how backup streams,
//! spooled files and backup requests fail, none of which could be continued.

use super::held_locks::HeldLock;
use super::strategy_save::{SaveProgress, StrategySave};
use super::{FreshHandle, Handle, HandleKind, Handles, NEVER, Table, Truncation};
use crate::mount::backup::spool::spill::SpillRight;
use crate::mount::commands::Opener;
use crate::mount::control::Text;
use crate::mount::handles::Takeover;
use crate::mount::history::REQUEST_FILE;
use crate::mount::holdings::OpenFile;
use crate::mount::journal::Journal;
use crate::tree::{Ino, Name, SessionId, Tree};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Each daemon of a mount numbers its handles from a multiple of 2 to this power.
const GENERATION_SHIFT: u32 = 44;
/// Marks the key under which the journal has the version that a handle reads.
const VERSION_KEY: u64 = 1 << 63;

#[derive(Encode, Decode)]
pub(crate) struct SavedHandles(Vec<SavedHandle>);

/// By handle.
#[derive(Encode, Decode)]
pub(in crate::mount) struct SpillRights(HashMap<u64, SpillRight>);

/// The fields of a [`Handle`], and what its inode records about it.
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
    pub(crate) fn save(&self) -> SavedHandles {
        let mut table = self.table.lock();
        let writers = table.handles.values().filter(|handle| handle.is_writable());
        for fh in Vec::from_iter(writers.map(|handle| handle.fh)) {
            table.record_users(fh);
        }

        table.journal = None;
        table.holdings.file = None;
        SavedHandles(table.handles.values().filter_map(|handle| table.save(handle)).collect())
    }

    pub(in crate::mount) fn restore(
        &self,
        saved: SavedHandles,
        mut commands: HashMap<u64, Opener>,
        spill_rights: Option<SpillRights>,
    ) {
        let mut table = self.table.lock();
        for handle in saved.0 {
            let spill_right = match &spill_rights {
                Some(SpillRights(all)) => all.get(&handle.fh).copied().unwrap_or(SpillRight::None),
                None => SpillRight::Anywhere,
            };
            table.restore(commands.remove(&handle.fh), spill_right, handle);
        }
    }

    pub(in crate::mount) fn save_spill_rights(&self) -> SpillRights {
        let entitled = self.all().into_iter().filter(|it| it.spill_right != SpillRight::None);
        SpillRights(entitled.map(|it| (it.fh, it.spill_right)).collect())
    }

    /// Inserts a handle of an earlier daemon, unless it is in the table.
    pub(crate) fn reopen(&self, fh: u64, handle: Handle) {
        let mut table = self.table.lock();
        if !table.handles.contains_key(&fh) {
            table.insert(Handle { fh, ..handle });
        }
    }

    /// Reopens the files that a crashed daemon had open for reading. Tickets are left out, because
    /// `flock` on one would no longer join its queue.
    pub(crate) fn recover(&self, journal: &Journal, tree: &Tree, session: Option<SessionId>) {
        let kept = BTreeSet::from_iter(session.into_iter().flat_map(|it| tree.kept_for(it)));

        let journal = journal.read();
        for (&fh, &ino) in journal.range(..VERSION_KEY) {
            let ino = Ino(ino);
            let is_linked = tree.attributes(ino).is_some_and(|file| file.links > 0);
            if (is_linked || kept.contains(&ino)) && tree.ticket(ino).is_none() {
                self.reopen(fh, Handle::new(ino, libc::O_RDONLY, None, HandleKind::File));
                let version = journal.get(&(fh | VERSION_KEY));
                self.table.lock().generations.extend(version.map(|it| (fh, *it)));
            }
        }
    }

    /// Journals which version of an atomic file a reader has begun.
    pub(crate) fn record_generation(&self, fh: u64, generation: u64) {
        let Table { journal, handles, generations, .. } = &mut *self.table.lock();
        if handles.contains_key(&fh) && generations.insert(fh, generation) != Some(generation) {
            let all = || readers(handles.values(), generations);
            journal.iter_mut().for_each(|it| it.set(fh | VERSION_KEY, generation, all));
        }
    }

    pub(crate) fn recorded_generation(&self, fh: u64) -> Option<u64> {
        self.table.lock().generations.get(&fh).copied()
    }

    /// Reopens a file through which a lock is held, unless it was saved. Its writes then fail,
    /// because a deferred truncation or the state of a mapping may be lost.
    pub(crate) fn recover_locked(&self, file: OpenFile, kind: HandleKind) {
        let mode = if file.flags & libc::O_ACCMODE == libc::O_RDONLY {
            libc::O_RDONLY
        } else {
            libc::O_WRONLY
        };
        let mut handle = Handle::new(file.ino, mode, None, kind);
        handle.opener = file.opener;
        if handle.is_writable() {
            handle.truncation_session = NEVER.0.into();
        }

        self.reopen(file.fh, handle);
    }

    /// Journals the readers from now on. New handles get numbers that no earlier `generation` used.
    pub(crate) fn start_journal(&self, mut journal: Journal, generation: u64) {
        let mut table = self.table.lock();
        journal.replace(&readers(table.handles.values(), &table.generations));
        table.journal = Some(journal);
        table.last_fh = generation << GENERATION_SHIFT;
    }
}

fn is_reader(handle: &Handle) -> bool {
    matches!(handle.kind, HandleKind::File) && !handle.is_writable()
}

fn readers<'a>(
    handles: impl Iterator<Item = &'a Arc<Handle>>,
    generations: &foldhash::HashMap<u64, u64>,
) -> Vec<(u64, u64)> {
    let files = handles.filter(|handle| is_reader(handle)).map(|handle| (handle.fh, handle.ino.0));
    files.chain(generations.iter().map(|(fh, it)| (fh | VERSION_KEY, *it))).collect()
}

impl Table {
    /// Journals that `handle` was just inserted or removed.
    pub(super) fn record(&mut self, handle: &Handle) {
        self.generations.remove(&handle.fh);
        if let Some(journal) = self.journal.as_mut().filter(|_| is_reader(handle)) {
            let ino = self.handles.get(&handle.fh).map_or(0, |open| open.ino.0);
            journal.set(handle.fh, ino, || readers(self.handles.values(), &self.generations));
        }
    }

    fn save(&self, handle: &Handle) -> Option<SavedHandle> {
        let kind = match &handle.kind {
            HandleKind::File => SavedKind::File,
            HandleKind::Ticket => SavedKind::Ticket,
            HandleKind::Control(text) if handle.ino != REQUEST_FILE => {
                SavedKind::Control(Arc::clone(text))
            }
            _ => return None,
        };

        let open = &self.open[&handle.ino];
        let save_strategy = |save: &StrategySave| SavedStrategy {
            path: save.path.clone(),
            progress: save.progress.lock().clone(),
        };
        // Barriers are not saved, so neither is a read that one may have outdated.
        let last_barrier = self.barriers.front().map(|(_, at)| *at);
        let read = handle.last_full_read.lock().clone().filter(|(_, at)| Some(*at) > last_barrier);

        Some(SavedHandle {
            fh: handle.fh,
            ino: handle.ino,
            flags: handle.flags,
            session: handle.session,
            kind,
            created: handle.created.lock().clone(),
            opener: handle.opener,
            strategy: handle.strategy.as_deref().map(save_strategy),
            direct: handle.direct,
            last_full_read: read.map(|(data, at)| SavedRead { data, age: at.elapsed() }),
            takeover: *handle.takeover.lock(),
            is_fresh: open.fresh.iter().any(|it| it.handle.fh == handle.fh && it.is_fresh()),
            truncates: handle.truncates(),
            lock_session: handle.lock_session.load(Ordering::Acquire),
            truncation_session: handle.truncation_session.load(Ordering::Acquire),
            truncation: open.truncation,
            lock: open.locks.iter().find(|lock| lock.fh == handle.fh).cloned(),
        })
    }

    fn restore(&mut self, command: Option<Opener>, spill_right: SpillRight, saved: SavedHandle) {
        let now = Instant::now();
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
            last_full_read: saved.last_full_read.map(|read| (read.data, now - read.age)).into(),
            takeover: saved.takeover.into(),
            reads_draft_of: None,
            grant: None,
            lookalikes: 0,
            settled_generation: None,
            writes_in_place: (!saved.is_fresh).into(),
            position: 0.into(),
            closing: Mutex::default(),
            stored_as: Default::default(),
            spill_right,
            used: (!saved.is_fresh).into(),
            truncates: saved.truncates.into(),
            lock_session: saved.lock_session.into(),
            truncation_session: saved.truncation_session.into(),
            first_write: Default::default(),
        });

        let open = self.open.entry(saved.ino).or_default();
        open.truncation = saved.truncation;
        open.locks.extend(saved.lock);
        open.fresh.extend(saved.is_fresh.then_some(FreshHandle { handle, since: now }));
    }
}
