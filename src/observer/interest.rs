//! The interest set: the inodes that this host's kernel may have cached.
//!
//! The set is registered with the replica, and only writes to inodes in it wait for this mount
//! (like AFS callbacks). Before the mount serves an inode for the first time, it registers the
//! inode and waits until the local tree is as new as the replica's.
//!
//! If there is no replica, or it does not reply in time, the mount loses its read lease.

use crate::session::Interest;
use crate::session::interest::{Mark, mark};
use crate::tree::{Change, Ino, Zxid};
use parking_lot::Mutex;

/// The marks of all inodes that the kernel may have cached.
#[derive(Default)]
pub struct InterestSet(Mutex<State>);

#[derive(Default)]
struct State {
    marks: Interest,
    /// Whether the set is registered with the replica. If so, additions must be registered first.
    is_registered: bool,
}

impl InterestSet {
    /// Returns whether `ino` may be served now. While the set is unregistered, adds `ino` and
    /// returns `true`.
    pub fn admits(&self, ino: Ino) -> bool {
        let mut state = self.0.lock();
        if !state.is_registered {
            state.marks.insert(mark(ino));
        }
        state.marks.has(mark(ino))
    }

    pub fn add(&self, inos: &[Ino]) {
        let mut state = self.0.lock();
        inos.iter().for_each(|ino| state.marks.insert(mark(*ino)));
    }

    /// Adds the inodes of this observer's own changes, as the replica does with its copy of the
    /// set.
    pub fn learn_own(&self, changes: &[Change]) {
        self.0.lock().marks.learn_own(changes);
    }

    pub fn replace(&self, inos: &[Ino]) {
        self.0.lock().marks = inos.iter().copied().map(mark).collect();
    }

    /// Marks the set as registered, and returns the marks to send to the replica.
    pub fn register(&self) -> Vec<Mark> {
        let mut state = self.0.lock();
        state.is_registered = true;
        state.marks.marks()
    }

    pub fn unregister(&self) {
        self.0.lock().is_registered = false;
    }
}

/// The driver's interest requests to the replica.
#[derive(Default)]
pub struct InterestRequests {
    pub pending_reads: Vec<PendingRead>,
    /// The id of the request that sent the whole set on this connection.
    pub registration_id: Option<u64>,
    /// The time at which the whole set was last sent, in nanoseconds.
    pub registered_at: u64,
}

/// A read that waits for its inodes to be registered.
pub struct PendingRead {
    pub id: u64,
    pub since: u64,
    pub inos: Vec<Ino>,
    /// The index that the tree must reach, once the replica has replied.
    pub as_of: Option<Zxid>,
}
