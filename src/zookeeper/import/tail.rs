//! Reads the end of a stopped member's transaction logs, for a cut-over.

use super::Progress;
use super::config;
use super::files::Directories;
use super::format::input::Input;
use super::format::log;
use super::format::transaction::Transaction;
use crate::error::Error;
use crate::limits::CUT_OVER_BYTES_MAX;
use crate::tree::Zxid;
use crate::zookeeper::epochs;
use bytesize::ByteSize;
use std::path::Path;

/// The files of one member.
pub(crate) struct MemberFiles {
    pub id: u64,
    directories: Directories,
}

/// The end of a member's history.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    /// It may be before the zxid that was asked for.
    pub last_zxid: Zxid,
    /// The records of the transactions after that zxid.
    pub transactions: Vec<Vec<u8>>,
    bytes: usize,
}

#[derive(Debug, thiserror::Error)]
enum TailError {
    #[error("the logs do not lead from zxid {last:#x} to {next:#x}; use another member's")]
    Gap { last: Zxid, next: Zxid },
    #[error(
        "keepfs lacks more than {} of transactions; run ZooKeeper until it has caught up",
        ByteSize(CUT_OVER_BYTES_MAX as u64)
    )]
    TooLong,
}

pub(crate) struct Quiet;

impl Progress for Quiet {
    fn begin(&self, _: &str, _: u64) {}

    fn advance(&self, _: u64) {}

    fn warn(&self, _: &str) {}
}

impl MemberFiles {
    /// Finds the files from a `zoo.cfg` or a `dataDir`. Returns `None` if there is no `myid`.
    pub fn locate(path: &Path) -> Result<Option<MemberFiles>, Error> {
        let directories = config::directories_at(path)?;
        if directories.list()?.logs.is_empty() {
            return Err(Error::Other(format!(
                "{} has no transaction log; if dataLogDir is set, give the path of zoo.cfg",
                directories.logs.display()
            )));
        }
        Ok(directories.server_id()?.map(|id| MemberFiles { id, directories }))
    }

    /// Reads what follows `after`. Fails if any of it is only in a snapshot from the leader.
    pub fn read_after(&self, after: Zxid) -> Result<Tail, Error> {
        let listing = self.directories.list()?;
        listing.check_closed("stop it first")?;
        let snapshots: Vec<Zxid> = listing.snapshots.iter().map(|file| file.zxid).collect();

        let reached = snapshots.iter().copied().filter(|zxid| *zxid <= after).max();
        let mut tail = Tail { last_zxid: reached.unwrap_or(0), ..Tail::default() };
        for file in listing.logs_after(after) {
            log::read(Input::open(file, &Quiet)?, |next| tail.add(&next, after, &snapshots))?;
        }

        // The start of an epoch is no transaction, but the one before it may be missing.
        let last = tail.last_zxid.max(after);
        if let Some(next) = snapshots.into_iter().find(|zxid| *zxid > last) {
            let directory = self.directories.logs.display();
            return Err(Error::Other(format!("{directory}: {}", TailError::Gap { last, next })));
        }
        Ok(tail)
    }
}

impl Tail {
    fn add(
        &mut self,
        transaction: &Transaction<'_>,
        after: Zxid,
        snapshots: &[Zxid],
    ) -> Result<(), TailError> {
        let next = transaction.zxid;
        let last = self.last_zxid.max(after);
        if next <= last {
            self.last_zxid = self.last_zxid.max(next);
            return Ok(());
        }

        // A new epoch continues `last` only if the member had that, and no snapshot in between.
        // The start of an epoch is in no log, so anything earlier shows that none was purged.
        let had_last = self.last_zxid == last || epochs::is_start(last) && self.last_zxid > 0;
        let skips_snapshot = snapshots.iter().any(|zxid| last < *zxid && *zxid < next);
        if !epochs::follows(next, last, had_last && !skips_snapshot) {
            return Err(TailError::Gap { last, next });
        }

        self.bytes += transaction.bytes.len();
        if self.bytes > CUT_OVER_BYTES_MAX {
            return Err(TailError::TooLong);
        }
        self.last_zxid = next;
        self.transactions.push(transaction.bytes.to_vec());
        Ok(())
    }
}
