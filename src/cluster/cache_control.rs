//! The interface through which a slow observer stops and resumes caching on its mount.

use crate::tree::Ino;

/// Receives the inodes whose pages may still be cached.
pub(crate) type OnDropped = Box<dyn FnOnce(Vec<Ino>) + Send>;

/// A mount's kernel cache. The methods do not block. A callback runs on any thread, or never if the
/// mount has ended.
pub(crate) trait CacheControl: Send + Sync {
    /// Makes every read call [`super::Cluster::follow`] first, with the inode if the kernel will
    /// cache its pages. Then drops all cached attributes and pages.
    fn suspend(&self, done: OnDropped);

    /// Drops the pages of `inos`.
    fn drop_pages(&self, inos: Vec<Ino>, done: OnDropped);

    /// Caches again once the mount shows all that the replica has applied. The whole interest set
    /// must have been sent.
    fn resume(&self, done: Box<dyn FnOnce() + Send>);
}
