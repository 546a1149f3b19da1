//! `keepfs kill-leftovers`: kills what a daemon has left in its systemd unit, except its keepers.
//!
//! systemd kills either all processes of a unit or only the main one. The keepers must survive, but
//! the backup commands of a crashed daemon must not run on beside those of the next.

use crate::error::Error;
use crate::mount::{guard, keeper};
use crate::procfs::{mountinfo, processes};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

/// Kill the processes of a stopped unit, except its mounts' keepers (internal; run by the unit).
#[derive(clap::Args)]
pub struct Args {
    /// Name of the unit in which this command runs.
    unit: String,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let unit = &args.unit;
    let cgroup = mountinfo::own_cgroup_directory()
        .filter(|cgroup| cgroup.file_name() == Some(unit.as_ref()))
        .ok_or_else(|| Error::Other(format!("this process is not in a cgroup v2 of {unit}")))?;

    // A process may fork before the signal arrives, so repeat until no new one appears.
    let mut seen = BTreeSet::from([std::process::id()]);
    loop {
        let mut found = members(&cgroup);
        found.retain(|process| seen.insert(*process));
        if found.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }

        found.retain(|process| !outlives_daemon(*process));
        for pid in found.into_iter().filter_map(|process| Pid::from_raw(process as i32)) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

fn outlives_daemon(process: u32) -> bool {
    matches!(processes::name(process).as_deref(), Some(keeper::NAME | guard::NAME))
}

/// Returns the processes of `cgroup` and of the cgroups below it.
fn members(cgroup: &Path) -> Vec<u32> {
    let listed = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    let entries = fs::read_dir(cgroup).into_iter().flatten().flatten();
    let children = entries.map(|entry| entry.path()).filter(|path| path.is_dir());

    listed.lines().flat_map(str::parse).chain(children.flat_map(|child| members(&child))).collect()
}
