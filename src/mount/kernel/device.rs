//! Descriptors of `/dev/fuse`, for a connection that passes from one process to another.

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;

/// The kernel's FUSE device.
pub(crate) const DEVICE: &str = "/dev/fuse";
/// Maximum size of a WRITE. This is the kernel's page limit, and also the default maximum file
/// size.
pub(crate) const WRITE_BYTES_MAX: u32 = 1 << 20;
/// `FUSE_DEV_IOC_CLONE`.
const CLONE: Opcode = opcode::read::<u32>(229, 0);

/// Opens another descriptor of the same connection. When that is closed, the requests that were
/// read from it and not answered fail with ECONNABORTED, and the connection lives on.
pub(crate) fn clone(device: &File) -> io::Result<File> {
    let clone = File::options().read(true).write(true).open(DEVICE)?;

    // SAFETY: the kernel reads one descriptor number from the argument.
    unsafe { ioctl(&clone, Setter::<CLONE, RawFd>::new(device.as_raw_fd())) }?;
    Ok(clone)
}

/// Makes the descriptor `number` refer to `file`.
///
/// # Safety
/// `number` must be open, and its owner must only read from it and write to it.
pub(crate) unsafe fn redirect(number: RawFd, file: &File) -> io::Result<()> {
    // SAFETY: the number stays open, so its owner can still close it.
    nix::errno::Errno::result(unsafe { libc::dup3(file.as_raw_fd(), number, libc::O_CLOEXEC) })?;
    Ok(())
}

/// Makes the descriptor `number` refer to `/dev/null`.
///
/// # Safety
/// As for [`redirect`].
pub(crate) unsafe fn discard(number: RawFd) -> io::Result<()> {
    let null = File::options().read(true).write(true).open("/dev/null")?;
    // SAFETY: the caller guarantees it.
    unsafe { redirect(number, &null) }
}

/// Calls `start` with a socket on which an INIT request offers `capabilities`. fuser begins every
/// session with that request, but the kernel sends it only once.
pub(crate) fn with_init<T>(
    capabilities: u64,
    start: impl FnOnce(OwnedFd) -> io::Result<T>,
) -> io::Result<T> {
    const INIT: u32 = 26;
    const HAS_UPPER_FLAGS: u32 = 1 << 30;
    const READAHEAD_BYTES: u32 = 128 << 10;

    // Ten words of `struct fuse_in_header`, and then `struct fuse_init_in` of protocol 7.36.
    let mut words = [0_u32; 26];
    let length = size_of_val(&words) as u32;
    let lower = capabilities as u32 | HAS_UPPER_FLAGS;
    let upper = (capabilities >> 32) as u32;
    words[..2].copy_from_slice(&[length, INIT]);
    words[10..15].copy_from_slice(&[7, 36, READAHEAD_BYTES, lower, upper]);

    let (kernel, session) = UnixDatagram::pair()?;
    kernel.send(words.map(u32::to_ne_bytes).as_flattened())?;
    start(session.into())
}
