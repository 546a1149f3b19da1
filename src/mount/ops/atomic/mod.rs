//! Requests in atomic directories, where a file that is created or truncated changes once.
//!
//! Its handle gets a draft (`mount/drafts`). The first write asks the cluster for room, so it meets
//! the errors that a shell would ignore at `close`. Later writes ask only when they outgrow that
//! room, or after a pause. The last `close` publishes the draft in one log entry.
//!
//! A process can also tell others that it has written, by `fsync`, a lock, a rename or a link. That
//! publishes first, and the descriptor then writes in place.
//!
//! The room is a hold of the session (`tree/writers`). Publishing ends it, so a publication with an
//! unknown outcome can be repeated. Holds also tell other hosts which files are still open.

mod access;
mod create;
mod edit;
mod locks;
mod names;
mod publish;
mod read;
mod znodes;

pub(in crate::mount) use locks::Unlock;
pub(in crate::mount) use publish::Occasion;
