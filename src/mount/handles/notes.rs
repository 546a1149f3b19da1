//! What the open-file table keeps in its journal, for the successor of a daemon that crashes.
//!
//! The journal has the inode of each reader under its handle, and [`Note`]s under higher keys.
//! Requests for a handle that is not reopened fail with EIO.

use super::{Handle, HandleKind, Handles, NEVER, Table, Truncation};
use crate::mount::holdings::OpenFile;
use crate::mount::journal::Journal;
use crate::tree::{Ino, SessionId, Tree};
use foldhash::HashMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Each daemon of a mount numbers its handles from a multiple of 2 to this power.
const GENERATION_SHIFT: u32 = 44;
/// The bits of a key from this one on tell the kind of its note.
const KIND_SHIFT: u32 = 61;
/// The value of a [`Note::Truncation`] that no change has taken along.
const DEFERRED: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Note {
    /// The generation of an atomic file that the handle has begun to read.
    Version { fh: u64 },
    /// The inode that the thread has just opened, so that a SETATTR for `O_TRUNC` may follow.
    Opening { thread: u32 },
    /// A writer is to empty the file. The value is [`DEFERRED`], or else the lowest version that
    /// the file has once that is done.
    Truncation { ino: Ino },
}

impl Note {
    fn key(self) -> u64 {
        let (kind, subject) = match self {
            Note::Version { fh } => (4, fh),
            Note::Opening { thread } => (5, thread.into()),
            Note::Truncation { ino } => (6, ino.0),
        };

        debug_assert_eq!(subject >> KIND_SHIFT, 0);
        kind << KIND_SHIFT | subject
    }

    /// Returns `None` for the key of a reader.
    fn of(key: u64) -> Option<Note> {
        let subject = key % (1 << KIND_SHIFT);

        match key >> KIND_SHIFT {
            4 => Some(Note::Version { fh: subject }),
            5 => Some(Note::Opening { thread: subject as u32 }),
            6 => Some(Note::Truncation { ino: Ino(subject) }),
            _ => None,
        }
    }
}

impl Handles {
    /// Inserts a handle of an earlier daemon, unless it is in the table.
    pub(crate) fn reopen(&self, fh: u64, handle: Handle) {
        let mut table = self.table.lock();
        if !table.handles.contains_key(&fh) {
            table.insert(Handle { fh, ..handle });
        }
    }

    /// Reopens the files that a crashed daemon had open for reading. Tickets are left out, because
    /// `flock` on one would no longer join its queue.
    ///
    /// Returns the files that were to be emptied, and are not.
    pub(crate) fn recover(
        &self,
        journal: &Journal,
        tree: &Tree,
        session: Option<SessionId>,
    ) -> Vec<Ino> {
        let kept = BTreeSet::from_iter(session.into_iter().flat_map(|it| tree.kept_for(it)));
        let linked = |ino| tree.attributes(ino).filter(|file| file.links > 0);
        let mut untruncated = Vec::new();

        // The readers come first.
        for (key, value) in journal.read() {
            match Note::of(key) {
                None => {
                    let ino = Ino(value);
                    if (linked(ino).is_some() || kept.contains(&ino)) && tree.ticket(ino).is_none()
                    {
                        self.reopen(key, Handle::new(ino, libc::O_RDONLY, None, HandleKind::File));
                    }
                }
                Some(Note::Version { fh }) => self.record_generation(fh, value),
                Some(note @ Note::Opening { thread }) => {
                    let mut table = self.table.lock();
                    if !table.notes.contains_key(&note) {
                        table.lost_opens.insert(thread, Ino(value));
                    }
                }
                Some(Note::Truncation { ino }) => {
                    let is_due = linked(ino).is_some_and(|it| it.size > 0 && it.version < value);
                    untruncated
                        .extend((is_due && !self.has_deferred_truncation(ino)).then_some(ino));
                }
            }
        }
        untruncated
    }

    /// Returns whether a crash has lost the handle that the thread had just opened. The `O_TRUNC`
    /// of that `open` must fail, because no write can follow.
    pub(crate) fn take_lost_open(&self, ino: Ino, thread: u32) -> bool {
        self.table.lock().take_lost_open(ino, thread)
    }

    /// Journals which version of an atomic file a reader has begun.
    pub(crate) fn record_generation(&self, fh: u64, generation: u64) {
        let mut table = self.table.lock();
        if table.handles.contains_key(&fh) {
            table.set_note(Note::Version { fh }, generation);
        }
    }

    pub(crate) fn recorded_generation(&self, fh: u64) -> Option<u64> {
        self.table.lock().notes.get(&Note::Version { fh }).copied()
    }

    /// Journals that a draft is to replace the file.
    pub(crate) fn note_draft(&self, ino: Ino, truncation: Truncation) {
        self.table.lock().note_taken(ino, truncation);
    }

    /// Journals that the file's last draft has ended.
    pub(crate) fn note_drafts_ended(&self, ino: Ino) {
        let mut table = self.table.lock();
        if table.notes.get(&Note::Truncation { ino }) != Some(&DEFERRED) {
            table.remove_note(Note::Truncation { ino });
        }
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

    /// Journals from now on. New handles get numbers that no earlier `generation` used.
    pub(crate) fn start_journal(&self, mut journal: Journal, generation: u64) {
        let mut table = self.table.lock();
        journal.replace(&entries(&table.handles, &table.notes));
        table.journal = Some(journal);
        table.last_fh = generation << GENERATION_SHIFT;
    }
}

fn is_reader(handle: &Handle) -> bool {
    matches!(handle.kind, HandleKind::File) && !handle.is_writable()
}

fn entries(handles: &HashMap<u64, Arc<Handle>>, notes: &HashMap<Note, u64>) -> Vec<(u64, u64)> {
    let readers = handles.values().filter(|it| is_reader(it)).map(|it| (it.fh, it.ino.0));
    readers.chain(notes.iter().map(|(note, value)| (note.key(), *value))).collect()
}

impl Table {
    /// Journals that `handle` was just inserted.
    pub(super) fn note_inserted(&mut self, handle: &Handle) {
        if is_reader(handle) {
            self.write_entry(handle.fh, handle.ino.0);
        }
    }

    /// Journals that `handle` was just removed. Its inode must still be open.
    pub(super) fn note_removed(&mut self, handle: &Handle) {
        let Handle { fh, ino, opener, .. } = *handle;

        // A successor ignores it without its handle.
        self.notes.remove(&Note::Version { fh });
        if is_reader(handle) {
            self.write_entry(fh, 0);
        }

        if handle.is_writable() {
            self.note_opened(ino, opener);
        }
        if handle.is_writable() && self.open[&ino].writers == 0 {
            self.remove_note(Note::Truncation { ino });
        }
    }

    /// Journals that the thread is past its `open`, unless it still has a fresh handle.
    pub(super) fn note_opened(&mut self, ino: Ino, thread: u32) {
        let note = Note::Opening { thread };
        let fresh = self.open.get(&ino).map_or(&[][..], |open| &open.fresh);

        if self.notes.get(&note) == Some(&ino.0)
            && fresh.iter().all(|it| it.handle.opener != thread)
        {
            self.remove_note(note);
        }
    }

    pub(super) fn take_lost_open(&mut self, ino: Ino, thread: u32) -> bool {
        self.lost_opens.get(&thread) == Some(&ino) && self.lost_opens.remove(&thread).is_some()
    }

    /// Journals a deferred truncation. That of an empty file, such as a lock file, loses nothing.
    pub(super) fn note_deferred(&mut self, ino: Ino, truncation: Truncation) {
        if truncation.size > 0 {
            self.set_note(Note::Truncation { ino }, DEFERRED);
        }
    }

    /// Journals that the file's next change is to apply a truncation.
    pub(super) fn note_taken(&mut self, ino: Ino, truncation: Truncation) {
        if truncation.size > 0 {
            self.set_note(Note::Truncation { ino }, truncation.version + 1);
        }
    }

    pub(super) fn set_note(&mut self, note: Note, value: u64) {
        if self.notes.insert(note, value) != Some(value) {
            self.write_entry(note.key(), value);
        }
    }

    pub(super) fn remove_note(&mut self, note: Note) {
        if self.notes.remove(&note).is_some() {
            self.write_entry(note.key(), 0);
        }
    }

    fn write_entry(&mut self, key: u64, value: u64) {
        if let Some(journal) = &mut self.journal {
            journal.set(key, value, || entries(&self.handles, &self.notes));
        }
    }
}
