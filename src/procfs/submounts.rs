//! Tracks other filesystems that are mounted inside a keepfs mount.
//!
//! The kernel detaches such a submount when the dentry under it is invalidated, as if the directory
//! had been removed. It does so in every mount namespace, and systemd makes such mounts for a
//! service's `ReadWritePaths` and `InaccessiblePaths`.

use super::mountinfo;
use crate::util::clock::thread_cpu_time;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::HashSet;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Instant;

const NO_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };
/// The kernel reports no change in other namespaces. A search of those is used for this many times
/// its own cost, so that searches take 2 % of a core at most.
const SEARCH_REUSE: u32 = 50;

/// A cached list of one filesystem's submounts.
pub struct Submounts {
    /// The open mount table, polled for changes.
    table: File,
    device: Option<String>,
    own: Option<Vec<PathBuf>>,
    /// Those of other namespaces, and when they are searched for again.
    elsewhere: Vec<PathBuf>,
    next_search: Instant,
}

impl Submounts {
    /// Tracks the submounts of the filesystem `device` (`MAJOR:MINOR`).
    pub fn new(device: Option<&String>) -> io::Result<Submounts> {
        Ok(Submounts {
            table: super::own_mount_table_changes()?,
            device: device.cloned(),
            own: None,
            elsewhere: Vec::new(),
            next_search: Instant::now(),
        })
    }

    /// Returns the mount points in this namespace, as paths from the filesystem root. Takes about a
    /// microsecond if the mount table has not changed since the last call.
    pub fn own(&mut self) -> &[PathBuf] {
        let Some(device) = &self.device else { return &[] };
        if has_changed(&self.table) {
            self.own = None;
        }

        self.own.get_or_insert_with(|| mountinfo::submount_paths(&mountinfo::all(), device))
    }

    /// Returns the mount points in other namespaces, as of the last search.
    pub fn elsewhere(&mut self) -> &[PathBuf] {
        if let Some(device) = self.device.as_ref().filter(|_| Instant::now() >= self.next_search) {
            let began = thread_cpu_time();
            self.elsewhere = of_other_namespaces(device);
            self.next_search = Instant::now() + (thread_cpu_time() - began) * SEARCH_REUSE;
        }

        &self.elsewhere
    }

    /// Returns whether any namespace has a submount.
    pub fn exist(&mut self) -> bool {
        !self.own().is_empty() || !self.elsewhere().is_empty()
    }
}

/// Leaves out other user namespaces. Any user can mount there, and must not keep events and
/// invalidations from the other users.
fn of_other_namespaces(device: &str) -> Vec<PathBuf> {
    let own = std::process::id();
    let own_users = super::user_map(own);
    let mut seen = HashSet::from([super::mount_table_start(own)]);

    super::all_processes()
        .filter(|it| seen.insert(super::mount_table_start(it.id)))
        .filter(|it| super::user_map(it.id) == own_users)
        .flat_map(|it| mountinfo::submount_paths(&mountinfo::seen_by(it.id), device))
        .collect()
}

/// Returns whether anything was mounted or unmounted since this open mount table was last polled.
pub fn has_changed(table: &File) -> bool {
    poll(&mut [PollFd::new(table, PollFlags::PRI)], Some(&NO_WAIT)) != Ok(0)
}
