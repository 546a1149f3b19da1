//! How a file looks on this host while it has changes that the tree lacks.
//!
//! It is empty once a reader has waited in vain for the write that applies its truncation. It has
//! no holes while it may be mapped for writing, because the kernel may have stores to any of them.

use crate::mount::MountCore;
use crate::mount::handles::emptying::Stage;
use crate::tree::{Attributes, Content, Ino};
use fuser::FileAttr;

impl MountCore {
    /// Returns how far this mount has come with truncating `file`, unless that removes nothing.
    pub(super) fn truncation_stage(&self, file: &Attributes) -> Option<Stage> {
        if !file.is_file() || file.size == 0 {
            return None;
        }
        self.handles.truncation_stage(file.ino, file.version, || self.last_session())
    }

    /// Returns whether the file reads as empty. Do not hold the tree.
    pub(super) fn reads_as_empty(&self, ino: Ino) -> bool {
        let file = self.cluster.tree().attributes(ino);
        file.is_some_and(|it| self.truncation_stage(&it) == Some(Stage::Shown))
    }

    /// Returns the attributes for a reply from which the kernel takes the file's size.
    pub(super) fn attr(&self, file: &Attributes) -> FileAttr {
        let file = match self.truncation_stage(file) {
            Some(Stage::Shown) => Attributes { size: 0, stored: 0, ..*file },
            _ => *file,
        };

        self.attr_of_version(&file)
    }

    /// Returns the attributes of a version that only the caller may see.
    pub(super) fn attr_of_version(&self, file: &Attributes) -> FileAttr {
        let stored = if self.cache.mapped.is_mapped(file.ino) { file.size } else { file.stored };
        self.view.attr(&Attributes { stored, ..*file })
    }

    /// Returns the next hole, or the next data, at or after `offset` in a version of the file.
    pub(super) fn seek(&self, ino: Ino, content: &Content, offset: u64, hole: bool) -> Option<u64> {
        if !self.cache.mapped.is_mapped(ino) {
            return content.seek(offset, hole);
        }
        (offset < content.size()).then_some(if hole { content.size() } else { offset })
    }
}
