//! Reads snapshots in restic's format, and repacks the blobs that are still in use.

mod blobs;
pub(crate) mod browse;
pub(crate) mod duplicate_blobs;
pub(crate) mod inspect;
pub(crate) mod prune;
mod repack;
pub(crate) mod stream_reader;
