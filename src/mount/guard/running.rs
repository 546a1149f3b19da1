//! The guards of this host, as other commands see them.

use super::NAME;
use super::protection::Protection;
use super::search::{Guarded, Reach, Search};
use crate::mount::holdings::HoldingsFile;
use crate::procfs::{self, processes, shells};
use clap::ValueEnum;
use std::collections::BTreeSet;
use std::fs::File;
use std::sync::Arc;

/// A guard, by its arguments.
pub(crate) struct RunningGuard {
    pid: u32,
    pub device: String,
    pub daemon: u32,
    pub protection: Protection,
}

impl RunningGuard {
    pub fn all() -> impl Iterator<Item = RunningGuard> {
        let is_guard = |id: &u32| processes::name(*id).as_deref() == Some(NAME);
        procfs::all_processes().map(|it| it.id).filter(is_guard).filter_map(RunningGuard::parse)
    }

    /// Returns the newest guard of the filesystem `device`.
    pub fn of(device: &str) -> Option<RunningGuard> {
        let guards = RunningGuard::all().filter(|guard| guard.device == device);
        guards.max_by_key(|guard| processes::is_alive(guard.daemon))
    }

    fn parse(pid: u32) -> Option<RunningGuard> {
        let line = procfs::command_line_may_wait(pid);
        let mut arguments = line.split(|byte| *byte == 0).skip(2).map(String::from_utf8_lossy);

        let device = arguments.next()?.into_owned();
        let daemon = arguments.next()?.parse().ok()?;
        let protection = Protection::from_str(&arguments.next()?, false).ok()?;
        Some(RunningGuard { pid, device, daemon, protection })
    }

    /// Returns the top processes of the commands and jobs that the end of the mount would end.
    /// That needs the guard's user, but no daemon.
    pub fn dependents(&self) -> Vec<u32> {
        let Ok(file) = File::open(procfs::descriptor_path(self.pid, libc::STDIN_FILENO)) else {
            return Vec::new();
        };
        let holdings = Arc::new(HoldingsFile::new(file));
        let session = holdings.header().session.map(|kept| kept.session);
        let records = holdings.records().into_iter().filter(|it| it.session() == session);
        let locks = Vec::from_iter(records.filter_map(Guarded::of));

        let search = Search::new(&self.device, holdings);
        let mut found = search.holders(&locks, Reach::Host);
        found.push(search.waiting_shells());
        let mut ended = BTreeSet::from_iter(found.into_iter().flatten());
        ended.retain(|pid| shells::terminal(*pid).is_none());

        let is_top =
            |pid: &u32| !processes::with_ancestors(*pid).skip(1).any(|it| ended.contains(&it));
        ended.iter().copied().filter(is_top).collect()
    }
}
