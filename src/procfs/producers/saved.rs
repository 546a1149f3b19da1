//! The producers of a file at a handover.
//!
//! The status of a process is known only to those who held its pidfd. So a producer that ends
//! while there is no daemon counts as one that was never seen.

use super::{Producer, Producers, Route};
use crate::procfs::exit_status::{ExitState, TrackedProcess};
use bincode::{Decode, Encode};
use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;

#[derive(Encode, Decode)]
pub(crate) struct SavedProducers {
    running: Vec<SavedProducer>,
    failures: Vec<String>,
    unverified: Option<String>,
    is_trusting: bool,
    closers: Vec<u32>,
    has_killed_closer: bool,
}

#[derive(Encode, Decode)]
struct SavedProducer {
    process: u32,
    name: String,
    writer: u32,
    is_job: bool,
    uses_stdout: bool,
}

impl Producers {
    /// May block.
    pub(crate) fn save(&mut self) -> SavedProducers {
        self.collect_exited();
        let Producers {
            running,
            // Only streams trace pipes, and they are not saved.
            pipes: _,
            failures,
            unverified,
            is_trusting,
            closers,
            has_killed_closer,
        } = &*self;

        let save = |Producer { process, name, route, uses_stdout }: &Producer| {
            let Route::Through { writer, is_job } = *route else { return None };
            let name = name.clone();
            Some(SavedProducer {
                process: process.id,
                name,
                writer,
                is_job,
                uses_stdout: *uses_stdout,
            })
        };
        let is_killed = |closer: &TrackedProcess| matches!(closer.fate(), ExitState::Ended(Some(status)) if status.signal().is_some());

        SavedProducers {
            running: running.iter().filter_map(save).collect(),
            failures: failures.clone(),
            unverified: unverified.clone(),
            is_trusting: *is_trusting,
            closers: closers.iter().map(|it| it.id).collect(),
            has_killed_closer: *has_killed_closer || closers.iter().any(is_killed),
        }
    }

    /// A pid is taken for the same process: its start time cannot be read without blocking, and
    /// the mount is not served yet. At worst, the death of another process drops a draft.
    pub(crate) fn restore(saved: SavedProducers) -> Producers {
        let track = |process| TrackedProcess::with_status(process).ok();
        let restore = |SavedProducer { process, name, writer, is_job, uses_stdout }| {
            let route = Route::Through { writer, is_job };
            Some(Producer { process: track(process)?, name, route, uses_stdout })
        };

        Producers {
            running: saved.running.into_iter().filter_map(restore).collect(),
            pipes: BTreeSet::new(),
            failures: saved.failures,
            unverified: saved.unverified,
            is_trusting: saved.is_trusting,
            closers: saved.closers.into_iter().filter_map(track).collect(),
            has_killed_closer: saved.has_killed_closer,
        }
    }
}
