//! Names the drafts that were dropped, and those that stay open, in the log and in the status.

use super::draft::Draft;
use crate::cluster::health::HostFacts;
use crate::cluster::health::paths::{Paths, full_path};
use crate::cluster::health::unsaved_files::{OpenDraft, UnsavedFile};
use crate::mount::MountCore;
use crate::procfs;
use crate::procfs::last_close::KILLED;
use crate::tree::{Ino, SessionId};
use crate::util::escape;
use bincode::{Decode, Encode};
use fuser::Errno;
use std::time::{Duration, Instant};

/// The status names this many unsaved files, each for this long.
const UNSAVED_MAX: usize = 16;
const UNSAVED_SHOWN_FOR: Duration = Duration::from_secs(3600);
/// It also lists this many drafts that have been open for this long.
const OPEN_MAX: usize = 16;
const OPEN_SHOWN_AFTER: Duration = Duration::from_secs(60);

pub(super) struct Unsaved {
    file: UnsavedFile,
    full_path: String,
    at: Instant,
}

#[derive(Encode, Decode)]
pub(super) struct SavedUnsaved {
    path: String,
    why: String,
    full_path: String,
    age: Duration,
}

impl Unsaved {
    pub(super) fn save(&self) -> SavedUnsaved {
        let Unsaved { file, full_path, at } = self;
        let UnsavedFile { path, why } = file.clone();

        SavedUnsaved { path, why, full_path: full_path.clone(), age: at.elapsed() }
    }
}

impl SavedUnsaved {
    pub(super) fn restore(self) -> Unsaved {
        let SavedUnsaved { path, why, full_path, age } = self;
        Unsaved { file: UnsavedFile { path, why }, full_path, at: Instant::now() - age }
    }
}

impl MountCore {
    /// Reports a file that a writer has truncated under an earlier daemon, and that is unchanged.
    pub(in crate::mount) fn report_untruncated(&self, ino: Ino) {
        if self.drafts.of_file(ino).is_empty() {
            let paths = Paths::of(&self.cluster.tree(), ino, None);
            self.report_unsaved(paths, "the daemon has stopped meanwhile");
        }
    }

    /// Drops a draft, and reports its file as unsaved. Its further requests fail.
    pub(in crate::mount) fn lose(&self, draft: &Draft, errno: Errno, why: &str) {
        if !draft.fail(errno) {
            return;
        }

        let ino = draft.handle.ino;
        let directory = draft.progress.lock().place.as_ref().map(|place| place.parent);
        let tree = self.cluster.tree();
        let paths = draft.paths(&tree);
        let is_removed = tree.path(directory.unwrap_or(ino)).is_none();
        drop(tree);

        // A finished version would have been removed too.
        if is_removed {
            log::warn!("{} was removed before it was finished", escape::line(paths.full));
        } else {
            self.report_unsaved(paths, why);
        }
    }

    /// Drops a draft whose writer is killed. The caller of its opener sees that one's death, so
    /// only the log names it.
    pub(super) fn drop_for_killed(&self, draft: &Draft, writer: u32) {
        let why =
            format!("{KILLED} ({}, process {writer})", procfs::name(writer).unwrap_or_default());
        if writer != draft.opener() {
            return self.lose(draft, Errno::EIO, &why);
        }

        let path = draft.paths(&self.cluster.tree()).full;
        if draft.fail(Errno::EIO) {
            log::warn!("{}", escape::line(UnsavedFile { path, why }));
        } else {
            // Ctrl-C may have ended a writer first.
            self.drafts
                .unsaved
                .lock()
                .retain(|it| it.full_path != path || !it.file.why.starts_with(KILLED));
        }
    }

    pub(in crate::mount) fn report_drafts(&self, facts: &mut HostFacts) {
        let mut unsaved = self.drafts.unsaved.lock();
        unsaved.retain(|it| it.at.elapsed() < UNSAVED_SHOWN_FOR);
        facts.unsaved_files.extend(unsaved.iter().map(|it| it.file.clone()));
        drop(unsaved);

        let open = self.drafts.all().into_iter().filter_map(|draft| self.describe_open(&draft));
        facts.open_drafts.extend(open.take(OPEN_MAX));
    }

    fn describe_open(&self, draft: &Draft) -> Option<OpenDraft> {
        let progress = draft.progress.lock().clone();
        if progress.outcome.is_some() || progress.age() < OPEN_SHOWN_AFTER {
            return None;
        }

        let mut processes = progress.involved.iter().rev().copied();
        let pid = processes.find(|it| procfs::hidden::is_alive(*it)).unwrap_or(progress.opener);
        Some(OpenDraft {
            path: draft.paths(&self.cluster.tree()).public,
            pid,
            command: procfs::name(pid),
            open_secs: progress.age().as_secs(),
        })
    }

    /// Names a file in the log and in the status.
    pub(in crate::mount) fn report_unsaved(
        &self,
        Paths { full: full_path, public }: Paths,
        why: &str,
    ) {
        let file = UnsavedFile { path: public, why: why.into() };
        log::warn!("{}", escape::line(UnsavedFile { path: full_path.clone(), ..file.clone() }));

        let mut unsaved = self.drafts.unsaved.lock();
        unsaved.retain(|it| it.full_path != full_path);
        unsaved.push_front(Unsaved { file, full_path, at: Instant::now() });
        unsaved.truncate(UNSAVED_MAX);
    }

    /// Ends the warning about a file that has now been saved.
    pub(in crate::mount) fn note_saved(&self, ino: Ino) {
        if !self.drafts.unsaved.lock().is_empty() {
            let path = full_path(&self.cluster.tree(), ino);
            self.drafts.unsaved.lock().retain(|it| it.full_path != path);
        }
    }

    pub(in crate::mount) fn lose_drafts_of(&self, session: SessionId) {
        for draft in self.drafts.all() {
            let progress = draft.progress.lock();
            let is_lost = progress.is_written && progress.session == Some(session);
            drop(progress);

            if is_lost && !draft.is_being_published() {
                self.lose(&draft, Errno::EIO, "this host has lost its session");
            }
        }
    }
}
