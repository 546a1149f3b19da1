//! The write that applies its handle's deferred `O_TRUNC`, and what follows if it fails.
//!
//! A `close` would then leave the file empty, and a second write would leave it without its
//! beginning. So the truncation is dropped and the handle is lost, until that write is repeated.

use super::handle::FirstWrite;
use super::notes::Note;
use super::{Handle, Handles, NEVER};
use crate::mount::holdings::Record;
use std::sync::atomic::Ordering;
use xxhash_rust::xxh3::xxh3_64;

impl FirstWrite {
    /// A buffered writer may have added to its data meanwhile.
    fn is_repeated_by(&self, data: &[u8]) -> bool {
        data.get(..self.length).is_some_and(|start| xxh3_64(start) == self.hash)
    }
}

impl Handle {
    /// Returns whether a write has already told the program that its truncation has failed.
    pub(crate) fn has_failed_first_write(&self) -> bool {
        self.first_write.get().is_some()
            && self.truncation_session.load(Ordering::Acquire) == NEVER.0
    }
}

impl Handles {
    /// Remembers a handle's first write, or defers its truncation again if `data` repeats it.
    pub(crate) fn begin_write(&self, handle: &Handle, data: &[u8]) {
        match handle.first_write.get() {
            None if handle.truncates() => {
                let deferred = self.table.lock().open.get(&handle.ino).and_then(|it| it.truncation);
                if let Some(truncation) = deferred {
                    let first = FirstWrite { truncation, length: data.len(), hash: xxh3_64(data) };
                    let _ = handle.first_write.set(first);
                }
            }
            Some(first) if handle.has_failed_first_write() && first.is_repeated_by(data) => {
                self.table.lock().defer_truncation(handle, first.truncation);
            }
            _ => {}
        }
    }

    /// Drops the handle's truncation after a failed write, if it is still deferred. The handles
    /// that share it are lost too.
    pub(crate) fn on_write_failed(&self, handle: &Handle) {
        let mut table = self.table.lock();
        let open = table.open.get_mut(&handle.ino).filter(|_| handle.truncates());

        if let Some(truncation) = open.and_then(|open| open.truncation.take()) {
            table.bind_truncators(handle.ino, truncation.session, Some(NEVER));
            table.remove_note(Note::Truncation { ino: handle.ino });
        }
    }

    /// Calls [`Handles::on_write_failed`] for the writes that failed while there was no daemon.
    pub(crate) fn recover_failed_writes(&self) {
        let files = self.holdings().all().into_iter().filter_map(Record::file);

        for handle in files.filter(|it| it.has_failed_write).filter_map(|it| self.get(it.fh)) {
            self.on_write_failed(&handle);
        }
    }
}
