//! Backup streams: files whose data goes straight to the backup store and never enters the tree.
//!
//! The last `close` of a stream returns once the snapshot is stored and replicated. FUSE does not
//! say which FLUSH is the last, so the daemon searches `/proc` for other writers. It also tracks
//! the processes of the pipeline that produces the data, and marks the snapshot suspect if one
//! fails.

pub(crate) mod open_writers;
pub(crate) mod writer;

use crate::backup_api::streams::StreamSource;
use std::sync::Arc;
use writer::Writer;

/// The state of an open stream handle.
pub enum OpenStream {
    /// The newest snapshot at the time of the open. `None` if there was none, which reads as empty.
    Reading(Option<Arc<dyn StreamSource>>),
    /// Opened with `O_RDWR` by a call whose other flags are unknown. It only reads, and an
    /// `O_TRUNC` has the `open` repeated. An error waits for the first read, since a writer needs
    /// no snapshot.
    Undecided(Result<Option<Arc<dyn StreamSource>>, fuser::Errno>),
    Writing(Writer),
}
