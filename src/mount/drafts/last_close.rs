//! Finds who must close a draft before it is finished, and whose death drops it (`rules`).
//!
//! Those are its opener and its writers. A process that has only inherited the descriptor counts
//! only while nothing is written, because it may be the command that is going to write. A
//! background job that the command has left behind does not, and later writes in place.
//!
//! The death of a command that feeds a writer through a pipe drops the draft too. Such a command is
//! seen only if it runs at the redirection, or at its reader's first write.

use super::draft::Draft;
use super::rules::{Close, DraftFacts, Evidence, Output, Spares};
use crate::mount::MountCore;
use crate::mount::handles::{ACCESS, Closing, Handle};
use crate::procfs::copies::{Found, Lead};
use crate::procfs::last_close::{Closer, KILLED, Verdict, is_left_job};
use crate::procfs::processes::{self, Ending, is_in_background, with_ancestors};
use crate::procfs::{self, hidden};
use fuser::Errno;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often a search goes on because processes have started, or descriptors have moved, meanwhile.
const ROUNDS_MAX: usize = 3;
/// After this long, process ids may have gone round, so that a new process has an old one's id.
const PID_CYCLE_MIN: Duration = Duration::from_millis(500);

/// Tells the copies of one handle's descriptor from those of the file's other writers.
#[derive(Clone)]
struct Search {
    own: Arc<Handle>,
    opener: u32,
    rivals: Vec<Arc<Handle>>,
    /// The rivals whose descriptor has been seen in the process that opened them.
    seen: BTreeSet<u64>,
    spares: Spares,
}

impl Draft {
    /// Returns whether a process that it involves is being killed, and has yet to close it.
    pub fn has_dying_writer(&self, except: Option<u32>) -> bool {
        let involved = self.progress.lock().involved.clone();
        involved.into_iter().any(|it| Some(it) != except && Ending::of_process(it).may_be_killed())
    }

    /// Returns why it is not whole, although no close has dropped it. May block.
    pub fn doubt(&self) -> Option<String> {
        let mut producers = self.producers.lock();
        if producers.has_killed_closer() {
            return Some(KILLED.into());
        }
        if let Some(killed) = producers.killed_command() {
            return Some(format!("in its writer's pipeline, {killed}"));
        }
        drop(producers);

        let progress = self.progress.lock();
        let is_spoiled = progress.has_killed_heir && !progress.is_written;
        is_spoiled.then(|| "its command was killed before it wrote anything".into())
    }

    /// Gathers the facts of a pending FLUSH.
    fn describe_close(&self, thread: u32, process: u32) -> Close {
        let has_say = self.involves(process);
        let is_written = self.progress.lock().is_written;
        let ending = Ending::of(thread);

        // If the whole script runs in the background, its jobs cannot be told from its commands.
        let is_killed = ending.is_killed();
        let facts = DraftFacts {
            is_written,
            is_error_output: self.is_error_output.load(Ordering::Relaxed),
            killed_job_code: *self.killed_job_code.lock(),
            is_job: is_killed && is_in_background(process) && !is_in_background(self.opener()),
            is_before_exec: is_killed && processes::ends_before_exec(process),
        };
        Close { output: Output::Draft(facts), ending, has_say }
    }

    fn note(&self, evidence: Evidence, process: u32) {
        match evidence {
            Evidence::Nothing => {}
            Evidence::Exit => self.producers.lock().forget_commands_before(process),
            Evidence::KilledCommand => self.progress.lock().has_killed_heir = true,
            Evidence::KilledJob(code) => *self.killed_job_code.lock() = Some(code),
            Evidence::Undecided => self.producers.lock().await_status(process),
        }
    }
}

impl MountCore {
    /// Notes a process at its first write. May block.
    pub(in crate::mount) fn note_writer(&self, draft: &Draft, process: u32) {
        draft.involve(process);
        draft.producers.lock().trace_commands(process, true);
        self.note_error_output(draft, process);
    }

    /// Notes if a process has the draft as its standard error, and another standard output.
    fn note_error_output(&self, draft: &Draft, process: u32) {
        let file = self.open_file_of(&draft.handle);
        if file.at(process, libc::STDERR_FILENO).is_some()
            && file.at(process, libc::STDOUT_FILENO).is_none()
        {
            draft.is_error_output.store(true, Ordering::Relaxed);
        }
    }

    /// Returns whether the pending FLUSH of `thread` finishes the draft. Drops the draft if its
    /// writer is killed. May block.
    pub(in crate::mount) fn judge_draft_close(&self, draft: &Draft, thread: u32) -> bool {
        let Some(process) = processes::process_of(thread) else { return false };
        let Some(ruling) = draft.describe_close(thread, process).rule() else { return false };
        let Closer { ending, has_say, .. } = ruling.closer;

        draft.note(ruling.evidence, process);
        if ending == Ending::Lives && has_say {
            self.note_error_output(draft, process);
        }
        if ending == Ending::Lives && !draft.progress.lock().is_written {
            // A shell that redirects closes a copy before the command starts.
            draft.producers.lock().trace_commands(process, false);
        }

        let search = || {
            let own = self.search_closer(draft, thread, process, ending);
            own.or(|| self.search_others(draft, process))
        };
        match ruling.closer.judge(search) {
            Verdict::Open => {}
            Verdict::AwaitsStatus => draft.producers.lock().await_status(process),
            _ if draft.is_being_published() => return !ending.is_killed(),
            Verdict::Killed | Verdict::Failed(_) => self.drop_for_killed(draft, process),
            Verdict::Finished => match draft.doubt() {
                Some(why) => self.lose(draft, Errno::EIO, &why),
                None => return draft.failure().is_none(),
            },
        }
        false
    }

    fn search_closer(&self, draft: &Draft, thread: u32, process: u32, ending: Ending) -> Found {
        let mut search = self.search_for(draft);
        let counts = move |lead| match lead {
            Lead::Descriptor { position, flags, .. } => {
                !search.is_of_rival(process, position, flags)
            }
            Lead::Hidden { .. } => true,
        };
        let found = self.open_file_of(&draft.handle).search_closer(thread, ending, counts);

        if found == Found::Nothing && process == draft.opener() {
            draft.opener_holds.store(false, Ordering::SeqCst);
        }
        found
    }

    fn search_others(&self, draft: &Draft, closer: u32) -> Found {
        if draft.opener_holds.load(Ordering::SeqCst) && hidden::is_alive(draft.opener()) {
            return Found::Copy;
        }

        for _ in 0..ROUNDS_MAX {
            let closes = draft.closes.load(Ordering::SeqCst);
            let mut candidates = candidates(draft, closer).peekable();
            if candidates.peek().is_none() {
                return Found::Nothing;
            }

            let mut search = self.search_for(draft);
            let involved = draft.progress.lock().involved.clone();
            let counts = move |lead| {
                let (process, is_copy) = match lead {
                    Lead::Descriptor { process, position, flags } => {
                        (process, !search.is_of_rival(process, position, flags))
                    }
                    Lead::Hidden { process } => {
                        (process, with_ancestors(process).any(|it| involved.contains(&it)))
                    }
                };
                is_copy && (involved.contains(&process) || !is_left_job(process, search.opener))
            };

            match self.open_file_of(&draft.handle).search(Box::new(candidates), counts) {
                Found::Nothing if draft.has_dying_writer(Some(closer)) => break,
                Found::Nothing if closes != draft.closes.load(Ordering::SeqCst) => {}
                found => return found,
            }
        }
        Found::Unknown
    }

    fn search_for(&self, draft: &Draft) -> Search {
        let mut rivals = self.handles.similar(&draft.handle);
        rivals.retain(|rival| !rival.has_reached(Closing::Finished));

        let own = Arc::clone(&draft.handle);
        let spares = Spares(own.lookalikes);
        Search { own, opener: draft.opener(), rivals, seen: BTreeSet::new(), spares }
    }
}

/// Returns the other processes whose copy keeps the draft open, parents before their children.
fn candidates(draft: &Draft, closer: u32) -> impl Iterator<Item = u32> + Send + use<> {
    let progress = draft.progress.lock();
    let mut last_pid = progress.last_pid;
    let newer = (0..ROUNDS_MAX).flat_map(move |_| processes::started_after(&mut last_pid));
    let old_opener = (progress.age() > PID_CYCLE_MIN).then_some(progress.opener);
    let heirs = newer.chain(old_opener.into_iter().flat_map(procfs::children));
    let heirs = (!progress.is_written).then_some(heirs).into_iter().flatten();

    let mut visited = BTreeSet::from([closer]);
    progress.involved.clone().into_iter().chain(heirs).filter(move |it| visited.insert(*it))
}

impl Search {
    fn is_of_rival(&mut self, process: u32, position: u64, flags: i32) -> bool {
        if self.rivals.is_empty() {
            return false;
        }

        let has_access = |handle: &Handle| handle.access() == flags & ACCESS;
        if !has_access(&self.own) && self.rivals.iter().any(|it| has_access(it)) {
            return true;
        }

        let lineage = Vec::from_iter(with_ancestors(process));
        let opener = |rival: &Handle| processes::process_of(rival.opener).unwrap_or(0);
        let is_at = |handle: &Handle| handle.position.load(Ordering::Relaxed) == position;

        if !lineage.contains(&self.opener) {
            let is_heir = |rival: &Arc<Handle>| lineage.contains(&opener(rival));
            // An orphan may have either descriptor.
            return self.rivals.iter().any(|it| is_heir(it) || is_at(it) && !is_at(&self.own));
        }

        let mut at_position = self.rivals.iter().filter(|it| is_at(it) && has_access(it));
        match is_at(&self.own) {
            false => at_position.next().is_some(),
            // A script's own rival that has got as far is no reason to keep the draft open.
            true if position > 0 => at_position.any(|rival| lineage.contains(&opener(rival))),
            true if process == self.opener && self.own.lookalikes > 0 => self.spares.take(),
            true => at_position.any(|rival| opener(rival) == process && self.seen.insert(rival.fh)),
        }
    }
}
