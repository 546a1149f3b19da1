//! Names the files that were refused for their size, and their writers, in the log and the status.

use crate::cluster::Failure;
use crate::cluster::health::HostFacts;
use crate::cluster::health::paths::Paths;
use crate::cluster::health::unsaved_files::OversizedFile;
use crate::mount::{Caller, MountCore};
use crate::procfs::{self, processes};
use crate::tree::{Ino, Refusal};
use crate::util::escape;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

pub(super) const TOO_BIG: Failure = Failure::Refused(Refusal::FileTooBig);

/// The status names this many files, each for this long.
const SHOWN_MAX: usize = 5;
const SHOWN_FOR: Duration = Duration::from_secs(3600);
/// In any period of this length, the log names this many files, each once.
const LOG_PERIOD: Duration = Duration::from_secs(60);
const LOGGED_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Oversized {
    /// With the full path, the newest first.
    shown: Mutex<VecDeque<(Instant, String, OversizedFile)>>,
    logged: Mutex<Vec<(Instant, String)>>,
}

impl Oversized {
    pub fn report(&self, facts: &mut HostFacts) {
        let mut shown = self.shown.lock();
        shown.retain(|(at, ..)| at.elapsed() < SHOWN_FOR);
        facts.oversized_files.extend(shown.iter().map(|(.., file)| file.clone()));
    }

    fn log(&self, file: OversizedFile) {
        let mut logged = self.logged.lock();
        logged.retain(|(at, _)| at.elapsed() < LOG_PERIOD);

        if logged.len() < LOGGED_MAX && logged.iter().all(|(_, path)| *path != file.path) {
            log::warn!("a write was refused for its size: {}", escape::line(&file));
            logged.push((Instant::now(), file.path));
        }
    }
}

impl MountCore {
    /// Reports a change of a file if it has failed for its size. Call it before the reply, after
    /// which the caller may be gone.
    pub(super) fn note_if_oversized(&self, caller: Caller, ino: Ino, failure: Failure) {
        if failure == TOO_BIG {
            let paths = Paths::of(&self.cluster.tree(), ino, None);
            self.note_oversized(caller, paths);
        }
    }

    pub(super) fn note_oversized(&self, caller: Caller, Paths { full, public }: Paths) {
        let pid = processes::process_of(caller.pid);
        let program = pid.and_then(procfs::name);
        let file = OversizedFile { path: public, program, pid, uid: caller.uid };

        self.cluster.note_refusal(Refusal::FileTooBig);
        self.oversized.log(OversizedFile { path: full.clone(), ..file.clone() });

        let mut shown = self.oversized.shown.lock();
        shown.retain(|(_, path, _)| *path != full);
        shown.push_front((Instant::now(), full, file));
        shown.truncate(SHOWN_MAX);
    }
}
