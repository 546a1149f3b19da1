//! A cgroup for one job, nested in the caller's cgroup if permissions allow.
//!
//! A cgroup can be killed atomically. That includes processes that fork faster than they can be
//! found, and processes that have changed user.

use crate::procfs::{mountinfo, processes};
use crate::util::random;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The prefix of a job cgroup's name. The watchdog's pid and a random suffix follow, because
/// watchdogs in different pid namespaces may share a parent cgroup.
pub const PREFIX: &str = "keepfs-job-";

/// The path of a job's cgroup, which exists only while the job runs.
#[derive(Clone)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// Chooses a path without creating the cgroup. Returns `None` if cgroup v2 is unavailable.
    pub fn choose() -> Option<Cgroup> {
        let own = mountinfo::own_cgroup_directory()?;
        let suffix = u32::from_le_bytes(random::bytes().ok()?);
        Some(Cgroup(own.join(format!("{PREFIX}{}-{suffix:08x}", std::process::id()))))
    }

    /// Creates the cgroup and opens its `cgroup.procs`. A process joins by writing `0` to that
    /// file.
    pub fn create(&self) -> Option<File> {
        fs::create_dir(&self.0).ok()?;
        File::options().write(true).open(self.0.join("cgroup.procs")).ok()
    }

    /// Kills every process in the cgroup. Does nothing before Linux 5.14.
    pub fn kill(&self) {
        let _ = fs::write(self.0.join("cgroup.kill"), "1");
    }

    /// Moves the remaining processes to the parent cgroup and removes this one.
    pub fn remove(&self) {
        let Ok(remaining) = fs::read_to_string(self.0.join("cgroup.procs")) else { return };
        for process in remaining.lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), process);
        }
        remove_stale(&self.0);
        let _ = fs::remove_dir(&self.0);
        self.0.parent().into_iter().for_each(remove_stale);
    }
}

/// Removes the empty job cgroups below `group` whose watchdog has exited.
fn remove_stale(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let watchdog = || name.to_str()?.strip_prefix(PREFIX)?.split('-').next()?.parse().ok();
        if watchdog().is_some_and(|guard| !processes::is_alive(guard)) {
            remove_stale(&entry.path());
            let _ = fs::remove_dir(entry.path());
        }
    }
}
