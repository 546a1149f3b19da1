//! Where the helper works: a copy of the mount, which is in nobody's way. An `umount` does not find
//! the mount busy for it, and nothing is mounted in it.
//!
//! The copy keeps the filesystem alive, so it goes when something is unmounted, and when there is
//! nothing more to do.

use super::Device;
use crate::mount::proc;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, openat, statx};
use rustix::io::{Errno, retry_on_intr};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

pub struct Root<'a> {
    mountpoint: &'a Path,
    device: Device,
    /// Says when something has been mounted or unmounted.
    table: File,
    /// Kept, for to make one and to give it back takes as long as an action.
    copy: Option<OwnedFd>,
}

impl Root<'_> {
    pub fn new(mountpoint: &Path, device: Device) -> io::Result<Root<'_>> {
        Ok(Root { mountpoint, device, table: proc::own_mount_table_changes()?, copy: None })
    }

    /// Returns when there is something to read.
    pub fn wait_for(&mut self, actions: &impl AsFd) -> io::Result<()> {
        loop {
            let mut asked =
                [PollFd::new(actions, PollFlags::IN), PollFd::new(&self.table, PollFlags::PRI)];
            retry_on_intr(|| poll(&mut asked, None))?;
            let [has_action, has_changed] = asked.map(|asked| !asked.revents().is_empty());
            if has_changed {
                self.leave();
            }
            if has_action {
                return Ok(());
            }
        }
    }

    /// Keeps nothing of the mount open.
    pub fn leave(&mut self) {
        self.copy = None;
    }

    /// Does something in the mount's root, if it is still the same filesystem.
    pub fn within<T>(
        &mut self,
        act: impl FnOnce(&OwnedFd) -> rustix::io::Result<T>,
    ) -> rustix::io::Result<T> {
        if self.copy.is_none() {
            self.copy = copy_of_mount(self.mountpoint).inspect(make_writable).ok();
        }
        match &self.copy {
            Some(copy) => self.checked(copy).and_then(act),
            // Who may not make a copy works in the mount that is there.
            None => {
                let flags = OFlags::PATH | OFlags::CLOEXEC;
                let root = openat(CWD, self.mountpoint, flags, Mode::empty())?;
                self.checked(&root).and_then(act)
            }
        }
    }

    fn checked<'a>(&self, root: &'a OwnedFd) -> rustix::io::Result<&'a OwnedFd> {
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let found = statx(root, "", flags, StatxFlags::TYPE)?;
        let is_it =
            (found.stx_dev_major, found.stx_dev_minor) == (self.device.major, self.device.minor);
        if is_it { Ok(root) } else { Err(Errno::XDEV) }
    }
}

/// `open_tree(2)`. (rustix has it behind a feature that `nix` makes up for everywhere else.)
fn copy_of_mount(mountpoint: &Path) -> io::Result<OwnedFd> {
    let path = CString::new(mountpoint.as_os_str().as_bytes())?;
    let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | libc::AT_NO_AUTOMOUNT as u32;
    // SAFETY: the path ends in NUL and outlives the call.
    let opened =
        unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags) };
    match RawFd::try_from(opened) {
        // SAFETY: the kernel has just made it for us, and nobody else knows its number.
        Ok(descriptor) if descriptor >= 0 => Ok(unsafe { OwnedFd::from_raw_fd(descriptor) }),
        _ => Err(io::Error::last_os_error()),
    }
}

/// `mount_setattr(2)`. A mount may have been made read-only for others; nothing is written here.
fn make_writable(copy: &OwnedFd) {
    // `struct mount_attr`: to set, to clear (`MOUNT_ATTR_RDONLY`), propagation, user namespace.
    let attributes: [u64; 4] = [0, 1, 0, 0];
    // SAFETY: the path ends in NUL, and both outlive the call. If it fails, nothing can be told.
    unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            copy.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH,
            attributes.as_ptr(),
            size_of_val(&attributes),
        )
    };
}
