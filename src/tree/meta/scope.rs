//! The scope of a mount token: what the hosts that enroll with it may change, and read.
//!
//! A scope is fixed when its token is issued. `tree/access/scope.rs` enforces it for changes, and
//! `tree/projection/` for reads.

use crate::tree::types::name::check_name;
use crate::tree::{Kind, Tree};
use crate::util::escape;
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;

/// The maximum number of paths in a scope. Each of its hosts' commands resolves all of them.
pub(crate) const SCOPE_PATHS_MAX: usize = 32;
/// The maximum length of a path in a scope, in bytes.
const SCOPE_PATH_BYTES_MAX: usize = 1024;

/// The restrictions on a token's hosts. The order of the fields is part of the disk format.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// The paths from the root at and below which the hosts may write. With none, the token is
    /// read-only. `None` does not restrict the place.
    pub write: Option<Vec<String>>,
    /// Whether root on the hosts is mapped to `nobody`.
    pub root_squash: bool,
}

/// The parts of the tree that a host reads: some paths, and everything below them. No path is below
/// another. Each name follows a slash, so the root's path is empty.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Subtrees(Vec<String>);

/// The place of a path relative to some [`Subtrees`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    Outside,
    /// On the way to one of them. The root always is.
    Above,
    Inside,
}

/// The reason why a token cannot have a scope. The paths are escaped.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScopeError {
    #[error("a token can have at most {SCOPE_PATHS_MAX} paths to write, and as many to read")]
    TooManyPaths,
    #[error("{0} is longer than {SCOPE_PATH_BYTES_MAX} bytes")]
    TooLong(String),
    #[error("\"{0}\" does not start with a slash: give the path from the root of the tree")]
    Relative(String),
    #[error("{0} has a part that is not a file name, such as `.` or `..`")]
    BadName(String),
    #[error("/ is the whole tree: leave out the option that would restrict the token to it")]
    Root,
    #[error("{0} does not exist in the tree: create it first, and leave out the mount point")]
    Missing(String),
    #[error("{0} is a symbolic link: give the path that it leads to")]
    Symlink(String),
}

impl Scope {
    /// A path that covers the whole tree, so that any test can run on a scoped host.
    #[cfg(feature = "testing")]
    pub const TEST_ROOT: &str = "//";

    /// Returns the scope without repeated and trailing slashes, with its paths sorted and unique.
    pub fn normalized(mut self) -> Scope {
        if let Some(paths) = &mut self.write {
            for path in paths.iter_mut().filter(|path| path.starts_with('/')) {
                *path = format!("/{}", Vec::from_iter(names(path)).join("/"));
            }
            paths.sort();
            paths.dedup();
        }
        self
    }

    /// Checks the limits, and that each path leads to a file or directory of `tree`.
    pub fn check(&self, tree: &Tree) -> Result<(), ScopeError> {
        check_paths(self.write.as_deref().unwrap_or_default(), tree)
    }
}

impl Subtrees {
    /// Returns the subtrees at these paths from the root, however their slashes are written.
    pub fn new(paths: impl IntoIterator<Item = impl AsRef<str>>) -> Subtrees {
        let normalize = |path: &str| String::from_iter(names(path).flat_map(|name| ["/", name]));
        let all = BTreeSet::from_iter(paths.into_iter().map(|path| normalize(path.as_ref())));

        let is_nested =
            |path: &String| path.match_indices('/').any(|(end, _)| all.contains(&path[..end]));
        Subtrees(all.iter().filter(|path| !is_nested(path)).cloned().collect())
    }

    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    pub fn reach(&self, path: &[u8]) -> Reach {
        if self.paths().any(|top| is_within(path, top.as_bytes())) {
            Reach::Inside
        } else if path.is_empty() || self.paths().any(|top| is_within(top.as_bytes(), path)) {
            Reach::Above
        } else {
            Reach::Outside
        }
    }
}

/// Returns whether the paths are within the limits on their number and length.
pub(in crate::tree) fn are_within_limits(paths: &[String]) -> bool {
    paths.len() <= SCOPE_PATHS_MAX && paths.iter().all(|it| it.len() <= SCOPE_PATH_BYTES_MAX)
}

/// Returns whether `path` is `top` or below it.
pub(in crate::tree) fn is_within(path: &[u8], top: &[u8]) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
}

/// Checks the limits, and that each path leads to a file or directory of `tree`.
pub(super) fn check_paths(paths: &[String], tree: &Tree) -> Result<(), ScopeError> {
    if paths.len() > SCOPE_PATHS_MAX {
        return Err(ScopeError::TooManyPaths);
    }
    #[cfg(feature = "testing")]
    if paths == [Scope::TEST_ROOT] {
        return Ok(());
    }

    paths.iter().try_for_each(|path| check_syntax(path).and_then(|()| check_exists(path, tree)))
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty())
}

fn check_syntax(path: &str) -> Result<(), ScopeError> {
    let error = if path.len() > SCOPE_PATH_BYTES_MAX {
        ScopeError::TooLong
    } else if !path.starts_with('/') {
        ScopeError::Relative
    } else if names(path).any(|name| check_name(name.as_bytes()).is_err()) {
        ScopeError::BadName
    } else {
        return names(path).next().map(drop).ok_or(ScopeError::Root);
    };
    Err(error(escape::message(path)))
}

fn check_exists(path: &str, tree: &Tree) -> Result<(), ScopeError> {
    let find = |path: &str| tree.attributes(tree.at_path(path.as_bytes())?);
    let mut prefixes = path.match_indices('/').map(|(end, _)| &path[..end]).chain([path]);
    if let Some(link) = prefixes.find(|it| find(it).is_some_and(|it| it.kind == Kind::Symlink)) {
        return Err(ScopeError::Symlink(escape::message(link)));
    }

    find(path).map(drop).ok_or_else(|| ScopeError::Missing(escape::message(path)))
}

/// Shows the scope in the words of the flags that `keepfs token` takes.
impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = match self.write.as_deref() {
            None => Vec::new(),
            Some([]) => vec!["read-only".to_owned()],
            Some(paths) => paths.iter().map(|path| format!("write {path}")).collect(),
        };
        parts.extend(self.root_squash.then(|| "root-squash".to_owned()));
        f.write_str(&parts.join(", "))
    }
}
