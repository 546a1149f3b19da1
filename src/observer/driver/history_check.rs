//! Checks on each connection that the tree's history is the replica's.
//!
//! An observer continues after its own index, and skips what a lagging replica sends up to there.
//! That is wrong once the cluster has lost entries, as when its disks are set back.
//!
//! * A barrier includes all that was committed before it. One that ends before the index at which
//!   the connection began proves such a loss.
//! * The replica names its digest at that index or a later one, before it sends any later entry.
//!   A digest covers all earlier entries. Until the tree has matched it, no barrier completes and
//!   no change is proposed.
//! * A projection has no digest, which would tell of entries that its host may not read. It gets an
//!   image on each connection instead. One that is not newer than the tree is brought to the
//!   tree's index, and replaces the tree if the two differ.

use super::Driver;
use crate::session::signals::Checkpoint;
use crate::tree::entry::EntryError;
use crate::tree::projection::Piece;
use crate::tree::{Tree, Zxid};
use crate::util::rules::Rule;
use std::sync::atomic::Ordering;

/// What is left to check on the current connection.
#[derive(Default)]
pub(super) struct HistoryCheck {
    /// The tree's index when the connection began.
    start: Zxid,
    /// The replica's digest, until the tree has reached its index.
    checkpoint: Option<Checkpoint>,
    /// The replica's projection, until it has reached the tree's index.
    image: Option<Box<Tree>>,
}

impl HistoryCheck {
    pub fn new(start: Zxid) -> HistoryCheck {
        HistoryCheck { start, ..HistoryCheck::default() }
    }

    /// Returns whether the replica's digest or image has yet to be compared.
    pub fn is_pending(&self) -> bool {
        self.checkpoint.is_some() || self.image.is_some()
    }

    /// Drops both, because the tree is now a copy of the replica's.
    pub fn on_restored(&mut self) {
        *self = HistoryCheck::new(self.start);
    }

    /// Returns the index that the tree must reach for a barrier that has ended at `zxid`, or `None`
    /// if the cluster has lost entries.
    pub fn barrier_target(&self, zxid: Zxid) -> Option<Zxid> {
        let checked_at = self.checkpoint.map_or(0, |checkpoint| checkpoint.zxid);
        (zxid >= self.start || !Rule::ObserverChecksHistory.holds()).then(|| zxid.max(checked_at))
    }

    /// Returns whether `tree` has reached the replica's checkpoint with another digest.
    pub fn is_refuted_by(&mut self, tree: &Tree) -> bool {
        let reached = self.checkpoint.take_if(|checkpoint| checkpoint.zxid == tree.zxid());
        Rule::ObserverChecksHistory.holds() && reached.is_some_and(|it| it.digest != tree.digest())
    }
}

impl Driver {
    pub(super) fn handle_checkpoint(&mut self, checkpoint: Checkpoint) {
        let tree = self.shared.tree.read();
        self.history.checkpoint = Some(checkpoint).filter(|it| it.zxid >= tree.zxid());

        if self.history.is_refuted_by(&tree) {
            self.fail_as_diverged();
        }
    }

    pub(super) fn fail_as_diverged(&self) {
        let start = self.history.start;
        self.fail_history(&format!("the cluster's log up to entry {start} is not this host's"));
    }

    pub(super) fn fail_as_ahead(&self, end: Zxid) {
        let start = self.history.start;
        self.fail_history(&format!("the cluster's log ends at {end}, and this host's at {start}"));
    }

    fn fail_history(&self, finding: &str) {
        let remedy = match &self.shared.config.cache {
            Some(cache) => format!("empty {} and start again", cache.display()),
            None => "start again".to_owned(),
        };
        self.shared.fail(format!(
            "the cluster has lost changes that this host has seen ({finding}); if its replicas \
             were set back on purpose, {remedy}"
        ));
    }

    /// Keeps an image that is not newer than the tree, for the patches that follow it.
    pub(super) fn check_image(&mut self, image: Tree) {
        self.history.image = Some(Box::new(image));
        self.compare_image();
    }

    /// Applies to that image the patches which the tree skips.
    pub(super) fn advance_image(&mut self, entries: &[Vec<u8>]) -> Result<(), EntryError> {
        for bytes in entries {
            let Some(image) = &mut self.history.image else { break };
            let Some(patch) = Piece::parse(bytes).filter(|it| it.zxid > image.zxid()) else {
                continue;
            };

            if patch.zxid > self.published {
                image.skip(self.published);
            } else {
                image.apply_patch(patch, self.shared.config.program.level, &|_, _| {})?;
            }
            self.compare_image();
        }
        Ok(())
    }

    /// Leaves a replica whose projection cannot be compared, and ignores what it still delivers.
    pub(super) fn reject_image(&mut self, error: &EntryError) {
        log::warn!("a patch does not fit its image ({error}); asking another replica");
        let Some(upstream) = &self.upstream else { return };

        upstream.close();
        self.handle_disconnected(upstream.number(), self.now);
    }

    /// Two projections of one history can differ too, as those of other paths or releases do. So a
    /// difference is no reason to stop.
    fn compare_image(&mut self) {
        let zxid = self.published;
        let Some(image) = self.history.image.take_if(|image| image.zxid() == zxid) else { return };

        let own = self.shared.tree.read().clone();
        if image.projection_digest() != own.projection_digest() {
            log::info!("replacing the tree at index {zxid} with the replica's, which differs");
            self.replace_tree(*image);
            self.shared.is_cache_outdated.store(true, Ordering::Release);
        }
    }
}
