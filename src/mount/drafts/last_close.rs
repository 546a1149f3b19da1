//! Says who must close a draft before it is finished, and whose death drops it.
//!
//! Those are its opener and its writers. A process that has only inherited the descriptor counts
//! only while nothing is written, because it may be the command that is going to write. A script's
//! background job never counts before it writes. If it writes after the end, it writes in place.

use super::draft::Draft;
use crate::mount::MountCore;
use crate::mount::handles::Handle;
use crate::procfs::copies::{Found, Lead};
use crate::procfs::last_close::{Closer, Verdict};
use crate::procfs::processes::{self, Ending, ThreadState, is_in_background, with_ancestors};
use crate::procfs::shells::is_shell;
use crate::procfs::{self, hidden};
use fuser::Errno;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often a search goes on because processes have started, or descriptors have moved, meanwhile.
const ROUNDS_MAX: usize = 3;
/// After this long, process ids may have gone round, so that a new process has an old one's id.
const PID_CYCLE_MIN: Duration = Duration::from_millis(500);
/// The longest wait for a forked shell to show whether it is a background job.
const JOB_START_MAX: Duration = Duration::from_millis(100);
const KILLED: &str = "its writer was killed";

/// Tells the copies of one handle's descriptor from those of the file's other writers.
#[derive(Clone)]
struct Search {
    own: Arc<Handle>,
    opener: u32,
    rivals: Vec<Arc<Handle>>,
    /// The rivals whose descriptor has been seen in the process that opened them.
    seen: BTreeSet<u64>,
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

    /// Returns whether a signal is the ordinary end of a process: the reader of its other output
    /// has had enough, or the script ends its background job.
    fn is_ordinary_end(&self, process: u32, signal: i32) -> bool {
        if self.involves(process) {
            return signal == libc::SIGPIPE && self.is_error_output.load(Ordering::Relaxed);
        }

        // If the whole script runs in the background, all its commands look like jobs. A job that
        // is ended at once does not look like one yet.
        match signal {
            libc::SIGPIPE => true,
            libc::SIGTERM => is_in_background(process) || processes::ends_before_exec(process),
            _ => is_in_background(process) && !is_in_background(self.opener()),
        }
    }
}

impl MountCore {
    /// Notes a process at its first write. May block.
    pub(in crate::mount) fn note_writer(&self, draft: &Draft, process: u32) {
        draft.involve(process);
        self.note_redirections(draft, process, true);
    }

    fn note_redirections(&self, draft: &Draft, process: u32, has_written: bool) {
        draft.producers.lock().trace_commands(process, has_written);

        let error_output = self.open_file_of(&draft.handle).at(process, libc::STDERR_FILENO);
        draft.is_error_output.fetch_or(error_output.is_some(), Ordering::Relaxed);
    }

    /// Returns whether the pending FLUSH of `thread` finishes the draft. Drops the draft if its
    /// writer is killed. May block.
    pub(in crate::mount) fn judge_draft_close(&self, draft: &Draft, thread: u32) -> bool {
        let Some(process) = processes::process_of(thread) else { return false };
        let has_say = draft.involves(process);
        let is_written = draft.progress.lock().is_written;
        if is_written && !has_say {
            return false;
        }

        let ending = match Ending::of(thread) {
            Ending::Killed(signal) if draft.is_ordinary_end(process, signal) => Ending::Exits(0),
            ending => ending,
        };
        match ending {
            // A shell that redirects closes a copy before the command starts.
            Ending::Lives if !is_written => self.note_redirections(draft, process, false),
            Ending::Exits(_) if has_say => draft.producers.lock().forget_commands_before(process),
            Ending::Killed(_) => draft.progress.lock().has_killed_heir = true,
            Ending::Unknown if !has_say => draft.producers.lock().await_status(process),
            _ => {}
        }

        let search = || {
            let own = self.search_closer(draft, thread, process, ending);
            own.or(|| self.search_others(draft, process))
        };
        match (Closer { ending, has_say, counts_exit_code: false }).judge(search) {
            Verdict::Open => {}
            Verdict::AwaitsStatus => draft.producers.lock().await_status(process),
            _ if draft.is_being_published() => return !ending.is_killed(),
            Verdict::Killed | Verdict::Failed(_) if process == draft.opener() => {
                self.drop_with_opener(draft, KILLED);
            }
            Verdict::Killed | Verdict::Failed(_) => self.lose(draft, Errno::EIO, KILLED),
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
            Lead::Descriptor { position, .. } => !search.is_of_rival(process, position),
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
                    Lead::Descriptor { process, position, .. } => {
                        (process, !search.is_of_rival(process, position))
                    }
                    Lead::Hidden { process } => {
                        (process, with_ancestors(process).any(|it| involved.contains(&it)))
                    }
                };
                is_copy && (involved.contains(&process) || !is_job(process, search.opener))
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
        rivals.retain(|rival| !rival.is_closed.load(Ordering::Relaxed));

        let own = Arc::clone(&draft.handle);
        Search { own, opener: draft.opener(), rivals, seen: BTreeSet::new() }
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

/// Returns whether a script has started a process with `&`, or an ancestor of it. May block.
fn is_job(process: u32, opener: u32) -> bool {
    // A new child of a shell has yet to set up its signals.
    let deadline = Instant::now() + JOB_START_MAX;
    while procfs::name(process) == procfs::name(opener)
        && processes::thread_state(process) != ThreadState::Asleep
        && !is_in_background(process)
        && Instant::now() < deadline
    {
        std::thread::sleep(Duration::from_millis(1));
    }

    // A program in the background passes that on to the command for which it has opened the file.
    let is_inherited =
        || is_in_background(opener) && Ending::of(opener) == Ending::Lives && !is_shell(opener);
    is_in_background(process) && !is_inherited()
}

impl Search {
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
