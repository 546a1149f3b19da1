//! Access to the records of watchers: [`RecordFile`] for a watcher, and [`WatcherAccess`] for the
//! command that lists them.

mod mounted;
mod remote;

use super::TargetArgs;
use super::watch::EntrySource;
use crate::client::Detail;
use crate::cluster::watchers::Watcher;
use crate::error::Error;
use std::io;
use std::path::{Path, PathBuf};

/// The mode of a record's file. Other users get the record from the daemon, which hides its path.
const RECORD_MODE: u32 = 0o600;

/// The file with the record of this process.
pub trait RecordFile: Send {
    /// Makes the file hold `record`, and writes nothing if it does. Creates it if it is missing,
    /// as after a lost session.
    ///
    /// # Errors
    /// `PermissionDenied` if no later call will succeed.
    fn keep(&mut self, record: &[u8]) -> io::Result<()>;
}

pub trait WatcherAccess: EntrySource + Send {
    /// Returns the path at which this source has the root of the tree.
    fn root(&self) -> &Path;
    /// Waits until this host has every change made so far. Fails without a quorum.
    fn catch_up(&self) -> Result<(), Error>;
    /// Returns the watchers of all paths. Fails if this host cannot know them.
    fn watchers(&self) -> Result<Vec<Watcher>, Error>;
    fn read_link(&self, at: &Path) -> Option<PathBuf>;
    /// Returns whether this host's token lets it read all that is at and below a resolved path.
    fn has_all_of(&self, path: &Path) -> bool;

    /// Adds this much of each path to what the source has. A mount has everything.
    fn include(&mut self, _wanted: &[(&str, Detail)]) -> Result<(), Error> {
        Ok(())
    }
}

/// A path whose symbolic links are resolved up to the tree, and not within it.
#[derive(Clone)]
pub struct Place {
    /// The path on this host.
    pub local: PathBuf,
    /// The path from the root of the tree.
    pub in_tree: PathBuf,
    /// Where this host has the root of the tree.
    root: PathBuf,
}

impl TargetArgs {
    /// Returns where `path` enters the tree. Fails unless this host also has the tree's root.
    pub fn place_of(&self, path: &Path) -> Result<Place, Error> {
        if self.is_remote() { Ok(remote::place_of(path)) } else { mounted::place_of(path) }
    }

    /// Returns the file of a record with this name, without touching the tree.
    pub fn record_file(&self, place: &Place, name: &str) -> Box<dyn RecordFile> {
        match self.is_remote() {
            true => Box::new(remote::RemoteRecord::new(self.clone(), name)),
            false => Box::new(mounted::MountedRecord::new(&place.root, name)),
        }
    }

    pub fn to_list_watchers(&self, place: &Place) -> Result<Box<dyn WatcherAccess>, Error> {
        match self.is_remote() {
            true => Ok(Box::new(remote::RemoteWatchers::connect(self, place)?)),
            false => Ok(Box::new(mounted::MountedWatchers { root: place.root.clone() })),
        }
    }
}
