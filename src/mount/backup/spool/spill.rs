//! Spilled files: loose files of a node that have outgrown the tree.
//!
//! The data moves to this host's disk, where it waits for a rename onto `backup`. The tree keeps an
//! empty file with a mark, so that no other host takes that for the contents.

use super::SpooledBackups;
use super::files::{SPILLED, SpoolFile};
use super::local::Holds;
use crate::mount::MountCore;
use crate::mount::backup::is_loose_file;
use crate::mount::kernel::errno;
use crate::tree::{Command, Ino, SPILLED_XATTR, SetAttributes, Tree, XattrMode};
use crate::util::{disk_reserve, fsync};
use bincode::{Decode, Encode};
use fuser::Errno;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{fs, io};

/// What the opener of a handle may do beyond the tree's limit for files.
#[derive(Clone, Copy, PartialEq, Encode, Decode)]
pub(in crate::mount) enum SpillRight {
    None,
    /// It may spill the file while that is in this node.
    In(Ino),
    /// It may spill the file anywhere. No open grants this, but 0.1.9 can hand it over.
    Anywhere,
}

/// The state of a file in the tree that was not let grow.
#[derive(PartialEq)]
pub(super) enum Cut {
    Stays,
    BeingEmptied,
}

/// Returns whether any mount has spilled the file.
pub(in crate::mount) fn is_marked(tree: &Tree, ino: Ino) -> bool {
    tree.xattr(ino, SPILLED_XATTR).is_ok() && is_loose_file(tree, ino)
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

    /// Notes that a file was not let grow. Until it is emptied, it makes no good snapshot.
    pub(in crate::mount) fn note_cut(&self, ino: Ino) {
        if let Some(file) = self.core.view.spooled.get(ino) {
            return file.is_flawed.store(true, Ordering::Relaxed);
        }

        let tree = self.core.cluster.tree();
        let mut cut = self.cut.lock();
        cut.retain(|it, _| tree.attributes(*it).is_some());
        cut.insert(ino, Cut::Stays);
    }

    /// Notes a request to empty a file, which can be refused or deferred.
    pub(in crate::mount) fn note_emptying(&self, ino: Ino) {
        self.cut.lock().entry(ino).and_modify(|it| *it = Cut::BeingEmptied);
    }

    /// Notes that such a request is committed. A cut since the request stays.
    pub(in crate::mount) fn note_emptied(&self, ino: Ino) {
        let mut cut = self.cut.lock();
        if cut.get(&ino) == Some(&Cut::BeingEmptied) {
            cut.remove(&ino);
        }
    }

    /// Returns whether a file in the tree was not let grow.
    pub(in crate::mount) fn is_cut(&self, ino: Ino) -> bool {
        self.cut.lock().contains_key(&ino)
    }

    /// Spills a file, unless it is spilled already. Blocks on the disk and the cluster.
    pub(in crate::mount) fn spill(self: &Arc<Self>, ino: Ino) -> Result<(), Errno> {
        let _one_at_a_time = self.spilling.lock();
        if self.core.view.spooled.get(ino).is_some() {
            return Ok(());
        }

        let node = self.core.cluster.tree().directory_of(ino).ok_or(Errno::EFBIG)?;
        self.check_spilled_limits(ino, node).inspect_err(|_| self.note_cut(ino))?;

        let directory = self.spool.as_ref().ok_or(Errno::EFBIG)?.join(SPILLED);
        let file = SpoolFile::new(ino, &directory, Holds::Unstored);
        file.is_flawed.store(self.is_cut(ino), Ordering::Relaxed);
        let content = self.core.cluster.tree().read(ino, 0, usize::MAX);
        let content = content.map_err(errno::of_refusal)?;

        // The mark also keeps a second host from spilling the file.
        let value = Box::default();
        let mark =
            Command::SetXattr { ino, name: SPILLED_XATTR.into(), value, how: XattrMode::Create };
        let copied = copy(&content, &file, &directory).map_err(|error| errno::of_error(&error));
        let marked = copied.and_then(|()| self.core.submit_unrequested(mark));
        marked.inspect_err(|_| drop(fs::remove_file(&file.path)))?;

        let file = self.core.view.spooled.insert(ino, file);
        let emptied = self.empty_in_tree(ino);
        self.watch_spilled(ino, Some(node));
        emptied.inspect_err(|_| file.is_flawed.store(true, Ordering::Relaxed))
    }

    pub(super) fn empty_in_tree(&self, ino: Ino) -> Result<(), Errno> {
        let set = SetAttributes { size: Some(0), ..SetAttributes::default() };
        self.core.submit_unrequested(Command::SetAttributes { ino, set })
    }

    /// Takes over the spilled files of an earlier daemon, however many there are.
    pub(super) fn resume_spilled(self: &Arc<Self>) {
        let Some(spool) = &self.spool else { return };

        for ino in self.core.view.spooled.add_all(&spool.join(SPILLED)) {
            self.watch_spilled(ino, None);
        }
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

impl MountCore {
    /// Makes a change of which the kernel knows nothing, and waits for it.
    pub(in crate::mount) fn submit_unrequested(&self, command: Command) -> Result<(), Errno> {
        let session = self.cluster.wait_for_session().map_err(errno::of_failure)?;

        self.invalidation.indeterminate.begin_unrequested();
        let answer = self.cluster.submit_and_wait(session, command);
        self.invalidation.indeterminate.end_unrequested();
        answer.map(drop).map_err(errno::of_failure)
    }

    /// Like [`MountCore::submit_unrequested`], but does not wait. It needs a session.
    pub(super) fn submit_unrequested_later(self: &Arc<Self>, command: Command) {
        let Some(session) = self.cluster.session() else { return };

        let core = Arc::clone(self);
        self.invalidation.indeterminate.begin_unrequested();
        let done = move |_| core.invalidation.indeterminate.end_unrequested();
        self.cluster.submit(session, command, Box::new(done));
    }
}
