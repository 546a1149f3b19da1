//! The processes for which a draft is the file itself.
//!
//! A draft *involves* its opener, its writers and the processes between them. Its *script* also has
//! their descendants that have started since the open. An older one, such as a worker that reads
//! its supervisor's settings, is a reader like any other.

use super::draft::Draft;
use crate::procfs::processes::{self, with_ancestors};
use std::sync::Arc;

/// Beyond this many, a draft forgets the processes that have exited.
const PROCESSES_KEPT: usize = 256;

impl Draft {
    pub(super) fn opener(&self) -> u32 {
        self.progress.lock().opener
    }

    pub fn involves(&self, process: u32) -> bool {
        self.progress.lock().involved.contains(&process)
    }

    /// Notes a process that writes, and those that have started it for the opener.
    pub(super) fn involve(&self, writer: u32) {
        let last_pid = self.progress.lock().last_pid;
        let is_between = |it: &u32| !self.involves(*it) && processes::is_newer(*it, last_pid);
        let between = Vec::from_iter(with_ancestors(writer).take_while(is_between));

        let involved = &mut self.progress.lock().involved;
        if involved.len() >= PROCESSES_KEPT {
            involved.retain(|it| processes::is_alive(*it));
        }
        involved.extend(between.into_iter().chain([writer]));
    }

    pub fn is_of_script(&self, process: u32) -> bool {
        if self.involves(process) {
            return true;
        }

        let last_pid = self.progress.lock().last_pid;
        for member in with_ancestors(process) {
            if self.involves(member) {
                return true;
            }
            if !processes::is_newer(member, last_pid) {
                break;
            }
        }
        false
    }

    /// Returns whether `later` truncates this draft, as it would the file on a local disk. Two
    /// threads that each save the file stay two writers, unless the first has made a private file.
    pub(super) fn is_truncated_by(&self, later: &Draft) -> bool {
        let opener = later.opener();
        let is_other_thread = opener == self.opener() && later.handle.opener != self.handle.opener;

        (!is_other_thread || self.handle.flags & libc::O_EXCL != 0)
            && self.failure().is_none()
            && !self.is_being_published()
            && self.is_of_script(opener)
    }

    /// Returns the draft that has taken the place of this one, unless that has ended.
    pub fn successor(&self) -> Option<Arc<Draft>> {
        let successor = self.successor.lock().clone();
        successor.filter(|it| it.progress.lock().outcome.is_none())
    }

    pub fn or_successor(self: Arc<Self>) -> Arc<Draft> {
        self.successor().unwrap_or(self)
    }
}
