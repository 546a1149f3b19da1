//! Reads of what only one handle or script sees: a draft, or a version that was replaced.

use crate::mount::handles::Handle;
use crate::mount::{Caller, Mount};
use crate::tree::{Attributes, Content, Ino};
use fuser::Errno;
use std::sync::atomic::Ordering;

impl Mount {
    /// Returns what a handle reads directly, if that is a draft, the version that it has begun, or
    /// a file that this host has truncated. `read` is the offset and length of a READ.
    pub(in crate::mount) fn private_content(
        &self,
        handle: &Handle,
        read: Option<(u64, u64)>,
    ) -> Option<Result<Content, Errno>> {
        let Handle { ino, fh, .. } = *handle;
        if let Some(draft) = self.core.drafts.read_through(handle) {
            return Some(draft.failure().map_or_else(|| Ok(draft.content()), Err));
        }
        if self.core.reads_as_empty(ino) && !self.core.versions.has_version(ino, fh) {
            return Some(Ok(Content::empty()));
        }

        self.core.versions.has_reader(ino, fh).then(|| match read {
            Some((offset, length)) => self.core.version_to_read(ino, fh, offset, length),
            None => self.core.version_of(ino, fh),
        })
    }

    /// Returns the attributes for a GETATTR by a writer or a reader, if they differ from `file`.
    pub(in crate::mount) fn private_attributes(
        &self,
        caller: Caller,
        file: Attributes,
        fh: Option<u64>,
    ) -> Option<Attributes> {
        let ino = file.ino;
        let drafts = self.core.drafts.of_file(ino);
        let is_read_back = drafts.iter().any(|it| it.is_read_back.load(Ordering::Relaxed));
        let draft = match fh {
            _ if drafts.is_empty() => None,
            Some(fh) => self.core.handles.get(fh).and_then(|it| self.core.drafts.read_through(&it)),
            None => self.core.drafts.seen_by(caller.pid, ino, None),
        };

        let of_draft = draft.map(|it| it.progress.lock().overlay(file));
        let seen = of_draft.or_else(|| self.core.as_seen_by_reader(caller.pid, file, fh));

        // The kernel keeps one size for all processes, which `lseek` and `sendfile` trust. While a
        // script reads its draft, that is the draft's.
        let is_shared = match of_draft {
            Some(own) => is_read_back || own.size > file.size && own.mode == file.mode,
            None => !is_read_back && seen.is_none_or(|it| it == file),
        };
        if fh.is_none() && !is_shared {
            // The kernel then passes the reply on without caching it.
            self.core.invalidate_attributes(ino);
        }
        seen
    }

    /// Lets a new handle read the draft of the caller's script. Returns `false` if there is none.
    pub(in crate::mount) fn read_back(&self, caller: Caller, handle: &mut Handle) -> bool {
        let Some(draft) = self.core.drafts.seen_by(caller.pid, handle.ino, None) else {
            return false;
        };

        handle.reads_draft_of = Some(draft.handle.fh);
        draft.is_read_back.store(true, Ordering::Relaxed);
        true
    }

    /// Returns whether only another process may open the file, because it has no version yet.
    pub(in crate::mount) fn is_unreadable_yet(&self, caller: Caller, ino: Ino) -> bool {
        let is_unnamed = self.core.cluster.tree().future_place(ino).is_some();
        is_unnamed
            && self.core.is_atomic_file(ino)
            && self.core.drafts.seen_by(caller.pid, ino, None).is_none()
    }
}
