//! The reply to WRITE and COPY_FILE_RANGE, which share their handlers.

use fuser::{Errno, ReplyCopyFileRange, ReplyWrite};

/// The reply to an operation that writes to a file.
pub(crate) enum WriteReply {
    Write(ReplyWrite),
    Copy(ReplyCopyFileRange),
}

impl WriteReply {
    pub fn written(self, bytes: u32) {
        match self {
            WriteReply::Write(reply) => reply.written(bytes),
            WriteReply::Copy(reply) => reply.copied(bytes.into()),
        }
    }

    pub fn error(self, errno: Errno) {
        match self {
            WriteReply::Write(reply) => reply.error(errno),
            WriteReply::Copy(reply) => reply.error(errno),
        }
    }
}
