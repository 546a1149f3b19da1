//! Sends the edits of a plan through the log, in batches.

use super::proposer::Proposer;
use super::{Step, Summary, nearest_inode, shown};
use crate::cluster::{Cluster, Failure};
use crate::tree::graft::{Caller, Edit, EditBatch, OneStep, PlannedEdit, Publisher, RefusedEdit};
use crate::tree::history::Origin;
use crate::tree::{Refusal, SessionId, Tree, Zxid};
use std::collections::{BTreeSet, VecDeque};
use std::io;

/// The most edits in one log entry, without guards. Other writers wait while it is applied.
const BATCH_EDITS: usize = 256;
/// The size at which a log entry takes no further edit. A file is never split.
const BATCH_BYTES: usize = 512 << 10;

/// A plan on its way into the log.
pub(crate) struct Commit<'a> {
    pub cluster: &'a dyn Cluster,
    pub session: SessionId,
    pub caller: &'a Caller,
    pub origin: Origin,
    /// The zxid of the source tree.
    pub source: Zxid,
    pub dry_run: bool,
    pub pending: VecDeque<PlannedEdit>,
    pub done: Summary,
}

/// Why edits are still pending.
pub(crate) enum Stop {
    /// A guard does not hold. Nothing of its batch was applied, and the commit can go on.
    Guard {
        path: Vec<u8>,
        is_locked: bool,
    },
    Failed {
        path: Vec<u8>,
        failure: Failure,
    },
}

impl Commit<'_> {
    /// Commits the pending edits, unless this is a dry run. Calls `report` after each step.
    pub fn run(&mut self, report: &mut dyn FnMut(&Step)) -> Result<(), Stop> {
        while !self.pending.is_empty() {
            let count = self.batch_length();
            let refused = if self.dry_run { None } else { self.submit(count)? };

            let applied = refused.as_ref().map_or(count, |refused| refused.index);
            self.mark_done(applied, report);

            if let Some(refused) = refused {
                return Err(self.failed(Failure::Refused(refused.refusal)));
            }
        }
        Ok(())
    }

    /// Changes all names and contents in one log entry, even if the edits need several batches.
    /// What else they set stays pending. So does everything if the cluster refuses that entry.
    ///
    /// The plan is for `directory` in `target`.
    pub fn begin_in_one_step(
        &mut self,
        target: &Tree,
        directory: &[u8],
        report: &mut dyn FnMut(&Step),
    ) -> io::Result<()> {
        let fits = self.batch_length() >= self.pending.len();
        if self.dry_run || fits {
            return Ok(());
        }
        let Some(step) = OneStep::of(self.pending.iter(), target) else { return Ok(()) };

        let Commit { cluster, session, caller, .. } = *self;
        let publisher = Publisher { caller: caller.clone(), uid: caller.uid, gid: caller.gid };
        let origin = self.origin.clone();
        let proposer =
            Proposer { cluster, session, origin, progress: &|| Ok(()), parts: Vec::new() };
        match proposer.commit(&publisher, nearest_inode(target, directory), &step.published) {
            Ok(None) => {}
            Err(error) if error.kind() == io::ErrorKind::TimedOut => return Err(error),
            Ok(Some(_)) | Err(_) => return Ok(()),
        }

        let published = cluster.frozen();
        self.mark_done(self.pending.len(), report);
        self.pending.extend(step.rest.into_iter().map(|it| PlannedEdit::following(it, &published)));
        Ok(())
    }

    fn mark_done(&mut self, count: usize, report: &mut dyn FnMut(&Step)) {
        for PlannedEdit { edit, action, .. } in self.pending.drain(..count) {
            let Some(action) = action else { continue };
            self.done.count(action);
            report(&Step { action, path: shown(&edit.path) });
        }
    }

    /// Returns how many of the pending edits go into the next log entry.
    fn batch_length(&self) -> usize {
        let mut bytes = 0;
        let fitting = self.pending.iter().take(BATCH_EDITS).take_while(|planned| {
            bytes += planned.edit.size() + planned.guard.map_or(0, |_| planned.edit.path.len());
            bytes <= BATCH_BYTES
        });
        fitting.count().max(1)
    }

    /// Proposes the next `count` edits after their guards. Returns the first that was refused.
    fn submit(&self, count: usize) -> Result<Option<RefusedEdit>, Stop> {
        let mut edits = self.guards(count);
        let guards = edits.len();
        edits.extend(self.pending.iter().take(count).map(|planned| planned.edit.clone()));

        let batch = EditBatch { caller: self.caller.clone(), source: self.source, edits };
        let command = batch.to_command();
        let command = self.cluster.tree().with_origin(command, self.origin.clone());
        let answer = self.cluster.submit_and_wait(self.session, command);
        let reply = answer.map_err(|failure| self.failed(failure))?;

        match RefusedEdit::from_reply(&reply) {
            Some(RefusedEdit { index, refusal }) if index < guards => {
                Err(broken_guard(&batch.edits[index].path, refusal))
            }
            refused => Ok(refused.map(|it| RefusedEdit { index: it.index - guards, ..it })),
        }
    }

    /// Returns the guards of the next `count` edits.
    fn guards(&self, count: usize) -> Vec<Edit> {
        let mut paths = BTreeSet::new();
        let first_edits = self.pending.iter().take(count).filter(|it| paths.insert(&it.edit.path));

        first_edits.filter_map(|it| Some(Edit::expect(&it.edit.path, it.guard?))).collect()
    }

    fn failed(&self, failure: Failure) -> Stop {
        let path = self.pending.front().map(|planned| planned.edit.path.clone());
        Stop::Failed { path: path.unwrap_or_default(), failure }
    }
}

fn broken_guard(path: &[u8], refusal: Refusal) -> Stop {
    let path = path.to_vec();
    match refusal {
        Refusal::Stale | Refusal::Busy => Stop::Guard { path, is_locked: refusal == Refusal::Busy },
        refusal => Stop::Failed { path, failure: Failure::Refused(refusal) },
    }
}
