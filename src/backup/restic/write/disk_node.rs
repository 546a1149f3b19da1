//! Converts an entry on a disk to a node of a restic tree.

use super::tar_node::{add_attribute, go_mode};
use crate::backup::io::mount_points;
use crate::backup::restic::density;
use jiff::Timestamp;
use rustic_core::repofile::{Metadata, Node, NodeType};
use rustix::fs::{FileType, lgetxattr, llistxattr};
use rustix::io::Errno;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// The kernel's limit for a list of attributes, and for one value.
const XATTR_BYTES_MAX: usize = 64 << 10;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Describes an entry without its extended attributes. A trailing slash follows a link.
pub fn node(path: &Path) -> io::Result<Node> {
    let found = fs::symlink_metadata(path)?;
    let node_type = match FileType::from_raw_mode(found.mode()) {
        FileType::Directory => NodeType::Dir,
        FileType::Symlink => NodeType::from_link(&fs::read_link(path)?),
        FileType::BlockDevice => NodeType::Dev { device: found.rdev() },
        FileType::CharacterDevice => NodeType::Chardev { device: found.rdev() },
        FileType::Fifo => NodeType::Fifo,
        FileType::Socket => NodeType::Socket,
        FileType::RegularFile | FileType::Unknown => NodeType::File,
    };

    // What changes without a change of the entry is left out, so that its tree is stored once.
    let mut meta = Metadata {
        mode: Some(go_mode(&node_type, found.mode())),
        ctime: Timestamp::new(found.ctime(), found.ctime_nsec() as i32).ok(),
        uid: Some(found.uid()),
        gid: Some(found.gid()),
        inode: found.ino(),
        ..Metadata::default()
    };

    let mtime = Timestamp::new(found.mtime(), found.mtime_nsec() as i32).ok();
    let allocated = found.blocks().saturating_mul(STAT_BLOCK_BYTES);
    let is_dense = found.is_file() && (1..=allocated).contains(&found.len());
    density::set_times(&mut meta, mtime, is_dense);

    if !found.is_dir() {
        meta.size = found.len();
        meta.links = found.nlink();
        meta.device_id = if found.nlink() > 1 { found.dev() } else { 0 };
    }
    Ok(Node::new_node(path.file_name().unwrap_or_default(), node_type, meta))
}

/// Describes a mount point without asking its filesystem, which may hang.
pub fn mount_point(path: &Path) -> io::Result<Node> {
    let found = mount_points::cached_status(path)?;
    let meta = Metadata {
        mode: Some(go_mode(&NodeType::Dir, found.stx_mode.into())),
        mtime: Timestamp::new(found.stx_mtime.tv_sec, found.stx_mtime.tv_nsec as i32).ok(),
        uid: Some(found.stx_uid),
        gid: Some(found.stx_gid),
        ..Metadata::default()
    };
    Ok(Node::new_node(path.file_name().unwrap_or_default(), NodeType::Dir, meta))
}

/// Adds the extended attributes, including ACLs, capabilities and security labels.
pub fn add_attributes(path: &Path, meta: &mut Metadata) -> io::Result<()> {
    let names = match read_whole(|buffer| llistxattr(path, buffer)) {
        Err(Errno::OPNOTSUPP) => return Ok(()),
        names => names?,
    };

    for name in names.split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        match read_whole(|buffer| lgetxattr(path, name, buffer)) {
            // It was removed meanwhile.
            Err(Errno::NODATA) => {}
            value => add_attribute(meta, String::from_utf8_lossy(name).into_owned(), value?),
        }
    }
    Ok(())
}

fn read_whole(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> Result<Vec<u8>, Errno> {
    let copy = |buffer: &mut [u8]| read(buffer).map(|length| buffer[..length].to_vec());
    match copy(&mut [0; 1024]) {
        Err(Errno::RANGE) => copy(&mut vec![0; XATTR_BYTES_MAX]),
        result => result,
    }
}
