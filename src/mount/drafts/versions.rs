//! The versions that the readers of atomic files have begun to read.
//!
//! Such a reader bypasses the page cache. Its version is fixed by its first `fstat` or read,
//! because programs read as many bytes as `fstat` has said. It sees writes in place as usual. It
//! moves on to a newer version if it reads from the start again, locks or syncs the file, or looks
//! at the file's size after it has met the end, as `tail -f` does. An offline host fixes no
//! version, so that a read which has waited for the cluster gets the current one.
//!
//! `sendfile`, `splice` and mappings use the page cache, which has only the newest version. A
//! kernel inode for each version would end the watches on a file, and detach the mounts on it.

use crate::limits::DRAFT_BYTES_MAX;
use crate::mount::MountCore;
use crate::procfs::processes::process_of;
use crate::tree::{Attributes, Content, Ino, Tree};
use bincode::{Decode, Encode};
use fuser::Errno;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The limit on memory is enforced whenever readers have pinned this many further bytes.
const SWEEP_AFTER_BYTES: u64 = DRAFT_BYTES_MAX / 16;

/// Lock it after the tree.
#[derive(Default)]
pub(in crate::mount) struct Versions(Mutex<Table>);

#[derive(Clone, Default, Encode, Decode)]
pub(in crate::mount) struct Table {
    /// By inode and handle.
    readers: BTreeMap<(Ino, u64), Reader>,
    pinned_since_sweep: u64,
}

#[derive(Clone, Encode, Decode)]
struct Reader {
    process: Option<u32>,
    pin: Option<Pin>,
}

#[derive(Clone, Encode, Decode)]
struct Pin {
    generation: u64,
    /// `None` if it was dropped for its memory, or lost in a crash.
    content: Option<Content>,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Encode, Decode)]
enum Stage {
    Unread,
    Reading,
    /// The last byte was read.
    Complete,
    /// A read has returned nothing.
    AtEnd,
}

fn of_file(ino: Ino) -> RangeInclusive<(Ino, u64)> {
    (ino, 0)..=(ino, u64::MAX)
}

impl Versions {
    pub fn open(&self, ino: Ino, fh: u64, thread: u32) {
        let reader = Reader { process: process_of(thread), pin: None };
        self.0.lock().readers.insert((ino, fh), reader);
    }

    pub fn close(&self, ino: Ino, fh: u64) {
        self.0.lock().readers.remove(&(ino, fh));
    }

    pub fn has_reader(&self, ino: Ino, fh: u64) -> bool {
        self.0.lock().readers.contains_key(&(ino, fh))
    }

    /// Returns whether the reader's version is fixed.
    pub fn has_version(&self, ino: Ino, fh: u64) -> bool {
        self.0.lock().readers.get(&(ino, fh)).is_some_and(|it| it.pin.is_some())
    }

    pub fn has_readers(&self, ino: Ino) -> bool {
        self.0.lock().readers.range(of_file(ino)).next().is_some()
    }

    /// Lets a reader that locks or syncs its file see the current version. So do the process's
    /// other readers, unless they have begun.
    pub fn refresh(&self, ino: Ino, fh: u64, thread: u32) {
        for (key, reader) in &mut self.0.lock().readers {
            let is_own = || reader.process == process_of(thread);
            reader.pin.take_if(|pin| *key == (ino, fh) || pin.stage == Stage::Unread && is_own());
        }
    }

    /// Lets a process that has saved the file read that through the descriptors that it has not
    /// begun to read. The `open` for the save has fixed their version.
    pub fn refresh_for_writer(&self, ino: Ino, process: u32) {
        for (_, reader) in self.0.lock().readers.range_mut(of_file(ino)) {
            reader.pin.take_if(|pin| pin.stage == Stage::Unread && reader.process == Some(process));
        }
    }

    pub fn save(&self) -> Table {
        self.0.lock().clone()
    }
}

impl Table {
    /// Returns a reader's version, after fixing one or bringing it up to date with writes in place.
    fn pin(&mut self, core: &MountCore, tree: &Tree, ino: Ino, fh: u64) -> Result<&mut Pin, Errno> {
        if self.pinned_since_sweep > SWEEP_AFTER_BYTES {
            self.sweep(tree);
        }

        let reader = self.readers.get_mut(&(ino, fh)).ok_or(Errno::ESTALE)?;
        let generation = tree.generation(ino).ok_or(Errno::ESTALE)?;
        if reader.pin.is_none() {
            core.check_grant(tree, fh)?;
        }
        let pin = reader.pin.get_or_insert(Pin { generation, content: None, stage: Stage::Unread });

        if pin.generation == generation {
            let current = tree.content(ino).ok_or(Errno::ESTALE)?;
            let before = pin.content.replace(current.clone()).map_or(0, |it| it.size());
            self.pinned_since_sweep += current.size().saturating_sub(before);
        }
        Ok(pin)
    }

    /// Drops the replaced versions that exceed the limit, those of the oldest handles first.
    fn sweep(&mut self, tree: &Tree) {
        let pins = self.readers.iter_mut().filter_map(|(key, it)| Some((*key, it.pin.as_mut()?)));
        let mut old = Vec::from_iter(
            pins.filter(|(key, pin)| tree.generation(key.0) != Some(pin.generation)),
        );
        old.sort_by_key(|((_, fh), _)| std::cmp::Reverse(*fh));

        let mut counted = BTreeSet::new();
        let mut bytes = 0;
        for ((ino, _), pin) in old {
            if counted.insert((ino, pin.generation)) {
                bytes += pin.content.as_ref().map_or(0, Content::stored);
            }
            pin.content.take_if(|_| bytes > DRAFT_BYTES_MAX);
        }
        self.pinned_since_sweep = 0;
    }
}

impl MountCore {
    pub(in crate::mount) fn restore_versions(&self, table: Table) {
        for ((_, fh), reader) in &table.readers {
            reader.pin.iter().for_each(|pin| self.handles.record_generation(*fh, pin.generation));
        }
        *self.versions.0.lock() = table;
    }

    /// Continues the readers that only the journal knows. One whose version is replaced before its
    /// next read fails.
    pub(in crate::mount) fn recover_versions(&self) {
        for handle in self.handles.all().into_iter().filter(|it| !it.is_writable()) {
            let generation = self.handles.recorded_generation(handle.fh);
            let to_pin = |generation| Pin { generation, content: None, stage: Stage::Reading };

            if generation.is_some() || self.is_atomic_file(handle.ino) {
                let reader = Reader { process: None, pin: generation.map(to_pin) };
                self.versions.0.lock().readers.insert((handle.ino, handle.fh), reader);
            }
        }
    }

    /// Returns the version of a handle for which [`Versions::has_reader`].
    pub(in crate::mount) fn version_of(&self, ino: Ino, fh: u64) -> Result<Content, Errno> {
        let is_old = self.read_lease.holds_back_contents();
        let tree = self.cluster.tree();
        let mut table = self.versions.0.lock();

        let content = table.pin(self, &tree, ino, fh)?.content.clone().ok_or(Errno::ESTALE);
        if let Some(reader) = table.readers.get_mut(&(ino, fh)).filter(|_| is_old) {
            reader.pin.take_if(|pin| pin.stage == Stage::Unread);
        }
        content
    }

    /// Like [`MountCore::version_of`], for a read of `length` bytes at `offset`.
    pub(in crate::mount) fn version_to_read(
        &self,
        ino: Ino,
        fh: u64,
        offset: u64,
        length: u64,
    ) -> Result<Content, Errno> {
        let tree = self.cluster.tree();
        let mut table = self.versions.0.lock();
        if let Some(reader) = table.readers.get_mut(&(ino, fh)).filter(|_| offset == 0) {
            reader.pin.take_if(|pin| pin.stage != Stage::Unread);
        }

        let pin = table.pin(self, &tree, ino, fh)?;
        let content = pin.content.clone().ok_or(Errno::ESTALE)?;
        let begun = (pin.stage == Stage::Unread).then_some(pin.generation);
        pin.stage = match content.size().saturating_sub(offset) {
            0 => Stage::AtEnd,
            left if left <= length => Stage::Complete,
            _ => Stage::Reading,
        };
        drop((table, tree));

        begun.into_iter().for_each(|generation| self.handles.record_generation(fh, generation));
        Ok(content)
    }

    /// Returns a file's attributes for a GETATTR, with the size of the version that the caller is
    /// about to read. `fstat` carries no handle, so the newest of its process counts.
    pub(in crate::mount) fn as_seen_by_reader(
        &self,
        thread: u32,
        file: Attributes,
        fh: Option<u64>,
    ) -> Option<Attributes> {
        let ino = file.ino;
        let process = self.versions.has_readers(ino).then(|| process_of(thread))?;
        let is_old = self.read_lease.holds_back_contents();
        let is_empty = self.reads_as_empty(ino);
        let tree = self.cluster.tree();
        let mut table = self.versions.0.lock();

        let readers = table.readers.range_mut(of_file(ino)).rev();
        let mut own = Vec::from_iter(
            readers.filter(|(key, it)| fh.map_or(it.process == process, |fh| fh == key.1)),
        );
        // Threads may have opened the file one after the other, and ask in any order.
        let unpinned = own.iter().position(|(_, it)| it.pin.is_none());
        let (&(_, fh), reader) = own.drain(..).nth(unpinned.unwrap_or(0))?;

        match reader.pin.as_ref().map(|pin| pin.stage) {
            Some(Stage::AtEnd) => reader.pin = None,
            Some(Stage::Complete) => {}
            None if is_old || is_empty => {}
            _ => {
                let content = table.pin(self, &tree, ino, fh).ok()?.content.as_ref()?;
                return Some(Attributes { size: content.size(), stored: content.stored(), ..file });
            }
        }
        None
    }
}
