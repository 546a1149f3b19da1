//! The plain data types of backups. Nothing here does I/O.

pub mod credentials;
pub(crate) mod delivery;
pub(crate) mod delivery_facts;
mod directory_snapshot;
pub mod entry;
pub(crate) mod identity;
pub mod manifest;
#[cfg(test)]
mod manifest_tests;
pub(crate) mod night;
pub(crate) mod origin;
pub mod owner_names;
pub mod progress;
pub(crate) mod rank;
pub(crate) mod shrinkage;
pub(crate) mod stored_text;
#[cfg(test)]
mod stored_text_tests;
pub(crate) mod walk_notes;
pub(crate) mod walk_rules;
pub(crate) mod whole_directory;
pub(crate) mod writer;
