//! The reply to a directory listing, and the cookies that order its entries.
//!
//! A cookie identifies an entry. The kernel continues a listing by sending the last cookie that it
//! received as the offset, or 0 at the start.

use crate::mount::MountCore;
use crate::mount::kernel::Pages;
use crate::mount::kernel::attr::{GENERATION, TTL_NONE};
use crate::mount::kernel::listings::ListRequest;
use fuser::{Errno, FileAttr, ReplyDirectory, ReplyDirectoryPlus};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

/// The cookie of `.`.
pub(super) const DOT: u64 = 1;
/// The cookie of `..`.
pub(super) const DOT_DOT: u64 = 2;
/// The lowest cookie of any other entry.
pub(super) const FIRST_ENTRY: u64 = DOT_DOT + 1;

/// Converts a READDIR offset to the tree's cookie, where 0 is the start.
pub(super) fn tree_cookie(offset: u64) -> u64 {
    if offset <= DOT_DOT { 0 } else { offset }
}

/// The reply to READDIR (`Names`) or READDIRPLUS (`Entries`).
pub(crate) enum DirReply {
    Names(ReplyDirectory),
    Entries(ReplyDirectoryPlus),
}

impl MountCore {
    /// Sends a part of a listing that can change. An empty part ends the listing. Call it under the
    /// reply lock.
    pub(super) fn reply_listing(
        self: &Arc<Self>,
        request: ListRequest,
        reply: DirReply,
        is_empty: bool,
    ) {
        let Some(taint) = self.cache.listings.record(request, is_empty) else { return reply.ok() };

        // A reader of the cache keeps a page locked while it waits for its own buffer.
        let core = Arc::clone(self);
        self.pending.pool.run(move || {
            if let Some(kernel) = core.channel.kernel.get()
                && kernel.invalidate_inode(request.directory, Pages::Invalidate).is_ok()
            {
                core.cache.listings.clear(request.directory, taint);
            }
            reply.ok();
        });
    }
}

impl DirReply {
    /// Adds an entry. Returns `true` if the reply is full and the entry was not added.
    pub fn add(&mut self, cookie: u64, name: &[u8], attr: &FileAttr, ttl: Duration) -> bool {
        let name = OsStr::from_bytes(name);
        match self {
            DirReply::Names(reply) => reply.add(attr.ino, cookie, attr.kind, name),
            DirReply::Entries(reply) => reply.add(cookie, name, &ttl, attr, GENERATION),
        }
    }

    /// Adds `.` and `..`, unless `offset` is past them. Returns `true` if the reply is full.
    pub fn add_dots(&mut self, offset: u64, attrs: [&FileAttr; 2]) -> bool {
        let mut dots = [(DOT, "."), (DOT_DOT, "..")].into_iter().zip(attrs);
        dots.any(|((cookie, name), attr)| {
            offset < cookie && self.add(cookie, name.as_bytes(), attr, TTL_NONE)
        })
    }

    pub fn is_names_only(&self) -> bool {
        matches!(self, DirReply::Names(_))
    }

    pub fn ok(self) {
        match self {
            DirReply::Names(reply) => reply.ok(),
            DirReply::Entries(reply) => reply.ok(),
        }
    }

    pub fn error(self, errno: Errno) {
        match self {
            DirReply::Names(reply) => reply.error(errno),
            DirReply::Entries(reply) => reply.error(errno),
        }
    }
}
