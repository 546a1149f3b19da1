//! Decides whether a FLUSH finishes a draft, discards it, or leaves it to other descriptors.
//!
//! Only RELEASE is certain to be the last, but no process waits for it. So `/proc` is searched for
//! another copy of the descriptor. In doubt there is one, and RELEASE publishes a moment later.

use super::draft::Draft;
use crate::mount::MountCore;
use crate::mount::backup::stream::close::CloseOutcome;
use crate::mount::handles::Handle;
use crate::mount::pending::replies::is_killed;
use crate::procfs::processes::{self, CloseCause, field, with_ancestors};
use crate::procfs::{self, fd_scan, hidden, mountinfo, pipes};
use crate::util::clock::wall_clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The number of a process's descriptors that are inspected.
const DESCRIPTORS_SCANNED: usize = 1024;
/// How often a search goes on because processes have started, or descriptors have moved, meanwhile.
const ROUNDS_MAX: usize = 3;
/// After this long, process ids may have gone round, so that a new process has an old one's id.
const PID_CYCLE_MIN: Duration = Duration::from_millis(500);

/// Recognizes the copies of one handle's descriptor.
struct Search {
    own: Arc<Handle>,
    opener: u32,
    device: Option<String>,
    /// The file's other writers, whose descriptors look much the same.
    rivals: Vec<Arc<Handle>>,
    /// The rivals whose descriptor has been seen in the process that opened them.
    seen: BTreeSet<u64>,
}

impl Draft {
    /// Returns whether a process that it involves is being killed, and has yet to close it.
    pub fn has_dying_writer(&self) -> bool {
        let involved = self.progress.lock().involved.clone();
        involved.into_iter().any(is_killed)
    }

    /// Returns why it is not whole, although no writer was killed. May block.
    pub fn doubt(&self) -> Option<&'static str> {
        if self.pipeline.lock().has_killed() {
            return Some("a command of its writer's pipeline was killed");
        }

        let progress = self.progress.lock();
        (progress.has_killed_heir && !progress.is_written).then_some("its writer was killed")
    }
}

impl MountCore {
    /// Classifies the pending FLUSH of `thread`. May block.
    pub(in crate::mount) fn classify_draft_close(
        &self,
        draft: &Draft,
        thread: u32,
    ) -> CloseOutcome {
        let Some(process) = processes::process_of(thread) else {
            return CloseOutcome::HeldByOthers;
        };

        let cause = processes::close_cause(thread);
        let is_killed = cause == CloseCause::Killed || processes::is_being_killed(thread);
        draft.progress.lock().has_killed_heir |= is_killed;
        if is_killed && (draft.involves(process) || !self.has_other_copy(draft, process)) {
            return CloseOutcome::Abort("its writer was killed".into());
        }

        if !draft.progress.lock().is_written && cause == CloseCause::NotEnding {
            // A shell that redirects closes a copy before the command starts.
            draft.pipeline.lock().trace(process);
        }
        if is_killed || self.has_other_copy(draft, process) || draft.has_dying_writer() {
            return CloseOutcome::HeldByOthers;
        }
        draft.doubt().map_or(CloseOutcome::Finish, |why| CloseOutcome::Abort(why.into()))
    }

    fn has_other_copy(&self, draft: &Draft, closer: u32) -> bool {
        if hidden::is_hidden(closer) {
            return true;
        }

        // The usual copy is the standard output of a shell, which needs no worker to be found.
        let output = procfs::descriptor(closer, libc::STDOUT_FILENO);
        if output.is_ok_and(|info| self.search_for(draft).is_copy(closer, Some(&info))) {
            return true;
        }

        for _ in 0..ROUNDS_MAX {
            let closes = draft.closes.load(Ordering::SeqCst);
            if self.is_held_by(draft, Box::new(candidates(draft, closer))) {
                return true;
            }
            if closes == draft.closes.load(Ordering::SeqCst) {
                return false;
            }
        }
        true
    }

    /// Returns whether one of the processes may have the draft's descriptor. May block.
    pub(in crate::mount) fn is_held_by(&self, draft: &Draft, by: fd_scan::Items<u32>) -> bool {
        let mut search = self.search_for(draft);
        let is_copy = move |(id, info): (u32, Option<String>)| search.is_copy(id, info.as_deref());
        fd_scan::any_descriptor(by, DESCRIPTORS_SCANNED, Box::new(is_copy))
    }

    fn search_for(&self, draft: &Draft) -> Search {
        let opener = draft.progress.lock().opener;
        let is_closed = |rival: &Arc<Handle>| rival.is_closed.load(Ordering::Relaxed);
        let mut rivals = self.handles.similar(&draft.handle);
        rivals.retain(|rival| !is_closed(rival));

        let device = self.channel.device.get().cloned();
        Search { own: Arc::clone(&draft.handle), opener, device, rivals, seen: BTreeSet::new() }
    }
}

/// Returns the processes that can have inherited the descriptor, parents before their children.
fn candidates(draft: &Draft, closer: u32) -> impl Iterator<Item = u32> + Send + use<> {
    let progress = draft.progress.lock();
    let known = [progress.opener, closer].into_iter().chain(progress.involved.clone());

    let mut last_pid = progress.last_pid;
    let newer = (0..ROUNDS_MAX).flat_map(move |_| processes::started_after(&mut last_pid));
    let age = Duration::from_nanos(wall_clock().abs_diff(progress.began));
    let children =
        (age > PID_CYCLE_MIN).then_some(progress.opener).into_iter().flat_map(procfs::children);

    let mut visited = BTreeSet::new();
    known.chain(newer).chain(children).filter(move |process| visited.insert(*process))
}

impl Search {
    /// `info` is `None` if the daemon may not inspect the process.
    fn is_copy(&mut self, process: u32, info: Option<&str>) -> bool {
        let Some(info) = info else {
            return processes::close_cause(process) == CloseCause::NotEnding
                && with_ancestors(process).any(|it| it == self.opener);
        };

        let number = |name| field(info, name).and_then(|text| text.parse::<u64>().ok());
        let has_mode = |flags: i32| (flags ^ self.own.flags) & libc::O_ACCMODE == 0;
        // Before Linux 5.14, there is no inode number.
        if number("ino:").is_some_and(|ino| ino != self.own.ino.0)
            || !fd_scan::open_flags(info).is_some_and(has_mode)
            || pipes::is_pipe(info)
        {
            return false;
        }

        let mut mounts = mountinfo::seen_by(process).into_iter();
        let is_here = match mounts.find(|mount| Some(mount.id.into()) == number("mnt_id:")) {
            Some(mount) => self.device.as_ref().is_none_or(|device| *device == mount.device),
            None => number("ino:").is_some(),
        };
        is_here && !self.is_of_rival(process, number("pos:").unwrap_or(0))
    }

    fn is_of_rival(&mut self, process: u32, position: u64) -> bool {
        if self.rivals.is_empty() {
            return false;
        }

        let lineage = Vec::from_iter(with_ancestors(process));
        let opener = |rival: &Handle| processes::process_of(rival.opener).unwrap_or(0);
        let is_at = |handle: &Handle| handle.position.load(Ordering::Relaxed) == position;

        if !lineage.contains(&self.opener) {
            let is_heir = |rival: &Arc<Handle>| lineage.contains(&opener(rival));
            // An orphan may have either descriptor.
            return self.rivals.iter().any(|it| is_heir(it) || is_at(it) && !is_at(&self.own));
        }

        let mut at_position = self.rivals.iter().filter(|rival| is_at(rival));
        match is_at(&self.own) {
            false => at_position.next().is_some(),
            true => at_position.any(|rival| opener(rival) == process && self.seen.insert(rival.fh)),
        }
    }
}
