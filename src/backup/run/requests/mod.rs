//! Requests that operators write to a node's control files: `run`, `restore`, `verify` and `hold`.

pub(crate) mod forwarded;
pub(crate) mod holds;
mod local;
pub(crate) mod reply;
pub(crate) mod restore;
pub(crate) mod verify;
