//! Conversion of inode attributes to FUSE's types, and the timeouts of the kernel's caches.

use crate::cluster::READ_LEASE;
use crate::tree::{Attributes, Ino, Kind, Role, Time, TimeOrStamp, Tree};
use fuser::{FileAttr, FileType, Generation, INodeNo, TimeOrNow};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long the kernel may cache what needs no read lease: the entries and attributes of a relaxed
/// mount, and of immutable files.
pub const TTL: Duration = Duration::from_secs(3600);
/// How long the kernel may cache what never changes, but can cease to exist unnoticed, as in a
/// crash of the daemon.
pub const TTL_BRIEF: Duration = Duration::from_nanos(READ_LEASE);
/// The timeout that disables caching.
pub const TTL_NONE: Duration = Duration::ZERO;
/// The generation of every inode. It is constant because inode numbers are never reused.
pub const GENERATION: Generation = Generation(0);
/// The `st_blksize` of files, large enough that tools read a file of the default size limit in a
/// few calls.
pub const BLOCK_BYTES: u32 = 128 << 10;

pub fn file_attr(attributes: &Attributes) -> FileAttr {
    FileAttr {
        ino: INodeNo(attributes.ino.0),
        size: attributes.size,
        blocks: attributes.stored.div_ceil(512),
        atime: system_time(attributes.atime),
        mtime: system_time(attributes.mtime),
        ctime: system_time(attributes.ctime),
        crtime: UNIX_EPOCH,
        kind: file_type(attributes.kind),
        perm: (attributes.mode & 0o7777) as u16,
        nlink: attributes.links,
        uid: attributes.uid,
        gid: attributes.gid,
        rdev: attributes.rdev,
        blksize: BLOCK_BYTES,
        flags: 0,
    }
}

/// Returns the attributes of a negative entry, which the kernel may cache: inode number zero.
pub fn negative_entry() -> FileAttr {
    FileAttr {
        ino: INodeNo(0),
        size: 0,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: FileType::RegularFile,
        perm: 0,
        nlink: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 0,
        flags: 0,
    }
}

pub fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File | Kind::Stream => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
    }
}

/// Returns whether the kernel may cache the entries of this directory.
///
/// It may not where the daemon adds and removes names by itself: tickets, sequential names and
/// snapshots. Those names then never need an invalidation, which would wait for the kernel's
/// directory lock.
pub fn may_cache_entries(tree: &Tree, directory: Ino) -> bool {
    let Some(attributes) = tree.attributes(directory) else { return false };
    match attributes.role {
        Role::Lock | Role::Barrier | Role::Sequential | Role::Snapshots => false,
        Role::Plain | Role::Ephemeral | Role::Locks | Role::Queue => {
            !is_in_backup_node(tree, directory)
        }
    }
}

/// Returns whether the directory is `/backup/node/NAME` or one of its subdirectories.
fn is_in_backup_node(tree: &Tree, directory: Ino) -> bool {
    let Some(parent) = tree.parent(directory) else { return false };
    parent == Ino::BACKUP_NODE || tree.parent(parent) == Some(Ino::BACKUP_NODE)
}

pub fn system_time(time: Time) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds().unsigned_abs());
    let whole = if time.seconds() < 0 { UNIX_EPOCH - seconds } else { UNIX_EPOCH + seconds };
    whole + Duration::from_nanos(time.nanoseconds().into())
}

/// Converts a time from `utimensat`.
pub fn time_to_set(time: TimeOrNow) -> TimeOrStamp {
    let time = match time {
        TimeOrNow::Now => return TimeOrStamp::Stamp,
        TimeOrNow::SpecificTime(time) => time,
    };

    let nanoseconds = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    };

    // The fraction counts forward, also before the epoch.
    let second = Duration::from_secs(1).as_nanos() as i128;
    let seconds = nanoseconds.div_euclid(second) as i64;
    TimeOrStamp::Time(Time::new(seconds, nanoseconds.rem_euclid(second) as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_stored_as_the_kernel_has_sent_it() {
        let cases = [
            (UNIX_EPOCH + Duration::new(1, 750_000_000), Time::new(1, 750_000_000)),
            (UNIX_EPOCH, Time::new(0, 0)),
            (UNIX_EPOCH - Duration::new(0, 1), Time::new(-1, 999_999_999)),
            (UNIX_EPOCH - Duration::new(1, 750_000_000), Time::new(-2, 250_000_000)),
            (UNIX_EPOCH - Duration::from_secs(2), Time::new(-2, 0)),
        ];

        for (given, stored) in cases {
            assert_eq!(time_to_set(TimeOrNow::SpecificTime(given)), TimeOrStamp::Time(stored));
            assert_eq!(system_time(stored), given);
        }
    }

    #[test]
    fn a_time_beyond_the_range_of_the_tree_becomes_its_limit() {
        let cases = [
            (UNIX_EPOCH - Duration::from_secs(1 << 63), Time::new(i64::MIN, 0)),
            (UNIX_EPOCH + Duration::from_secs(i64::MAX as u64), Time::new(i64::MAX, 0)),
        ];

        for (given, stored) in cases {
            assert_eq!(time_to_set(TimeOrNow::SpecificTime(given)), TimeOrStamp::Time(stored));
        }
    }
}
