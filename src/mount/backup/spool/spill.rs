//! Spilled files: loose files of a node that have outgrown the tree.
//!
//! The data moves to this host's disk, where it waits for a rename onto `backup`. The tree keeps an
//! empty file with a mark, so that no other host takes that for the contents.

use super::SpooledBackups;
use super::files::{SPILLED, SpoolFile};
use crate::cluster::health::Health;
use crate::cluster::health::paths::{full_path, public_path};
use crate::cluster::health::unsaved_files::UnstoredFile;
use crate::mount::MountCore;
use crate::mount::backup::is_loose_file;
use crate::mount::kernel::errno;
use crate::tree::{Command, Ino, SetAttributes, Tree, XattrMode};
use crate::util::threads::Shutdown;
use crate::util::{disk_reserve, escape, fsync, oneshot};
use fuser::Errno;
use std::io::Write;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fs, io};

/// It is not listed, so that no copy gets it.
pub(in crate::mount) const MARK: &[u8] = b"user.keepfs-spilled";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The status names a spilled file that nobody has had open for this long.
const LEFT_AFTER: Duration = Duration::from_secs(30);

/// Returns whether any mount has spilled the file.
pub(in crate::mount) fn is_marked(tree: &Tree, ino: Ino) -> bool {
    tree.xattr(ino, MARK).is_ok() && is_loose_file(tree, ino)
}

impl SpooledBackups {
    /// Returns whether the file is spilled, or must be before it can have `size` bytes.
    pub(in crate::mount) fn takes(&self, ino: Ino, size: u64) -> bool {
        if self.core.view.spooled.spilled(ino).is_some() {
            return true;
        }

        let tree = self.core.cluster.tree();
        size > tree.usage().limits.file_bytes && self.spool.is_some() && is_loose_file(&tree, ino)
    }

    /// Spills a file, unless it is spilled already. Blocks on the disk and the cluster.
    pub(in crate::mount) fn spill(self: &Arc<Self>, ino: Ino) -> Result<(), Errno> {
        let _one_at_a_time = self.spilling.lock();
        if self.core.view.spooled.get(ino).is_some() {
            return Ok(());
        }

        let directory = self.spool.as_ref().ok_or(Errno::EFBIG)?.join(SPILLED);
        let file = SpoolFile::new(ino, &directory);
        let content = self.core.cluster.tree().read(ino, 0, usize::MAX);
        let content = content.map_err(errno::of_refusal)?;

        // The mark also keeps a second host from spilling the file.
        let value = Box::default();
        let mark = Command::SetXattr { ino, name: MARK.into(), value, how: XattrMode::Create };
        let copied = copy(&content, &file, &directory).map_err(|error| errno::of_error(&error));
        let marked = copied.and_then(|()| self.core.submit_unrequested(mark));
        marked.inspect_err(|_| drop(fs::remove_file(&file.path)))?;

        let file = self.core.view.spooled.insert(ino, file);
        let emptied = self.empty_in_tree(ino);
        self.watch(ino, false).map_err(|error| errno::of_error(&error))?;
        emptied.inspect_err(|_| file.is_flawed.store(true, Ordering::Relaxed))
    }

    fn empty_in_tree(&self, ino: Ino) -> Result<(), Errno> {
        let set = SetAttributes { size: Some(0), ..SetAttributes::default() };
        self.core.submit_unrequested(Command::SetAttributes { ino, set })
    }

    /// Takes over the spilled files of an earlier daemon.
    pub(super) fn resume_spilled(self: &Arc<Self>) -> io::Result<()> {
        let Some(spool) = &self.spool else { return Ok(()) };
        let directory = spool.join(SPILLED);

        for entry in fs::read_dir(&directory).into_iter().flatten().flatten() {
            let Ok(ino) = entry.file_name().to_string_lossy().parse().map(Ino) else { continue };
            let file = self.core.view.spooled.add(ino, &directory);
            file.size.store(entry.metadata()?.len(), Ordering::Release);
            self.watch(ino, true)?;
        }
        Ok(())
    }

    fn watch(self: &Arc<Self>, ino: Ino, is_inherited: bool) -> io::Result<()> {
        let this = Arc::downgrade(self);
        let run = move || watch(&this, ino, is_inherited);
        Ok(self.core.threads.spawn_blocking("keepfs-spilled", run)?)
    }
}

/// Copies what the tree has confirmed, so the copy must be durable.
fn copy(content: &[u8], to: &SpoolFile, directory: &Path) -> io::Result<()> {
    let mut file = to.open()?;
    let room = disk_reserve::check(directory, content.len() as u64);
    room.map_err(|error| io::Error::from_raw_os_error(error.errno()))?;

    file.write_all(content)?;
    file.sync_all()?;
    to.size.store(content.len() as u64, Ordering::Release);
    fsync::sync_directory(directory)
}

/// Follows a spilled file until any host removes it, and then deletes its data.
fn watch(this: &Weak<SpooledBackups>, ino: Ino, mut is_unconfirmed: bool) {
    let mut last_open = Instant::now();

    while Shutdown::current().sleep(POLL_INTERVAL) {
        let Some(this) = this.upgrade() else { return };
        let core = &this.core;
        let Some(file) = core.view.spooled.get(ino) else { return };

        // After a start, the tree may be behind, or the earlier daemon may not have got as far.
        if is_unconfirmed {
            if !matches!(oneshot::call(|done| core.cluster.barrier(done)).recv(), Ok(Ok(_))) {
                continue;
            }
            if !is_marked(&core.cluster.tree(), ino) {
                return core.view.spooled.delete(ino);
            }
            is_unconfirmed = false;
        }

        let is_open = core.handles.is_open(ino);
        let in_tree = core.cluster.tree().attributes(ino).filter(|it| it.links > 0);
        match in_tree {
            None if !is_open => return core.view.spooled.delete(ino),
            // Another host had it open, or the spill was cut short.
            Some(in_tree) if in_tree.size > 0 => {
                file.is_flawed.store(true, Ordering::Relaxed);
                let _ = this.empty_in_tree(ino);
            }
            _ => {}
        }

        // Besides this thread and the table, a rename that stores it has it.
        if is_open || Arc::strong_count(&file) > 2 {
            last_open = Instant::now();
        }
        let is_left = last_open.elapsed() >= LEFT_AFTER;
        if !file.is_left.swap(is_left, Ordering::Relaxed) && is_left {
            let path = full_path(&core.cluster.tree(), ino);
            log::warn!("{}", escape::line(UnstoredFile { path }));
        }
    }
}

impl MountCore {
    /// Makes a change of which the kernel knows nothing, and waits for it.
    pub(in crate::mount) fn submit_unrequested(&self, command: Command) -> Result<(), Errno> {
        let session = self.cluster.wait_for_session().map_err(errno::of_failure)?;

        self.invalidation.indeterminate.begin_unrequested();
        let answer = self.cluster.submit_and_wait(session, command);
        self.invalidation.indeterminate.end_unrequested();
        answer.map(drop).map_err(errno::of_failure)
    }

    pub(in crate::mount) fn report_spilled(&self, health: &mut Health) {
        for ino in self.view.spooled.left() {
            health
                .unstored_files
                .push(UnstoredFile { path: public_path(&self.cluster.tree(), ino) });
        }
    }
}
