//! Files under `/backup` whose text means something to the daemons. An error at `close` would reach
//! no shell, so it is all decided at the WRITE:
//!
//! * what is written into a node's `run`, `prune`, `hold` and the like is done, on whichever host,
//!   before that is answered;
//! * what is written into a strategy is refused if no strategy can say so.

use super::write::Writing;
use crate::cluster::streams::{COMMIT, ORDERS, RESTORE};
use crate::error::errno_of;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::kernel::errno;
use crate::mount::waiting::waiters::{End, Wait, Waiter};
use crate::mount::{Caller, Mount};
use crate::tree::{Ino, Tree};
use fuser::{Errno, ReplyWrite};
use rustix::process::geteuid;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

/// Programs write long texts in pieces of a multiple of this, bytes, and the last line of one goes
/// on in the next.
const BUFFER: usize = 4096;
/// A text that is longer is no strategy.
const TEXT_MAX: usize = 1 << 20;

impl Mount {
    /// What the file is that was opened.
    pub(super) fn give_meaning(&self, handle: &mut Handle) {
        if !handle.is_writable() || self.streams.is_none() {
            return;
        }
        match meaning(&self.cluster.tree(), handle.ino) {
            Some(Meaning::Order { node, file }) => handle.kind = HandleKind::Orders((node, file)),
            Some(Meaning::Strategy { path }) => handle.strategy = Some(path),
            None => {}
        }
    }

    /// Writes into a strategy, unless that would make nonsense of it; then it stays as it was.
    pub(super) fn write_strategy(
        self: &Arc<Self>,
        caller: Caller,
        handle: Arc<Handle>,
        writing: &Writing<'_>,
        reply: ReplyWrite,
    ) {
        let (Some(streams), Some(path)) = (&self.streams, &handle.strategy) else {
            return reply.error(Errno::EIO);
        };
        let text = self.text_with(&handle, writing);
        let (offset, data) = (writing.offset, writing.data.to_vec());
        let (write_flags, flags) = (writing.write_flags, writing.flags);
        let (mount, path) = (Arc::clone(self), path.clone());
        let checked = move |result: io::Result<()>| match result {
            Ok(()) => {
                let writing = Writing { offset, data: &data, write_flags, flags };
                mount.write_file(caller, handle.ino, handle, writing, reply);
            }
            Err(error) => {
                // Or `close` would carry it out.
                mount.handles.take_truncation(handle.ino, mount.cluster.session());
                reply.error(errno::of_error(&error));
            }
        };
        streams.check(&path, &text, Box::new(checked));
    }

    /// The file's text after a write, as far as it is there in whole lines.
    fn text_with(&self, handle: &Handle, writing: &Writing<'_>) -> Vec<u8> {
        let mut text = Vec::new();
        if !self.handles.truncation_waits(handle.ino) {
            let tree = self.cluster.tree();
            let size = tree.attributes(handle.ino).map_or(0, |found| found.size);
            text = tree.read(handle.ino, 0, size as usize).unwrap_or_default();
        }
        let appends = writing.flags & libc::O_APPEND != 0;
        let at = if appends { text.len() } else { writing.offset as usize };
        let end = at.saturating_add(writing.data.len());
        if end > TEXT_MAX {
            return writing.data.to_vec();
        }
        text.resize(text.len().max(end), 0);
        text[at..end].copy_from_slice(writing.data);
        if writing.data.len().is_multiple_of(BUFFER) {
            let whole = text.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
            text.truncate(whole);
        }
        text
    }

    /// Waits for the end of what is asked for, but not longer than the caller does. Then that goes
    /// on without him.
    pub(super) fn write_order(
        &self,
        caller: Caller,
        (node, file): &(String, &str),
        handle: &Handle,
        data: &[u8],
        reply: ReplyWrite,
    ) {
        let Some(streams) = &self.streams else { return reply.error(Errno::ENOTSUP) };
        if *file == RESTORE && ![0, geteuid().as_raw()].contains(&caller.uid) {
            return reply.error(Errno::EPERM);
        }
        // There is nothing to truncate: the file is another one from here on.
        self.handles.take_truncation(handle.ino, self.cluster.session());
        let outcome = Arc::new(OnceLock::new());
        let (ended, length) = (Arc::clone(&outcome), data.len() as u32);
        let on_end = move |end| match (end, ended.get()) {
            (End::Done, Some(0)) => reply.written(length),
            (End::Done, Some(errno)) => reply.error(Errno::from_i32(*errno)),
            (End::TimedOut, _) => reply.error(Errno::ETIMEDOUT),
            (End::Interrupted, _) => reply.error(Errno::EINTR),
            _ => reply.error(Errno::EIO),
        };
        let wait = Wait::Order(handle.fh);
        let deadline = self.waiting.patience.map(|patience| Instant::now() + patience);
        let on_end = Box::new(on_end);
        self.waiting
            .waiters
            .enter(wait, Waiter { session: None, thread: caller.pid, deadline, on_end });
        let waiters = Arc::clone(&self.waiting.waiters);
        let done = move |result: io::Result<()>| {
            let errno = result.map_or_else(|error| errno_of(&error), |()| 0);
            let _ = outcome.set(errno);
            waiters.end(wait, End::Done);
        };
        match *file {
            COMMIT => self.commit_delivery(node, Box::new(done)),
            _ => streams.order(node, file, data, Box::new(done)),
        }
    }
}

enum Meaning {
    /// `/backup/node/NODE/FILE`, one of [`ORDERS`].
    Order { node: String, file: &'static str },
    /// `/backup/strategy/NAME`, or `/backup/node/NODE/strategy`
    Strategy { path: String },
}

fn meaning(tree: &Tree, ino: Ino) -> Option<Meaning> {
    let directory = tree.directory_of(ino)?;
    let is_node = || tree.parent(directory) == Some(Ino::BACKUP_NODE);
    if directory != Ino::BACKUP_STRATEGY && !is_node() {
        return None;
    }
    let path = String::from_utf8(tree.path(ino)?).ok()?;
    let (above, name) = path.rsplit_once('/')?;
    match name {
        "strategy" if directory != Ino::BACKUP_STRATEGY => Some(Meaning::Strategy { path }),
        // What editors put beside a file.
        name if name.starts_with('.') || name.ends_with('~') => None,
        _ if directory == Ino::BACKUP_STRATEGY => Some(Meaning::Strategy { path }),
        _ => {
            let file = ORDERS.into_iter().find(|file| *file == name)?;
            Some(Meaning::Order { node: above.rsplit_once('/')?.1.to_owned(), file })
        }
    }
}
