//! Lookups, attributes and listings of `.keepfs/`, whose inodes are not in the tree.

use crate::edits::graft;
use crate::mount::backup::snapshots;
use crate::mount::control::{self, ControlFile, Reader, Text};
use crate::mount::history::{self, is_history_inode};
use crate::mount::{Caller, Mount};
use crate::tree::{CONTROL_NAME, Ino};
use fuser::{FileAttr, FileType, INodeNo};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

impl Mount {
    /// Returns whether the name is `.keepfs` in the mount root, or is inside that directory.
    pub(super) fn is_reserved(&self, parent: Ino, name: &[u8]) -> bool {
        let in_root = parent == self.core.view.root && name == CONTROL_NAME;
        control::is_control(parent) || in_root
    }

    /// Returns whether users may neither create nor remove this name.
    pub(super) fn is_protected_name(&self, parent: Ino, name: &[u8]) -> bool {
        self.is_reserved(parent, name)
            || snapshots::is_snapshot_inode(parent)
            || is_history_inode(parent)
            || self.snapshots.is_snapshot_name(parent, name)
            || self.core.view.is_moved_out(parent, &self.core.cluster.tree())
    }

    /// Looks up `.keepfs` in the root, or `name` in the control directory.
    pub(super) fn control_lookup(&self, parent: Ino, name: &[u8]) -> Option<FileAttr> {
        match parent {
            parent if parent == self.core.view.root => self.control_attr(control::DIRECTORY),
            control::DIRECTORY if name == history::NAME => {
                Some(super::history::fixed_attr(history::DIRECTORY))
            }
            control::DIRECTORY => self.control_attr(ControlFile::named(name)?.ino()),
            _ => None,
        }
    }

    /// Returns the attributes of a control inode. As in `/proc`, files have size zero, because
    /// their text is rendered at `open`.
    pub(super) fn control_attr(&self, ino: Ino) -> Option<FileAttr> {
        let (kind, perm, nlink) = if ino == control::DIRECTORY {
            (FileType::Directory, 0o555, 2)
        } else {
            ControlFile::with_ino(ino)?;
            (FileType::RegularFile, 0o444, 1)
        };
        let now = SystemTime::now();
        Some(FileAttr {
            ino: INodeNo(ino.0),
            size: 0,
            blocks: 0,
            atime: now,
            mtime: now,
            ctime: now,
            crtime: UNIX_EPOCH,
            kind,
            perm,
            nlink,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        })
    }

    /// Returns the entries of the control directory.
    pub(super) fn control_list(&self, ino: Ino) -> Vec<(&'static str, Ino, FileType)> {
        if ino != control::DIRECTORY {
            return Vec::new();
        }
        let dots =
            [(".", ino, FileType::Directory), ("..", self.core.view.root, FileType::Directory)];
        let files = ControlFile::ALL.map(|file| (file.name(), file.ino(), FileType::RegularFile));
        dots.into_iter().chain(files).collect()
    }

    /// Calls `callback` with the current text of a control file as `caller` may see it, or `None`
    /// if it cannot be rendered. Listings are rendered asynchronously.
    pub(super) fn control_text(
        self: &Arc<Self>,
        file: ControlFile,
        caller: Caller,
        callback: impl FnOnce(Option<Text>) + Send + 'static,
    ) {
        // Root squashing hides no names.
        let rights = if caller.uid == 0 { graft::Caller::ROOT } else { self.acting_user(caller) };
        let reader = Reader { uid: caller.uid, rights };

        if file.is_listing() {
            return self.core.after_catching_up(self, move |mount| {
                mount.listings.ask(None, file, reader, Box::new(callback))
            });
        }
        let text = match file {
            ControlFile::Metrics => self.streams.metrics().into_bytes(),
            _ => file.render(&*self.core.cluster, &reader),
        };
        callback(Some(Text::new(text)));
    }
}
