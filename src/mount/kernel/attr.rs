//! Conversion of inode attributes to FUSE's types, and the timeouts of the kernel's caches.

use crate::tree::{Attributes, Ino, Kind, Role, Time, TimeOrStamp, Tree};
use fuser::{FileAttr, FileType, Generation, INodeNo, TimeOrNow};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How long the kernel may cache what needs no read lease: the entries and attributes of a relaxed
/// mount, and of immutable files.
pub const TTL: Duration = Duration::from_secs(3600);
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
///
/// fuser 0.18 decodes a time before the epoch as `-(seconds) - nanoseconds`, while the kernel means
/// `-(seconds) + nanoseconds`. This function corrects that.
pub fn time_to_set(time: TimeOrNow) -> TimeOrStamp {
    let time = match time {
        TimeOrNow::Now => return TimeOrStamp::Stamp,
        TimeOrNow::SpecificTime(time) => time,
    };
    let seconds = |span: Duration| i64::try_from(span.as_secs()).unwrap_or(i64::MAX);
    TimeOrStamp::Time(match time.duration_since(UNIX_EPOCH) {
        Ok(after) => Time::new(seconds(after), after.subsec_nanos()),
        Err(before) => Time::new(-seconds(before.duration()), before.duration().subsec_nanos()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_before_the_epoch_round_trips_through_fuser() {
        // The kernel sends 1.75 seconds before the epoch as -2 s + 250,000,000 ns.
        let as_fuser_reads_it = UNIX_EPOCH - Duration::new(2, 250_000_000);
        let set = time_to_set(TimeOrNow::SpecificTime(as_fuser_reads_it));
        let time = Time::new(-2, 250_000_000);
        assert_eq!(set, TimeOrStamp::Time(time));
        assert_eq!(system_time(time), UNIX_EPOCH - Duration::new(1, 750_000_000));
    }
}
