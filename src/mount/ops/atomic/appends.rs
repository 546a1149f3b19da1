//! An append fails beside another script's draft, whose publication would erase it.

use crate::mount::Mount;
use crate::mount::drafts::Draft;
use crate::tree::Ino;

/// Returns whether a draft has been written to, and has yet to replace its file.
fn is_pending(draft: &Draft) -> bool {
    let is_being_published = draft.is_being_published();
    let progress = draft.progress.lock();

    progress.is_held && progress.outcome.is_none() && !is_being_published
}

impl Mount {
    /// Returns whether a draft on any host will replace the file. This host's holds can outlast its
    /// drafts, so they do not count.
    pub(in crate::mount) fn has_pending_draft(&self, ino: Ino) -> bool {
        let own = self.core.last_session();
        let is_elsewhere =
            self.core.cluster.tree().drafting_sessions(ino).any(|it| Some(it) != own);

        is_elsewhere || self.core.drafts.of_file(ino).iter().any(|it| is_pending(it))
    }
}
