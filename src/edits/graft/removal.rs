//! Removes a directory with all that is below it, in one log entry if it is not too large.

use super::proposer::Proposer;
use crate::cluster::{Cluster, Failure};
use crate::limits::PUBLISHED_ENTRIES_MAX;
use crate::tree::Ino;
use crate::tree::graft::Publisher;
use crate::tree::history::Origin;
use std::io::{self, ErrorKind};

pub(crate) struct Removal<'a> {
    pub cluster: &'a dyn Cluster,
    pub publisher: Publisher,
    pub origin: Origin,
    /// Fails if the user has gone.
    pub progress: &'a dyn Fn() -> io::Result<()>,
}

impl Removal<'_> {
    /// Returns whether the directory is removed. If not, the caller removes what is left entry by
    /// entry, which either succeeds or finds the error.
    ///
    /// # Errors
    /// `Unknown` if the removal may still take effect.
    pub fn run(&self, top: Ino) -> Result<bool, Failure> {
        let Removal { cluster, progress, .. } = *self;
        let Some(session) = cluster.session().filter(|_| cluster.has_quorum()) else {
            return Ok(false);
        };
        let Some(edits) = self.publisher.caller.plan_removal(&cluster.frozen(), session, top)
        else {
            return Ok(false);
        };

        for edits in edits.chunks(PUBLISHED_ENTRIES_MAX) {
            let origin = self.origin.clone();
            let proposer = Proposer { cluster, session, origin, progress, parts: Vec::new() };
            match proposer.commit(&self.publisher, top, edits) {
                Ok(None) => {}
                Err(error) if error.kind() == ErrorKind::TimedOut => return Err(Failure::Unknown),
                Ok(Some(_)) | Err(_) => return Ok(false),
            }
        }
        Ok(true)
    }
}
