//! The thread that invalidates directory entries. It is separate because it may block on a
//! directory lock.

use crate::mount::kernel::{Dentry, KernelNotifier};
use crate::tree::{Ino, Name};
use crate::util::threads::Spawner;
use crossbeam_channel::{Receiver, Sender, unbounded};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for one batch. Lookups and listings also take directory locks, untracked, but
/// under a read lease they are answered at once.
const WAIT_TIMEOUT: Duration = Duration::from_millis(50);

/// The entries of one batch, as directory and name.
pub(super) type EntrySet = BTreeMap<(Ino, Name), Dentry>;

/// Marks each of `entries` to be dropped.
pub(super) fn dropped(
    entries: impl IntoIterator<Item = (Ino, Name)>,
) -> impl Iterator<Item = ((Ino, Name), Dentry)> {
    entries.into_iter().map(|entry| (entry, Dentry::Drop))
}

/// The handle of the entry thread, which ends when this is dropped.
pub struct EntryInvalidator {
    work: Sender<EntrySet>,
    done: Receiver<()>,
    /// The number of batches that the thread has not finished.
    unfinished: usize,
}

impl EntryInvalidator {
    pub fn start(threads: &Spawner, kernel: Arc<KernelNotifier>) -> io::Result<EntryInvalidator> {
        let (work, batches) = unbounded::<EntrySet>();
        let (done_tx, done) = unbounded();
        threads.spawn_blocking("mount-names", move || {
            for names in batches {
                for ((directory, name), dentry) in names {
                    if let Err(error) = kernel.invalidate_dentry(directory, &name, dentry) {
                        log::debug!("cannot invalidate an entry in directory {directory}: {error}");
                    }
                }
                if done_tx.send(()).is_err() {
                    return;
                }
            }
        })?;
        Ok(EntryInvalidator { work, done, unfinished: 0 })
    }

    /// Queues a batch.
    pub(super) fn enqueue(&mut self, names: EntrySet) {
        if self.work.send(names).is_ok() {
            self.unfinished += 1;
        }
    }

    /// Returns whether all batches are finished.
    pub fn is_idle(&mut self) -> bool {
        while self.done.try_recv().is_ok() {
            self.unfinished -= 1;
        }
        self.unfinished == 0
    }

    /// Waits until all batches are finished. Returns `false` if `cancel` fires or a batch takes
    /// longer than [`WAIT_TIMEOUT`].
    pub fn wait(&mut self, cancel: &Receiver<()>) -> bool {
        while self.unfinished > 0 {
            crossbeam_channel::select! {
                recv(self.done) -> done => match done {
                    Ok(()) => self.unfinished -= 1,
                    Err(_) => return true,
                },
                recv(cancel) -> _ => return false,
                default(WAIT_TIMEOUT) => return false,
            }
        }
        true
    }
}
