//! Deferred work: long cleanups that are split over several log entries.
//!
//! This covers the resources of ended sessions, the contents of removed directories, and grants to
//! very many waiters. The entry that causes the work does the first batch, which is nearly always
//! all of it. The leader then proposes [`super::Command::Work`] while [`Tree::has_work`] returns
//! `true`. Each batch depends only on the tree, so all replicas do the same work.
//!
//! A batch has 1,000 removals, releases and grants. The order is locks, names, orphans, and the
//! contents of removed directories.
//!
//! An ended session can do nothing more, and its host opens a new one without waiting. Until their
//! turn comes, its ephemeral entries stay visible and its locks exclude others. A removed directory
//! leaves its place at once, takes no new names, and is emptied afterward.
//!
//! The bound of each command:
//!
//! - `OpenSession`, `MoveSession`, `CloseSession`, `ExpireSessions`: 16,384 sessions, including
//!   those not yet cleaned up (ENOSPC)
//! - `Unlink`, `RemoveDirectory`, `Link`, `Create`: A few searches. An orphan is recorded for up to
//!   16,384 sessions.
//! - `Create` in a `sequential` directory: Skips 100 used numbers singly, then in doubling strides:
//!   a few hundred searches
//! - `Rename`: A few searches. A directory's new place has at most 4,096 ancestors (ENAMETOOLONG).
//! - `Write`, `SetAttributes`, `Allocate`: `max_file_size`, at most 16 MiB. A chunk is copied if a
//!   snapshot shares it.
//! - `SetXattr`, `RemoveXattr`: 16 KiB of xattrs
//! - `LetGo`: 1,000 inodes (EINVAL)
//! - `Lock`, `Unlock`, `CancelWait`: The queue's length; 1,000 grants
//! - Deadlock detection: 262,144 pairs. Beyond that, the request is queued.
//! - `JoinQueue`, `DropTicket`: 65,536 tickets (ENOLCK); one search for a name's next ticket; 1,000
//!   grants
//! - `AsOwner`, `DropSetId`: The bound of the wrapped command; one inode
//! - `EndEphemeral`, `EndEntry`: One removal or rename
//! - A writer's command: 1,000 closes (EINVAL), and one file
//! - A publication: 80,000 edits (EINVAL), each applied twice
//! - `RecordSnapshot`: Three names, and a manifest within `max_file_size`
//! - `Found`, `SetMembers`: The member list
//! - `IssueToken`, `RedeemToken`, `RevokeToken`: 1,024 tokens (ENOSPC), 8,192 uses each. One that
//!   observers used stays until it is revoked.
//!
//! A session caches at most 4,096 results. Orphans count toward the inode limit. These limits also
//! bound the deferred work.

use super::txn::Txn;
use super::{Ino, Refusal, Reply, SessionId, Tree};

impl Tree {
    /// Returns whether deferred work remains for [`super::Command::Work`].
    pub fn has_work(&self) -> bool {
        self.locks.has_work()
            || self.znodes.has_work()
            || !self.ended_sessions.is_empty()
            || !self.dirs_to_empty.is_empty()
            || self.watermarks.first_passed().is_some()
    }

    /// Sets the budget of deferred work per entry, for tests. All replicas must use the same value,
    /// so call it before the first entry and after each restart.
    #[cfg(any(test, feature = "sim"))]
    pub fn limit_work(&mut self, work: usize) {
        self.work_budget = work;
    }
}

impl Txn<'_> {
    /// Runs [`super::Command::Work`], which only the cluster itself may propose.
    pub fn continue_deferred_work(&mut self) -> Result<Reply, Refusal> {
        if self.session != SessionId::NONE {
            return Err(Refusal::NotPermitted);
        }
        self.run_deferred_work();
        Ok(Reply::Done)
    }

    /// Performs one batch of deferred work. Locks come first, because other clients wait for them.
    pub fn run_deferred_work(&mut self) {
        if !self.tree.ended_sessions.is_empty() && !self.tree.watermarks.pending.is_empty() {
            self.tree.raise_lowest_watermark();
        }

        let mut budget = self.tree.work_budget;
        self.release_ended_locks(&mut budget);
        self.clean_up_client_sessions(&mut budget);
        while budget > 0
            && let Some((session, _)) = self.tree.ended_sessions.first()
        {
            self.clean_up_session(session, &mut budget);
        }
        while budget > 0
            && let Some((directory, ())) = self.tree.dirs_to_empty.first()
        {
            self.empty_directory(directory, &mut budget);
        }
        self.release_passed_orphans(&mut budget);
    }

    /// Closes an ended session's files, and releases its entries and orphans, within `budget`.
    /// Drops the session once nothing remains.
    fn clean_up_session(&mut self, session: SessionId, budget: &mut usize) {
        for close in Vec::from_iter(self.tree.holds_of(session).take(*budget)) {
            self.close_hold(session, close);
            *budget -= 1;
        }
        while *budget > 0
            && let Some(((parent, cookie), ())) =
                self.tree.ended_sessions.get(session).and_then(|ended| ended.ephemerals.first())
        {
            self.end_entry(parent, cookie);
            *budget -= 1;
        }
        while *budget > 0
            && let Some(ino) = self.first_kept_orphan(session)
        {
            self.release_orphan(ino, session);
            *budget -= 1;
        }
        if *budget > 0 {
            *budget -= 1;
            self.tree.ended_sessions.remove(session);
        }
    }

    /// Deletes the entries of a removed directory, within `budget`. Subdirectories that are not
    /// empty are queued for the same treatment.
    fn empty_directory(&mut self, directory: Ino, budget: &mut usize) {
        while *budget > 0
            && let Some(cookie) = self.first_cookie(directory)
        {
            self.end_entry(directory, cookie);
            *budget -= 1;
        }
        if *budget > 0 {
            *budget -= 1;
            self.tree.dirs_to_empty.remove(directory);
            self.free_if_released(directory);
        }
    }

    fn first_kept_orphan(&self, session: SessionId) -> Option<Ino> {
        self.tree.kept_by_name(session).next()
    }

    fn first_cookie(&self, directory: Ino) -> Option<u64> {
        let entries = &self.directory(directory).ok()?.entries;
        entries.after(0).next().map(|(cookie, _)| cookie)
    }
}
