//! The plain data types of backups. Nothing here does I/O.

pub mod credentials;
pub(crate) mod delivery;
pub mod entry;
pub(crate) mod extra_fields;
pub(crate) mod identity;
pub mod manifest;
pub(crate) mod night;
pub(crate) mod origin;
pub(crate) mod owner_names;
pub mod progress;
pub(crate) mod rank;
pub(crate) mod shrinkage;
pub(crate) mod stored_text;
#[cfg(test)]
mod stored_text_tests;
pub(crate) mod walk_notes;
pub(crate) mod walk_rules;
pub(crate) mod writer;
