//! The names that differ between processes: those of unnamed files, and of deferred removals.

use super::publish::Occasion;
use crate::mount::drafts::deferred_unlinks::DeferredUnlink;
use crate::mount::drafts::is_atomic_name;
use crate::mount::kernel::attr::TTL_NONE;
use crate::mount::{Caller, Mount};
use crate::procfs;
use crate::procfs::programs::Trait;
use crate::tree::{Command, Ino, Name, Purpose, Role, WriteCommand};
use fuser::{Errno, ReplyEntry};
use std::sync::Arc;
use std::time::Instant;

impl Mount {
    /// Returns the unnamed file that the caller finds under a name: a draft of its script, or a
    /// temporary file of this host that hides no znode. In a `sequential` directory, each file
    /// gets another name.
    pub(in crate::mount) fn unnamed_for(
        &self,
        caller: Caller,
        parent: Ino,
        name: &[u8],
    ) -> Option<Ino> {
        let tree = self.core.cluster.tree();
        let unnamed = Vec::from_iter(tree.unnamed_at(parent, name));
        if unnamed.is_empty() || tree.attributes(parent)?.role == Role::Sequential {
            return None;
        }
        let is_free = tree.lookup(parent, name).is_err();
        drop(tree);

        unnamed.into_iter().find(|ino| {
            let drafts = self.core.drafts.of_script(caller.pid, *ino);
            is_free && self.is_scratch(*ino) || drafts.iter().any(|it| it.failure().is_none())
        })
    }

    pub(in crate::mount) fn is_scratch(&self, ino: Ino) -> bool {
        self.core.has_hold(ino, Purpose::Scratch)
    }

    /// Handles a LOOKUP from any process but the inotify helper.
    pub(in crate::mount) fn lookup_for_process(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: Name,
        reply: ReplyEntry,
    ) {
        if self.core.deferred_unlinks.removers(parent, &name).contains(&caller.pid) {
            return reply.error(Errno::ENOENT);
        }

        let unnamed = self.unnamed_for(caller, parent, &name);
        let Some(file) = unnamed.and_then(|ino| self.core.cluster.tree().attributes(ino)) else {
            return self.lookup_in_turn(caller, parent, &name, reply);
        };

        let draft = self.core.drafts.seen_by(caller.pid, file.ino, None);
        let seen = draft.map_or(file, |it| it.progress.lock().overlay(file));
        self.core.handles.note_getattr(file.ino, caller.pid);
        self.core.reply_entry(reply, &seen, TTL_NONE);
    }

    /// Publishes the drafts of a file that their script syncs, resizes or links.
    pub(in crate::mount) fn after_own_drafts(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        occasion: Occasion,
        then: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        let drafts = self.core.drafts.of_script(caller.pid, ino);
        let mount = Arc::clone(self);
        self.publish_drafts(caller, drafts, occasion, Box::new(move |it| then(&mount, it)));
    }

    /// Returns this host's unnamed files that are to appear in a directory.
    fn unnamed_in(&self, directory: Ino) -> Vec<Ino> {
        let Some(session) = self.core.last_session() else { return Vec::new() };
        let tree = self.core.cluster.tree();

        let held = tree.holds_of(session).map(|hold| hold.ino);
        held.filter(|it| tree.future_place(*it).is_some_and(|at| at.parent == directory)).collect()
    }

    /// Returns whether the caller removes a directory only because it looks empty.
    pub(in crate::mount) fn would_prune_unnamed(&self, caller: Caller, directory: Ino) -> bool {
        let lasts = |ino| !self.is_scratch(ino) || self.core.is_lasting_scratch(ino);
        self.unnamed_in(directory).into_iter().any(lasts)
            && Trait::Pruner.applies_to_thread(caller.pid)
    }

    /// Returns the new files that the caller's script is writing in a directory.
    pub(in crate::mount) fn own_unnamed_in(&self, caller: Caller, directory: Ino) -> Vec<Ino> {
        let mut files = self.unnamed_in(directory);
        files.retain(|ino| !self.core.drafts.of_script(caller.pid, *ino).is_empty());
        files
    }

    /// Unlinks such files once their script has removed the directory. It could not list them, and
    /// may go on to write and close them.
    pub(in crate::mount) fn unlink_unnamed(&self, files: &[Ino]) {
        let Some(session) = self.core.last_session() else { return };
        for ino in files {
            log::warn!("the new file with inode {ino} was removed with its directory while open");
            self.core.cluster.submit(
                session,
                WriteCommand::Unlink(*ino).to_command(),
                Box::new(drop),
            );
        }
    }

    /// Defers an UNLINK with which a tool begins to replace an atomic file or a node's `backup`.
    pub(in crate::mount) fn defer_unlink(&self, caller: Caller, parent: Ino, name: &[u8]) -> bool {
        let tree = self.core.cluster.tree();
        let found = tree.lookup(parent, name).ok().and_then(|ino| tree.attributes(ino));
        let is_numbered = tree.attributes(parent).is_some_and(|it| it.role == Role::Sequential);
        let Some(file) = found.filter(|_| !is_numbered) else { return false };
        let is_atomic = file.is_file() && is_atomic_name(&tree, parent, name);
        let has_snapshot = tree.stream_latest(file.ino).is_some();
        let had_draft = tree.drafting_sessions(file.ino).next().is_some();
        drop(tree);

        if !(is_atomic || has_snapshot && self.may_replace_stream(caller, &file)) {
            return false;
        }

        // `tar --remove-files` does not open an empty file.
        let program = procfs::name(caller.pid).unwrap_or_default();
        let unlinks = &self.core.deferred_unlinks;
        let replaces = Trait::Replacer.applies_to(&program)
            && !unlinks.has_read(caller.pid, file.ino)
            && (file.size > 0 || !Trait::Archiver.applies_to(&program))
            && self.core.squashed(caller, Command::Unlink { parent, name: name.into() }).is_ok();

        let at = Instant::now();
        replaces
            && unlinks.defer(DeferredUnlink {
                caller,
                parent,
                name: name.into(),
                ino: file.ino,
                version: file.version,
                had_draft,
                is_inherited: false,
                at,
            })
    }
}
