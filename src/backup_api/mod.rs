//! What the other front ends know of backups. They may not import `backup`, which implements these
//! traits and shares these formats.

pub(crate) mod backup_files;
pub(crate) mod backups;
pub mod delivered_files;
pub mod directory;
pub(crate) mod dumps;
pub(crate) mod readers;
pub mod snapshots;
pub mod streams;
pub(crate) mod tar_header;
