//! Safe wrappers for system calls that `std` does not provide.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Returns the errno of `result`: 0 for success, and -1 for an error that has no errno.
pub fn errno<T>(result: io::Result<T>) -> i32 {
    result.map_or_else(|error| error.raw_os_error().unwrap_or(-1), |_| 0)
}

fn c_path(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).unwrap()
}

fn check(result: i64) -> io::Result<i64> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

pub fn rename(from: &Path, to: &Path, flags: u32) -> io::Result<()> {
    let (from, to) = (c_path(from), c_path(to));
    let cwd = libc::AT_FDCWD;
    // SAFETY: both paths are NUL-terminated and outlive the call.
    check(unsafe { libc::renameat2(cwd, from.as_ptr(), cwd, to.as_ptr(), flags) }.into()).map(drop)
}

pub fn mknod(path: &Path, mode: u32, device: u64) -> io::Result<()> {
    // SAFETY: the path is NUL-terminated and outlives the call.
    check(unsafe { libc::mknod(c_path(path).as_ptr(), mode, device) }.into()).map(drop)
}

pub fn fallocate(file: &File, mode: i32, offset: i64, length: i64) -> io::Result<()> {
    // SAFETY: the descriptor is open.
    check(unsafe { libc::fallocate(file.as_raw_fd(), mode, offset, length) }.into()).map(drop)
}

pub fn truncate(path: &Path, length: u64) -> io::Result<()> {
    // SAFETY: the path is NUL-terminated and outlives the call.
    check(unsafe { libc::truncate(c_path(path).as_ptr(), length as i64) }.into()).map(drop)
}

pub fn seek(file: &File, offset: i64, whence: i32) -> io::Result<i64> {
    // SAFETY: the descriptor is open.
    check(unsafe { libc::lseek(file.as_raw_fd(), offset, whence) })
}

pub fn set_xattr(path: &Path, name: &str, value: &[u8], flags: i32) -> io::Result<()> {
    let name = CString::new(name).unwrap();
    let (data, length) = (value.as_ptr().cast(), value.len());
    // SAFETY: path and name are NUL-terminated, and `data` has `length` bytes. All outlive the
    // call.
    check(
        unsafe { libc::lsetxattr(c_path(path).as_ptr(), name.as_ptr(), data, length, flags) }
            .into(),
    )
    .map(drop)
}

pub fn xattr(path: &Path, name: &str) -> io::Result<Vec<u8>> {
    let name = CString::new(name).unwrap();
    let mut value = vec![0; 65_536];
    let (data, length) = (value.as_mut_ptr().cast(), value.len());
    // SAFETY: path and name are NUL-terminated, and `data` has `length` bytes. All outlive the
    // call.
    let read = unsafe { libc::lgetxattr(c_path(path).as_ptr(), name.as_ptr(), data, length) };
    value.truncate(check(read as i64)? as usize);
    Ok(value)
}

/// Reads an extended attribute through an open descriptor.
pub fn fgetxattr(file: &File, name: &str) -> io::Result<Vec<u8>> {
    let name = CString::new(name).unwrap();
    let mut value = vec![0; 65_536];
    let (fd, data, length) = (file.as_raw_fd(), value.as_mut_ptr().cast(), value.len());
    // SAFETY: the name is NUL-terminated, and `data` has `length` bytes. Both outlive the call.
    let read = unsafe { libc::fgetxattr(fd, name.as_ptr(), data, length) };
    value.truncate(check(read as i64)? as usize);
    Ok(value)
}

/// Returns the names of the extended attributes of `path`, each terminated by NUL.
pub fn xattrs(path: &Path) -> io::Result<Vec<u8>> {
    let mut names = vec![0; 65_536];
    let (data, length) = (names.as_mut_ptr().cast(), names.len());
    // SAFETY: the path is NUL-terminated, and `data` has `length` bytes. Both outlive the call.
    let read = unsafe { libc::llistxattr(c_path(path).as_ptr(), data, length) };
    names.truncate(check(read as i64)? as usize);
    Ok(names)
}

pub fn remove_xattr(path: &Path, name: &str) -> io::Result<()> {
    let name = CString::new(name).unwrap();
    // SAFETY: path and name are NUL-terminated and outlive the call.
    check(unsafe { libc::lremovexattr(c_path(path).as_ptr(), name.as_ptr()) }.into()).map(drop)
}

/// Sets atime and mtime, each given as (seconds, nanoseconds). Does not follow symbolic links.
pub fn set_times(path: &Path, access: (i64, i64), modification: (i64, i64)) -> io::Result<()> {
    let spec = |(tv_sec, tv_nsec)| libc::timespec { tv_sec, tv_nsec };
    let times = [spec(access), spec(modification)];
    let flags = libc::AT_SYMLINK_NOFOLLOW;
    // SAFETY: the path is NUL-terminated, and `times` has two elements. Both outlive the call.
    check(
        unsafe { libc::utimensat(libc::AT_FDCWD, c_path(path).as_ptr(), times.as_ptr(), flags) }
            .into(),
    )
    .map(drop)
}

/// A memory mapping of a whole file, unmapped on drop.
pub struct Mapping {
    start: *mut libc::c_void,
    length: usize,
}

impl Mapping {
    /// Maps `file`. `sharing` is `MAP_SHARED` (read-only) or `MAP_PRIVATE` (writable).
    pub fn new(file: &File, sharing: i32) -> io::Result<Mapping> {
        let length = file.metadata()?.len() as usize;
        let writable = if sharing == libc::MAP_PRIVATE { libc::PROT_WRITE } else { 0 };
        let protection = libc::PROT_READ | writable;
        let (anywhere, fd) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: the descriptor is open, and the kernel chooses an unused address.
        let start = unsafe { libc::mmap(anywhere, length, protection, sharing, fd, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Mapping { start, length })
    }

    /// Returns a copy of the mapping's current contents.
    pub fn bytes(&self) -> Vec<u8> {
        // SAFETY: the range is mapped and readable while `self` lives, and callers do not truncate
        // the file.
        (0..self.length)
            .map(|offset| unsafe { self.start.cast::<u8>().add(offset).read_volatile() })
            .collect()
    }

    /// Stores one byte. Only private mappings are writable.
    pub fn write(&mut self, offset: usize, byte: u8) {
        assert!(offset < self.length);
        // SAFETY: the offset is inside the mapping, which is writable.
        unsafe { self.start.cast::<u8>().add(offset).write_volatile(byte) };
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping, and no reference into it exists.
        unsafe { libc::munmap(self.start, self.length) };
    }
}

/// Gives the daemons that this test starts `lost_lock = "ignore"`. Call it first in a test of what
/// a former holder can still do.
pub fn let_former_holders_run() {
    // SAFETY: each test has a process of its own, which has started no other thread yet.
    unsafe { std::env::set_var("KEEPFS_LOST_LOCK", "ignore") };
}

/// Reads a file into the kernel's cache, which `read` bypasses.
pub fn load_pages(path: &Path) {
    let sink = File::create("/dev/null").unwrap();
    rustix::fs::sendfile(sink, File::open(path).unwrap(), None, 1 << 20).unwrap();
}
