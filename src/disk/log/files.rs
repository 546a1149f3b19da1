//! The file system layer under raft-engine. It differs from the default one in two ways.
//!
//! **Space is preallocated with zeros.** `fdatasync` after overwriting existing blocks costs a
//! third as much as after growing a file (170 versus 490 microseconds, measured on ext4), because
//! growth also commits the journal. raft-engine preallocates 2 MiB at a time with `fallocate`, but
//! writing to those blocks still needs the journal. This layer writes zeros instead, except
//! before large appends ([`ZeroFill`]).
//!
//! **The first error is final.** After a failed write or sync, every later operation fails. The
//! kernel may have dropped the pages, so a later successful sync proves nothing. In particular, an
//! old file must not be deleted on the assumption that its contents were rewritten.

use super::direct_append::DirectAppender;
use super::format::{LogPath, Queue};
use super::torn_tail;
use super::zero_fill::ZeroFill;
use crate::disk::{REPLACEMENT_ADVICE, permissions};
use crate::error::Error;
use parking_lot::Mutex;
use raft_engine::env::{FileSystem, Handle, Permission, WriteExt};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// An operation on a log file that a test can make fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileOperation {
    Write,
    Sync,
}

/// A test hook that runs before every write and sync. If it returns an error, the operation fails
/// with it.
pub type FaultInjector = Arc<dyn Fn(FileOperation, &Path) -> io::Result<()> + Send + Sync>;

static ZEROS: [u8; 128 << 10] = [0; 128 << 10];

/// raft-engine's [`FileSystem`] for the log directory.
#[derive(Clone)]
pub struct LogFiles {
    health: Arc<Health>,
}

/// The failure state that all log files share.
struct Health {
    /// The first failure, which names its file.
    failure: Mutex<Option<Error>>,
    failed: AtomicBool,
    /// Whether the engine is recovering. Truncations are then checked for corruption first.
    recovering: AtomicBool,
    closing: AtomicBool,
    faults: Option<FaultInjector>,
}

impl LogFiles {
    pub fn new(faults: Option<FaultInjector>) -> LogFiles {
        LogFiles {
            health: Arc::new(Health {
                failure: Mutex::new(None),
                failed: AtomicBool::new(false),
                recovering: AtomicBool::new(true),
                closing: AtomicBool::new(false),
                faults,
            }),
        }
    }

    /// Marks recovery as finished.
    pub fn finish_recovery(&self) {
        self.health.recovering.store(false, Ordering::Release);
    }

    /// Skips all further syncs. The engine's last one only covers the removal of the zeros after
    /// the last record, which recovery does too.
    pub(super) fn begin_closing(&self) {
        self.health.closing.store(true, Ordering::Release);
    }

    /// Fails if any file operation has failed.
    pub fn check(&self) -> io::Result<()> {
        self.health.check()
    }

    /// Takes the first failure, for a caller that abandons the log.
    pub fn take_failure(&self) -> Option<Error> {
        self.health.failure.lock().take()
    }
}

impl Health {
    fn check(&self) -> io::Result<()> {
        if !self.failed.load(Ordering::Acquire) {
            return Ok(());
        }
        let text = match &*self.failure.lock() {
            Some(error @ Error::File { source, .. }) if is_out_of_space(source) => {
                format!("{error}. Free space on that disk, then start this replica again")
            }
            Some(error) => error.to_string(),
            None => "the log is closed".to_owned(),
        };
        Err(io::Error::other(text))
    }

    /// Runs `operation` unless the log has failed, and records its error. `verb` names it in the
    /// error.
    fn attempt<T>(
        &self,
        path: &Path,
        verb: &'static str,
        operation: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.check()?;
        operation().map_err(|source| self.fail(Error::file(verb, path)(source)))
    }

    /// Records `error` unless there is an earlier one. Returns an error to hand to the engine.
    fn fail(&self, error: Error) -> io::Error {
        let text = error.to_string();
        self.failure.lock().get_or_insert(error);
        self.failed.store(true, Ordering::Release);
        io::Error::other(text)
    }

    fn is_recovering(&self) -> bool {
        self.recovering.load(Ordering::Acquire)
    }

    fn inject(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        self.faults.as_ref().map_or(Ok(()), |fault| fault(operation, path))
    }
}

fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = Cursor;
    type Writer = Cursor;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        self.open_file(path.as_ref(), true)
    }

    fn open<P: AsRef<Path>>(&self, path: P, _: Permission) -> io::Result<LogFile> {
        self.open_file(path.as_ref(), false)
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.health.attempt(path.as_ref(), "delete", || fs::remove_file(path.as_ref()))
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.health.attempt(from.as_ref(), "rename", || fs::rename(from.as_ref(), to.as_ref()))
    }

    fn new_reader(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, offset: 0, appender: None, zero_fill: ZeroFill::default() })
    }

    fn new_writer(&self, file: Arc<LogFile>) -> io::Result<Cursor> {
        Ok(Cursor { file, offset: 0, appender: None, zero_fill: ZeroFill::default() })
    }
}

impl LogFiles {
    fn open_file(&self, path: &Path, create: bool) -> io::Result<LogFile> {
        let file = self.health.attempt(path, "open", || {
            permissions::options().read(true).write(true).create(create).truncate(false).open(path)
        })?;
        let (name, unsynced) = (LogPath::parse(path), Mutex::new(true));
        Ok(LogFile { file, path: path.to_path_buf(), name, health: self.health.clone(), unsynced })
    }
}

/// One open log file.
pub struct LogFile {
    file: File,
    path: PathBuf,
    /// `None` for a spare file, which the engine only deletes.
    name: Option<LogPath>,
    health: Arc<Health>,
    /// Whether the file has changes that may not be durable.
    unsynced: Mutex<bool>,
}

impl LogFile {
    /// Runs `write`, which returns whether its data is already durable.
    fn write(&self, write: impl FnOnce(&File) -> io::Result<bool>) -> io::Result<()> {
        self.health.attempt(&self.path, "write", || {
            self.health.inject(FileOperation::Write, &self.path)?;
            write(&self.file).map(|is_durable| *self.unsynced.lock() |= !is_durable)
        })
    }

    fn write_zeros(&self, range: Range<u64>) -> io::Result<()> {
        range.clone().step_by(ZEROS.len()).try_for_each(|start| {
            let length = (range.end - start).min(ZEROS.len() as u64) as usize;
            self.write(|file| file.write_all_at(&ZEROS[..length], start).map(|()| false))
        })
    }

    /// Fails the log unless the bytes from offset `cut` on are a torn write.
    fn check_torn(&self, cut: u64) -> io::Result<()> {
        let Some(name) = &self.name else { return Ok(()) };
        let find = || torn_tail::find_damage(&self.file, name, cut);
        let Some(damage) = self.health.attempt(&self.path, "read", find)? else { return Ok(()) };
        let problem = format!(
            "the record at byte {cut} is broken, and not by an interrupted write: {damage}. \
             {REPLACEMENT_ADVICE}"
        );
        Err(self.health.fail(Error::Damaged { path: self.path.clone(), problem }))
    }

    fn truncate_checked(&self, length: u64) -> io::Result<()> {
        if self.health.is_recovering() {
            self.check_torn(length)?;
        }
        self.health.attempt(&self.path, "truncate", || self.file.set_len(length))?;
        *self.unsynced.lock() = true;
        Ok(())
    }
}

impl Handle for LogFile {
    fn truncate(&self, length: usize) -> io::Result<()> {
        self.truncate_checked(length as u64)
    }

    fn file_size(&self) -> io::Result<usize> {
        Ok(self.file.metadata()?.len() as usize)
    }

    /// Always returns `Ok`, because raft-engine panics on a failed sync. The failure is recorded,
    /// and [`LogFiles::check`] reports it after the engine call.
    fn sync(&self) -> io::Result<()> {
        let _ = self.health.attempt(&self.path, "sync", || {
            self.health.inject(FileOperation::Sync, &self.path)?;
            let mut unsynced = self.unsynced.lock();
            let is_due = !self.health.closing.load(Ordering::Acquire);
            if is_due && std::mem::take(&mut *unsynced) { self.file.sync_data() } else { Ok(()) }
        });
        Ok(())
    }
}

/// A reader or writer at an offset in a log file.
pub struct Cursor {
    file: Arc<LogFile>,
    offset: u64,
    /// Created by the first write.
    appender: Option<DirectAppender>,
    zero_fill: ZeroFill,
}

impl Read for Cursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let LogFile { file, path, health, .. } = &*self.file;
        let mut read = || file.read_at(buffer, self.offset);
        // The engine would mistake a read error during recovery for a torn write, and truncate.
        let count =
            if health.is_recovering() { health.attempt(path, "read", read)? } else { read()? };
        self.offset += count as u64;
        Ok(count)
    }
}

impl Write for Cursor {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_zeros(self.zero_fill.before_append(self.offset, bytes.len()))?;

        let appender = self
            .appender
            .get_or_insert_with(|| DirectAppender::open(&self.file.file, &self.file.path));
        self.file.write(|file| appender.append(file, bytes, self.offset))?;
        // The engine syncs rewritten records in groups, but torn-write detection relies on each
        // record being durable before the next is written.
        if self.file.name.as_ref().is_some_and(|name| name.queue == Queue::Rewrite) {
            self.file.sync()?;
        }
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for Cursor {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        let (base, delta) = match position {
            SeekFrom::Start(offset) => (offset, 0),
            SeekFrom::Current(by) => (self.offset, by),
            SeekFrom::End(by) => (self.file.file.metadata()?.len(), by),
        };
        self.offset = base.checked_add_signed(delta).ok_or(ErrorKind::InvalidInput)?;
        Ok(self.offset)
    }
}

impl WriteExt for Cursor {
    fn truncate(&mut self, length: usize) -> io::Result<()> {
        self.appender = None;
        self.zero_fill = ZeroFill::default();
        self.file.truncate_checked(length as u64)?;
        self.offset = length as u64;
        Ok(())
    }

    fn allocate(&mut self, offset: usize, size: usize) -> io::Result<()> {
        self.zero_fill.allocate_to((offset + size) as u64);
        Ok(())
    }
}
