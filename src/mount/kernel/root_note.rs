//! A file in memory with the daemon's last replies to GETATTR and STATFS of the mount's root.
//!
//! The keeper repeats them while there is no daemon. It runs the same binary as the daemon that
//! writes them, and passes them to no successor, so the format needs no version.

use super::attr::BLOCK_BYTES;
use crate::limits::NAME_BYTES_MAX;
use crate::tree::Attributes;
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

/// The sizes of `struct fuse_attr_out` and `struct fuse_statfs_out`.
const ATTRIBUTES_BYTES: usize = 104;
const SPACE_BYTES: usize = 80;
/// The block size in which STATFS reports space.
pub(crate) const UNIT_BYTES: u32 = 4096;

/// The figures of a STATFS.
pub(crate) struct Space {
    pub blocks: u64,
    pub free_blocks: u64,
    pub user_blocks: u64,
    pub inodes: u64,
    pub free_inodes: u64,
}

/// The daemon's side of the note. Only a persistent mount has the file.
#[derive(Default)]
pub(crate) struct RootNote {
    file: OnceLock<File>,
    /// Orders the writers, so that the newest state is written last.
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    attributes: Option<[u8; ATTRIBUTES_BYTES]>,
    space: Option<[u8; SPACE_BYTES]>,
}

/// The keeper's side: the bodies of the two replies.
pub(crate) struct RootReplies {
    pub attributes: [u8; ATTRIBUTES_BYTES],
    pub space: [u8; SPACE_BYTES],
}

impl RootNote {
    /// Creates the file, and returns a descriptor for keepers. Call it once.
    pub fn create(&self) -> io::Result<File> {
        let file = File::from(memfd_create("keepfs-root", MemfdFlags::CLOEXEC)?);
        assert!(self.file.set(file.try_clone()?).is_ok(), "a mount has one note");
        Ok(file)
    }

    /// Notes the attributes that `current` returns, unless they are unchanged.
    pub fn update_attributes(&self, current: impl FnOnce() -> Option<Attributes>) {
        let Some(file) = self.file.get() else { return };
        let mut written = self.written.lock();

        if let Some(reply) = current().map(|attributes| attributes_reply(&attributes))
            && written.attributes.replace(reply) != Some(reply)
        {
            let _ = file.write_all_at(&reply, 0);
        }
    }

    /// Notes the figures that `current` returns, unless they are unchanged.
    pub fn update_space(&self, current: impl FnOnce() -> Space) {
        let Some(file) = self.file.get() else { return };
        let mut written = self.written.lock();

        let reply = space_reply(&current());
        if written.space.replace(reply) != Some(reply) {
            let _ = file.write_all_at(&reply, ATTRIBUTES_BYTES as u64);
        }
    }
}

impl RootReplies {
    /// Returns `None` unless the daemon has noted both.
    pub fn read(file: &File) -> Option<RootReplies> {
        let mut replies =
            RootReplies { attributes: [0; ATTRIBUTES_BYTES], space: [0; SPACE_BYTES] };
        file.read_exact_at(&mut replies.attributes, 0).ok()?;
        file.read_exact_at(&mut replies.space, ATTRIBUTES_BYTES as u64).ok()?;

        replies.attributes.iter().any(|byte| *byte != 0).then_some(replies)
    }
}

/// Encodes the attributes of a directory. They expire at once, so the kernel caches nothing.
fn attributes_reply(root: &Attributes) -> [u8; ATTRIBUTES_BYTES] {
    let times = [root.atime, root.mtime, root.ctime];
    let [atime, mtime, ctime] = times.map(|time| time.seconds() as u64);
    let [anano, mnano, cnano] = times.map(|time| time.nanoseconds());
    let mode = libc::S_IFDIR | root.mode & 0o7777;

    encode(
        &[0, 0, root.ino.0, root.size, root.stored.div_ceil(512), atime, mtime, ctime],
        &[anano, mnano, cnano, mode, root.links, root.uid, root.gid, 0, BLOCK_BYTES],
    )
}

fn space_reply(space: &Space) -> [u8; SPACE_BYTES] {
    encode(
        &[space.blocks, space.free_blocks, space.user_blocks, space.inodes, space.free_inodes],
        &[UNIT_BYTES, NAME_BYTES_MAX as u32, UNIT_BYTES],
    )
}

/// Lays out a structure that has its wide fields first. The remaining ones are zero.
fn encode<const BYTES: usize>(wide: &[u64], narrow: &[u32]) -> [u8; BYTES] {
    let wide = wide.iter().flat_map(|field| field.to_ne_bytes());
    let mut bytes = wide.chain(narrow.iter().flat_map(|field| field.to_ne_bytes()));

    std::array::from_fn(|_| bytes.next().unwrap_or(0))
}
