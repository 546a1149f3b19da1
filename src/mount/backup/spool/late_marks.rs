//! Gives the files of a fenced `backup` directory the marks that their writer could not set.
//!
//! A snapshot usually follows the release of the lock, so the fence refuses its marks. Other hosts
//! then find such a file in the snapshot by its path and attributes. The next holder must therefore
//! mark it before it changes either.

use super::local::{Holds, Whereabouts};
use super::open::set_mark;
use super::{SpooledBackups, path_below};
use crate::tree::{Attributes, DataMark, Ino, Tree};
use std::io;

impl SpooledBackups {
    /// Returns whether this mount holds a fence of `top`, and a file at or below it may lack its
    /// mark.
    pub(super) fn may_need_late_marks(&self, tree: &Tree, top: Ino) -> bool {
        let is_holder =
            || self.core.cluster.session().is_some_and(|it| tree.passes_fences(top, it));
        tree.is_fenced(top) && tree.data_mark(top).current().is_none() && is_holder()
    }

    /// Marks the files at and below `top` that the newest snapshot has. Blocks on the repository
    /// and the cluster.
    pub(super) fn set_late_marks(&self, directory: Ino, top: Ino) -> io::Result<()> {
        let tree = self.core.cluster.frozen();
        let unmarked = self.unmarked_files(&tree, top);
        if unmarked.is_empty() {
            return Ok(());
        }

        let snapshots = self.stored_files(directory)?;
        for (file, in_tree) in unmarked {
            let Some(path) = path_below(&tree, directory, file.ino) else { continue };
            let Some(version) = snapshots.unmarked(&path, &file)? else { continue };

            let stored = Some(version);
            let mark = DataMark { stored, writer: None, written_size: None, ..in_tree };
            if self.core.cluster.tree().data_mark(file.ino) == in_tree {
                self.submit_and_wait(set_mark(file.ino, &mark))?;
            }
        }
        Ok(())
    }

    /// Returns the files whose data is neither on this host nor named by their marks.
    fn unmarked_files(&self, tree: &Tree, top: Ino) -> Vec<(Attributes, DataMark)> {
        let mut pending = vec![top];
        let mut unmarked = Vec::new();

        while let Some(ino) = pending.pop() {
            pending.extend(tree.entry_inodes(ino));
            let Some(file) = tree.attributes(ino).filter(|it| it.is_file() && it.size == 0) else {
                continue;
            };

            let mark = tree.data_mark(ino);
            let spooled = self.core.view.spooled.get(ino);
            let holds = spooled.map_or(Holds::Nothing, |it| it.local.lock().holds);
            if !mark.has_failed && holds.whereabouts(mark, self.id) == Whereabouts::Elsewhere {
                unmarked.push((file, mark));
            }
        }
        unmarked
    }
}
