//! Finds the descriptors that processes have on files of a mount, without a request to that mount.

use super::fd_scan::{self, open_flags};
use super::mountinfo;
use super::processes::field;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::RawFd;
use std::sync::Arc;

/// `enum kcmp_type` of `include/uapi/linux/kcmp.h`.
const KCMP_FILE: libc::c_long = 0;

/// Some files of one filesystem.
pub(crate) struct FileSet {
    /// `MAJOR:MINOR`.
    pub device: String,
    pub inodes: BTreeSet<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OpenDescriptor {
    pub process: u32,
    number: RawFd,
    pub ino: u64,
    pub access_mode: i32,
}

/// One search for the descriptors of a [`FileSet`].
struct Scan {
    files: Arc<FileSet>,
    /// The device of each mount so far, by its id. A mount table takes long to read.
    devices: Mutex<BTreeMap<u32, String>>,
}

impl FileSet {
    /// Finds nothing before Linux 5.14, or in a process that this one may not inspect. May block.
    pub fn open_in(self: &Arc<Self>, processes: BTreeSet<u32>) -> BTreeSet<OpenDescriptor> {
        let scan = Arc::new(Scan { files: Arc::clone(self), devices: Mutex::default() });
        let descriptors = processes.into_iter().flat_map(super::descriptors).flatten();
        let items = Box::new(descriptors.map(move |descriptor| (Arc::clone(&scan), descriptor)));

        fd_scan::all(items, |(scan, it)| scan.inspect(it.process, it.number)).into_iter().collect()
    }
}

impl Scan {
    fn inspect(&self, process: u32, number: RawFd) -> Option<OpenDescriptor> {
        let info = fd_scan::try_fdinfo(process, number).ok()?;
        let ino =
            field(&info, "ino:")?.parse().ok().filter(|ino| self.files.inodes.contains(ino))?;
        let flags = open_flags(&info).filter(|flags| flags & libc::O_PATH == 0)?;

        let id: u32 = field(&info, "mnt_id:")?.parse().ok()?;
        let device = self.device_of(id, process).or_else(|| detached_device(process, number))?;

        let access_mode = flags & libc::O_ACCMODE;
        (device == self.files.device).then_some(OpenDescriptor {
            process,
            number,
            ino,
            access_mode,
        })
    }

    fn device_of(&self, mount: u32, process: u32) -> Option<String> {
        if !self.devices.lock().contains_key(&mount) {
            let table = mountinfo::seen_by(process);
            self.devices.lock().extend(table.into_iter().map(|it| (it.id, it.device)));
        }
        self.devices.lock().get(&mount).cloned()
    }
}

/// Returns the device of a file whose mount is in no table. Waits for the process's `execve`.
fn detached_device(process: u32, number: RawFd) -> Option<String> {
    let path = super::descriptor_path(process, number);
    let status = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::empty()).ok()?;
    Some(format!("{}:{}", status.stx_dev_major, status.stx_dev_minor))
}

impl OpenDescriptor {
    /// Returns whether the kernel says that two calls of `open` have made the descriptors.
    pub fn is_distinct_from(self, other: OpenDescriptor) -> bool {
        let pair = [self, other].map(|it| (it.process, it.number));
        let compare = |[one, other]: [_; 2]| Some(are_distinct(one, other));
        fd_scan::all(Box::new([pair].into_iter()), compare).contains(&true)
    }
}

/// Returns whether the kernel says that two calls of `open` have made two descriptors, each given
/// with its thread. Waits for an `execve` of either process, so call it within a scan.
pub(super) fn are_distinct(one: (u32, RawFd), other: (u32, RawFd)) -> bool {
    let [first, second] = [one.0, other.0].map(|thread| thread as libc::c_long);
    let [one, other] = [one.1, other.1].map(libc::c_long::from);

    // SAFETY: the call takes no pointer.
    unsafe { libc::syscall(libc::SYS_kcmp, first, second, KCMP_FILE, one, other) > 0 }
}
