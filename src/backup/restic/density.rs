//! Records in a node that its file is *dense*: all of it is allocated, even its zeros.
//!
//! restic's nodes have no field for that, and a new one would not pass through other programs. No
//! access time is saved, so that field has the mark: it is a nanosecond after the mtime.

use jiff::{SignedDuration, Timestamp};
use rustic_core::repofile::Metadata;

/// Sets the mtime of an entry, and whether it is dense.
pub(super) fn set_times(meta: &mut Metadata, mtime: Option<Timestamp>, is_dense: bool) {
    meta.mtime = mtime;
    meta.atime = mark(meta).filter(|_| is_dense).or(mtime);
}

pub(super) fn is_dense(meta: &Metadata) -> bool {
    mark(meta).is_some_and(|mark| meta.atime == Some(mark))
}

fn mark(meta: &Metadata) -> Option<Timestamp> {
    meta.mtime?.checked_add(SignedDuration::from_nanos(1)).ok()
}
