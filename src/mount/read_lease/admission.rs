//! Holds a FUSE request until its answer is current.

use super::WaitingRead;
use crate::cluster::Failure;
use crate::cluster::read_lease::{Admission, Scope};
use crate::mount::invalidate::invalidate_once;
use crate::mount::kernel::Pages;
use crate::mount::pending::replies::CancelCheck;
use crate::mount::{Mount, MountCore, is_virtual};
use crate::procfs::processes::{has_alarm, has_termination_signal, is_being_killed};
use crate::tree::Ino;
use fuser::Errno;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A request that reads the tree.
#[derive(Clone, Copy)]
pub(crate) struct Read {
    pub ino: Ino,
    pub thread: u32,
    pub scope: Scope,
    pub subject: Subject,
}

/// What a request reads, which decides its answer on a mount that is offline.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Subject {
    /// Names or attributes. They come from the last tree, or fail with `offline=fail`.
    Path,
    /// The attributes of an open file. They come from the last tree.
    OpenFile,
    /// Contents for the caller. They wait: a shell would take an error for the end of its script.
    Contents,
    /// Contents for the page cache. They cannot wait, because every writer would wait for their
    /// locked pages. They fail for a handle that was opened in this outage. An older one gets the
    /// last tree, so that a running program is not killed by SIGBUS.
    Pages { fh: u64 },
}

type Serve = Box<dyn FnOnce(&Arc<Mount>, Result<(), Errno>) + Send>;

impl Mount {
    /// Calls `serve` once the request can be answered, or with the error to answer it with.
    pub(in crate::mount) fn under_lease(
        self: &Arc<Self>,
        read: Read,
        serve: impl FnOnce(&Arc<Mount>, Result<(), Errno>) + Send + 'static,
    ) {
        if is_virtual(read.ino) || self.core.read_lease.covers_read() {
            return serve(self, Ok(()));
        }
        self.wait_for_lease(read, Box::new(serve));
    }

    fn wait_for_lease(self: &Arc<Self>, read: Read, serve: Serve) {
        let on_end = move |mount: &Arc<Mount>, end| match end {
            Ok(Admission::Unconfirmed) => mount.answer_unconfirmed(read, serve),
            Ok(Admission::Current) => serve(mount, Ok(())),
            Err(failure) => serve(mount, Err(errno_of_wait(failure))),
        };
        self.enqueue_read(read, false, is_being_killed, on_end);
    }

    /// Decides about a request that has waited for the cluster in vain.
    fn answer_unconfirmed(self: &Arc<Self>, read: Read, serve: Serve) {
        let when_offline = &self.core.read_lease.when_offline;
        // Backups and their reports are needed most in an outage.
        let waits = || when_offline.holds_reads && !self.core.cluster.tree().is_backup(read.ino);

        // A `read` of a file that is mapped for writing uses the page cache too.
        let is_refused = |fh| {
            self.core.read_lease.was_opened_offline(fh)
                && !self.core.cache.mapped.is_mapped(read.ino)
        };

        match read.subject {
            _ if read.scope == Scope::Root => self.drop_root_listing(serve),
            Subject::Path if when_offline.fails_reads => serve(self, Err(Errno::EHOSTDOWN)),
            Subject::Pages { fh } if waits() && is_refused(fh) => serve(self, Err(Errno::EIO)),
            Subject::Contents if waits() => {
                let on_end = move |mount: &Arc<Mount>, end: Result<Admission, Failure>| {
                    serve(mount, end.map(drop).map_err(errno_of_wait));
                };
                self.enqueue_read(read, true, is_told_to_stop, on_end);
            }
            _ => serve(self, Ok(())),
        }
    }

    fn enqueue_read(
        self: &Arc<Self>,
        read: Read,
        outlasts_outage: bool,
        ends_wait: CancelCheck,
        on_end: impl FnOnce(&Arc<Mount>, Result<Admission, Failure>) + Send + 'static,
    ) {
        let reply = self.core.register_reply_until(self, read.thread, ends_wait, on_end);
        let is_canceled = Box::new(reply.cancellation());
        let serve = Box::new(move |end| _ = reply.complete(end));

        self.core.update_read_lease(|inner, since| {
            let scope = read.scope;
            inner.waiting.push(WaitingRead { scope, since, outlasts_outage, is_canceled, serve });
        });
    }

    /// A cached listing is guarded only by its directory's attributes, and those of the root do not
    /// wait. Without it, the listing itself does.
    fn drop_root_listing(self: &Arc<Self>, serve: Serve) {
        let sent = self.core.read_lease.root_listings.load(Ordering::SeqCst);
        if sent == self.core.read_lease.dropped_root_listings.load(Ordering::SeqCst) {
            return serve(self, Ok(()));
        }

        let mount = Arc::clone(self);
        self.core.pending.pool.run(move || {
            invalidate_once(&mount, mount.core.view.root, Pages::Invalidate);
            mount.core.read_lease.dropped_root_listings.fetch_max(sent, Ordering::SeqCst);
            serve(&mount, Ok(()));
        });
    }
}

fn errno_of_wait(failure: Failure) -> Errno {
    match failure {
        Failure::Stopping => Errno::EIO,
        // After any other error of a lookup, the kernel would detach what is mounted there.
        _ => Errno::EINTR,
    }
}

/// Returns whether a thread has a signal that is meant to end what it does. Programs do not expect
/// others, such as SIGCHLD, to interrupt the read of a file.
fn is_told_to_stop(thread: u32) -> bool {
    has_termination_signal(thread) || has_alarm(thread)
}

impl MountCore {
    /// Records that the kernel is about to cache a listing of `directory`.
    pub(in crate::mount) fn mark_listed(&self, directory: Ino) {
        self.cache.inodes.mark_pages_cached(directory);

        if directory == self.view.root {
            self.read_lease.root_listings.fetch_add(1, Ordering::SeqCst);
        }
    }
}
