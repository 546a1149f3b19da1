//! An open spooled file. It reads from the local copy if that is current, and otherwise from a
//! snapshot. Its first change fetches the file, and tells the tree that this spool has it.
//!
//! All of it may block on the disk, the cluster or `/proc`.

use super::claims::{Claim, Claimant};
use super::files::SpoolFile;
use super::local::{Holds, Local, Whereabouts, is_ours};
use super::state::{BusyGuard, Opened};
use super::stored::SourceReader;
use super::{SpooledBackups, backup_directory_of, path_below};
use crate::backup_api::delivered_files::NameHash;
use crate::backup_api::streams::{StreamSource, wait};
use crate::mount::Caller;
use crate::mount::kernel::errno;
use crate::tree::{
    Command, DATA_XATTR, DataMark, Ino, SetAttributes, StoredData, TimeOrStamp, XattrMode,
};
use crate::util::disk_reserve;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A file that is being written gets a new time this often.
const STAMP_INTERVAL: Duration = Duration::from_secs(1);
const FETCH_BYTES: usize = 1 << 20;

pub struct OpenSpooled {
    ino: Ino,
    pub spooled: Arc<SpoolFile>,
    /// Set if it is open for writing in a `backup` directory.
    busy: Option<BusyGuard>,
    /// The local copy, once it was needed.
    file: OnceLock<File>,
    /// Set if the local copy was not current at the open.
    stored: Option<InSnapshot>,
    has_changed: AtomicBool,
}

struct InSnapshot {
    data: StoredData,
    directory: Ino,
    path: Vec<u8>,
    source: Mutex<Option<Arc<dyn StreamSource>>>,
}

impl SpooledBackups {
    /// Opens a spooled file.
    ///
    /// # Errors
    /// EBUSY if another mount has the only copy, and for a writer also if one is at work in the
    /// directory.
    pub(in crate::mount) fn open_spooled(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        writes: bool,
        is_new: bool,
    ) -> io::Result<OpenSpooled> {
        let tree = self.core.cluster.tree();
        let directory = backup_directory_of(&tree, ino);
        let path = directory.and_then(|it| path_below(&tree, it, ino));
        drop(tree);

        let open = |spooled, busy, stored| {
            let (file, has_changed) = Default::default();
            OpenSpooled { ino, spooled, busy, file, stored, has_changed }
        };
        let Some((directory, path)) = directory.zip(path) else {
            // It is spilled, or has lost its last name.
            let spooled = self.core.view.spooled.get(ino).ok_or(Errno::BUSY)?;
            let has_copy = spooled.local.lock().holds != Holds::Nothing;
            return if has_copy { Ok(open(spooled, None, None)) } else { Err(Errno::STALE.into()) };
        };

        if let Some(backup) = self.for_directory(directory) {
            self.examine_found(&backup).map_err(errno::io_of_failure)?;
        }

        let busy = writes.then(|| self.begin_writing(directory)).transpose()?;
        let spooled = self.core.view.spooled.add(ino, &self.spool_of(directory), Holds::Nothing);
        self.watch_cache();
        let stored = self.locate(&spooled, ino, directory, &path)?;

        if let Some(BusyGuard(backup)) = &busy {
            let name = NameHash::of(&path);
            let opened = Opened { name, is_changed: is_new, has_own_time: false };
            backup.state.lock().changes.opened.entry(ino).or_insert(opened);

            spooled.shown.lock().stamped.take_if(|_| !is_new);
            self.add_writer(backup, caller.pid, Some(ino));

            let lineage = backup.writers.lock().lineage(caller.pid);
            self.note_writer_of_run(directory, &lineage);
            self.update_label(directory);
        }

        let stored = stored.map(|data| InSnapshot { data, directory, path, source: None.into() });
        let open = open(spooled, busy, stored);
        if is_new {
            // A later daemon knows an empty file by its local copy.
            open.local_file()?;
        }
        Ok(open)
    }

    /// Returns the data to read from a snapshot, or `None` if the local copy is current.
    fn locate(
        &self,
        file: &SpoolFile,
        ino: Ino,
        directory: Ino,
        path: &[u8],
    ) -> io::Result<Option<StoredData>> {
        let mut local = file.local.lock();
        let tree = self.core.cluster.tree();
        let mark = tree.data_mark(ino);
        let attributes = tree.attributes(ino).ok_or(Errno::STALE)?;
        let claimant = self.claimant(&tree, directory, Claim::Writer);
        drop(tree);

        let data = match local.holds.whereabouts(mark, self.id) {
            Whereabouts::Here | Whereabouts::Cached(_) => return Ok(None),
            Whereabouts::InSnapshot(data) => data,
            Whereabouts::Elsewhere if claimant == Claimant::Other => return Err(Errno::BUSY.into()),
            // Its writer is gone, as after a power cut. The last stored version is what is left.
            Whereabouts::Elsewhere => {
                match self.stored_files(directory)?.unmarked(path, &attributes)?.or(mark.stored) {
                    Some(version) => version.data,
                    None if claimant == Claimant::ThisMount => StoredData::default(),
                    None => return Err(Errno::BUSY.into()),
                }
            }
        };

        file.outdate(&mut local);
        Ok(Some(data))
    }
}

impl OpenSpooled {
    pub(in crate::mount) fn read(
        &self,
        spool: &SpooledBackups,
        offset: u64,
        length: u32,
    ) -> io::Result<Vec<u8>> {
        let local = self.spooled.local.lock();
        if let Some(stored) = self.stored.as_ref().filter(|_| local.holds == Holds::Nothing) {
            drop(local);
            return match offset < stored.data.size {
                true => {
                    stored.source(spool).and_then(|it| wait(|done| it.read(offset, length, done)))
                }
                false => Ok(Vec::new()),
            };
        }

        let mut bytes =
            vec![0; self.spooled.size().saturating_sub(offset).min(length.into()) as usize];
        self.local_file()?.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    pub(in crate::mount) fn size(&self) -> u64 {
        let stored = self.stored.as_ref().filter(|_| !self.spooled.shown.lock().has_size);
        stored.map_or(self.spooled.size(), |it| it.data.size)
    }

    /// Writes at `offset`, or at the end if that is `None`. A failure makes the snapshot suspect,
    /// even if the writer ignores the error.
    pub(in crate::mount) fn write(
        &self,
        spool: &SpooledBackups,
        caller: Caller,
        offset: Option<u64>,
        data: &[u8],
    ) -> io::Result<()> {
        let write = || {
            self.busy.iter().for_each(|it| spool.add_writer(&it.0, caller.pid, Some(self.ino)));
            let mut local = self.spooled.local.lock();
            self.begin_change(spool, &mut local, true)?;

            let file = self.local_file()?;
            let offset = offset.unwrap_or(self.spooled.size());
            spool.make_room(self.spooled.directory(), data.len() as u64)?;
            local.begin_change(&self.spooled.path, offset);
            file.write_all_at(data, offset)?;

            self.spooled.size.fetch_max(offset + data.len() as u64, Ordering::AcqRel);
            Ok(())
        };

        write().inspect_err(|error| self.note_failure(caller, error))
    }

    pub(in crate::mount) fn resize(&self, spool: &SpooledBackups, size: u64) -> io::Result<()> {
        let mut local = self.spooled.local.lock();
        self.begin_change(spool, &mut local, size > 0)?;

        self.spooled.is_flawed.fetch_and(size > 0, Ordering::Relaxed);
        local.begin_change(&self.spooled.path, size);
        self.local_file()?.set_len(size)?;
        self.spooled.set_size(size);
        Ok(())
    }

    pub(in crate::mount) fn note_failure(&self, caller: Caller, why: &dyn Display) {
        self.spooled.is_flawed.store(true, Ordering::Relaxed);
        if let Some(BusyGuard(backup)) = &self.busy {
            let why = format!("a write failed: {why}");
            backup.writers.lock().note_failure(caller.pid, self.ino, why);
        }
    }

    pub(in crate::mount) fn is_writable_in_directory(&self) -> bool {
        self.busy.is_some()
    }

    /// Handles a close, before the reply. `opener` is set if that process has opened the file.
    pub(in crate::mount) fn flush(&self, opener: Option<u32>) {
        if let Some((BusyGuard(backup), opener)) = self.busy.as_ref().zip(opener) {
            backup.writers.lock().closed_by(opener, backup.directory, self.ino);
        }
    }

    fn local_file(&self) -> io::Result<&File> {
        match self.file.get() {
            Some(file) => Ok(file),
            None => self.spooled.open().map(|file| self.file.get_or_init(|| file)),
        }
    }

    /// Makes the local copy the file's present data, and gives the file a new time. The copy starts
    /// empty unless the change `keeps_data`.
    fn begin_change(
        &self,
        spool: &SpooledBackups,
        local: &mut Local,
        keeps_data: bool,
    ) -> io::Result<()> {
        let Some(BusyGuard(backup)) = &self.busy else { return Ok(()) };

        // If another host has taken the file over meanwhile, the snapshot reports that.
        if !self.has_changed.load(Ordering::Relaxed) {
            self.take_over(spool, local, keeps_data)?;
            self.has_changed.store(true, Ordering::Relaxed);
        }

        let mut state = backup.state.lock();
        state.changes.has_any = true;
        state.changes.has_file = true;
        if let Some(opened) = state.changes.opened.get_mut(&self.ino) {
            opened.is_changed = true;
            opened.has_own_time = false;
        }
        drop(state);

        self.stamp(spool)
    }

    fn take_over(
        &self,
        spool: &SpooledBackups,
        local: &mut Local,
        keeps_data: bool,
    ) -> io::Result<()> {
        if local.holds == Holds::Nothing {
            local.begin_change(&self.spooled.path, 0);
            self.spooled.set_size(0);
            self.local_file()?.set_len(0)?;
            if keeps_data {
                self.fetch(spool)?;
            }
        }

        let tree = spool.core.cluster.tree();
        let in_tree = tree.data_mark(self.ino);
        let is_linked = tree.attributes(self.ino).is_some_and(|it| it.links > 0);
        drop(tree);

        let mut shown = self.spooled.shown.lock();
        shown.has_size = true;
        shown.is_detached = !is_linked;
        drop(shown);

        let is_marked = matches!(local.holds, Holds::Found | Holds::Unstored);
        if is_linked && !(is_marked && is_ours(&in_tree, spool.id)) {
            let mark = DataMark { writer: Some(spool.id), ..local.holds.mark(in_tree, spool.id) };
            spool.submit_and_wait(set_mark(self.ino, &mark))?;
        }
        local.holds = Holds::Unstored;
        local.changes += 1;
        Ok(())
    }

    fn fetch(&self, spool: &SpooledBackups) -> io::Result<()> {
        let stored = self.stored.as_ref().ok_or(Errno::STALE)?;
        if stored.data.size == 0 {
            return Ok(());
        }

        spool.make_room(self.spooled.directory(), stored.data.size)?;
        let source = stored.source(spool)?;
        let reader = SourceReader { source: &*source, offset: 0 };
        io::copy(&mut BufReader::with_capacity(FETCH_BYTES, reader), &mut self.spooled.open()?)?;

        self.spooled.set_size(stored.data.size);
        Ok(())
    }

    /// Sets the file's time, or `find -mtime` would delete a new dump. Only the first write waits
    /// for that.
    fn stamp(&self, spool: &SpooledBackups) -> io::Result<()> {
        let mut shown = self.spooled.shown.lock();
        if shown.stamped.is_some_and(|it| it.elapsed() < STAMP_INTERVAL) {
            return Ok(());
        }
        let is_first = shown.stamped.replace(Instant::now()).is_none();
        shown.ctime = None;
        drop(shown);

        let set = SetAttributes { mtime: Some(TimeOrStamp::Stamp), ..SetAttributes::default() };
        let command = Command::SetAttributes { ino: self.ino, set };
        if !is_first {
            spool.core.submit_unrequested_later(command);
            return Ok(());
        }

        match spool.submit_and_wait(command) {
            // The file is removed.
            Err(error) if error.raw_os_error() == Some(libc::ESTALE) => Ok(()),
            result => result.inspect_err(|_| self.spooled.shown.lock().stamped = None),
        }
    }
}

impl InSnapshot {
    fn source(&self, spool: &SpooledBackups) -> io::Result<Arc<dyn StreamSource>> {
        let mut source = self.source.lock();
        if let Some(source) = &*source {
            return Ok(Arc::clone(source));
        }

        let opened = spool.stored_files(self.directory)?.open_data(self.data, &self.path)?;
        Ok(Arc::clone(source.insert(opened.into())))
    }
}

pub(super) fn set_mark(ino: Ino, mark: &DataMark) -> Command {
    Command::SetXattr { ino, name: DATA_XATTR.into(), value: mark.encode(), how: XattrMode::Set }
}

impl SpooledBackups {
    /// Fails with ENOSPC unless `bytes` fit into `directory`, if need be without the cache.
    fn make_room(&self, directory: &Path, bytes: u64) -> io::Result<()> {
        let room = disk_reserve::check(directory, bytes).or_else(|_| {
            self.clean_cache(true);
            disk_reserve::check(directory, bytes)
        });
        room.map_err(|error| io::Error::from_raw_os_error(error.errno()))
    }

    fn submit_and_wait(&self, command: Command) -> io::Result<()> {
        let cluster = &self.core.cluster;
        let answer = cluster.wait_for_session().and_then(|it| cluster.submit_and_wait(it, command));
        answer.map(drop).map_err(errno::io_of_failure)
    }
}
