//! Tells cheaply whether the files of a directory may have changed, so that a health check reads
//! them only then.

use crate::tree::{Ino, Tree};
use std::hash::{DefaultHasher, Hash, Hasher};

/// A hash of what a check depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint(u64);

impl Fingerprint {
    /// Covers `context`, and the name, version, mode and lock holder of up to `count` entries.
    pub(super) fn of(
        tree: &Tree,
        directory: Option<Ino>,
        count: usize,
        context: impl Hash,
    ) -> Fingerprint {
        let mut hasher = DefaultHasher::new();
        let Some(directory) = directory else { return Fingerprint(0) };
        context.hash(&mut hasher);

        for name in tree.names(directory).take(count) {
            let file = tree.lookup(directory, name).ok().and_then(|ino| tree.attributes(ino));
            let Some(file) = file else { continue };
            let holder = tree.lock_holder(file.ino).map(|holder| (holder.session.0, holder.since));
            let changed = (file.ctime.seconds(), file.ctime.nanoseconds());
            (name, file.ino.0, file.mzxid, file.aversion, changed, file.size, file.mode, holder)
                .hash(&mut hasher);
        }
        Fingerprint(hasher.finish())
    }
}
