//! Keeps what others have appended to a file since a draft truncated it.
//!
//! The new version is the draft, followed by the appends that this host has seen.

use crate::mount::Mount;
use crate::mount::drafts::{Draft, Progress};
use crate::mount::handles::Truncation;
use crate::tree::{Content, Ino, Tree};

/// Returns the contents of a file, unless it was replaced or resized since `truncation`.
fn content_since(tree: &Tree, ino: Ino, truncation: Truncation) -> Option<&Content> {
    let is_same = tree.generation(ino).is_some_and(|it| it <= truncation.version + 1);
    tree.content(ino).filter(|it| is_same && it.size() > truncation.size)
}

impl Mount {
    /// Returns by how many bytes others have lengthened a draft's file.
    pub(super) fn appended_bytes(&self, draft: &Draft) -> u64 {
        let truncation = draft.progress.lock().truncation;
        let tree = self.core.cluster.tree();

        content_since(&tree, draft.handle.ino, truncation)
            .map_or(0, |it| it.size() - truncation.size)
    }

    /// Returns a draft's progress, with the appends after its contents. An overwrite that has made
    /// the file longer is no append.
    pub(super) fn with_appends(&self, draft: &Draft) -> Progress {
        let mut progress = draft.progress.lock().clone();
        let truncation = progress.truncation;
        let current =
            content_since(&self.core.cluster.tree(), draft.handle.ino, truncation).cloned();
        let Some(current) = current else { return progress };

        let start = |content: &Content| content.read(0, truncation.size);
        let old = draft.truncated.as_ref().map_or_else(Vec::new, start);
        if old != start(&current) {
            return progress;
        }

        let end = progress.content.size();
        let room = self.core.cluster.tree().usage().limits.file_bytes.saturating_sub(end);
        if current.size() - truncation.size > room {
            let ino = draft.handle.ino;
            log::warn!("the new version of inode {ino} has no room for all appends of others");
        }

        progress.content.write(end, &current.read(truncation.size, room));
        progress
    }
}
