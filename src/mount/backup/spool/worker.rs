//! The thread of one spooled backup: waits until the copy is complete, stores it as a snapshot, and
//! deletes the staged files.
//!
//! No file is deleted before it is in a snapshot. The thread retries after a failure, and if the
//! files change while they are being stored.

use super::SpooledBackups;
use super::archive::{self, ArchiveEntry};
use super::state::SpooledBackup;
use crate::cluster::streams::{StreamSink, wait};
use crate::cluster::{Answer, Failure};
use crate::mount::backup::node_name;
use crate::mount::backup::spool::files;
use crate::mount::kernel::Pages;
use crate::tree::{Command, Ino, Kind};
use crate::util::threads::Shutdown;
use crossbeam_channel::{bounded, unbounded};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, BufWriter, Write};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before retrying after a failure, unless a `commit` arrives sooner.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// Size of each write to the store.
const WRITE_CHUNK_BYTES: usize = 256 << 10;
/// The flaw recorded for a spooled backup that an earlier daemon left unfinished.
const INTERRUPTED: &str = "keepfs was stopped before it was stored";

/// Starts the thread that stores `backup`.
pub fn start(this: &Arc<SpooledBackups>, backup: &Arc<SpooledBackup>) -> io::Result<()> {
    let weak = Arc::downgrade(this);
    let backup = Arc::clone(backup);
    Ok(this.core.threads.spawn_blocking("keepfs-delivery", move || run(&weak, &backup))?)
}

fn run(this: &Weak<SpooledBackups>, backup: &Arc<SpooledBackup>) {
    // The directory lets a restarted daemon find this backup. If creating it fails, writing the
    // first file fails too.
    let _ = files::make_directory(&backup.spool);
    backup.add_earlier_writers();

    let mut due = Instant::now();
    while Shutdown::current().sleep(POLL_INTERVAL) {
        let Some(this) = this.upgrade() else { return };
        this.core.view.spooled.sweep();
        let is_due = Instant::now() >= due || !backup.state.lock().waiting.is_empty();
        let poll_complete = || backup.poll_complete(this.core.view.trusts_producers);
        let Some((changes, flaw)) = is_due.then(poll_complete).flatten() else { continue };
        let outcome = this.store_backup(backup, changes, flaw);
        let mut state = backup.state.lock();
        if state.changes != changes {
            continue;
        }
        if !state.waiting.is_empty() {
            let verdict = match &outcome {
                Ok(()) => this.take_result(backup.directory),
                Err(error) => Err(Errno::from_io_error(error).unwrap_or(Errno::IO)),
            };
            state.waiting.drain(..).for_each(|done| done(verdict.map_err(Into::into)));
        }
        match outcome {
            Err(error) if !state.is_finished => {
                log::error!(
                    "cannot store the files copied into a `backup` directory, will retry: {error}"
                )
            }
            _ => return,
        }
        due = Instant::now() + RETRY_DELAY;
    }
}

impl SpooledBackups {
    /// Resumes the spooled backups that an earlier daemon left unfinished.
    pub(in crate::mount) fn resume(self: &Arc<Self>) -> io::Result<()> {
        let number = |name: std::ffi::OsString| name.to_str()?.split('.').next()?.parse().ok();
        for leftover in self.spool.iter().flat_map(fs::read_dir).flatten().flatten() {
            let Some(directory) = number(leftover.file_name()).map(Ino) else { continue };
            for file in fs::read_dir(leftover.path())?.flatten() {
                let Some(ino) = number(file.file_name()).map(Ino) else { continue };
                let spooled = self.core.view.spooled.add(ino, &leftover.path());
                spooled.size.store(file.metadata()?.len(), Ordering::Release);
            }
            let backup = SpooledBackup::new(directory, leftover.path(), Some(INTERRUPTED.into()));
            self.active.lock().insert(directory, Arc::clone(&backup));
            start(self, &backup)?;
        }
        self.resume_spilled()
    }

    /// Stores the backup as of change count `changes`, then deletes its files. Fails with EAGAIN if
    /// it changes meanwhile.
    fn store_backup(
        &self,
        backup: &Arc<SpooledBackup>,
        changes: u64,
        flaw: Option<String>,
    ) -> io::Result<()> {
        let (sender, receiver) = bounded(1);
        self.core.cluster.barrier(Box::new(move |answer| drop(sender.send(answer))));
        receiver.recv().ok().and_then(Result::ok).ok_or(Errno::ROFS)?;
        let tree = self.core.cluster.tree().clone();
        let all = archive::list_recursive(&tree, backup.directory);
        let local_files = self.core.view.spooled.linked_in(&backup.spool);
        let in_tree: BTreeSet<Ino> = all.iter().map(|it| it.attributes.ino).collect();
        let is_local = |it: &ArchiveEntry| {
            it.attributes.kind != Kind::File || local_files.contains(&it.attributes.ino)
        };
        let (mut items, others): (Vec<_>, Vec<_>) = all.into_iter().partition(is_local);
        // The last files that an earlier daemon created may have no spool file yet. Treat empty
        // ones as leftovers, unless all of that daemon's files have been removed.
        let has_leftovers = flaw.as_deref() == Some(INTERRUPTED)
            && (local_files.is_empty() || !local_files.is_disjoint(&in_tree));
        let elsewhere = |it: &ArchiveEntry| format!("{} was written elsewhere", it.path.display());
        let removed =
            || (!local_files.is_subset(&in_tree)).then(|| "files were removed elsewhere".into());
        let flaw = flaw.or(others.first().map(elsewhere)).or_else(removed);
        if let (Some(streams), false) = (&self.store, items.is_empty()) {
            let node =
                node_name(&self.core.cluster.tree(), backup.directory).ok_or(Errno::STALE)?;
            let mut sink = streams.begin_directory(&node)?;
            let writer = SinkWriter { sink: &mut *sink, offset: 0, backup, changes };
            archive::write(
                &tree,
                &self.core.view.spooled,
                &items,
                BufWriter::with_capacity(WRITE_CHUNK_BYTES, writer),
            )?;
            flaw.iter().for_each(|why| sink.doubt(why));
            let is_complete = wait(|done| sink.finish(done))?.flaw.is_none();
            *self.all_complete.lock().entry(backup.directory).or_insert(true) &= is_complete;
        } else if flaw.is_some() {
            self.all_complete.lock().insert(backup.directory, false);
        }
        items.extend(others.into_iter().filter(|it| has_leftovers && it.attributes.size == 0));
        self.remove_staged_files(backup, changes, &items)
    }

    /// Deletes the stored entries from the tree, and then their spool files. Fails with EAGAIN if
    /// the backup has changed since it was stored.
    fn remove_staged_files(
        &self,
        backup: &Arc<SpooledBackup>,
        changes: u64,
        items: &[ArchiveEntry],
    ) -> io::Result<()> {
        let session = self.core.cluster.wait_for_session().map_err(|_| Errno::ROFS)?;
        let (sender, receiver) = unbounded();
        let mut state = backup.state.lock();
        if state.changes != changes {
            return Err(Errno::AGAIN.into());
        }
        state.is_finished = true;
        // Submit under the lock, so that the next backup's entries follow these deletions in the
        // log.
        for ArchiveEntry { parent, name, attributes, .. } in items.iter().rev() {
            let (parent, name, sender) = (*parent, name.clone(), sender.clone());
            let command = match attributes.is_directory() {
                true => Command::RemoveDirectory { parent, name },
                false => Command::Unlink { parent, name },
            };
            self.core.cluster.submit(
                session,
                command,
                Box::new(move |answer| drop(sender.send(answer))),
            );
        }
        drop((state, sender));
        let is_unconfirmed = |it: &Answer| !matches!(it, Ok(_) | Err(Failure::Refused(_)));
        let unconfirmed = receiver.iter().filter(is_unconfirmed).count();
        // The invalidator skips this mount's own changes, but these did not come from the
        // kernel. Invalidate them here.
        if let Some(kernel) = self.core.channel.kernel.get() {
            for item in items.iter().filter(|item| item.parent == backup.directory) {
                let _ = kernel.invalidate_entry(item.parent, &item.name);
            }
            let _ = kernel.invalidate_inode(backup.directory, Pages::Invalidate);
        }
        if unconfirmed > 0 {
            let mut state = backup.state.lock();
            state.flaw = Some("it holds only files left over from the previous snapshot".into());
            state.is_finished = false;
            return Err(Errno::ROFS.into());
        }
        self.active.lock().retain(|_, other| !Arc::ptr_eq(other, backup));
        self.core.view.spooled.mark_unlinked(self.core.view.spooled.linked_in(&backup.spool));
        self.core.view.spooled.sweep();
        fs::remove_dir_all(&backup.spool)
    }
}

/// Writes to the store, and fails with EAGAIN once the spooled backup changes.
struct SinkWriter<'a> {
    sink: &'a mut dyn StreamSink,
    offset: u64,
    backup: &'a SpooledBackup,
    changes: u64,
}

impl Write for SinkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.backup.state.lock().changes != self.changes {
            return Err(Errno::AGAIN.into());
        }
        wait(|done| self.sink.write(self.offset, bytes.to_vec(), done))?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
