//! Calls from the shared machinery of a mount into its parts.
//!
//! Each part holds the [`MountCore`], so the core must not hold a part: an unmount would then free
//! neither. Calls in that direction are made in two ways:
//!
//! * The core calls [`Hooks`], which refers to the parts weakly.
//! * The invalidator passes the events of the change feed to [`Mount`], which distributes them.

use crate::mount::backup::spool::{SpoolOperation, SpooledBackups};
use crate::mount::ephemeral::{Ephemerals, PendingEphemeral};
use crate::mount::locks::Locks;
use crate::mount::pending::waiters::{Wait, WaitOutcome};
use crate::mount::{Caller, Mount, MountCore};
use crate::tree::{Batch, Change, Command, Ino, Refusal, SessionId};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

/// The calls that the core makes into parts. A hook does nothing once its part has been dropped,
/// which happens only after the FUSE session has ended.
pub(super) struct Hooks {
    spool: Weak<SpooledBackups>,
    ephemerals: Weak<Ephemerals>,
    locks: Weak<Locks>,
}

impl Hooks {
    pub(super) fn new(
        spool: &Arc<SpooledBackups>,
        ephemerals: &Arc<Ephemerals>,
        locks: &Arc<Locks>,
    ) -> Hooks {
        Hooks {
            spool: Arc::downgrade(spool),
            ephemerals: Arc::downgrade(ephemerals),
            locks: Arc::downgrade(locks),
        }
    }

    /// Attaches a command that is about to be submitted to the spooled backup that it affects. See
    /// [`SpooledBackups::begin_operation`].
    pub(super) fn begin_spool_operation(
        &self,
        caller: Caller,
        command: &Command,
    ) -> Result<Option<SpoolOperation>, Refusal> {
        self.spool.upgrade().map_or(Ok(None), |spool| spool.begin_operation(caller, command))
    }

    /// Returns the process-bound or leased entry that `command` would create, with the part that
    /// must watch it.
    pub(super) fn pending_ephemeral(
        &self,
        command: &Command,
    ) -> Option<(Arc<Ephemerals>, PendingEphemeral)> {
        let ephemerals = self.ephemerals.upgrade()?;
        let entry = ephemerals.pending_entry(command)?;
        Some((ephemerals, entry))
    }

    /// Returns whether a range of the file is locked through this mount.
    pub(super) fn is_locked(&self, ino: Ino) -> bool {
        self.locks.upgrade().is_some_and(|locks| locks.is_locked(ino))
    }
}

impl MountCore {
    pub(super) fn hooks(&self) -> &Hooks {
        self.hooks.get().expect("`Mount::new` sets the hooks")
    }
}

impl Mount {
    /// Updates waiters, orphans and process bindings for a batch. `session` is the mount's own.
    pub(super) fn dispatch_batch(&self, session: Option<SessionId>, batch: &Batch) {
        self.core.note_root_attributes();
        self.ephemerals.follow(batch);
        for applied in &batch.applied {
            for change in &applied.changes {
                self.dispatch_change(session, change);
            }
        }
    }

    /// Passes one change to the parts that it concerns. `own` is the mount's session.
    pub(super) fn dispatch_change(&self, own: Option<SessionId>, change: &Change) {
        if let Change::Data { ino, offset: 0, length } = *change {
            self.note_rewrite(ino, length);
        }

        match change {
            Change::Orphaned { ino } => {
                self.tickets.on_unlinked(*ino);
                self.core.cache.orphaned(*ino, &self.core.cluster.tree());
                if !self.core.handles.retain_if_open(*ino) {
                    self.core.release_orphan(*ino);
                }
            }
            Change::Attributes { ino } | Change::Data { ino, .. }
                if self.core.cache.unlinked.last_attributes(*ino).is_some() =>
            {
                self.core.cache.save_unlinked_attrs(*ino, &self.core.cluster.tree());
            }
            Change::Removed { parent, name, ino } => {
                self.core.name_removed(*parent, *ino);
                self.core.note_displaced(*parent, name, *ino);
            }
            Change::Replaced { parent, name, old, .. } => {
                self.core.note_displaced(*parent, name, *old);
            }
            Change::Freed { ino } => self.core.handles.freed(*ino),
            Change::Granted { session, ino, waiter, token } if Some(*session) == own => {
                // The grant is for either a byte range or a ticket. Ending the other wait has no
                // effect.
                self.core
                    .pending
                    .waiters
                    .end(Wait::Range(*ino, *waiter), WaitOutcome::Granted(*token));
                self.core.pending.waiters.end(Wait::Ticket(*ino), WaitOutcome::Granted(*token));
            }
            Change::Broken { session, ino, owner } if Some(*session) == own => {
                log::warn!("an operator has broken this mount's lock on inode {ino}");
                self.locks.lock_broken(*ino, *owner);
            }
            _ => {}
        }
    }

    /// Drops the locks and ends the waits of a lost session. The next session, which may be open
    /// already, is not affected.
    ///
    /// Handles need no update: each compares the session of its lock with the current one. Exit
    /// watchers remove tickets by inode number, and those are never reused.
    pub(super) fn session_lost(&self, session: SessionId) {
        if self.core.channel.kernel.get().is_none_or(|kernel| kernel.is_connected()) {
            log::warn!(
                "session {session} is lost: its locks, tickets and ephemeral entries are gone"
            );
        }
        // The guard may not have seen those of this session yet.
        self.core.handles.holdings().forget_before(session);
        self.locks.session_lost(session);
        self.core.lose_drafts_of(session);
        self.core.pending.releases.session_lost(session);
        self.core.pending.waiters.session_lost(session);
    }

    /// Checks every waiting lock request against the tree. Needed after a Raft snapshot is
    /// installed, because the grants it contains produce no change events.
    pub(super) fn recheck_grants(&self) {
        for wait in self.core.pending.waiters.waits() {
            match wait {
                Wait::Range(ino, waiter) => self.locks.check_grant(ino, waiter),
                Wait::Ticket(ticket) => self.tickets.check_grant(ticket),
                Wait::Reopen(_) | Wait::Close(_) | Wait::BackupRequest(_) | Wait::Session => (),
            }
        }
    }

    /// Ends every wait, so that no request hangs once the mount stops serving.
    ///
    /// A script would go on without its lock, so the owner of a persistent or guarded mount decides
    /// about those waits: it leaves them to the keeper, or has the guard end their scripts first.
    pub(super) fn end_all_waits(&self) {
        self.core.drafts.is_stopping.store(true, Ordering::Relaxed);
        self.core.read_lease.end_waits();
        if !self.core.keeps_waits() || self.core.holdings_file().is_none() {
            self.core.pending.waiters.close();
        }
        self.core.pending.replies.close();
        self.listings.close();
        self.core.invalidation.watermark.close();
    }
}
