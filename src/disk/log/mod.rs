//! The Raft log: an implementation of [`Disk`] on raft-engine, with a single Raft group.

mod direct_append;
pub(crate) mod files;
mod format;
mod page_cache;
mod torn_tail;
mod zero_fill;

use super::file_lock::FileLock;
use super::{Disk, LogState, LogWrite, REPLACEMENT_ADVICE, permissions};
use crate::error::Error;
use crate::util::fsync::sync_directory;
use crate::util::panics::contained;
use files::{FaultInjector, LogFiles};
use format::Queue;
use parking_lot::Mutex;
use raft::eraftpb::{Entry, HardState};
use raft_engine::{
    Command, Config, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode, Version,
};
use rustix::fs::FlockOperation;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The id of the only Raft group.
const GROUP: u64 = 1;
const HARD_STATE: &[u8] = b"hard_state";
const BASE: &[u8] = b"base";
/// The file that raft-engine locks.
const ENGINE_LOCK: &str = "LOCK";
/// Target size of a log file. It is small enough that compaction soon frees whole files, and large
/// enough that rotation (a truncation and two syncs) is rare.
const FILE_BYTES: u64 = 8 << 20;
/// Log size above which compacted files are deleted.
const PURGE_BYTES: u64 = 64 << 20;
/// The largest record whose buffer is kept for the next one.
const KEPT_BATCH_BYTES: usize = 2 << 20;

/// The Raft log in `DIR/log`.
pub struct RaftLog {
    engine: Engine<LogFiles>,
    files: LogFiles,
    path: PathBuf,
    metadata: Mutex<LogMetadata>,
    /// The emptied batch of the last write. A new buffer costs a fault for each page.
    spare_batch: Mutex<Option<LogBatch>>,
    /// Declared last, so that it outlasts the engine.
    _lock: FileLock,
}

/// The durable hard state and base index. They are kept in memory because clearing the log erases
/// them, and they must then be written again.
#[derive(Clone, Default)]
struct LogMetadata {
    hard_state: HardState,
    base: u64,
}

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// Locks the log's directory. The engine never releases its own lock explicitly, so a forked child
/// may still hold that of a closed log. Such a lock file is removed.
fn lock(directory: &Path) -> io::Result<FileLock> {
    let take = |path: &Path| {
        FileLock::take(fs::File::open(path)?, FlockOperation::NonBlockingLockExclusive)
    };
    let lock = take(directory)?;

    let engine_lock = directory.join(ENGINE_LOCK);
    if take(&engine_lock).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
        fs::remove_file(engine_lock)?;
    }
    Ok(lock)
}

/// Restricts the mode of the `LOCK` file, which raft-engine creates according to the umask.
fn make_lock_private(directory: &Path) -> Result<(), Error> {
    let path = directory.join(ENGINE_LOCK);
    permissions::restrict_file(&path).map_err(Error::file("restrict the mode of", &path))
}

impl RaftLog {
    /// Opens and recovers the log, truncating a torn tail. All that it recovers is durable.
    ///
    /// # Errors
    /// [`Error::Damaged`] for any other corruption. [`Error::File`] for a failed system call, as on
    /// a full disk.
    pub fn open(directory: &Path) -> Result<RaftLog, Error> {
        RaftLog::open_with_faults(directory, None)
    }

    /// Like [`RaftLog::open`], with injected I/O faults for tests.
    pub fn open_with_faults(
        directory: &Path,
        faults: Option<FaultInjector>,
    ) -> Result<RaftLog, Error> {
        let files = LogFiles::new(faults);
        let damaged = |problem: String| Error::Damaged {
            path: directory.to_path_buf(),
            problem: format!("{problem}. {REPLACEMENT_ADVICE}"),
        };
        let failed = || Error::file("open the log in", directory);

        if !directory.exists() {
            fs::create_dir(directory).map_err(failed())?;
        }
        let _lock = lock(directory).map_err(Error::file("lock the log in", directory))?;
        page_cache::flush(directory).map_err(Error::file("sync the log in", directory))?;
        torn_tail::remove_headerless_files(directory).map_err(failed())?;

        // The engine panics on a corrupt log or a failed sync.
        let opened =
            contained(|| Engine::open_with_file_system(config(directory), files.clone().into()));
        files.finish_recovery();
        if let Some(error) = files.take_failure() {
            return Err(error);
        }
        let engine = opened.map_err(&damaged)?.map_err(|error| match error {
            raft_engine::Error::Io(source) => failed()(source),
            // The directory is locked, or is not a directory.
            raft_engine::Error::Other(source) => failed()(io::Error::other(source.to_string())),
            error => damaged(error.to_string()),
        })?;
        make_lock_private(directory)?;
        sync_directory(directory).map_err(Error::file("sync", directory))?;

        let hard_state = engine
            .get_message::<HardState>(GROUP, HARD_STATE)
            .map_err(|error| damaged(engine_text(error)))?
            .unwrap_or_default();
        let base = match engine.get(GROUP, BASE) {
            None => 0,
            Some(bytes) => u64::from_le_bytes(
                bytes.try_into().map_err(|_| damaged("`base` is not 8 bytes".into()))?,
            ),
        };
        let metadata = Mutex::new(LogMetadata { hard_state, base });
        Ok(RaftLog {
            engine,
            files,
            path: directory.to_path_buf(),
            metadata,
            spare_batch: Mutex::default(),
            _lock,
        })
    }

    /// Adds one write to `batch`, and updates `metadata` to match.
    fn add_to_batch(
        &self,
        batch: &mut LogBatch,
        write: &LogWrite,
        metadata: &mut LogMetadata,
    ) -> io::Result<()> {
        if let Some(index) = write.restart_after {
            batch.add_command(GROUP, Command::Clean);
            metadata.base = index;
        }
        batch.add_entries::<Entries>(GROUP, &write.entries).map_err(|e| self.error(e))?;
        if let Some(index) = write.compact_to {
            batch.add_command(GROUP, Command::Compact { index });
            metadata.base = metadata.base.max(index.saturating_sub(1));
        }
        if let Some(hard_state) = &write.hard_state {
            metadata.hard_state = hard_state.clone();
        }
        let restarted = write.restart_after.is_some();
        if restarted || write.hard_state.is_some() {
            batch
                .put_message(GROUP, HARD_STATE.to_vec(), &metadata.hard_state)
                .map_err(|e| self.error(e))?;
        }
        if restarted || write.compact_to.is_some() {
            batch
                .put(GROUP, BASE.to_vec(), metadata.base.to_le_bytes().to_vec())
                .map_err(|e| self.error(e))?;
        }
        Ok(())
    }

    /// Runs one engine call. Fails if it panics or if any file operation has failed, even one that
    /// the engine did not report.
    fn call_engine<T>(&self, call: impl FnOnce() -> raft_engine::Result<T>) -> io::Result<T> {
        self.files.check()?;
        let result = contained(call);
        self.files.check()?;
        match result {
            Ok(result) => result.map_err(|error| self.error(error)),
            Err(panic) => Err(self.error_text(panic)),
        }
    }

    fn error(&self, error: raft_engine::Error) -> io::Error {
        self.error_text(engine_text(error))
    }

    fn error_text(&self, text: String) -> io::Error {
        io::Error::other(format!("log in {}: {text}", self.path.display()))
    }
}

impl Drop for RaftLog {
    fn drop(&mut self) {
        self.files.begin_closing();
    }
}

impl Disk for RaftLog {
    fn write(&self, writes: &[LogWrite]) -> io::Result<()> {
        let mut durable = self.metadata.lock();
        let mut updated = durable.clone();
        let mut batch = self.spare_batch.lock().take().unwrap_or_default();
        for write in writes {
            self.add_to_batch(&mut batch, write, &mut updated)?;
        }

        let bytes = self.call_engine(|| self.engine.write(&mut batch, true))?;
        *durable = updated;
        *self.spare_batch.lock() = (bytes <= KEPT_BATCH_BYTES).then_some(batch);
        Ok(())
    }

    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> io::Result<Vec<Entry>> {
        // The engine allocates for the whole range before it checks it, and indexes can start in
        // the billions. A range that exceeds the log by one entry fails just the same.
        let span = self.engine.first_index(GROUP).zip(self.engine.last_index(GROUP));
        let length = span.map_or(0, |(first, last)| (last + 1).saturating_sub(first));
        let high = high.min(low.saturating_add(length + 1));

        let mut entries = Vec::new();
        let max = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        self.call_engine(|| {
            self.engine.fetch_entries_to::<Entries>(GROUP, low, high, Some(max), &mut entries)
        })?;
        Ok(entries)
    }

    fn state(&self) -> LogState {
        let written = self.metadata.lock().clone();
        let span = self.engine.first_index(GROUP).zip(self.engine.last_index(GROUP));
        LogState { hard_state: written.hard_state, base: written.base, span }
    }

    fn purge(&self) -> io::Result<()> {
        self.call_engine(|| self.engine.purge_expired_files())?;
        remove_orphans(&self.path).map_err(|error| self.error_text(error.to_string()))
    }

    fn bytes(&self) -> u64 {
        self.engine.get_used_size() as u64
    }
}

/// Deletes the append files before a gap in the numbering, which the engine ignores permanently.
///
/// They are purged files that an older keepfs held for recycling when it was killed. This runs
/// after a compaction and not at start, where a gap may also be a file that was lost.
fn remove_orphans(directory: &Path) -> io::Result<()> {
    let files = format::list(directory, Queue::Append)?;
    let gap = files.windows(2).rposition(|pair| pair[0].number + 1 != pair[1].number);
    let orphans = gap.map_or(&[][..], |last| &files[..=last]);
    orphans.iter().try_for_each(|file| fs::remove_file(&file.path))
}

fn config(directory: &Path) -> Config {
    Config {
        dir: directory.to_string_lossy().into_owned(),
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        // One thread reads the files in order; the log is bounded to a few of them.
        recovery_threads: 1,
        // Entries are small and written once; compressing them costs more than it saves.
        batch_compression_threshold: ReadableSize(0),
        format_version: Version::V2,
        target_file_size: ReadableSize(FILE_BYTES),
        purge_threshold: ReadableSize(PURGE_BYTES),
        // A recycled file has old entries, that is user data, after its last record, and recovery
        // would have to parse them. A new file has at most zeros there.
        enable_log_recycle: false,
        prefill_for_recycle: false,
        ..Config::default()
    }
}

fn engine_text(error: raft_engine::Error) -> String {
    match error {
        raft_engine::Error::Io(error) => error.to_string(),
        other => other.to_string(),
    }
}
