//! The parameters that all routes share, and the tree as one caller may see it.

use crate::cluster::Failure;
use crate::console::{access, call::Call, error::ApiError, name::Name};
use crate::edits::graft::{Caller, current_tree, explain};
use crate::edits::history::{Viewer, normalize};
use crate::limits::ZNODE_PATH_BYTES_MAX;
use crate::tree::{Attributes, Ino, Tree};
use serde::Deserialize;
use std::fmt;
use std::ops::Deref;

const PATH_BYTES_MAX: usize = ZNODE_PATH_BYTES_MAX;
const ROWS_DEFAULT: usize = 100;
pub(super) const ROWS_MAX: usize = 1000;
/// The deepest path, and the largest directory and file, that are read while writers wait.
const LIVE_DEPTH_MAX: usize = 32;
const LIVE_ENTRIES_MAX: u64 = 128;
const LIVE_BYTES_MAX: u64 = 1 << 20;

/// A path with one slash before each name. The root's path is empty.
#[derive(Deserialize)]
#[serde(try_from = "Name")]
pub(super) struct TreePath(pub Vec<u8>);

impl TryFrom<Name> for TreePath {
    type Error = String;

    fn try_from(Name(path): Name) -> Result<TreePath, String> {
        if !path.starts_with(b"/") || path.len() > PATH_BYTES_MAX {
            return Err(format!("a path starts with / and has at most {PATH_BYTES_MAX} bytes"));
        }
        normalize(&path).map(TreePath).map_err(|error| error.to_string())
    }
}

impl TreePath {
    pub fn names(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.0.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
    }

    pub fn to_name(&self) -> Name {
        Name(if self.0.is_empty() { b"/".into() } else { self.0.clone() })
    }

    pub fn child(&self, name: &[u8]) -> Name {
        Name([&self.0, &b"/"[..], name].concat())
    }

    pub fn forbidden(&self) -> ApiError {
        ApiError::Forbidden(format!("not every user may read {self}: log in as an administrator"))
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.to_name(), f)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PathQuery {
    pub path: TreePath,
}

/// Returns the number of rows that a `limit` parameter asks for.
pub(super) fn row_limit(limit: Option<usize>) -> Result<usize, ApiError> {
    match limit.unwrap_or(ROWS_DEFAULT) {
        limit @ 1..=ROWS_MAX => Ok(limit),
        _ => Err(ApiError::Invalid(format!("limit must be from 1 to {ROWS_MAX}"))),
    }
}

/// Returns the tree with every committed change. Unlike [`Call::tree`], it needs a quorum.
pub(super) fn committed_tree(call: &Call) -> Result<Tree, ApiError> {
    current_tree(&**call.cluster()).map_err(unavailable)
}

/// Describes a failure that is known to have changed nothing.
pub(super) fn unavailable(failure: Failure) -> ApiError {
    ApiError::Unavailable(format!("{}; nothing was changed", explain(failure)))
}

pub(super) struct View<'a> {
    pub tree: Box<dyn Deref<Target = Tree> + 'a>,
    pub is_admin: bool,
}

impl<'a> View<'a> {
    /// Returns a view of the frozen copy, which may have to be waited for.
    pub fn of(call: &Call) -> View<'a> {
        View { tree: Box::new(call.tree()), is_admin: call.is_admin() }
    }

    /// Returns a view of the live tree, unless `path` is deep. Writers wait until it is dropped.
    pub fn live(call: &'a Call, path: &TreePath) -> View<'a> {
        if path.names().count() > LIVE_DEPTH_MAX {
            return View::of(call);
        }
        View { tree: Box::new(call.cluster().tree()), is_admin: call.is_admin() }
    }

    /// Returns a view for reading all of one file or directory: the live one if that is small.
    pub fn to_read(call: &'a Call, path: &TreePath) -> View<'a> {
        let live = Some(View::live(call, path)).filter(|live| !live.is_large(path));
        live.unwrap_or_else(|| View::of(call))
    }

    fn is_large(&self, path: &TreePath) -> bool {
        let Ok(found) = self.open(path) else { return false };
        found.size > if found.is_directory() { LIVE_ENTRIES_MAX } else { LIVE_BYTES_MAX }
    }

    /// Resolves a path without following links. Returns `None` if it does not exist. Below a
    /// private directory, a viewer gets the same error whether it exists or not.
    pub fn lookup(&self, path: &TreePath) -> Result<Option<Attributes>, ApiError> {
        let (tree, mut found) = (&self.tree, self.tree.attributes(Ino::ROOT));
        for name in path.names() {
            let Some(directory) = found.filter(Attributes::is_directory) else { return Ok(None) };
            if !self.is_admin && !access::is_searchable(tree, directory.ino) {
                return Err(path.forbidden());
            }
            found = tree.lookup(directory.ino, name).ok().and_then(|ino| tree.attributes(ino));
        }
        Ok(found)
    }

    /// Like [`View::lookup`], for a path that must exist.
    pub fn find(&self, path: &TreePath) -> Result<Attributes, ApiError> {
        self.lookup(path)?.ok_or_else(|| ApiError::NotFound(format!("{path} does not exist")))
    }

    /// Like [`View::find`], for a path that the caller must be able to read.
    pub fn open(&self, path: &TreePath) -> Result<Attributes, ApiError> {
        Some(self.find(path)?).filter(|it| self.may_read(it.ino)).ok_or_else(|| path.forbidden())
    }

    pub fn open_file(&self, path: &TreePath) -> Result<Ino, ApiError> {
        let file = Some(self.open(path)?).filter(Attributes::is_file);
        Ok(file.ok_or_else(|| ApiError::Invalid(format!("{path} is not a regular file")))?.ino)
    }

    pub fn open_directory(&self, path: &TreePath) -> Result<Ino, ApiError> {
        let directory = Some(self.open(path)?).filter(Attributes::is_directory);
        Ok(directory.ok_or_else(|| ApiError::Invalid(format!("{path} is not a directory")))?.ino)
    }

    /// Returns whether the caller may read an inode that it has reached.
    pub fn may_read(&self, ino: Ino) -> bool {
        self.is_admin || access::is_readable(&self.tree, ino)
    }

    /// Calls `read` with the caller's identity for the history. A viewer owns nothing there, and
    /// has only the permissions that all users share.
    pub fn as_history_viewer<T>(&self, read: impl FnOnce(&Viewer<'_>) -> T) -> T {
        let stranger = Caller { uid: u32::MAX, gid: u32::MAX, groups: Vec::new() };
        let caller = if self.is_admin { Caller::ROOT } else { stranger };
        let effective = &|inode: Attributes| Attributes {
            uid: 0,
            gid: 0,
            mode: access::common_bits(&self.tree, &inode),
            ..inode
        };
        read(&Viewer { caller, root: Ino::ROOT, effective })
    }
}
