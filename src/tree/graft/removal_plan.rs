//! Lists the edits of a publication that removes a directory with all that is below it.

use super::caller::Caller;
use super::publication::{EditKind, PublishedEdit};
use crate::limits::PUBLISHED_BYTES_MAX;
use crate::tree::{Ino, SessionId, Tree};

impl Caller {
    /// Returns the removals, each before that of its directory. The tree checks the permission for
    /// each when it applies them.
    ///
    /// Returns `None` unless the caller may list all of it, and a publication can remove it. That
    /// cannot end the new files that `session` is writing there.
    pub fn plan_removal(
        &self,
        tree: &Tree,
        session: SessionId,
        top: Ino,
    ) -> Option<Vec<PublishedEdit>> {
        let mut unnamed = tree.holds_of(session).filter_map(|hold| tree.future_place(hold.ino));
        if unnamed.any(|it| it.parent == top || tree.above(it.parent).any(|above| above == top)) {
            return None;
        }

        let path = tree.path(top).filter(|_| !top.is_built_in())?;
        let mut pending = vec![(self.find(tree, &path).ok()??.ino, path)];
        let mut room = PUBLISHED_BYTES_MAX;
        let mut edits = Vec::new();

        while let Some((ino, path)) = pending.pop() {
            let entry = tree.attributes(ino).filter(|_| tree.is_publishable(ino))?;
            if entry.is_directory() {
                let bytes = tree.names(ino).map(|name| path.len() + 1 + name.len()).sum();
                room = room.checked_sub(bytes).filter(|_| self.may_read(&entry))?;

                let listed = tree.list(ino, 0, &mut |entry| {
                    pending.push((entry.ino, [&path, &b"/"[..], entry.name].concat()));
                    true
                });
                listed.ok()?;
            }
            edits.push(PublishedEdit { path, kind: EditKind::Remove });
        }

        edits.reverse();
        Some(edits)
    }
}
