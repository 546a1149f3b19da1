//! Finds the watchers of a path, and whether each has applied what its own path holds now.
//!
//! If a path is created and removed again, its watcher can seem current for two seconds while its
//! command runs.

use crate::admin::find_mount::destination;
use crate::cli::access::watchers::WatcherAccess;
use crate::cli::files::watch::snapshot::{NO_ENTRIES, WatchSnapshot};
use crate::client::Detail;
use crate::cluster::watchers::{Record, Watcher};
use crate::error::Error;
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Current,
    Behind,
    /// This user or host may not read all that the watcher does.
    Unknown,
    /// The watcher has ended while it was awaited.
    Ended,
}

#[derive(Clone)]
pub struct Row {
    pub watcher: Watcher,
    pub version: Version,
}

/// A path of the source, as it was given and with its symbolic links resolved.
struct Forms {
    given: PathBuf,
    resolved: PathBuf,
}

/// What a version depends on: the path, whether it is watched recursively, and what is unread.
type Scope = (String, bool, BTreeSet<u64>);

/// Returns the watchers that a change at or below `path`, from the root of the tree, can start.
pub fn survey(access: &mut dyn WatcherAccess, path: &Path) -> Result<Vec<Row>, Error> {
    let mut watchers = access.watchers()?;
    let ways = watchers.iter().map(|it| (&*it.record.path, Detail::Entry));
    access.include(&Vec::from_iter(ways))?;

    let asked = Forms::of(access, path);
    let is_directory = access.stat(&asked.resolved).is_ok_and(|it| it.is_directory);
    let mut forms = BTreeMap::new();
    watchers.retain(|watcher| {
        let Record { path, recursive, .. } = &watcher.record;
        let watched = forms.entry(path.clone()).or_insert_with(|| Forms::of(access, path.as_ref()));
        let levels = if *recursive || watcher.is_private { usize::MAX } else { 1 };
        asked.concerns(watched, levels - usize::from(is_directory))
    });

    let detail = |record: &Record| if record.recursive { Detail::Names } else { Detail::Listing };
    let contents = watchers.iter().map(|it| (&*it.record.path, detail(&it.record)));
    access.include(&Vec::from_iter(contents))?;

    let mut versions: BTreeMap<Scope, Option<u64>> = BTreeMap::new();
    let mut rows = Vec::new();
    for watcher in watchers {
        let Record { path, recursive, progress, .. } = &watcher.record;
        let scope = (path.clone(), *recursive, progress.unread.clone());
        let current = match versions.get(&scope) {
            _ if watcher.is_private => None,
            Some(known) => *known,
            None => {
                let found = current_version(access, &watcher.record)?;
                *versions.entry(scope).or_insert(found)
            }
        };
        let version = match current {
            None => Version::Unknown,
            Some(_) if current == progress.version => Version::Current,
            Some(_) => Version::Behind,
        };
        rows.push(Row { watcher, version });
    }
    Ok(rows)
}

/// Returns the version that the watcher will record, or `None` if this user cannot tell.
fn current_version(access: &mut dyn WatcherAccess, record: &Record) -> Result<Option<u64>, Error> {
    let watched = Forms::of(access, record.path.as_ref());
    if !watched.resolved.starts_with(access.root()) {
        return Ok(Some(NO_ENTRIES));
    }
    if !access.has_all_of(&watched.resolved)
        || access.stat(&watched.resolved).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
    {
        return Ok(None);
    }

    let mut snapshot = WatchSnapshot::new(record.recursive).without(&record.progress.unread);
    snapshot.set_links(WatchSnapshot::links_on(&watched.given, access));
    snapshot.rescan(Some(&watched.resolved), Path::new(""), access)?;
    Ok(snapshot.unread().is_empty().then(|| snapshot.version()))
}

impl Forms {
    /// Follows no link outside the tree, because any user can record any path.
    fn of(access: &dyn WatcherAccess, in_tree: &Path) -> Forms {
        let root = access.root();
        let given = root.join(in_tree.strip_prefix("/").unwrap_or(in_tree));
        let read_link = |at: &Path| at.starts_with(root).then(|| access.read_link(at))?;
        Forms { resolved: destination(&given, read_link), given }
    }

    /// Returns whether `watched` is at or below this path, or at most `levels` above it.
    fn concerns(&self, watched: &Forms, levels: usize) -> bool {
        let is_related = |asked: &Path, watched: &Path| match asked.strip_prefix(watched) {
            Ok(below) => below.iter().count() <= levels,
            Err(_) => watched.starts_with(asked),
        };

        [&self.given, &self.resolved]
            .into_iter()
            .any(|asked| is_related(asked, &watched.given) || is_related(asked, &watched.resolved))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watcher_concerns_the_paths_that_can_start_it() {
        let forms = |path: &str| Forms {
            given: path.into(),
            resolved: path.replace("/current", "/v2").into(),
        };
        let cases = [
            ("/a", "/a", 0, true),
            ("/a", "/a/b/c", 0, true),
            ("/a/b", "/a", 1, true),
            ("/a/b", "/a", 0, false),
            ("/a/b/c", "/a", 1, false),
            ("/a/b/c", "/", usize::MAX, true),
            ("/a", "/ab", usize::MAX, false),
            ("/v2", "/current/f", 0, true),
            ("/current", "/v2", 0, true),
            ("/v1", "/current", usize::MAX, false),
        ];
        for (asked, watched, levels, expected) in cases {
            let is_found = forms(asked).concerns(&forms(watched), levels);
            assert_eq!(is_found, expected, "{asked} {watched} {levels}");
        }
    }
}
