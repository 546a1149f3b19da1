//! What the mounts of this crate and their replica or observer need from each other, beyond the
//! public [`super::Cluster`] and [`super::CacheSubscriber`].

use super::health::HostFacts;
use super::session_lease::SessionLease;
use super::{Cluster, Failure};
use crate::session::Deadlines;
use crate::tree::LockView;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Receives whether a barrier has also given a read lease. It runs like [`super::Done`].
pub(crate) type LeaseCallback = Box<dyn FnOnce(Result<bool, Failure>) + Send>;

/// What happens to the holders of locks when their session's lease ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LostLock {
    /// They run on beside the next holder.
    Ignore,
    /// They are stopped before the lock can pass on.
    Stop,
}

/// The opaque result of [`super::Cluster::mount_host`].
pub struct MountHostRef<'a>(pub(crate) &'a dyn MountHost);

/// The client of a mount. No method blocks.
pub(crate) trait MountHost {
    /// Returns the time without contact after which a mount is offline, or `None` if its reads are
    /// relaxed.
    fn offline_after(&self) -> Option<Duration>;

    /// Runs a barrier, and asks that writers wait for this client for one read lease from now.
    fn request_read_lease(&self, done: LeaseCallback);

    fn session_lease(&self) -> &SessionLease;

    /// Resumes the session after an expired lease, for as long as the subscription lasts.
    fn outlast_lease(&self);

    /// Returns the deadlines of this host's requests, as of its last tick.
    fn deadlines(&self) -> Deadlines;

    /// Fails this host's pending changes and barriers, as if they had timed out.
    fn fail_pending(&self);

    /// See [`is_clone`].
    fn is_clone(&self) -> bool {
        false
    }

    fn mounts(&self) -> &HostedMounts;
}

/// Returns whether this host is a clone whose original runs. Its backups would take the place of
/// the original's, so it makes none. The caller must not hold the tree.
pub(crate) fn is_clone(cluster: &dyn Cluster) -> bool {
    cluster.mount_host().is_some_and(|host| host.0.is_clone())
}

/// A mount, as its host sees it.
pub(crate) trait HostedMount: Send + Sync {
    /// Ends the read lease, and the one that is being requested, because writers may not wait for
    /// all that the mount serves from now on.
    fn revoke_read_lease(&self);

    /// Tells a mount, which does not poll for that while it is idle.
    fn on_quorum_lost(&self) {}

    /// Tells a mount that its reads wait for a download that makes progress.
    fn on_download(&self) {}

    /// Returns whether the mount has had a current tree since its start, or needs none.
    fn is_ready(&self) -> bool;

    fn report(&self, facts: &mut HostFacts);

    /// Renews what it reports of unsafe locks. May block.
    fn examine_locks(&self) {}

    /// Replaces the process of each of its locks that another process has inherited. May block.
    fn name_holders(&self, locks: &mut [LockView]);
}

/// The mounts of one replica or observer.
#[derive(Default)]
pub(crate) struct HostedMounts(Mutex<Vec<Weak<dyn HostedMount>>>);

impl HostedMounts {
    pub fn add(&self, mount: Weak<dyn HostedMount>) {
        let mut mounts = self.0.lock();
        mounts.retain(|known| known.strong_count() > 0);
        mounts.push(mount);
    }

    pub fn on_quorum_lost(&self) {
        self.all().iter().for_each(|mount| mount.on_quorum_lost());
    }

    pub fn on_download(&self) {
        self.all().iter().for_each(|mount| mount.on_download());
    }

    pub fn all(&self) -> Vec<Arc<dyn HostedMount>> {
        self.0.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
