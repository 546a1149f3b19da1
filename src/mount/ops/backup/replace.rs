//! The two ways to replace a node's `backup` file: a rename onto it, and a removal that a creation
//! follows. Each stores a stream. The file itself stays, and so do its snapshots.

use super::Streams;
use super::stream::spawn_worker;
use crate::backup_api::snapshots::Snapshot;
use crate::backup_api::streams::{StreamSink, wait};
use crate::mount::backup::access::Access;
use crate::mount::backup::spool::spill;
use crate::mount::backup::{is_backup_name, is_loose_name, node_name};
use crate::mount::kernel::errno;
use crate::mount::kernel::write_reply::WriteReply;
use crate::mount::{Caller, Mount, reply_empty};
use crate::procfs::exit_status::{ExitState, TrackedProcess};
use crate::procfs::programs::Trait;
use crate::tree::{Attributes, Command, Ino, Kind, Name, NewNode, SetAttributes};
use fuser::{Errno, ReplyEmpty};
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const CHUNK_BYTES: u64 = 256 << 10;
const LACKS_A_WRITE: &str = "a write to the renamed file has failed";
/// How long after its rename the failure of a copying program counts.
const COPIER_TIMEOUT: Duration = Duration::from_secs(5);

/// A regular file that is being renamed onto the `backup` of `node`.
pub(in crate::mount) struct Renamed {
    pub node: Ino,
    pub parent: Ino,
    pub name: Name,
    pub ino: Ino,
}

impl Mount {
    fn stream_in(&self, node: Ino) -> Option<Attributes> {
        let tree = self.core.cluster.tree();
        tree.attributes(tree.lookup(node, b"backup").ok()?).filter(|it| it.kind == Kind::Stream)
    }

    /// The kernel checks only the directory for a replacement, but the stream's mode counts too.
    pub(in crate::mount) fn may_replace_stream(&self, caller: Caller, stream: &Attributes) -> bool {
        self.core.grants(caller, stream, Access::Write)
    }

    /// Returns the stream at this name if the caller has just removed it, and cancels that removal.
    pub(in crate::mount) fn take_removed_stream(
        &self,
        caller: Caller,
        parent: Ino,
        name: &[u8],
    ) -> Option<Attributes> {
        let unlinks = &self.core.deferred_unlinks;
        let is_backup = is_backup_name(&self.core.cluster.tree(), parent, name);
        if !is_backup || !unlinks.removers(parent, name).contains(&caller.pid) {
            return None;
        }

        unlinks.take(caller.pid);
        self.stream_in(parent)
    }

    /// Stores a file, and removes it if its snapshot is good. The kernel keeps the node's directory
    /// locked meanwhile. From another directory it would lock more, so `mv` is made to copy.
    pub(in crate::mount) fn rename_onto_stream(
        self: &Arc<Self>,
        caller: Caller,
        file: Renamed,
        reply: ReplyEmpty,
    ) {
        if let Err(errno) = self.check_renamed(caller, &file) {
            return reply.error(errno);
        }

        let dir_lock = self.core.lock_directories([file.node, file.node]);
        let is_answered = Arc::new(AtomicBool::new(false));
        let answered = Arc::clone(&is_answered);
        let pending = self.core.register_reply(self, caller.pid, move |_, stored| {
            answered.store(true, Ordering::Relaxed);
            reply_empty(reply, stored.unwrap_or(Err(Errno::EINTR)));
            drop(dir_lock);
        });

        let session = self.core.cluster.session();
        self.apply_truncation(caller, file.ino, session, move |mount, applied| {
            let mount = Arc::clone(mount);
            spawn_worker("keepfs-rename", move || {
                let applied = applied.map_err(errno::of_failure);
                let stored = applied.and_then(|_| mount.store_renamed(caller, &file, &is_answered));
                let _ = pending.complete(Ok(stored));

                // An entry that came from another directory may still be cached.
                if let Some(kernel) = mount.core.channel.kernel.get() {
                    let _ = kernel.invalidate_entry(file.node, b"backup");
                }
            });
        });
    }

    fn check_renamed(&self, caller: Caller, file: &Renamed) -> Result<(), Errno> {
        if file.parent != file.node {
            return Err(Errno::EXDEV);
        }
        if !is_loose_name(&self.core.cluster.tree(), file.node, &file.name) {
            return Err(Errno::EPERM);
        }
        if self.stream_in(file.node).is_some_and(|it| !self.may_replace_stream(caller, &it)) {
            return Err(Errno::EACCES);
        }

        // A rename needs no access to the file, but this one copies it to where others can read it.
        let source = self.core.cluster.tree().attributes(file.ino).ok_or(Errno::ENOENT)?;
        if !self.core.grants(caller, &source, Access::Read) {
            return Err(Errno::EACCES);
        }
        if self.locks.is_unprotected(caller, file.ino, None, self.core.cluster.session()) {
            return Err(Errno::EIO);
        }

        let is_here = self.core.view.spooled.get(file.ino).is_some();
        if !is_here && spill::is_marked(&self.core.cluster.tree(), file.ino) {
            return Err(Errno::EBUSY);
        }
        Ok(())
    }

    /// Blocks until the snapshot is recorded and the file is removed. Stores nothing if the caller
    /// `is_answered` before all data is sent, as when it is killed.
    fn store_renamed(
        &self,
        caller: Caller,
        file: &Renamed,
        is_answered: &AtomicBool,
    ) -> Result<(), Errno> {
        let copier = Some(caller.pid).filter(|pid| Trait::Copier.applies_to_thread(*pid));
        let copier = copier.and_then(|pid| TrackedProcess::with_status(pid).ok());

        let as_caller = |command| self.core.squashed(caller, command).map_err(errno::of_refusal);
        let unlink = as_caller(Command::Unlink { parent: file.node, name: file.name.clone() })?;

        if self.stream_in(file.node).is_none() {
            let create = caller.new_entry(file.node, b"backup"[..].into(), NewNode::File, 0o600);
            self.core.submit_unrequested(as_caller(Command::Create(create))?)?;
        }
        let stream = self.stream_in(file.node).ok_or(Errno::ESTALE)?.ino;
        let node = node_name(&self.core.cluster.tree(), stream).ok_or(Errno::ESTALE)?;

        let stored = self.streams.begin_sink(stream, &node).and_then(|mut sink| {
            match self.send_file(file.ino, &mut *sink, is_answered) {
                Ok(()) => wait(|done| sink.finish(done)),
                Err(error) => {
                    sink.abort(&format!("the rename onto `backup` has ended early: {error}"));
                    Err(error)
                }
            }
        });
        let stored = stored.map_err(|error| errno::of_error(&error))?;
        if stored.flaw.is_some() {
            return Err(Errno::EIO);
        }

        let snapshot = Snapshot { node, manifest: stored.snapshot };
        for handle in self.core.handles.all().iter().filter(|it| it.ino == file.ino) {
            handle.stored_as.get_or_init(|| snapshot.clone());
        }

        if let Some(copier) = copier {
            self.streams.watch_copier(copier, snapshot);
        }

        self.close_history(file.ino)?;

        // Another host may have begun the next file under this name.
        let is_same = self.core.cluster.tree().lookup(file.node, &file.name) == Ok(file.ino);
        if is_same { self.core.submit_unrequested(unlink) } else { Ok(()) }
    }

    /// Closes a stored file to other users. The history applies a removed file's last mode to all
    /// of its versions, under all of its former names.
    ///
    /// An erasure would not do: an observer cannot propose one, each rewrites the history of all
    /// replicas, and it takes every file that was ever at or below the path.
    fn close_history(&self, ino: Ino) -> Result<(), Errno> {
        let file = self.core.cluster.tree().attributes(ino);
        // With another name, it remains an ordinary file.
        let Some(file) = file.filter(|it| it.links == 1 && it.mode & 0o077 != 0) else {
            return Ok(());
        };

        let set = SetAttributes { mode: Some(file.mode & 0o700), ..SetAttributes::default() };
        match self.core.submit_unrequested(Command::SetAttributes { ino, set }) {
            // Root's file on a squashed observer, or one that another host has just removed.
            Err(errno) if [libc::EACCES, libc::ESTALE].contains(&errno.code()) => Ok(()),
            result => result,
        }
    }

    fn send_file(&self, ino: Ino, sink: &mut dyn StreamSink, stop: &AtomicBool) -> io::Result<()> {
        let Some(spilled) = self.core.view.spooled.get(ino) else {
            let content = self.core.cluster.tree().read(ino, 0, usize::MAX);
            let content = content.map_err(|_| io::Error::from_raw_os_error(libc::ESTALE))?;
            if self.spool.is_cut(ino) {
                sink.doubt(LACKS_A_WRITE);
            }
            return send(&mut &*content, sink, stop).map(drop);
        };

        let length = send(&mut spilled.open()?, sink, stop)?;
        if length != spilled.size() || spilled.is_flawed.load(Ordering::Relaxed) {
            sink.doubt(LACKS_A_WRITE);
        }
        Ok(())
    }
}

/// Returns the number of bytes that it has sent. Fails with EINTR once `stop` is set.
fn send(content: &mut dyn Read, sink: &mut dyn StreamSink, stop: &AtomicBool) -> io::Result<u64> {
    let mut offset = 0;
    loop {
        if stop.load(Ordering::Relaxed) {
            return Err(rustix::io::Errno::INTR.into());
        }

        let mut chunk = Vec::with_capacity(CHUNK_BYTES as usize);
        let length = content.take(CHUNK_BYTES).read_to_end(&mut chunk)?;
        if length == 0 {
            return Ok(offset);
        }

        wait(|done| sink.write(offset, chunk, done))?;
        offset += length as u64;
    }
}

impl Streams {
    /// Marks a snapshot as suspect if a copying program has renamed its file and then fails.
    /// An interrupted `rsync --partial` does that with what it has got.
    fn watch_copier(&self, copier: TrackedProcess, snapshot: Snapshot) {
        let Some(store) = self.store.clone() else { return };

        spawn_worker("keepfs-watch", move || {
            if let ExitState::Ended(Some(status)) = copier.fate_within(COPIER_TIMEOUT)
                && !status.success()
            {
                let why = "the program that copied and renamed its file has failed";
                store.doubt(&snapshot.node, &snapshot.manifest, why);
            }
        });
    }

    /// Fails a write to a file that a rename has stored, and marks its snapshot as suspect.
    pub(in crate::mount) fn refuse_late_write(&self, snapshot: Snapshot, reply: WriteReply) {
        reply.error(Errno::EIO);

        // A writer that ignores the error must not get a thread for each write.
        let Some(store) = self.store.clone() else { return };
        let mut marking = self.marking.lock();
        marking.retain(|it| it.strong_count() > 0);
        if marking.iter().any(|it| it.upgrade().is_some_and(|it| *it == snapshot)) {
            return;
        }

        let snapshot = Arc::new(snapshot);
        marking.push(Arc::downgrade(&snapshot));
        spawn_worker("keepfs-watch", move || {
            let why = "its file was renamed before all of it was written";
            store.doubt(&snapshot.node, &snapshot.manifest, why);
        });
    }
}
