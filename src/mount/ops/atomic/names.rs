//! The names that differ between processes: those of unnamed files, and of deferred removals.

use super::publish::Occasion;
use crate::mount::drafts::deferred_unlinks::DeferredUnlink;
use crate::mount::drafts::{Draft, is_atomic_name};
use crate::mount::kernel::attr::TTL_NONE;
use crate::mount::{Caller, Mount};
use crate::procfs;
use crate::procfs::processes::{process_of, with_ancestors};
use crate::procfs::programs::Trait;
use crate::tree::{Command, Ino, Name, Purpose, Role};
use fuser::{Errno, ReplyEntry};
use std::sync::Arc;
use std::time::Instant;

impl Mount {
    /// Returns this host's unnamed files that are to get the name. In a `sequential` directory,
    /// each gets another.
    fn local_unnamed(&self, parent: Ino, name: &[u8]) -> Vec<Ino> {
        let tree = self.core.cluster.tree();
        let is_kept =
            |_: &Ino| tree.attributes(parent).is_some_and(|it| it.role != Role::Sequential);
        let mut found = Vec::from_iter(tree.unnamed_at(parent, name).filter(is_kept));
        drop(tree);

        found.retain(|ino| self.is_scratch(*ino) || !self.core.drafts.of_file(*ino).is_empty());
        found
    }

    pub(in crate::mount) fn is_scratch(&self, ino: Ino) -> bool {
        self.core.has_hold(ino, Purpose::Scratch)
    }

    /// Returns the drafts of a file that the caller writes or has a descriptor of. May block.
    fn drafts_of_caller(&self, caller: Caller, ino: Ino) -> Vec<Arc<Draft>> {
        let Some(process) = process_of(caller.pid) else { return Vec::new() };
        let has_inherited = |draft: &Draft| {
            with_ancestors(process).any(|it| draft.involves(it))
                && self.core.is_held_by(draft, Box::new([process].into_iter()))
        };

        let mut drafts = self.core.drafts.of_file(ino);
        drafts.retain(|draft| draft.involves(process) || has_inherited(draft));
        drafts
    }

    /// Passes on the unnamed file that the caller finds under a name, if any.
    pub(in crate::mount) fn with_unnamed(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: Name,
        then: impl FnOnce(&Arc<Mount>, Name, Option<Ino>) + Send + 'static,
    ) {
        let unnamed = self.local_unnamed(parent, &name);
        if unnamed.is_empty() {
            return then(self, name, None);
        }

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let finds = |ino: &Ino| {
                mount.is_scratch(*ino) || !mount.drafts_of_caller(caller, *ino).is_empty()
            };
            then(&mount, name, unnamed.into_iter().find(finds));
        });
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

        self.with_unnamed(caller, parent, name, move |mount, name, unnamed| {
            let file = unnamed.and_then(|ino| mount.core.cluster.tree().attributes(ino));
            match file {
                Some(file) => mount.core.reply_entry(reply, &file, TTL_NONE),
                None => mount.lookup_in_turn(caller, parent, &name, reply),
            }
        });
    }

    /// Publishes the caller's drafts of a file that it syncs, renames or links.
    pub(in crate::mount) fn after_own_drafts(
        self: &Arc<Self>,
        caller: Caller,
        ino: Option<Ino>,
        occasion: Occasion,
        then: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        let Some(ino) = ino.filter(|ino| !self.core.drafts.of_file(*ino).is_empty()) else {
            return then(self, Ok(()));
        };

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            let drafts = mount.drafts_of_caller(caller, ino);
            let this = Arc::clone(&mount);
            mount.publish_drafts(caller, drafts, occasion, Box::new(move |it| then(&this, it)));
        });
    }

    /// Defers an UNLINK with which a tool begins to replace an atomic file.
    pub(in crate::mount) fn defer_unlink(&self, caller: Caller, parent: Ino, name: &[u8]) -> bool {
        let tree = self.core.cluster.tree();
        let found = tree.lookup(parent, name).ok().and_then(|ino| tree.attributes(ino));
        let is_numbered = tree.attributes(parent).is_some_and(|it| it.role == Role::Sequential);
        let file = found.filter(|it| it.is_file() && is_atomic_name(&tree, parent, name));
        let Some(file) = file.filter(|_| !is_numbered) else { return false };
        drop(tree);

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
                at,
            })
    }
}
