//! A control group for a job, below that of who starts it, where this user may make one. All that
//! is in it is killed in one step: also what forks faster than it is found, or is another user's by
//! now.

use crate::mount::proc::{self, mounts, processes};
use crate::random;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Then the guard's pid, and chance: guards of several pid namespaces may share a group.
const PREFIX: &str = "keepfs-job-";

/// Where the group of one job is, while that runs.
#[derive(Clone)]
pub struct Cgroup(PathBuf);

impl Cgroup {
    /// `None`: there are none of the second version here.
    pub fn name() -> Option<Cgroup> {
        let own = proc::own_cgroup()?;
        let mut all = mounts::all().into_iter().filter(|mounted| mounted.kind == "cgroup2");
        let own = all.find_map(|it| Some(it.point.join(own.strip_prefix(it.root).ok()?)))?;
        let chance = u32::from_le_bytes(random::bytes().ok()?);
        Some(Cgroup(own.join(format!("{PREFIX}{}-{chance:08x}", std::process::id()))))
    }

    /// Makes it. Who writes `0` to the file is in it.
    pub fn make(&self) -> Option<File> {
        fs::create_dir(&self.0).ok()?;
        File::options().write(true).open(self.0.join("cgroup.procs")).ok()
    }

    /// Does nothing before Linux 5.14.
    pub fn kill(&self) {
        let _ = fs::write(self.0.join("cgroup.kill"), "1");
    }

    /// What still runs goes on in the group above.
    pub fn remove(&self) {
        let Ok(left) = fs::read_to_string(self.0.join("cgroup.procs")) else { return };
        for process in left.lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), process);
        }
        sweep(&self.0);
        let _ = fs::remove_dir(&self.0);
        self.0.parent().into_iter().for_each(sweep);
    }
}

/// Removes the groups in this one that are empty and whose guard is gone.
fn sweep(group: &Path) {
    for entry in fs::read_dir(group).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let guard = || name.to_str()?.strip_prefix(PREFIX)?.split('-').next()?.parse().ok();
        if guard().is_some_and(|guard| !processes::is_alive(guard)) {
            sweep(&entry.path());
            let _ = fs::remove_dir(entry.path());
        }
    }
}
