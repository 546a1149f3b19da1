//! Holds a FUSE request until its answer is current.

use super::WaitingRead;
use crate::cluster::Failure;
use crate::cluster::read_lease::{Admission, Scope};
use crate::mount::invalidate::invalidate_once;
use crate::mount::kernel::Pages;
use crate::mount::{Mount, MountCore, is_virtual};
use crate::procfs::processes::is_being_killed;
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
    /// Whether it comes through an open file. Those work offline too: a shell would take a failed
    /// read for the end of its script.
    pub is_open: bool,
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
        let fails_offline = self.core.read_lease.when_offline.fails_reads && !read.is_open;
        let on_end = move |mount: &Arc<Mount>, end| match end {
            Ok(Admission::Unconfirmed) if read.scope == Scope::Root => {
                mount.drop_root_listing(serve)
            }
            Ok(Admission::Unconfirmed) if fails_offline => serve(mount, Err(Errno::EHOSTDOWN)),
            Ok(_) => serve(mount, Ok(())),
            Err(Failure::Stopping) => serve(mount, Err(Errno::EIO)),
            // After any other error of a lookup, the kernel would detach what is mounted there.
            Err(_) => serve(mount, Err(Errno::EINTR)),
        };

        let reply = self.core.register_reply_until(self, read.thread, is_being_killed, on_end);
        let serve = Box::new(move |end| _ = reply.complete(end));
        self.core.update_read_lease(|inner, since| {
            inner.waiting.push(WaitingRead { scope: read.scope, since, serve });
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

impl MountCore {
    /// Records that the kernel is about to cache a listing of `directory`.
    pub(in crate::mount) fn mark_listed(&self, directory: Ino) {
        self.cache.inodes.mark_pages_cached(directory);

        if directory == self.view.root {
            self.read_lease.root_listings.fetch_add(1, Ordering::SeqCst);
        }
    }
}
