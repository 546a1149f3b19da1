//! Detection and repair of damaged repositories and of a lost catalog.

mod damaged_files;
mod false_indexes;
mod hollow_copies;
mod rebuild_catalog;
