//! Projections: trees that hold only some [`Subtrees`] of the cluster's tree.
//!
//! A host that may not read everything cannot apply the log, because the result of an entry depends
//! on the whole tree. Its replica sends it an [`Image`] of its subtrees, and then a *patch* for
//! each log entry that changes them. Both are sequences of the same records (`record`), which say
//! what the state is and not how it came about. A host that has a projection gets only the parts of
//! an image that are new to it (`delta`).
//!
//! What a host gets depends only on the tree and on its paths (`paths`):
//!
//! * Inodes at or below a path, with their data, locks and znodes. A file's link count is the
//!   number of its names there.
//! * The directories on the way, with their owner, a read-only mode, and no other entries.
//! * Orphans by their last path.
//! * The host's own sessions, proposals and jobs, and the names of the sessions that hold its
//!   locks or own its entries.
//!
//! A process can ask for less (`viewer`), down to the attributes of single inodes (`outline`).
//!
//! On a replica, [`Viewers`] finds the hosts that an entry concerns. No other host costs anything.
//!
//! Other observers stay with the log, which relays can carry. `tree restore` with `--cluster`
//! fetches all that it may read, because it first tries its plan on a copy, against limits, quotas
//! and fences anywhere in the tree.

mod delta;
mod effects;
mod image;
mod job_news;
mod outline;
mod patch;
mod paths;
mod receive;
mod record;
#[cfg(test)]
mod tests;
mod viewer;
mod viewers;
mod writer;

pub(crate) use delta::{DeltaWriter, KnownBlocks};
pub(crate) use image::Image;
pub(crate) use outline::Detail;
pub(crate) use receive::{ImageProgress, ImageReader, Patched, Proposed};
pub(crate) use record::{Piece, PieceKind};
pub(crate) use viewer::{Viewer, WANTED_PATHS_MAX, Wanted};
pub(crate) use viewers::{Feed, Viewers};

use super::{Ino, READ_SCOPE_LEVEL, Reach, Subtrees, Tree};
use std::sync::Arc;

impl Tree {
    pub(crate) fn is_projection(&self) -> bool {
        self.projected_for.is_some()
    }

    /// Returns whether the hosts of a token get this tree. They enroll before they get any.
    pub(crate) fn is_for(&self, token: u64) -> bool {
        let reads_all = self.token(token).is_some() && self.token_subtrees(token).is_none();
        self.projected_for.map_or(reads_all, |own| own == token)
    }

    /// Returns whether the tree has all that is at and below a path from the root.
    pub(crate) fn has_all_of(&self, path: &[u8]) -> bool {
        self.own_reach(path) == Reach::Inside
    }

    /// Returns whether this host may know nothing at or below a path from the root.
    pub(crate) fn has_none_of(&self, path: &[u8]) -> bool {
        self.own_reach(path) == Reach::Outside
    }

    /// For a directory above the subtrees of this host, returns their paths relative to it.
    pub(crate) fn subtrees_below(&self, directory: Ino) -> Option<Vec<&[u8]>> {
        let subtrees = self.token_subtrees(self.projected_for?)?;
        let path = self.path(directory).filter(|path| !self.has_all_of(path))?;

        let prefix = paths::join(path.strip_suffix(b"/").unwrap_or(&path), b"");
        Some(subtrees.paths().filter_map(|top| top.as_bytes().strip_prefix(&prefix[..])).collect())
    }

    /// Returns how much this host may read of a path from the root.
    fn own_reach(&self, path: &[u8]) -> Reach {
        let subtrees = self.projected_for.and_then(|token| self.token_subtrees(token));
        subtrees.map_or(Reach::Inside, |it| it.reach(path.strip_suffix(b"/").unwrap_or(path)))
    }

    /// Returns what a host gets, or `None` if that is the log. It may want less than it may read.
    pub(crate) fn viewer(
        &self,
        token: u64,
        certificate: u64,
        wanted: Option<Wanted>,
    ) -> Option<Viewer> {
        let allowed = match (self.token_subtrees(token), &wanted) {
            (Some(allowed), _) => allowed.clone(),
            // Below that level, the host's next replica may be unable to continue a projection.
            (None, Some(_)) if self.level >= READ_SCOPE_LEVEL => Subtrees::new(["/"]),
            (None, _) => return None,
        };

        let whole = Viewer { token, certificate, subtrees: Arc::new(allowed), narrowed: None };
        Some(match wanted.filter(Wanted::is_within_limits) {
            Some(wanted) => whole.narrowed_to(wanted),
            None => whole,
        })
    }

    /// Returns a hash that is equal for two projections at the same index, however they got there.
    /// It leaves out what only an image brings up to date.
    pub(crate) fn projection_digest(&self) -> u64 {
        let mut tree = Tree { stamp: 0, tokens: Default::default(), ..self.clone() };
        for (id, session) in self.sessions.iter() {
            tree.session_mut(id).expect("a clone has the session").state = session.state.public();
        }

        let mut bytes = Vec::new();
        tree.write_snapshot(&mut bytes).expect("writing to memory cannot fail");
        xxhash_rust::xxh3::xxh3_64(&bytes)
    }

    /// Starts or stops keeping what [`Viewers::follow`] needs of each entry.
    pub(crate) fn set_watched(&mut self, is_watched: bool) {
        if is_watched == self.inodes.is_watched() {
            return;
        }

        self.inodes.set_watched(is_watched);
        self.orphans.set_watched(is_watched);
        self.writers.files.set_watched(is_watched);
        self.locks.set_watched(is_watched);
        self.znodes.set_watched(is_watched);
    }
}
