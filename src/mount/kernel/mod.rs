//! The daemon's model of the kernel's state, and the notifications that invalidate it.
//!
//! [`KernelCache`] tracks what the kernel may have cached and which directory locks it holds.
//! [`KernelNotifier`] writes notifications directly to `/dev/fuse`, because fuser does not report
//! whether the kernel had the invalidated object.

pub(crate) mod attr;
mod deferral;
pub(crate) mod device;
pub(crate) mod dir_locks;
pub(crate) mod errno;
mod estale_retries;
pub(crate) mod features;
pub(crate) mod listings;
pub(crate) mod lookup_counts;
mod mmap_pages;
pub(crate) mod queue_lookups;
mod referenced;
pub(crate) mod root_note;
pub(crate) mod unlinked_attrs;
mod unlinked_pins;
pub(crate) mod write_reply;

use crate::tree::{Ino, Name};
use bincode::{Decode, Encode};
use deferral::Deferral;
use fuser::INodeNo;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

// `enum fuse_notify_code` of `include/uapi/linux/fuse.h`.
const INVAL_INODE: i32 = 2;
const INVAL_ENTRY: i32 = 3;
/// Available since Linux 6.16.
const INC_EPOCH: i32 = 8;
/// Available since Linux 6.18.
const PRUNE: i32 = 9;

/// A flag of `INVAL_ENTRY`. Before Linux 6.2 it is ignored, and the entry is dropped.
const EXPIRE_ONLY: u32 = 1;

/// The size of `struct fuse_out_header`: length, notification code, and zero in place of a request
/// id.
const HEADER_BYTES: usize = 16;

/// The FUSE connection and its properties, available after INIT.
#[derive(Default)]
pub struct FuseChannel {
    /// Set before the first request.
    pub kernel: OnceLock<Arc<KernelNotifier>>,
    /// The filesystem's `MAJOR:MINOR`. Set before the first request if the mount table shows it.
    pub device: OnceLock<String>,
    /// Whether the kernel allows shared mappings of files opened for direct I/O (since Linux 6.6).
    pub maps_direct_files: AtomicBool,
    /// Whether the kernel was seen to obey the invalidation of a negative entry.
    pub(crate) forgets_absences: AtomicBool,
    /// The flags that the daemon has asked for at INIT, and the kernel has granted.
    pub capabilities: AtomicU64,
}

/// A record of what the kernel caches, holds and has locked for this mount.
pub struct KernelCache {
    pub inodes: lookup_counts::LookupCounts,
    pub(crate) listings: listings::ListingReplies,
    pub mapped: mmap_pages::MmapPages,
    pub dir_locks: dir_locks::DirLocks,
    pub unlinked: unlinked_pins::UnlinkedInodes,
    pub retries: estale_retries::EstaleRetries,
    pub queue_lookups: queue_lookups::QueueLookups,
    pub(crate) root_note: root_note::RootNote,
}

/// The part of a [`KernelCache`] that is handed over. The lookup counts have their journal.
#[derive(Encode, Decode)]
pub(crate) struct SavedKernelState {
    mapped: Vec<mmap_pages::SavedPages>,
    pinned: BTreeSet<Ino>,
    queue_lookups: queue_lookups::Generations,
}

impl KernelCache {
    /// Saves the state and stops journaling.
    pub(crate) fn save(&self) -> SavedKernelState {
        self.inodes.stop_journal();

        let mapped = self.mapped.save();
        let pinned = self.unlinked.pinned.lock().clone();
        SavedKernelState { mapped, pinned, queue_lookups: self.queue_lookups.0.lock().clone() }
    }

    pub(crate) fn restore(&self, saved: SavedKernelState) {
        self.mapped.restore(saved.mapped);
        *self.unlinked.pinned.lock() = saved.pinned;
        *self.queue_lookups.0.lock() = saved.queue_lookups;
    }

    /// Creates the record for a mount of `root`.
    pub fn new(root: Ino) -> KernelCache {
        KernelCache {
            inodes: lookup_counts::LookupCounts::new(root),
            listings: Default::default(),
            mapped: Default::default(),
            dir_locks: Default::default(),
            unlinked: Default::default(),
            retries: Default::default(),
            queue_lookups: Default::default(),
            root_note: Default::default(),
        }
    }
}

/// The sender of invalidation notifications for one mount.
pub struct KernelNotifier {
    device: File,
    /// The inode that the kernel knows as [`INodeNo::ROOT`].
    root: Ino,
    supports_prune: bool,
    pub(crate) supports_inc_epoch: bool,
    pub(crate) entries: Deferral<(Ino, Name)>,
    pub(crate) pages: Deferral<Ino>,
}

/// Whether an inode's pages are invalidated along with its attributes.
///
/// It is always all pages or none. Files are small, so tracking ranges is not worth the reads that
/// it would save.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pages {
    Keep,
    Invalidate,
}

/// What an invalidation does to a cached entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dentry {
    /// The kernel looks the name up again, and keeps the entry if that finds the same inode.
    Expire,
    /// The kernel forgets the entry and all below it, and detaches what is mounted there.
    Drop,
}

/// Whether the kernel had the object that a notification named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WasCached {
    Yes,
    No,
}

impl KernelNotifier {
    /// Creates a notifier. `device` is any descriptor of the mount's `/dev/fuse`, and `root` is the
    /// mounted directory.
    pub fn new(device: OwnedFd, root: Ino) -> KernelNotifier {
        let mut kernel = KernelNotifier::resume(device, root, true);
        kernel.supports_inc_epoch = kernel.invalidate_all_entries().is_ok();
        kernel
    }

    /// Like [`KernelNotifier::new`], for a mount in use, whose submounts the probe would detach.
    pub(crate) fn resume(device: OwnedFd, root: Ino, supports_inc_epoch: bool) -> KernelNotifier {
        let mut kernel = KernelNotifier {
            device: device.into(),
            supports_prune: false,
            root,
            supports_inc_epoch,
            entries: Deferral::new(),
            pages: Deferral::new(),
        };
        kernel.supports_prune = kernel.prune(None).is_ok();
        kernel
    }

    /// Invalidates the inode's attributes and optionally its pages. Blocks on page locks, but on no
    /// directory lock.
    pub fn invalidate_inode(&self, ino: Ino, pages: Pages) -> io::Result<WasCached> {
        let sent = match pages {
            Pages::Keep => None,
            Pages::Invalidate => self.pages.pass(|| ino, || self.send_inode(ino, pages)),
        };
        sent.unwrap_or_else(|| self.send_inode(ino, Pages::Keep))
    }

    fn send_inode(&self, ino: Ino, pages: Pages) -> io::Result<WasCached> {
        // A negative offset leaves the pages cached. A length of zero means up to the end of the
        // file.
        let offset: i64 = match pages {
            Pages::Keep => -1,
            Pages::Invalidate => 0,
        };
        let mut body = [0; 24];
        body[..8].copy_from_slice(&self.node(ino));
        body[8..16].copy_from_slice(&offset.to_ne_bytes());
        self.send(INVAL_INODE, [&body, &[], &[]])
    }

    /// Invalidates a positive or negative entry. Blocks on the directory's lock, which operations
    /// in the directory hold until they are answered.
    pub fn invalidate_entry(&self, directory: Ino, name: &[u8]) -> io::Result<WasCached> {
        self.invalidate_dentry(directory, name, Dentry::Drop)
    }

    /// Like [`KernelNotifier::invalidate_entry`], with a choice of the effect.
    pub(crate) fn invalidate_dentry(
        &self,
        directory: Ino,
        name: &[u8],
        dentry: Dentry,
    ) -> io::Result<WasCached> {
        let flags = match dentry {
            Dentry::Expire => EXPIRE_ONLY,
            Dentry::Drop => 0,
        };
        let mut body = [0; 16];
        body[..8].copy_from_slice(&self.node(directory));
        body[8..12].copy_from_slice(&(name.len() as u32).to_ne_bytes());
        body[12..].copy_from_slice(&flags.to_ne_bytes());

        let send = || self.send(INVAL_ENTRY, [&body, name, &[0]]);
        self.entries.pass(|| (directory, name.into()), send).unwrap_or(Ok(WasCached::Yes))
    }

    /// Invalidates every entry of the mount without blocking. Fails with `Unsupported` before Linux
    /// 6.16.
    pub fn invalidate_all_entries(&self) -> io::Result<()> {
        if !self.supports_inc_epoch {
            return Err(ErrorKind::Unsupported.into());
        }
        self.send(INC_EPOCH, [&[]; 3]).map(drop)
    }

    /// Drops the unused dentries of the inode, if one is given. Takes no directory lock. Fails
    /// before Linux 6.18.
    fn prune(&self, ino: Option<Ino>) -> io::Result<()> {
        let node = ino.map(|ino| self.node(ino));
        let mut body = [0; 16];
        body[..4].copy_from_slice(&u32::from(node.is_some()).to_ne_bytes());
        self.send(PRUNE, [&body, node.as_slice().as_flattened(), &[]]).map(drop)
    }

    /// Returns whether the filesystem is still mounted somewhere and not aborted. While it is, no
    /// other filesystem has its device number.
    pub fn is_connected(&self) -> bool {
        let mut fds = [PollFd::new(self.device.as_fd(), PollFlags::empty())];
        let failed = poll(&mut fds, PollTimeout::ZERO).is_err();
        !failed && !fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLERR))
    }

    fn node(&self, ino: Ino) -> [u8; 8] {
        let node = if ino == self.root { INodeNo::ROOT.0 } else { ino.0 };
        node.to_ne_bytes()
    }

    fn send(&self, code: i32, body: [&[u8]; 3]) -> io::Result<WasCached> {
        let length = HEADER_BYTES + body.iter().map(|part| part.len()).sum::<usize>();
        let mut header = [0; HEADER_BYTES];
        header[..4].copy_from_slice(&(length as u32).to_ne_bytes());
        header[4..8].copy_from_slice(&code.to_ne_bytes());

        let parts = [&header[..], body[0], body[1], body[2]].map(IoSlice::new);
        match (&self.device).write_vectored(&parts) {
            Ok(_) => Ok(WasCached::Yes),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(WasCached::No),
            // The error after an unmount depends on the kernel. Recent ones return EINVAL.
            Err(_) if !self.is_connected() => Err(io::Error::from_raw_os_error(libc::ENOTCONN)),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A pipe without a reader polls as the device of an unmounted filesystem does.
    #[test]
    fn any_failure_on_a_closed_device_is_reported_as_not_connected() {
        let (reader, writer) = io::pipe().unwrap();
        let kernel = KernelNotifier::new(writer.into(), Ino::ROOT);
        let invalidate = || kernel.invalidate_inode(Ino::ROOT, Pages::Keep);
        assert!(invalidate().is_ok());
        drop(reader);
        // A child process of another test holds the reader between its fork and its exec.
        let error = std::iter::repeat_with(invalidate).find_map(Result::err).unwrap();
        assert_eq!(error.kind(), ErrorKind::NotConnected);
    }
}
