//! Reserved inodes and names under `/backup`, which only the cluster may modify.
//!
//! Users can read backup manifests but not change them, and never see the encrypted secrets. The
//! checks run when a command is applied, so they hold for every front end.

use crate::tree::inode::{Body, Inode};
use crate::tree::txn::Txn;
use crate::tree::{Change, Ino, Refusal, Reply, Role, Tree};

/// The name of the backup stream file in a backup node's directory.
pub(crate) const STREAM_NAME: &[u8] = b"backup";
/// The subdirectory of a backup node that holds its manifests.
pub(crate) const SNAPSHOTS_NAME: &[u8] = b"snapshots";
/// The size limit of an encrypted secret. A repository's credentials take about 2 KB.
const SEALED_BYTES_MAX: usize = 64 << 10;

impl Tree {
    /// Returns whether the inode is reserved: a manifest directory or an entry of one.
    pub fn is_kept(&self, ino: Ino) -> bool {
        let Some(inode) = self.inodes.get(ino) else { return false };
        let holds_manifests = |inode: &Inode| {
            inode.directory().is_some_and(|directory| directory.state.role == Role::Snapshots)
        };
        let parent = inode.parent_hint.parent().and_then(|parent| self.inodes.get(parent));
        holds_manifests(inode) || parent.is_some_and(holds_manifests)
    }

    /// Returns the encrypted secret stored with a directory; see
    /// [`crate::tree::Command::KeepSealed`].
    pub fn sealed(&self, directory: Ino) -> Option<&[u8]> {
        self.inodes.get(directory)?.ext.as_deref()?.sealed.as_deref()
    }
}

impl Txn<'_> {
    /// Replaces the encrypted secret of `/backup` or a backup node, if the current one equals
    /// `old`.
    ///
    /// # Errors
    /// `AlreadyExists` if the secret has changed. `Invalid` for any other directory, or if `new` is
    /// too large.
    pub fn set_sealed(
        &mut self,
        ino: Ino,
        old: Option<&[u8]>,
        new: &[u8],
    ) -> Result<Reply, Refusal> {
        self.linked_directory(ino)?;
        if ino != Ino::BACKUP && !self.is_backup_node(ino) || new.len() > SEALED_BYTES_MAX {
            return Err(Refusal::Invalid);
        }
        let current = self.tree.sealed(ino);
        if current != old {
            return Err(Refusal::AlreadyExists);
        }
        self.check_space(ino, 0, new.len().saturating_sub(current.map_or(0, <[u8]>::len)) as u64)?;
        self.update_inode(ino, |inode| inode.update_ext(|rare| rare.sealed = Some(new.into())));
        self.emit(Change::Attributes { ino });
        Ok(Reply::Done)
    }

    /// Returns `NotPermitted` if the inode is reserved.
    pub fn check_not_reserved(&self, ino: Ino) -> Result<(), Refusal> {
        if self.tree.is_kept(ino) { Err(Refusal::NotPermitted) } else { Ok(()) }
    }

    /// Returns `NotPermitted` if users may not create `name` in `parent`.
    pub fn check_may_add_name(&self, parent: Ino, name: &[u8]) -> Result<(), Refusal> {
        if name == SNAPSHOTS_NAME && self.is_backup_node(parent) {
            return Err(Refusal::NotPermitted);
        }
        self.check_not_manifest_directory(parent)
    }

    /// Checks that users may remove or replace the entry of `ino` in `parent`.
    ///
    /// # Errors
    /// `NotPermitted` for a manifest, or for a backup stream that refers to a snapshot.
    pub fn check_may_remove_name(&self, parent: Ino, ino: Ino) -> Result<(), Refusal> {
        match &self.inode(ino)?.body {
            Body::Stream(stream) if stream.latest.is_some() => Err(Refusal::NotPermitted),
            _ => self.check_not_manifest_directory(parent),
        }
    }

    fn check_not_manifest_directory(&self, parent: Ino) -> Result<(), Refusal> {
        match self.directory(parent)?.state.role {
            Role::Snapshots => Err(Refusal::NotPermitted),
            _ => Ok(()),
        }
    }

    /// Checks that `directory` may move into `to`. A directory can become or stop being a backup
    /// node only while it is empty, because names have special meanings in a node.
    ///
    /// # Errors
    /// `NotEmpty`, `NotPermitted`.
    pub fn check_directory_move(&self, directory: Ino, to: Ino) -> Result<(), Refusal> {
        let moved = self.directory(directory)?;
        if moved.state.role == Role::Snapshots {
            return Err(Refusal::NotPermitted);
        }
        if (moved.state.parent == Ino::BACKUP_NODE) == (to == Ino::BACKUP_NODE) {
            return Ok(());
        }
        match moved.state.role {
            _ if !moved.entries.is_empty() => Err(Refusal::NotEmpty),
            Role::Plain => Ok(()),
            _ => Err(Refusal::NotPermitted),
        }
    }

    /// Checks that an existing inode may be linked or renamed to `name` in `parent`. A regular file
    /// cannot take the path of a backup stream, whose data is stored outside the tree.
    pub fn check_destination(
        &self,
        inode: &Inode,
        parent: Ino,
        name: &[u8],
    ) -> Result<(), Refusal> {
        let is_regular_file = matches!(inode.body, Body::File(_));
        if is_regular_file && name == STREAM_NAME && self.is_backup_node(parent) {
            return Err(Refusal::NotPermitted);
        }
        self.check_may_add_name(parent, name)
    }
}
