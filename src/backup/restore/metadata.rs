//! Restores the metadata of an entry: owner, extended attributes, mode and modification time.

use crate::backup::model::entry::{
    ACCESS_ACL, ANCESTOR_MODE, Entry, EntryKind, without_shared_rights,
};
use crate::tree::FENCE_XATTR;
use rustix::fs::{
    AtFlags, CWD, Mode, Timespec, Timestamps, UTIME_OMIT, XattrFlags, chmodat, setxattr, utimensat,
};
use rustix::io::Errno;
use std::io;
use std::os::unix::fs::chown;
use std::path::Path;

/// The xattr namespaces that only root can set. Other users skip them without an error.
const ROOT_ONLY_XATTRS: [&str; 2] = ["security.", "trusted."];

/// Applies owner, extended attributes, mode and time, in an order in which no step undoes an
/// earlier one. Tries every step and returns the first error. A fence is left to `Fences`.
///
/// `path` is in `/proc/self/fd`. It leads to the entry itself, even if that is a symbolic link.
pub fn apply_metadata(path: &Path, entry: &Entry, is_root: bool) -> Result<(), String> {
    let mut problem = None;
    let mut attempt = |property: &str, result: io::Result<()>| {
        if let Err(error) = result {
            problem.get_or_insert_with(|| format!("cannot set its {property}: {error}"));
        }
    };
    if let (true, Some((user, group))) = (is_root, entry.owner) {
        attempt("owner", chown(path, Some(user), Some(group)));
    }

    let mut mode = entry.mode.unwrap_or(ANCESTOR_MODE);
    for (name, value) in entry.attributes.iter().filter(|it| it.0.as_bytes() != FENCE_XATTR) {
        if !is_root && ROOT_ONLY_XATTRS.iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        let set = setxattr(path, name.as_str(), value, XattrFlags::empty());
        if set.is_err() && name == ACCESS_ACL {
            mode = without_shared_rights(mode);
        }
        attempt(&format!("attribute {name}"), set.map_err(io::Error::from));
    }

    if !matches!(entry.kind, EntryKind::Link(_)) {
        let mode = Mode::from_raw_mode(mode);
        attempt("mode", chmodat(CWD, path, mode, AtFlags::empty()).map_err(io::Error::from));
    }
    if let Some((seconds, nanos)) = entry.modified {
        let time = Timespec { tv_sec: seconds, tv_nsec: nanos.into() };
        let omit = Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT };
        let times = Timestamps { last_access: omit, last_modification: time };
        attempt("time", utimensat(CWD, path, &times, AtFlags::empty()).map_err(io::Error::from));
    }
    problem.map_or(Ok(()), Err)
}

/// Returns whether `error` would affect all further files, so that the restore should stop.
pub fn is_fatal(error: &io::Error) -> bool {
    let fatal = [Errno::NOSPC, Errno::DQUOT, Errno::IO, Errno::ROFS];
    fatal.iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}
