//! Keeps the hosts apart that use one `backup` directory, through locks on that directory.
//!
//! A mount has the *writer's claim* from its first addition or write until the snapshot of that.
//! Others get EBUSY meanwhile, but can remove files, and read those that are stored. A mount has
//! the *snapshot claim* from its listing until its marks are in the tree, so each snapshot has the
//! files of the one before.
//!
//! The locks end with their session, so a dead host keeps nobody out. No program can take them,
//! because the kernel passes no lock on a directory to FUSE.

use super::SpooledBackups;
use super::state::SpooledBackup;
use crate::cluster::Failure;
use crate::tree::jobs::LAST_BYTE;
use crate::tree::{Command, Ino, Lock, LockMode, Refusal, SessionId, TicketInfo, Tree};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// What `.keepfs/locks` shows instead of a command line.
const LOCK_COMMAND: &[u8] = b"keepfs: unstored changes";

/// The value is the byte that is locked. Adjacent ones would merge.
#[derive(Clone, Copy)]
pub(super) enum Claim {
    Writer = 0,
    Snapshot = 2,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Claimant {
    Nobody,
    /// Perhaps in the session of an earlier daemon.
    ThisMount,
    Other,
}

impl SpooledBackups {
    pub(super) fn claimant(&self, tree: &Tree, directory: Ino, claim: Claim) -> Claimant {
        match tree.locks_of(directory).iter().find(|it| it.start == claim as u64) {
            None => Claimant::Nobody,
            Some(lock) if lock.owner == self.id => Claimant::ThisMount,
            Some(_) => Claimant::Other,
        }
    }

    /// Takes a claim, and returns its session. Blocks on the cluster.
    ///
    /// # Errors
    /// `Busy` if another mount has it.
    pub(super) fn take_claim(&self, directory: Ino, claim: Claim) -> Result<SessionId, Failure> {
        let cluster = &self.core.cluster;
        let session = cluster.wait_for_session()?;

        match cluster.submit_and_wait(session, self.lock(directory, claim)) {
            Err(Failure::Refused(Refusal::WouldBlock)) => {
                match self.claimant(&cluster.tree(), directory, claim) {
                    Claimant::ThisMount => Ok(session),
                    Claimant::Nobody | Claimant::Other => Err(Failure::Refused(Refusal::Busy)),
                }
            }
            answer => answer.map(|_| session),
        }
    }

    /// Takes the writer's claim unless the backup has it. Blocks on the cluster.
    pub(super) fn claim_for_writing(&self, backup: &SpooledBackup) -> Result<(), Failure> {
        if !self.has_writers_claim(backup) {
            self.take_claim(backup.directory, Claim::Writer)?;
            backup.is_claimed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Asks for the writer's claim ahead of the session's next command. Never blocks.
    pub(super) fn ask_for_writers_claim(&self, backup: &Arc<SpooledBackup>) {
        let session = self.core.cluster.session().filter(|_| !self.has_writers_claim(backup));
        let Some(session) = session else { return };

        let lock = self.lock(backup.directory, Claim::Writer);
        let backup = Arc::clone(backup);
        let done = move |answer: Result<_, _>| {
            backup.is_claimed.fetch_or(answer.is_ok(), Ordering::Relaxed);
        };
        self.core.cluster.submit(session, lock, Box::new(done));
    }

    /// The tree alone could show the claim of an earlier backup, whose release is on its way.
    fn has_writers_claim(&self, backup: &SpooledBackup) -> bool {
        let claimant = self.claimant(&self.core.cluster.tree(), backup.directory, Claim::Writer);
        claimant == Claimant::ThisMount && backup.is_claimed.load(Ordering::Relaxed)
    }

    /// Gives up the claims from `first` on, and then calls `done`. Never blocks.
    pub(super) fn release_claims(&self, ino: Ino, first: Claim, done: Box<dyn FnOnce() + Send>) {
        let Some(session) = self.core.last_session() else { return done() };

        let command = Command::Unlock { ino, owner: self.id, start: first as u64, end: LAST_BYTE };
        self.core.pending.releases.release(session, (ino, self.id), command, done);
    }

    fn lock(&self, ino: Ino, claim: Claim) -> Command {
        Command::Lock(Lock {
            ino,
            owner: self.id,
            start: claim as u64,
            end: claim as u64,
            mode: LockMode::Exclusive,
            wait: false,
            who: TicketInfo { pid: 0, uid: 0, command: LOCK_COMMAND.into() },
        })
    }
}
