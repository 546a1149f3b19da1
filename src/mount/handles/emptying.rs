//! What this host's readers see of a truncation that is not committed yet.
//!
//! The rule is in `ops/data/await_write.rs`. It holds for one version of a file: once any host has
//! changed the file, readers get what the tree has.

use super::{Handles, Table};
use crate::tree::{Ino, SessionId};
use bincode::{Decode, Encode};
use std::collections::BTreeMap;

type Open = Box<dyn FnOnce() + Send>;

/// The part of an open inode that readers ask for.
#[derive(Default)]
pub(super) struct Emptying {
    /// The version whose truncation a change has taken along.
    pub taken: Option<u64>,
    /// The version that reads as empty.
    pub shown: Option<u64>,
}

/// The versions that read as empty at a handover.
#[derive(Default, Encode, Decode)]
pub(in crate::mount) struct SavedEmptyVersions(Vec<(Ino, u64)>);

/// The opens that wait, by the inode and the version that they have found.
pub(super) type WaitingOpens = BTreeMap<(Ino, u64), Vec<Open>>;

/// How far the truncation of a version has come.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::mount) enum Stage {
    /// It waits for the first write.
    Deferred,
    /// The change that applies it is on its way.
    Taken,
    /// It is either of those, and the file reads as empty on this host.
    Shown,
}

impl Handles {
    /// Returns `None` unless this mount is going to truncate that version, in its `session`.
    pub(in crate::mount) fn truncation_stage(
        &self,
        ino: Ino,
        version: u64,
        session: impl FnOnce() -> Option<SessionId>,
    ) -> Option<Stage> {
        let (stage, required) = self.table.lock().stage(ino, version)?;
        (required.is_none() || required == session()).then_some(stage)
    }

    /// Lets a version read as empty for as long as its truncation is pending.
    pub(in crate::mount) fn show_empty(&self, ino: Ino, version: u64) {
        if let Some(open) = self.table.lock().open.get_mut(&ino) {
            open.emptying.shown = Some(version);
        }
    }

    pub(in crate::mount) fn save_empty_versions(&self) -> SavedEmptyVersions {
        let table = self.table.lock();
        let shown = table.open.iter().filter_map(|(ino, it)| Some((*ino, it.emptying.shown?)));
        SavedEmptyVersions(shown.collect())
    }

    pub(in crate::mount) fn restore_empty_versions(&self, saved: SavedEmptyVersions) {
        saved.0.into_iter().for_each(|(ino, version)| self.show_empty(ino, version));
    }

    /// Records that a truncation which was taken is committed, or will never be.
    pub(in crate::mount) fn end_truncation(&self, ino: Ino) {
        let mut table = self.table.lock();
        if let Some(open) = table.open.get_mut(&ino).filter(|it| it.truncation.is_none()) {
            open.emptying = Emptying::default();
        }
    }

    /// Adds an open that waits. Returns `true` for the first, whose caller must end the wait.
    pub(in crate::mount) fn add_waiting_open(&self, ino: Ino, version: u64, open: Open) -> bool {
        let mut table = self.table.lock();
        let waiting = table.waiting_opens.entry((ino, version)).or_default();

        waiting.push(open);
        waiting.len() == 1
    }

    pub(in crate::mount) fn take_waiting_opens(&self, ino: Ino, version: u64) -> Vec<Open> {
        self.table.lock().waiting_opens.remove(&(ino, version)).unwrap_or_default()
    }
}

impl Table {
    /// Returns the stage, and the session in which alone a deferred truncation can be applied.
    fn stage(&self, ino: Ino, version: u64) -> Option<(Stage, Option<SessionId>)> {
        let open = self.open.get(&ino)?;
        let deferred = open.truncation.filter(|it| it.version == version);

        // A truncation that has failed at the release stays while the file has readers.
        let has_truncator = || self.handles.values().any(|it| it.ino == ino && it.truncates());
        let (stage, session) = match deferred {
            Some(truncation) if has_truncator() => (Stage::Deferred, truncation.session),
            None if open.emptying.taken == Some(version) => (Stage::Taken, None),
            _ => return None,
        };

        let is_shown = open.emptying.shown == Some(version);
        Some((if is_shown { Stage::Shown } else { stage }, session))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount::handles::{Handle, HandleKind, Truncation};

    const FILE: Ino = Ino(20);
    const SESSION: Option<SessionId> = Some(SessionId(7));
    const TRUNCATION: Truncation =
        Truncation { clear_set_id: false, session: SESSION, version: 3, size: 9 };

    #[test]
    fn a_version_reads_as_empty_only_while_its_truncation_is_pending() {
        type Step = fn(&Handles, &Handle);
        let show: Step = |it, _| it.show_empty(FILE, 3);
        let take: Step = |it, _| _ = it.take_truncation(FILE, SESSION);
        let end: Step = |it, _| it.end_truncation(FILE);
        let restore: Step = |it, _| it.restore_truncation(FILE, TRUNCATION);
        let fail: Step = |it, writer| it.on_write_failed(writer);
        let close: Step = |it, writer| _ = it.close(writer.fh);
        let defer: Step = |it, writer| it.defer_truncation(writer, TRUNCATION);

        for (row, (steps, expected)) in [
            (vec![], Some(Stage::Deferred)),
            (vec![take], Some(Stage::Taken)),
            (vec![take, restore], Some(Stage::Deferred)),
            (vec![take, restore, fail], None),
            (vec![show], Some(Stage::Shown)),
            (vec![show, take], Some(Stage::Shown)),
            (vec![show, defer], Some(Stage::Shown)),
            (vec![show, take, end], None),
            (vec![show, fail], None),
            (vec![show, fail, defer], Some(Stage::Deferred)),
            (vec![show, close], None),
        ]
        .into_iter()
        .enumerate()
        {
            let handles = Handles::default();
            let open = |flags| handles.open(Handle::new(FILE, flags, None, HandleKind::File));
            let _reader = open(libc::O_RDONLY);
            let writer = open(libc::O_WRONLY).unwrap();

            defer(&handles, &writer);
            assert_eq!(handles.truncation_stage(FILE, 3, || None), None, "its session is lost");

            steps.into_iter().for_each(|step| step(&handles, &writer));
            assert_eq!(handles.truncation_stage(FILE, 3, || SESSION), expected, "row {row}");
            assert_eq!(handles.truncation_stage(FILE, 4, || SESSION), None, "row {row}");
        }
    }
}
