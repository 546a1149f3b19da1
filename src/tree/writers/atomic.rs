//! The setting that makes a directory atomic, and the versions of its files.

use crate::tree::inode::Body;
use crate::tree::level::WRITERS_LEVEL;
use crate::tree::txn::Txn;
use crate::tree::{ATOMIC_XATTR, Content, Ino, Refusal, Reply, Tree};

/// The start of a program or library. Those are mapped, and a mapping does not keep its version.
pub(crate) const ELF_MAGIC: [u8; 4] = *b"\x7fELF";

impl Tree {
    /// Returns whether those who have begun to read a file are spared its next version.
    pub(in crate::tree) fn readers_keep_version(&self, ino: Ino) -> bool {
        self.is_atomic(ino) && self.read(ino, 0, ELF_MAGIC.len()).is_ok_and(|it| it != ELF_MAGIC)
    }

    /// Returns whether a directory is atomic, or a file has a name in one that is.
    pub(crate) fn is_atomic(&self, ino: Ino) -> bool {
        match self.parent(ino) {
            _ if self.level < WRITERS_LEVEL => false,
            Some(_) => self.is_atomic_directory(ino),
            None => self.parents(ino).any(|directory| self.is_atomic_directory(directory)),
        }
    }

    /// The files of `/backup` have rules of their own.
    fn is_atomic_directory(&self, directory: Ino) -> bool {
        let setting = |ino| self.inodes.get(ino)?.ext.as_ref()?.xattrs.get(ATOMIC_XATTR);
        let mut upward = [directory].into_iter().chain(self.above(directory));

        upward.find_map(setting).is_some_and(|value| **value == *b"1") && !self.is_backup(directory)
    }

    /// Returns whether an inode is `/backup`, or lies below it.
    pub(crate) fn is_backup(&self, ino: Ino) -> bool {
        self.above(ino).chain([ino]).any(|it| it == Ino::BACKUP)
    }

    /// Returns the contents of a regular file. A clone shares their memory.
    pub(crate) fn content(&self, ino: Ino) -> Option<&Content> {
        match &self.inodes.get(ino)?.body {
            Body::File(content) => Some(content),
            _ => None,
        }
    }

    /// Returns a number that rises when an atomic file is replaced or resized, but not with a write
    /// in place. It is never 0.
    pub(crate) fn generation(&self, ino: Ino) -> Option<u64> {
        let inode = self.inodes.get(ino)?;
        Some(inode.version.get().saturating_sub(inode.appends()) + 1)
    }
}

impl Txn<'_> {
    pub fn set_atomic(&mut self, ino: Ino, value: Option<&[u8]>) -> Result<Reply, Refusal> {
        self.linked_directory(ino)?;
        if self.tree.is_backup(ino) {
            return Err(Refusal::NotPermitted);
        }
        if !matches!(value, None | Some(b"0" | b"1")) {
            return Err(Refusal::Invalid);
        }

        self.store_atomic(ino, value);
        self.touch_xattrs(ino);
        Ok(Reply::Done)
    }

    pub fn store_atomic(&mut self, ino: Ino, value: Option<&[u8]>) {
        self.update_inode(ino, |inode| {
            inode.update_ext(|ext| match value {
                Some(value) => ext.xattrs.insert(ATOMIC_XATTR.into(), value.into()),
                None => ext.xattrs.remove(ATOMIC_XATTR),
            })
        });
    }
}
