//! Backup records in the tree: the manifest of each snapshot, and the `backup` stream file that
//! refers to the newest complete one.

use crate::tree::access::reserved::SNAPSHOTS_NAME;
use crate::tree::access::reserved::STREAM_NAME;
use crate::tree::inode::Body;
use crate::tree::inode::content::Content;
use crate::tree::inode::directory::Directory;
use crate::tree::txn::Txn;
use crate::tree::types::name::check_name;
use crate::tree::{Change, Ino, Name, Refusal, Reply, Role, Zxid};
use std::sync::Arc;

/// The most inodes that recording a snapshot creates: the directory, the manifest and the stream.
const INODES_MAX: u64 = 3;

impl Txn<'_> {
    /// Adds the manifest `snapshots/NAME` and points the node's `backup` file to it. `snapshots`
    /// and `backup` are created if they are missing.
    ///
    /// `backup` is left unchanged if it is a directory, or if `size` is `None` because the snapshot
    /// is not a stream.
    pub fn record_snapshot(
        &mut self,
        host: Ino,
        name: &Name,
        size: Option<u64>,
        manifest: &[u8],
    ) -> Result<Reply, Refusal> {
        check_name(name)?;
        let directory = self.linked_directory(host)?;
        if !self.is_backup_node(host) {
            return Err(Refusal::Invalid);
        }
        let snapshots = directory.entries.find(SNAPSHOTS_NAME).map(|(_, ino)| ino);
        let stream = directory.entries.find(STREAM_NAME).map(|(_, ino)| ino);
        if let Some(snapshots) = snapshots {
            let snapshots = self.linked_directory(snapshots)?;
            if snapshots.entries.find(name).is_some() {
                return Err(Refusal::AlreadyExists);
            }
            if snapshots.state.role != Role::Snapshots {
                return Err(Refusal::NotPermitted);
            }
        }
        self.check_size(0, manifest.len() as u64)?;
        let names = SNAPSHOTS_NAME.len() + STREAM_NAME.len() + name.len();
        self.check_space(snapshots.unwrap_or(host), INODES_MAX, (names + manifest.len()) as u64)?;

        let snapshots = snapshots.unwrap_or_else(|| {
            let directory = Directory::new(host, Role::Snapshots, self.zxid(), self.tree.name_key);
            self.add_system_inode(host, SNAPSHOTS_NAME, Body::Directory(Arc::new(directory)), 0o755)
        });
        let mut content = Content::empty();
        content.write(0, manifest);
        self.add_system_inode(snapshots, name, Body::File(content), 0o444);
        if let Some(size) = size {
            let stream = stream.unwrap_or_else(|| {
                self.add_system_inode(host, STREAM_NAME, Body::Stream(Arc::default()), 0o600)
            });
            self.set_latest_snapshot(stream, name, size);
        }
        Ok(Reply::Done)
    }

    /// Replaces the manifest `snapshots/NAME`; see [`crate::tree::Command::AmendSnapshot`].
    ///
    /// # Errors
    /// `NotFound`, or `AlreadyExists` if the manifest has changed since `seen`.
    pub fn amend_snapshot(
        &mut self,
        (host, name): (Ino, &Name),
        seen: Zxid,
        manifest: &[u8],
        replacement: Option<&(Name, u64)>,
    ) -> Result<Reply, Refusal> {
        let (_, ino) = self.entry(self.manifest_directory(host)?, name)?;
        let old = self.inode(ino)?;
        if old.mzxid != seen {
            return Err(Refusal::AlreadyExists);
        }
        self.check_size(0, manifest.len() as u64)?;
        self.check_space(ino, 0, (manifest.len() as u64).saturating_sub(old.stored()))?;
        let (zxid, now) = (self.zxid(), self.now());
        let before = old.attributes(ino).size;
        self.update_inode(ino, |inode| {
            let mut content = Content::empty();
            content.write(0, manifest);
            inode.body = Body::File(content);
            inode.touch_data(zxid, now);
        });
        let length = before.max(manifest.len() as u64);
        self.emit(Change::Data { ino, offset: 0, length });
        let stream = self.directory(host)?.entries.find(STREAM_NAME).map(|(_, ino)| ino);
        if let (Some((other, size)), Some(stream)) = (replacement, stream)
            && self.tree.stream_latest(stream).as_ref() == Some(name)
        {
            self.set_latest_snapshot(stream, other, *size);
        }
        Ok(Reply::Done)
    }

    /// Removes the manifest `snapshots/NAME`; see [`crate::tree::Command::ForgetSnapshot`].
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists` if the manifest has changed since `seen`, or `NotPermitted` if
    /// the `backup` file refers to it.
    pub fn drop_manifest(&mut self, host: Ino, name: &Name, seen: Zxid) -> Result<Reply, Refusal> {
        let snapshots = self.manifest_directory(host)?;
        let (cookie, ino) = self.entry(snapshots, name)?;
        if self.inode(ino)?.mzxid != seen {
            return Err(Refusal::AlreadyExists);
        }
        let stream = self.directory(host)?.entries.find(STREAM_NAME).map(|(_, ino)| ino);
        if stream.and_then(|stream| self.tree.stream_latest(stream)).as_ref() == Some(name) {
            return Err(Refusal::NotPermitted);
        }
        self.force_remove(snapshots, cookie);
        Ok(Reply::Done)
    }

    /// Returns the `snapshots` directory of a backup node.
    fn manifest_directory(&self, host: Ino) -> Result<Ino, Refusal> {
        let (_, snapshots) = self.entry(host, SNAPSHOTS_NAME)?;
        if !self.is_backup_node(host) || self.directory(snapshots)?.state.role != Role::Snapshots {
            return Err(Refusal::Invalid);
        }
        Ok(snapshots)
    }

    /// Points a stream file to a snapshot. Does nothing if `ino` is not a stream.
    fn set_latest_snapshot(&mut self, ino: Ino, name: &Name, size: u64) {
        let (zxid, now) = (self.zxid(), self.now());
        let Some(stream) = self.stream_mut(ino) else { return };
        let length = size.max(stream.size);
        stream.size = size;
        stream.latest = Some(name.clone());
        if let Some(inode) = self.tree.inodes.get_mut(ino) {
            inode.touch_data(zxid, now);
        }
        self.emit(Change::Data { ino, offset: 0, length });
        self.emit(Change::Attributes { ino });
    }
}
