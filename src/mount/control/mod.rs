//! The control directory `.keepfs/`: read-only status files in the root of every mount.
//!
//! The files are served from memory and need no quorum. A file's text is rendered when it is opened
//! and stays the same for that descriptor. The directory can be looked up but is not listed, so
//! that `find`, `cp -a` and `du` skip it.

mod listings;
mod reader;

pub use listings::{Listings, Text};
pub(in crate::mount) use reader::Reader;

use crate::cluster::Cluster;
use crate::cluster::Status;
use crate::report::problems::{self, JudgedStatus};
use crate::report::rows;
use crate::report::text;
use crate::tree::Ino;

/// The inode number of the directory, above any that the tree assigns. The numbers of its files
/// follow it.
pub const DIRECTORY: Ino = Ino(1 << 62);

/// A file in the control directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ControlFile {
    /// `status`: role, leader, quorum and log position of this daemon.
    Status,
    /// `status.json`: the status as JSON.
    StatusJson,
    /// `members`: a table of the replicas.
    Members,
    /// `leader`: the leader's name, or nothing.
    Leader,
    /// `sessions`: a table of the open sessions.
    Sessions,
    /// `locks`: a table of lock holders and waiters.
    Locks,
    /// `metrics`: metrics in the Prometheus text format.
    Metrics,
    /// `version`: the version of keepfs.
    Version,
    /// `limits`: the tree's limits and their usage.
    Limits,
    /// `sessions.json`: the sessions as JSON.
    SessionsJson,
    /// `locks.json`: the locks as JSON.
    LocksJson,
    /// `limits.json`: the limits as JSON.
    LimitsJson,
    /// `watchers.json`: the records that `keepfs watchers` reads.
    WatchersJson,
}

impl ControlFile {
    /// All control files, in the order of their inode numbers.
    pub const ALL: [ControlFile; 13] = [
        ControlFile::Status,
        ControlFile::StatusJson,
        ControlFile::Members,
        ControlFile::Leader,
        ControlFile::Sessions,
        ControlFile::Locks,
        ControlFile::Metrics,
        ControlFile::Version,
        ControlFile::Limits,
        ControlFile::SessionsJson,
        ControlFile::LocksJson,
        ControlFile::LimitsJson,
        ControlFile::WatchersJson,
    ];

    /// Returns the file's name in the directory.
    pub fn name(self) -> &'static str {
        match self {
            ControlFile::Status => "status",
            ControlFile::StatusJson => "status.json",
            ControlFile::Members => "members",
            ControlFile::Leader => "leader",
            ControlFile::Sessions => "sessions",
            ControlFile::Locks => "locks",
            ControlFile::Metrics => "metrics",
            ControlFile::Version => "version",
            ControlFile::Limits => "limits",
            ControlFile::SessionsJson => "sessions.json",
            ControlFile::LocksJson => "locks.json",
            ControlFile::LimitsJson => "limits.json",
            ControlFile::WatchersJson => "watchers.json",
        }
    }

    /// Returns the file with this name, if there is one.
    pub fn named(name: &[u8]) -> Option<ControlFile> {
        ControlFile::ALL.into_iter().find(|file| file.name().as_bytes() == name)
    }

    /// Returns the file's inode number.
    pub fn ino(self) -> Ino {
        Ino(DIRECTORY.0 + 1 + self as u64)
    }

    /// Returns the file with this inode number, if there is one.
    pub fn with_ino(ino: Ino) -> Option<ControlFile> {
        let index = ino.0.checked_sub(DIRECTORY.0 + 1)?;
        ControlFile::ALL.get(usize::try_from(index).ok()?).copied()
    }

    /// Returns whether the file can have very many rows and is therefore rendered by [`Listings`].
    pub fn is_listing(self) -> bool {
        use ControlFile::{Locks, LocksJson, Sessions, SessionsJson, WatchersJson};
        matches!(self, Sessions | Locks | SessionsJson | LocksJson | WatchersJson)
    }

    /// Returns the file's current content, or nothing for a listing. Reads only counters from the
    /// tree.
    pub(in crate::mount) fn render(self, cluster: &dyn Cluster, reader: &Reader) -> Vec<u8> {
        let examine = || {
            let mut status = Status::examine(cluster);
            reader.hide_backups(&mut status, &cluster.tree());
            status
        };

        match self {
            ControlFile::Status => text::status(&examine()),
            ControlFile::StatusJson => {
                let status = examine();
                rows::json(&JudgedStatus::new(&status, &problems::find(&status)))
            }
            ControlFile::Members => text::members(&cluster.status().members),
            ControlFile::Leader => text::leader(&cluster.status()),
            ControlFile::Metrics => cluster.metrics(),
            ControlFile::Version => text::version(),
            ControlFile::Limits => text::limits(&cluster.tree().usage()),
            ControlFile::LimitsJson => rows::json(&rows::limits(&cluster.tree().usage())),
            ControlFile::Sessions
            | ControlFile::Locks
            | ControlFile::SessionsJson
            | ControlFile::LocksJson
            | ControlFile::WatchersJson => String::new(),
        }
        .into_bytes()
    }
}

/// Returns whether the inode is the control directory or one of its files.
pub fn is_control(ino: Ino) -> bool {
    ino == DIRECTORY || ControlFile::with_ino(ino).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_is_found_by_its_name_and_its_number() {
        for file in ControlFile::ALL {
            assert_eq!(ControlFile::named(file.name().as_bytes()), Some(file));
            assert_eq!(ControlFile::with_ino(file.ino()), Some(file));
            assert!(is_control(file.ino()));
        }
        assert!(is_control(DIRECTORY) && !is_control(Ino::ROOT));
        assert_eq!(ControlFile::with_ino(Ino(DIRECTORY.0 + 14)), None);
    }
}
