//! Writes the log and the Raft snapshots without blocking the driver.

pub(crate) mod log_writer;
pub(crate) mod snapshots;
