//! A replica's persistent state, kept in one [`DataDirectory`]:
//!
//! ```text
//! DIR/identity     replica id, cluster id and last known membership
//! DIR/starts       one boot id per process start
//! DIR/place        fingerprint that reveals a copied directory
//! DIR/lock         locked by the running process
//! DIR/log/         the Raft log and hard state
//! DIR/snapshots/   Raft snapshots, each a complete tree
//! DIR/backup/      the backup repositories
//! DIR/imported/    an imported tree, until the first start
//! ```
//!
//! A replica restarts from its newest valid snapshot ([`Snapshots`]) and the log after it
//! ([`RaftLog`]). Raft is unsafe if a replica forgets votes or entries, so the boot ids
//! ([`BootIds`]) and the fingerprint detect a directory that was restored from an older copy.
//!
//! A failed write is fatal. The kernel may have dropped the pages that it could not write, so a
//! later successful sync proves nothing. After its first error the log rejects every operation, and
//! the replica stops with a message that names the file.

mod boot_ids;
mod directory;
mod file_lock;
mod fingerprint;
pub(crate) mod history;
mod identity;
mod log;
pub mod permissions;
mod replacement;
pub(crate) mod seed;
mod snapshots;

pub use boot_ids::BootIds;
pub use directory::DataDirectory;
pub use identity::{FORMAT, Identity};
pub use log::RaftLog;
pub use log::files::FaultInjector;
#[cfg(feature = "testing")]
pub use log::files::FileOperation;
pub use snapshots::{ReceivedSnapshot, SnapshotFile, SnapshotReader, Snapshots};

use raft::eraftpb::{Entry, HardState};
use std::io;

/// Ends every message about a data directory that cannot be used. If no majority is healthy, that
/// directory may hold the only copy of acknowledged changes.
pub(crate) const REPLACEMENT_ADVICE: &str = "Keep this data directory. If `keepfs status` on \
    another host shows a healthy majority without this replica, run `keepfs member replace` there, \
    then start this replica with a new directory. Otherwise see `keepfs recover --help`";

/// The durable Raft log of one replica. Any error from [`Disk::write`] is fatal: the replica must
/// stop.
pub trait Disk: Send + Sync {
    /// Applies `writes` in order and makes them durable, with one write and one sync.
    fn write(&self, writes: &[LogWrite]) -> io::Result<()>;

    /// Returns the durable entries in `low..high`, limited to `max_bytes` but at least one.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> io::Result<Vec<Entry>>;

    /// Returns the durable state, from which a restarted replica continues.
    fn state(&self) -> LogState;

    /// Deletes the files that compaction has emptied. May be slow.
    fn purge(&self) -> io::Result<()>;

    /// Returns the log's size on disk, in bytes.
    fn bytes(&self) -> u64;
}

/// One update of the log. The fields are applied in the order of their declaration.
#[derive(Clone, Debug, Default)]
pub struct LogWrite {
    /// Discards all entries. The log continues after a snapshot at this index.
    pub restart_after: Option<u64>,
    /// Entries to append. They replace any existing entries at or after their first index.
    pub entries: Vec<Entry>,
    /// Discards the entries before this index.
    pub compact_to: Option<u64>,
    pub hard_state: Option<HardState>,
}

/// The durable state of a log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogState {
    pub hard_state: HardState,
    /// The last discarded index. A snapshot at or after it is needed to restart.
    pub base: u64,
    /// The first and last index, or `None` if the log is empty.
    pub span: Option<(u64, u64)>,
}
