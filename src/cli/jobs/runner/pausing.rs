//! `--pause`: keeps a job from running while its host has no lease.

use super::cgroup;
use crate::procfs;
use crate::procfs::pause::{Method, Pause};
use std::collections::BTreeSet;

/// The pause of this process's descendants.
pub struct JobPause {
    pause: Pause,
    is_paused: bool,
}

/// A process of the job can be neither frozen nor stopped.
pub struct CannotPause;

impl JobPause {
    pub fn new(token: u64) -> JobPause {
        // With this name, the next job removes the group if this process is killed.
        let name = format!("{}{}-paused-{token}", cgroup::PREFIX, std::process::id());
        JobPause { pause: Pause::new(name), is_paused: false }
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Pauses all descendants, or does so again.
    pub fn hold(&mut self) -> Result<(), CannotPause> {
        self.is_paused = true;
        let mut seen = BTreeSet::new();

        // A process that exits meanwhile leaves its children to this one.
        loop {
            let mut unvisited = procfs::children(std::process::id());
            unvisited.retain(|pid| !seen.contains(pid));
            if unvisited.is_empty() {
                return Ok(());
            }

            while let Some(pid) = unvisited.pop() {
                seen.insert(pid);
                if self.pause.add(pid) == Some(Method::Refused) {
                    return Err(CannotPause);
                }
                unvisited.extend(procfs::children(pid));
            }
        }
    }

    pub fn resume(&mut self) {
        self.is_paused = false;
        self.pause.resume();
    }

    /// Cleans up. What the command has left running without the lock continues.
    pub fn finish(&mut self) {
        self.pause.finish();
    }
}
