//! The reply to OPEN and CREATE, which share their handlers.

use crate::mount::kernel::attr::GENERATION;
use fuser::{Errno, FileAttr, FileHandle, FopenFlags, ReplyCreate, ReplyOpen};
use std::time::Duration;

/// The reply to an operation that opens a file.
pub enum OpenReply {
    Open(ReplyOpen),
    Create(ReplyCreate),
}

impl OpenReply {
    /// Sends a successful reply. Only CREATE uses `attr` and `ttl`, and the caller must have
    /// counted its lookup.
    pub fn opened(self, handle: FileHandle, flags: FopenFlags, attr: &FileAttr, ttl: Duration) {
        match self {
            OpenReply::Open(reply) => reply.opened(handle, flags),
            OpenReply::Create(reply) => {
                reply.created(&ttl, attr, GENERATION, handle, flags);
            }
        }
    }

    /// Returns whether this replies to CREATE, which also counts as a lookup of the file.
    pub fn is_create(&self) -> bool {
        matches!(self, OpenReply::Create(_))
    }

    pub fn error(self, errno: Errno) {
        match self {
            OpenReply::Open(reply) => reply.error(errno),
            OpenReply::Create(reply) => reply.error(errno),
        }
    }
}
