//! What becomes of the temporary files in `/zk`, which only their own host sees.
//!
//! An editor's backup and swap files stay hidden. A file from `mkstemp` is hidden so that its
//! rename is one change of a znode. If it is left behind instead, it becomes a znode itself.

use crate::cluster::Failure;
use crate::cluster::health::paths::Paths;
use crate::edits::graft::explain;
use crate::mount::MountCore;
use crate::procfs::last_close::KILLED;
use crate::procfs::processes::Ending;
use crate::procfs::programs::Trait;
use crate::procfs::{self, hidden};
use crate::tree::{Ino, NewName, Publish, Purpose, Refusal, SessionId, WriteCommand};
use crate::util::{escape, temporary_names};
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a closed file stays hidden while its maker runs.
const RENAMED_WITHIN: Duration = Duration::from_secs(3);
/// How long an editor's file stays after its last use.
const EDITORS_KEPT_FOR: Duration = Duration::from_secs(3600);

/// What this daemon has seen of the files. After a crash, they are judged by their names.
#[derive(Default)]
pub(in crate::mount) struct ScratchFiles(Mutex<BTreeMap<Ino, Fate>>);

#[derive(Encode, Decode)]
pub(in crate::mount) struct SavedScratchFiles(BTreeMap<Ino, Fate>);

#[derive(Clone, Copy, PartialEq, Encode, Decode)]
enum Fate {
    OfEditor,
    /// It becomes a znode, at the latest when the script or program that has made it ends.
    Lasts {
        maker: Option<u32>,
    },
    /// Its writer was killed, or another file has replaced it.
    Dropped,
}

impl ScratchFiles {
    pub fn save(&self) -> SavedScratchFiles {
        SavedScratchFiles(self.0.lock().clone())
    }

    pub fn restore(&self, saved: SavedScratchFiles) {
        self.0.lock().extend(saved.0);
    }
}

pub(in crate::mount) fn is_editor(thread: u32) -> bool {
    Trait::Editor.applies_to_thread(thread)
}

impl MountCore {
    /// Notes that a thread opens the file for writing.
    pub(in crate::mount) fn note_scratch_writer(&self, ino: Ino, thread: u32, maker: Option<u32>) {
        if !is_editor(thread) {
            let mut files = self.scratch_files.0.lock();
            if !matches!(files.get(&ino), Some(Fate::Lasts { .. })) {
                files.insert(ino, Fate::Lasts { maker });
            }
        }
    }

    pub(in crate::mount) fn note_scratch_close(&self, ino: Ino, thread: u32) {
        if !Ending::of(thread).is_killed() || self.fate_of(ino) == Fate::OfEditor {
            return;
        }

        let process = procfs::processes::process_of(thread);
        let is_opener = self
            .handles
            .any(|it| it.ino == ino && (it.opener == thread || Some(it.opener) == process));

        if is_opener {
            let path = escape::line(self.scratch_paths(ino).full);
            log::warn!("the temporary file {path} is dropped: {KILLED}");
            self.scratch_files.0.lock().insert(ino, Fate::Dropped);
        }
    }

    pub(in crate::mount) fn note_scratch_replaced(&self, ino: Ino) {
        if self.has_hold(ino, Purpose::Scratch) {
            self.scratch_files.0.lock().insert(ino, Fate::Dropped);
        }
    }

    pub(in crate::mount) fn is_lasting_scratch(&self, ino: Ino) -> bool {
        matches!(self.fate_of(ino), Fate::Lasts { .. })
    }

    /// Returns how long a closed file stays hidden.
    pub(in crate::mount) fn scratch_life(&self, ino: Ino) -> Duration {
        match self.fate_of(ino) {
            Fate::OfEditor => EDITORS_KEPT_FOR,
            Fate::Lasts { maker } if maker.is_none_or(hidden::is_alive) => RENAMED_WITHIN,
            Fate::Lasts { .. } | Fate::Dropped => Duration::ZERO,
        }
    }

    /// Makes a znode of a file that is to last. Returns `false` if that must be repeated. Blocks.
    pub(in crate::mount) fn keep_scratch(&self, session: SessionId, ino: Ino) -> bool {
        let place = self.cluster.tree().future_place(ino).cloned();
        let (Fate::Lasts { .. }, Some(place)) = (self.fate_of(ino), place) else { return true };

        let publish = Publish {
            hold: Some(Purpose::Scratch),
            new_name: Some(NewName { name: place.name, replaces: false }),
            is_unseen: true,
            ..Publish::name_of(ino)
        };
        match self.cluster.submit_and_wait(session, WriteCommand::Publish(publish).to_command()) {
            // It was renamed or removed meanwhile.
            Ok(_) | Err(Failure::Refused(Refusal::Stale | Refusal::NotFound)) => true,
            Err(failure) => {
                self.report_unsaved(self.scratch_paths(ino), &explain(failure));
                matches!(failure, Failure::Refused(_))
            }
        }
    }

    /// Keeps the closed files before the mount's session ends. Blocks.
    pub(in crate::mount) fn keep_all_scratch(&self) {
        let Some(session) = self.cluster.session().filter(|_| self.cluster.has_quorum()) else {
            return;
        };

        let holds = Vec::from_iter(self.cluster.tree().holds_of(session));
        for hold in holds.iter().filter(|it| it.purpose == Purpose::Scratch) {
            if !self.handles.has_writers(hold.ino) && !self.keep_scratch(session, hold.ino) {
                return;
            }
        }
    }

    /// Forgets the files that have got a name or are gone.
    pub(in crate::mount) fn forget_ended_scratch(&self) {
        self.scratch_files.0.lock().retain(|ino, _| self.has_hold(*ino, Purpose::Scratch));
    }

    fn fate_of(&self, ino: Ino) -> Fate {
        if let Some(fate) = self.scratch_files.0.lock().get(&ino) {
            return *fate;
        }

        match self.cluster.tree().future_place(ino) {
            Some(place) if temporary_names::is_of_editor(&place.name) => Fate::OfEditor,
            _ => Fate::Lasts { maker: None },
        }
    }

    fn scratch_paths(&self, ino: Ino) -> Paths {
        let tree = self.cluster.tree();
        Paths::of(&tree, ino, tree.future_place(ino))
    }
}
