//! The state of one run of `keepfs backup store` in a `backup` directory, and what it means for the
//! snapshots of that directory.

use super::emptying::Start;
use crate::backup_api::delivered_files::CommandHash;
use crate::limits::STORE_LEFTOVERS_MAX;
use crate::procfs::pidfd::has_exited;
use crate::procfs::processes;
use crate::tree::{Ino, LockOwner, SessionId};
use serde::{Deserialize, Serialize};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};

const NO_FILE: &str = "its command has written no file";

static NEXT_NUMBER: AtomicU64 = AtomicU64::new(0);

/// Names one run. If its directory is made anew, the node's next run can begin while a snapshot of
/// this one is still being stored.
#[derive(Clone, Copy)]
pub(super) struct RunId {
    pub node: Ino,
    pub number: u64,
}

pub(super) struct StoreRun {
    pub number: u64,
    pub command: CommandHash,
    /// The process of `store`, if the daemon can see it.
    pub caller: Option<u32>,
    /// Whether a program that it has not started has written a file meanwhile.
    pub is_shared: bool,
    /// Whether the directory had only what this command line has left.
    pub has_only_own_files: bool,
    pub start: Start,
    /// Set while `store` waits for its command or for the snapshot.
    pub holder: Option<Holder>,
    /// The command's process, if the daemon can see it.
    process: Option<CommandProcess>,
    /// The pidfds of the background jobs that a failed command has left.
    leftovers: Vec<OwnedFd>,
    phase: Phase,
    /// Why the run has failed.
    failure: Option<String>,
    /// Its first suspect snapshot, or else its last.
    pub stored: Option<RunSnapshot>,
}

/// The handle through which `store` has begun a run, and its lock on the node.
#[derive(Clone, Copy)]
pub(super) struct Holder {
    pub fh: u64,
    pub session: SessionId,
    pub owner: LockOwner,
}

struct CommandProcess {
    pid: u32,
    pidfd: OwnedFd,
}

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Running,
    /// It has ended, and the next snapshot records how.
    Ending,
    Recorded,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RunSnapshot {
    pub name: String,
    /// The size of its files.
    pub bytes: u64,
    /// Why it is suspect.
    pub flaw: Option<String>,
}

/// What a run adds to the next snapshot.
#[derive(Default)]
pub(super) struct RunFacts {
    /// `None` if there is no run.
    pub id: Option<RunId>,
    pub command: Option<CommandHash>,
    pub failure: Option<String>,
    /// Whether an earlier snapshot of the run is suspect.
    pub follows_failure: bool,
    pub lacks_flag: bool,
    pub has_emptied: bool,
    /// Whether the snapshot records the end of the run, so that a flaw needs one even without
    /// files.
    pub is_end: bool,
}

impl StoreRun {
    pub fn new(command: CommandHash, holder: Option<Holder>) -> StoreRun {
        StoreRun {
            number: NEXT_NUMBER.fetch_add(1, Ordering::Relaxed),
            command,
            caller: None,
            is_shared: false,
            has_only_own_files: false,
            start: Start::Keep,
            holder,
            process: None,
            leftovers: Vec::new(),
            phase: Phase::Running,
            failure: None,
            stored: None,
        }
    }

    pub fn set_process(&mut self, pid: Option<u32>) {
        let watch = |pid| Some(CommandProcess { pid, pidfd: processes::pidfd(pid).ok()? });
        self.process = pid.and_then(watch);
    }

    pub fn set_leftovers(&mut self, pids: &[u32]) {
        let pids = pids.iter().take(STORE_LEFTOVERS_MAX);
        self.leftovers = pids.filter_map(|pid| processes::pidfd(*pid).ok()).collect();
    }

    /// Returns the pid of the command while it runs. Never blocks.
    pub fn living_process(&mut self) -> Option<u32> {
        self.process.take_if(|it| has_exited(&it.pidfd));
        self.process.as_ref().map(|it| it.pid)
    }

    pub fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    /// Returns whether a writer with this `lineage` is known to be no part of the run.
    pub fn is_foreign(&self, lineage: &[u32]) -> bool {
        if self.is_running() {
            return self.caller.is_some_and(|store| !lineage.contains(&store));
        }

        // The jobs that a failed command has left have other parents by now.
        let is_of_command = self.process.as_ref().is_some_and(|it| lineage.contains(&it.pid));
        !is_of_command && self.leftovers.is_empty()
    }

    /// Returns whether nothing that is written from now on belongs to it. A command can outlive
    /// `store`, and a job its command. Their later files must not pass for a whole backup.
    pub fn is_over(&mut self) -> bool {
        self.leftovers.retain(|it| !has_exited(it));
        let has_processes = self.living_process().is_some() || !self.leftovers.is_empty();

        !has_processes && self.phase == Phase::Recorded && self.holder.is_none()
    }

    /// Ends the run, unless it has ended.
    pub fn end(&mut self, failure: Option<String>) {
        if self.is_running() {
            self.phase = Phase::Ending;
            self.failure = failure;
        }
    }

    /// The directory may have a file, and the run may have written one.
    pub fn facts(&self, node: Ino, has_file: bool, has_written: bool) -> RunFacts {
        let is_end = self.is_ending();
        let is_fruitless = !has_file || !has_written && self.start != Start::Keep;
        let no_file = (is_end && self.stored.is_none() && is_fruitless).then(|| NO_FILE.to_owned());
        let failure = self.failure.clone().or(no_file);

        // A good snapshot of the command would end the failure of an earlier part of this run.
        let follows_failure = self.stored.as_ref().is_some_and(|it| it.flaw.is_some());
        let command = (failure.is_some() || !follows_failure).then_some(self.command);

        let lacks_flag = self.start == Start::KeepAndWarn;
        let has_emptied = self.start == Start::Empty;
        RunFacts {
            id: Some(self.id(node)),
            command,
            failure,
            follows_failure,
            lacks_flag,
            has_emptied,
            is_end,
        }
    }

    pub fn is_ending(&self) -> bool {
        self.phase == Phase::Ending
    }

    pub fn id(&self, node: Ino) -> RunId {
        RunId { node, number: self.number }
    }

    pub fn note_snapshot(&mut self, snapshot: RunSnapshot) {
        if self.stored.as_ref().is_none_or(|it| it.flaw.is_none()) {
            self.stored = Some(snapshot);
        }
    }

    pub fn note_end_recorded(&mut self) {
        assert!(!self.is_running(), "only the end of a run is recorded");
        self.phase = Phase::Recorded;
    }
}
