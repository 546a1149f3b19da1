//! The freezer of cgroup version 2.
//!
//! A process is moved into a frozen child of its own cgroup, and later back. It stays in its
//! service and under its limits, and no parent is told. The directory is the only state, so another
//! process can finish what a crashed one has begun.

use super::mountinfo::{self, CgroupMounts};
use crate::util::random;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const PROCESSES: &str = "cgroup.procs";
const FREEZE: &str = "cgroup.freeze";

/// A cgroup that holds the frozen processes of its parent.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FrozenGroup(PathBuf);

/// Returns whether this process may freeze the others in its own cgroup.
pub(crate) fn is_available() -> bool {
    let Some(own) = mountinfo::own_cgroup_directory() else { return false };
    let Ok(suffix) = random::suffix() else { return false };

    let probe = FrozenGroup(own.join(format!("keepfs-probe-{suffix}")));
    let works = probe.freeze().is_ok();
    probe.dissolve();

    works && File::options().write(true).open(own.join(PROCESSES)).is_ok()
}

impl FrozenGroup {
    /// Freezes a process in a group called `name`, unless it is in or below one already.
    pub(super) fn enclose(mounts: &CgroupMounts, name: &str, pid: u32) -> io::Result<FrozenGroup> {
        let own = super::cgroup(pid).and_then(|cgroup| mounts.directory(&cgroup));
        let own = own.ok_or(ErrorKind::NotFound)?;
        if let Some(above) = own.ancestors().find(|it| it.ends_with(name)) {
            let group = FrozenGroup(above.to_owned());
            return group.freeze().map(|()| group);
        }

        let group = FrozenGroup(own.join(name));
        let moved = group.freeze().and_then(|()| move_to(&group.0, pid));
        if moved.is_err() {
            // That fails if it has other members.
            let _ = fs::remove_dir(&group.0);
        }
        moved.map(|()| group)
    }

    /// Returns the groups of this host whose names start with `prefix`.
    pub fn find(prefix: &str) -> Vec<FrozenGroup> {
        let mut unvisited = Vec::from_iter(CgroupMounts::find().0.into_iter().map(|it| it.point));
        let mut found = Vec::new();

        while let Some(directory) = unvisited.pop() {
            let entries = fs::read_dir(&directory).into_iter().flatten().flatten();
            let children = entries.filter(|entry| entry.file_type().is_ok_and(|it| it.is_dir()));
            unvisited.extend(children.map(|entry| entry.path()));
            found.extend(Some(FrozenGroup(directory)).filter(|it| it.name().starts_with(prefix)));
        }
        found
    }

    pub fn name(&self) -> &str {
        self.0.file_name().and_then(|name| name.to_str()).unwrap_or_default()
    }

    /// Returns its processes. Those of other pid namespaces are listed as 0, and left out.
    pub fn members(&self) -> Vec<u32> {
        let listed = fs::read_to_string(self.0.join(PROCESSES)).unwrap_or_default();
        listed.lines().flat_map(str::parse).filter(|pid| *pid != 0).collect()
    }

    fn freeze(&self) -> io::Result<()> {
        let _ = fs::create_dir(&self.0);
        write_control(&self.0.join(FREEZE), "1")
    }

    /// Lets its processes run where they are.
    pub(super) fn thaw(&self) {
        let _ = write_control(&self.0.join(FREEZE), "0");
    }

    /// Kills its processes at once. Does nothing before Linux 5.14.
    pub(super) fn kill(&self) {
        let _ = write_control(&self.0.join("cgroup.kill"), "1");
    }

    /// Returns its processes to their own cgroup, and removes it. Returns `false` while a process
    /// is still exiting there, or another pause has a group below it.
    pub(super) fn dissolve(&self) -> bool {
        let parent = self.0.parent().expect("a frozen group is a child");
        self.members().into_iter().for_each(|pid| drop(move_to(parent, pid)));
        self.thaw();

        !fs::remove_dir(&self.0).is_err_and(|error| error.kind() == ErrorKind::ResourceBusy)
    }
}

/// Moves all threads of a process into the cgroup at `directory`.
pub(crate) fn move_to(directory: &Path, pid: u32) -> io::Result<()> {
    write_control(&directory.join(PROCESSES), &pid.to_string())
}

/// Creates nothing, because another filesystem may cover the mount of the cgroups.
fn write_control(file: &Path, text: &str) -> io::Result<()> {
    io::Write::write_all(&mut File::options().write(true).open(file)?, text.as_bytes())
}
