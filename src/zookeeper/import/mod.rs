//! Reads a stopped ZooKeeper's settings and data, for `keepfs zookeeper import`. It writes nothing.
//!
//! 1. [`config`] finds the data directories in `zoo.cfg`, and translates the other settings.
//! 2. [`quorum`] checks that the ensemble has stopped.
//! 3. [`recovery`] loads the newest intact snapshot and replays the logs after it. [`mod@format`]
//!    decodes the files, and [`database`] applies the transactions.
//! 4. [`convert`] builds the tree of a new cluster from the result.

pub(crate) mod config;
pub(crate) mod convert;
pub(super) mod database;
pub(crate) mod files;
pub(crate) mod format;
pub(crate) mod quorum;
pub(crate) mod recovery;
pub(crate) mod tail;
#[cfg(test)]
mod tests;

/// The receiver of an import's progress and warnings.
pub(crate) trait Progress {
    /// Starts a step that consists of `total` units of work.
    fn begin(&self, step: &str, total: u64);
    /// Reports that more units of the current step are done.
    fn advance(&self, units: u64);
    fn warn(&self, warning: &str);
}
