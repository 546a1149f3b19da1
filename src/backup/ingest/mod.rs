//! Turns a byte stream into a replicated snapshot.

pub(crate) mod acceptance;
pub(crate) mod commit;
pub(crate) mod directory;
pub(crate) mod gate;
mod increments;
mod key_search;
pub(crate) mod sink;
pub(crate) mod stream;
mod stream_hash;
pub(crate) mod writer;
