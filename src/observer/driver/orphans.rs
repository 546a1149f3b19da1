//! Releases the unlinked inodes that this host does not have open, by a watermark that it reports
//! outside the log. See `tree/ops/watermarks.rs`.

use super::{Driver, ObserverKind};
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::peers::rpc::observer::Request;
use crate::tree::{Command, Ino, OrphanCommand, Proposal, SessionId, Tree, Zxid};
use std::collections::BTreeSet;

/// An orphan that is not released for one to two of these intervals is kept by name, so that the
/// watermark can pass it. The interval exceeds the mount's own delay of a release. In nanoseconds.
const KEEP_INTERVAL: u64 = 1_500_000_000;

#[derive(Default)]
pub(super) struct Watermark {
    up_to: Zxid,
    /// The last value that the current connection has carried.
    pub reported: Zxid,
    /// The orphans that this host does not have open.
    released: BTreeSet<Ino>,
    /// When to keep the open orphans up to `keep_up_to`.
    keep_at: u64,
    keep_up_to: Zxid,
}

impl Watermark {
    /// Raises the watermark as far as possible. Returns the commands that the log needs for the
    /// orphans that this host has open, or had.
    fn advance(&mut self, tree: &Tree, session: SessionId, now: u64) -> Vec<Command> {
        self.released.retain(|ino| tree.is_orphan(*ino));
        let kept = BTreeSet::from_iter(tree.kept_by_name(session));
        let closed = Vec::from_iter(kept.intersection(&self.released).copied());

        let pending = tree.pending_orphans(self.up_to.max(session.0));
        let is_settled = |ino| self.released.contains(&ino) || kept.contains(&ino);
        let mut open = pending.filter(|orphan| !is_settled(orphan.ino)).peekable();
        self.up_to = open.peek().map_or(tree.zxid(), |first| first.unlinked_at - 1);

        let mut overdue = Vec::new();
        if now >= self.keep_at {
            let up_to = std::mem::replace(&mut self.keep_up_to, tree.zxid());
            overdue.extend(open.take_while(|it| it.unlinked_at <= up_to).map(|it| it.ino));
            self.keep_at = now + KEEP_INTERVAL;
        }

        let let_go = |inodes: &[Ino]| Command::LetGo { inodes: inodes.to_vec() };
        let keep = |inodes: &[Ino]| OrphanCommand::Keep(inodes.to_vec()).to_command();
        let keeps = overdue.chunks(WORK_IN_ONE_ENTRY_MAX).map(keep);
        closed.chunks(WORK_IN_ONE_ENTRY_MAX).map(let_go).chain(keeps).collect()
    }
}

impl Driver {
    /// Takes a release for the watermark. Returns `false` for a command that must be proposed.
    pub(super) fn take_release(&mut self, command: &Command) -> bool {
        let Command::LetGo { inodes } = command else { return false };
        self.watermark.released.extend(inodes);
        true
    }

    /// Runs a round of releases, if one is due. A process without a mount has no open files.
    pub(super) fn release_orphans(&mut self) {
        let Some(session) = self.client.session() else { return };
        if !self.orphan_rounds.try_start(self.now) {
            return;
        }

        let mut commands = Vec::new();
        if self.shared.config.guest == ObserverKind::Process {
            commands = self.shared.tree.read().letting_go(session);
            commands.retain(|command| !self.take_release(command));
        }

        let tree = self.shared.tree.read();
        commands.extend(self.watermark.advance(&tree, session, self.now));
        let next = tree.pending_orphans(self.watermark.reported).next();
        drop(tree);

        for command in commands {
            self.submit(session, command, self.orphan_rounds.callback(), self.now);
        }
        if next.is_some_and(|orphan| orphan.unlinked_at <= self.watermark.up_to) {
            self.report_watermark(session);
        }
    }

    /// Reports the watermark, unless the replica has it.
    pub(super) fn report_watermark(&mut self, session: SessionId) {
        let Watermark { up_to, reported, .. } = self.watermark;
        if up_to <= reported {
            return;
        }

        self.watermark.reported = up_to;
        let command = OrphanCommand::Report(up_to).to_command();
        let report = Proposal { session, sequence: 0, acknowledged: 0, command };
        self.request(&Request::Propose(vec![report]));
    }
}
