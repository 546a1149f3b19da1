//! Searches processes for the copies of a descriptor.
//!
//! Only `fdinfo` is used, because `stat` on a descriptor would send a request to its filesystem.
//! Inode numbers repeat across filesystems, so the mount id is mapped to a device number. Bind
//! mounts and other mount namespaces have their own ids, so that needs the mount table of a process
//! that sees the mount. A descriptor that is being closed has already left its process's table.

use super::fd_scan::{self, Items};
use super::processes::{Ending, field};
use super::{hidden, mountinfo};
use parking_lot::Mutex;
use rustix::event::{EventfdFlags, eventfd};
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};

/// The mounts of pipes, sockets and anonymous inodes, which no table lists.
static INTERNAL_MOUNTS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let samples: [Option<OwnedFd>; 3] = [
        std::io::pipe().ok().map(|ends| ends.0.into()),
        UnixDatagram::unbound().ok().map(OwnedFd::from),
        eventfd(0, EventfdFlags::CLOEXEC).ok(),
    ];
    samples.iter().flatten().filter_map(|it| super::mount_id(it.as_fd())).collect()
});

/// The last mount that had a wanted file, because a mount table takes long to read. If its id is
/// reused, a search can only find too much.
static LAST_MATCH: Mutex<Option<mountinfo::MountInfo>> = Mutex::new(None);

/// The descriptors that a search looks for.
#[derive(Clone)]
pub(crate) struct OpenFile {
    /// The filesystem's `MAJOR:MINOR`. Without it, the inode number matches on any mount.
    pub device: Option<String>,
    pub ino: u64,
    /// Those of `open`. Only the access mode is compared.
    pub flags: i32,
    /// How many of a process's lowest descriptors are inspected.
    pub depth: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Copy,
    Nothing,
    /// The daemon may not inspect a process that can have one.
    Unknown,
}

/// What may be a copy.
#[derive(Clone, Copy)]
pub(crate) enum Lead {
    Descriptor {
        process: u32,
        position: u64,
        flags: i32,
    },
    /// A living process whose descriptors are hidden.
    Hidden {
        process: u32,
    },
}

impl Found {
    /// Goes on with another search if this one has found nothing.
    pub fn or(self, further: impl FnOnce() -> Found) -> Found {
        if self == Found::Nothing { further() } else { self }
    }
}

impl OpenFile {
    pub fn new(device: Option<String>, ino: u64, flags: i32) -> OpenFile {
        OpenFile { device, ino, flags, depth: usize::MAX }
    }

    /// Searches `processes` for a lead that `counts`. May block.
    pub fn search(
        &self,
        processes: Items<u32>,
        mut counts: impl FnMut(Lead) -> bool + Send + 'static,
    ) -> Found {
        let file = self.clone();
        let is_certain = Arc::new(AtomicBool::new(false));
        let certainty = Arc::clone(&is_certain);
        let is_match = move |(process, info): (u32, Option<String>)| match info {
            None => Ending::of(process) == Ending::Lives && counts(Lead::Hidden { process }),
            Some(info) => {
                let is_copy = file.lead(process, &info).is_some_and(&mut counts);
                certainty.fetch_or(is_copy, Ordering::Relaxed);
                is_copy
            }
        };

        match fd_scan::any_descriptor(processes, self.depth, Box::new(is_match)) {
            false => Found::Nothing,
            true if is_certain.load(Ordering::Relaxed) => Found::Copy,
            true => Found::Unknown,
        }
    }

    /// Like [`OpenFile::search`], for the thread that waits in a FLUSH.
    pub fn search_closer(
        &self,
        thread: u32,
        ending: Ending,
        counts: impl FnMut(Lead) -> bool + Clone + Send + 'static,
    ) -> Found {
        // The usual copy is the standard output of a shell, which needs no worker to be found.
        if ending != Ending::Lives {
            Found::Nothing
        } else if self.at(thread, libc::STDOUT_FILENO).is_some_and(counts.clone()) {
            Found::Copy
        } else if hidden::is_hidden(thread) {
            Found::Unknown
        } else {
            self.search(Box::new([thread].into_iter()), counts)
        }
    }

    /// Inspects one descriptor of a thread that waits for the daemon. That can block only on a file
    /// that another of its threads closes or polls through this descriptor.
    pub fn at(&self, thread: u32, number: RawFd) -> Option<Lead> {
        self.lead(thread, &super::descriptor(thread, number).ok()?)
    }

    fn lead(&self, process: u32, info: &str) -> Option<Lead> {
        let number = |name| field(info, name).and_then(|text| text.parse::<u64>().ok());
        let flags = fd_scan::open_flags(info)?;
        let mount = number("mnt_id:")? as u32;

        // Before Linux 5.14, there is no inode number, so any file of the filesystem matches.
        let ino = number("ino:");
        if ino.is_some_and(|ino| ino != self.ino)
            || (flags ^ self.flags) & libc::O_ACCMODE != 0
            || INTERNAL_MOUNTS.contains(&mount)
        {
            return None;
        }

        // A mount that is not listed was detached (`umount -l`), or is outside the process's root.
        let is_here = self.is_on_mount(mount, process).unwrap_or(ino.is_some());
        is_here.then_some(Lead::Descriptor { process, position: number("pos:")?, flags })
    }

    /// Returns `None` if neither the descriptor's holder nor the daemon sees the mount.
    fn is_on_mount(&self, id: u32, holder: u32) -> Option<bool> {
        let Some(device) = &self.device else { return Some(true) };
        if LAST_MATCH.lock().as_ref().is_some_and(|it| it.id == id && it.device == *device) {
            return Some(true);
        }

        let mut mounts = [holder, std::process::id()].into_iter().flat_map(mountinfo::seen_by);
        let mount = mounts.find(|mount| mount.id == id)?;
        let is_match = mount.device == *device;
        if is_match {
            *LAST_MATCH.lock() = Some(mount);
        }
        Some(is_match)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::MetadataExt;

    fn search(file: &OpenFile) -> Found {
        file.search_closer(std::process::id(), Ending::Lives, |_| true)
    }

    #[test]
    fn inode_device_and_access_mode_must_match() {
        let held = tempfile::tempfile().unwrap();
        let id = crate::procfs::mount_id(held.as_fd());
        let device = mountinfo::all().into_iter().find(|it| Some(it.id) == id).unwrap().device;
        let ino = held.metadata().unwrap().ino();
        let file = OpenFile::new(Some(device), ino, libc::O_RDWR);

        assert_eq!(search(&file), Found::Copy);
        assert_eq!(search(&OpenFile { ino: u64::MAX, ..file.clone() }), Found::Nothing);
        assert_eq!(search(&OpenFile { flags: libc::O_WRONLY, ..file.clone() }), Found::Nothing);
        assert_eq!(search(&OpenFile { device: Some("0:0".into()), ..file }), Found::Nothing);
    }

    #[test]
    fn a_pipe_or_socket_with_the_same_inode_number_is_no_copy() {
        let (_reader, pipe) = std::io::pipe().unwrap();
        let socket = UnixDatagram::unbound().unwrap();

        for descriptor in [pipe.as_raw_fd(), socket.as_raw_fd()] {
            let info = crate::procfs::own_descriptor(descriptor).unwrap();
            let ino = field(&info, "ino:").unwrap().parse().unwrap();
            let flags = fd_scan::open_flags(&info).unwrap();

            let file = OpenFile::new(Some("0:0".into()), ino, flags);
            assert!(file.lead(std::process::id(), &info).is_none(), "{info}");
        }
    }

    #[test]
    fn an_unlisted_mount_is_assumed_to_match() {
        let file = OpenFile::new(Some("0:0".into()), 1, libc::O_WRONLY);
        let on = |mount| file.lead(0, &format!("pos:\t0\nflags:\t01\nmnt_id:\t{mount}\nino:\t1"));

        assert!(on(u32::MAX).is_some());
        assert!(on(mountinfo::all()[0].id).is_none());
    }
}
