//! SQLite's WAL mode has its index in a shared mapping of `NAME-shm`, and relies on each store
//! being seen by all at once. No kernel tells of a store, so two hosts would each go by an index of
//! their own, and overwrite each other's commits. Whoever uses that file holds a shared lock on one
//! byte of it meanwhile: that is given to one mount at a time, and SQLite takes turns or fails.

use super::locks::Span;
use super::{Ino, SessionId, Tree};

/// `UNIX_SHM_DMS` of SQLite's `os_unix.c`.
const IN_USE: u64 = 128;

impl Tree {
    /// Whether this lock is asked for to use a file as memory that another session uses so.
    pub fn is_memory_of_another(&self, ino: Ino, span: Span, session: SessionId) -> bool {
        self.level >= 2
            && (span.start, span.end) == (IN_USE, IN_USE)
            && self.place(ino).is_some_and(|(_, name)| name.ends_with(b"-shm"))
            && self
                .locks_of(ino)
                .iter()
                .any(|lock| lock.session != session && (lock.start..=lock.end).contains(&IN_USE))
    }
}
