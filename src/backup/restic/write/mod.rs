//! Chunks, deduplicates and packs data into restic's format.

pub(super) mod blob_table;
mod chunk_ids;
mod chunker;
mod dedup_index;
pub(crate) mod directory_snapshot;
mod disk_node;
pub(crate) mod disk_walk;
pub(crate) mod file_archiver;
pub(crate) mod file_snapshot;
pub(crate) mod filter;
mod owner_names;
mod packer;
pub(crate) mod remote;
mod splitter;
pub(crate) mod stream_snapshot;
mod tags;
mod tar_node;
mod tar_snapshot;
mod tree_walk;
pub(crate) mod walk;
pub(crate) mod writer;
