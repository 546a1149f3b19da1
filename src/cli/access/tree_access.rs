//! [`TreeAccess`]: what commands need of the tree besides its files and their locks.

use super::watch::WatchSource;
use crate::admin::Daemon;
use crate::admin::find_mount::PARTLY_IN_SIGHT;
use crate::client::Detail;
use crate::edits::graft::publish::{PublishRequest, Published};
use crate::edits::graft::{Step, Summary};
use crate::edits::history::{Action, Output};
use crate::edits::saved_tree::SavedTree;
use crate::edits::tree_restore::{TreePlace, TreeRestore};
use crate::error::Error;
use indicatif::ProgressBar;
use std::io;
use std::path::{Path, PathBuf};

pub trait TreeAccess {
    /// Returns the daemon or the replicas that take admin requests.
    fn daemon(&self) -> Result<Daemon, Error>;
    /// Returns the mount point, for a command that cannot work without one.
    fn mount(&self) -> Result<PathBuf, Error>;
    /// Returns whether `path` is known not to exist.
    fn is_missing(&self, path: &Path) -> bool;
    /// Returns a source of which no more than `detail` may be read.
    fn watch(&self, path: &Path, detail: Detail) -> Result<Box<dyn WatchSource>, Error>;

    /// Resolves an argument that need not exist any more. A final link stands for itself.
    fn find_past(&self, path: &Path) -> Result<PastPath, Error>;
    /// Refuses to undo a symbolic link whose target has changed after it. The user may mean either.
    fn check_link(&self, path: &Path) -> Result<(), Error>;
    /// Lists, reverts or erases changes. The outer error is that of the connection.
    fn history(
        &self,
        path: &Path,
        action: Action,
        allows_new_readers: bool,
        emit: Emit<'_>,
    ) -> Result<io::Result<()>, Error>;

    /// Runs `request` for a directory that need not exist. The outer error is that of the way.
    fn publish(
        &self,
        directory: &Path,
        request: PublishRequest,
    ) -> Result<io::Result<Published>, Error>;

    /// Lists at least the locks at and below `path`.
    fn locks(&self, path: Option<&Path>, json: bool) -> Result<LockListing, Error>;
    fn find_inode(&self, path: &Path) -> Result<ServedInode, Error>;

    /// Copies the tree below `path`. May count the bytes in `progress`.
    fn save(&self, path: &Path, progress: &ProgressBar) -> Result<SavedTree, Error>;
    fn find_destination(&self, directory: &Path) -> Result<Destination<'_>, Error>;
}

pub type Emit<'a> = &'a dyn Fn(Output) -> io::Result<()>;

pub struct PastPath {
    pub path: PathBuf,
    /// Whether it is the root of the tree or of a mount.
    pub is_root: bool,
}

pub struct LockListing {
    pub text: Vec<u8>,
    /// The path that was asked for, from the root of the tree. `None` selects every row.
    pub tree_path: Option<PathBuf>,
}

/// An inode, and who takes admin requests about it.
pub struct ServedInode {
    pub daemon: Daemon,
    pub ino: u64,
}

/// Where a saved tree is to be restored.
pub struct Destination<'a> {
    pub place: TreePlace,
    pub restore: Restore<'a>,
}

/// Runs a restore, and reports each step.
type Restore<'a> =
    Box<dyn FnOnce(&TreeRestore, &SavedTree, &mut dyn FnMut(&Step)) -> Result<Summary, Error> + 'a>;

/// As for other programs, a final slash stands for the directory that a link points to.
pub(super) fn ends_with_slash(path: &Path) -> bool {
    path.as_os_str().as_encoded_bytes().ends_with(b"/")
}

pub(super) fn warn_of_unseen_locks(directory: &Path) {
    let directory = directory.display();
    crate::cli::print_error(format_args!("{directory} may have more locks: {PARTLY_IN_SIGHT}"));
}
