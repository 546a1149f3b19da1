//! FUSE operations on the data of files.

mod appends;
mod await_write;
mod claim;
pub(super) mod copy;
mod direct_reads;
mod fsync;
mod mmap_writeback;
mod open;
pub(crate) mod read;
mod truncate;
pub(crate) mod write;
