//! Control files under `/backup`, whose content the daemons act on.
//!
//! A shell never sees an error from `close`, so each WRITE reports its own result:
//!
//! * A request written to a node's `run`, `prune`, `hold` or similar file is executed, on whichever
//!   host, before the WRITE is answered.
//! * A write to a strategy is validated before it is committed.

use super::await_request;
use crate::backup_api::backup_files::BackupFileKind;
use crate::backup_api::readers::is_operator;
use crate::backup_api::streams::{COMMIT, RESTORE, StreamStore};
use crate::limits::CONTROL_WRITE_BYTES_MAX;
use crate::mount::backup::spool::SpooledBackups;
use crate::mount::handles::strategy_save::StrategySave;
use crate::mount::handles::{Handle, HandleKind};
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::locks::Locks;
use crate::mount::{Caller, MountCore};
use fuser::Errno;
use std::sync::Arc;

/// The part of a mount that serves writes to backup control files and strategies.
pub(crate) struct BackupControls {
    pub(super) core: Arc<MountCore>,
    /// Fences the write that restores a strategy's earlier text.
    pub(super) locks: Arc<Locks>,
    /// Serves the `commit` file.
    spool: Arc<SpooledBackups>,
    pub(super) store: Option<Arc<dyn StreamStore>>,
}

impl BackupControls {
    pub(crate) fn new(
        core: &Arc<MountCore>,
        locks: &Arc<Locks>,
        spool: &Arc<SpooledBackups>,
        store: Option<Arc<dyn StreamStore>>,
    ) -> Arc<BackupControls> {
        let (core, locks, spool) = (Arc::clone(core), Arc::clone(locks), Arc::clone(spool));
        Arc::new(BackupControls { core, locks, spool, store })
    }

    /// Marks a writable handle as a backup control file or a strategy, if its path makes it one.
    pub(crate) fn classify_handle(&self, handle: &mut Handle) {
        if !handle.is_writable() || self.store.is_none() {
            return;
        }
        let tree = self.core.cluster.tree();
        let kind =
            tree.place(handle.ino).and_then(|(at, name)| BackupFileKind::at(&tree, at, name));
        drop(tree);
        match kind {
            Some(BackupFileKind::Control { node, file }) => {
                handle.kind = HandleKind::BackupControl((node, file))
            }
            Some(BackupFileKind::Strategy { path }) => {
                handle.strategy = Some(Box::new(StrategySave::new(path, self.text_of(handle.ino))));
            }
            None => {}
        }
    }

    /// Handles a WRITE to a backup control file, and replies when the request has finished. If the
    /// caller is interrupted or times out, the request keeps running.
    pub(crate) fn write_request(
        &self,
        caller: Caller,
        (node, file): &(String, &str),
        handle: &Handle,
        data: &[u8],
        reply: WriteReply,
    ) {
        let Some(streams) = &self.store else { return reply.error(Errno::ENOTSUP) };
        if *file == RESTORE && !is_operator(caller.uid) {
            return reply.error(Errno::EPERM);
        }
        // Discard the `O_TRUNC`: the written data is a request, not the file's new content.
        self.core.handles.take_truncation(handle.ino, self.core.cluster.session());
        self.core.handles.end_truncation(handle.ino);
        if data.len() > CONTROL_WRITE_BYTES_MAX {
            return reply.error(Errno::EFBIG);
        }

        let length = data.len() as u32;
        let done = await_request(&self.core, caller, handle.fh, move |result| match result {
            Ok(()) => reply.written(length),
            Err(errno) => reply.error(errno),
        });
        match *file {
            COMMIT => self.spool.commit(caller, node, done),
            _ => streams.order(node, file, data, done),
        }
    }
}
