//! Finds, lists and compares the files in snapshots.

use super::errors::shown;
use crate::backup::engine::SnapshotReader;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::manifest::{Manifest, timestamp};
use crate::backup::read::browse::{Browser, file_type};
use crate::backup::restore::{CompareEvent, Pair, compare};
use crate::backup_api::backups::{
    BackupError, Change, ChangeKind, CompareQuery, Comparison, FileInfo, FilePage,
};
use crate::backup_api::snapshots::{Listing, Snapshot, SnapshotEntry};
use crate::error::Error;
use crate::tree::Kind;
use crate::util::escape;
use jiff::Timestamp;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const PAGE_ENTRIES: usize = 500;
const CHANGES_MAX: usize = 1000;
const COMPARE_TIME_MAX: Duration = Duration::from_secs(20);

pub fn manifest(browser: &Browser, of: &Snapshot) -> Result<Manifest, BackupError> {
    match browser.catalog.manifest(&of.node, &of.manifest) {
        Err(error) if error.errno() != libc::EIO => {
            let text = format!("node {} has no snapshot {}", of.node, of.manifest);
            Err(BackupError::NotFound(escape::message(text)))
        }
        json => Ok(Manifest::from_json(&json?)?),
    }
}

fn require_files(browser: &Browser, of: &Snapshot) -> Result<(), BackupError> {
    match manifest(browser, of)?.has_files() {
        true => Ok(()),
        false => {
            Err(BackupError::Invalid(format!("snapshot {} is a stream without files", of.manifest)))
        }
    }
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/').filter(|name| !name.is_empty())
}

/// Returns the entry at `path`, or `None` for the root. Follows no symbolic link.
pub fn find(
    browser: &Browser,
    of: &Snapshot,
    path: &[u8],
) -> Result<Option<SnapshotEntry>, BackupError> {
    require_files(browser, of)?;
    let missing =
        |_| BackupError::NotFound(format!("there is no {} in {}", shown(path), of.manifest));
    names(path).try_fold(None, |parent: Option<SnapshotEntry>, name| {
        let listing = children(browser, of, parent.as_ref())?;
        let index = listing.binary_search_by_key(&name, |entry| &entry.name).map_err(missing)?;
        Ok(Some(listing[index].clone()))
    })
}

/// Lists a directory, or the root for `None`.
pub fn children(
    browser: &Browser,
    of: &Snapshot,
    directory: Option<&SnapshotEntry>,
) -> Result<Listing, BackupError> {
    match directory {
        Some(entry) if entry.kind != Kind::Directory => {
            Err(BackupError::Invalid(format!("entry {} is not a directory", shown(&entry.name))))
        }
        Some(entry) if entry.pieces.is_empty() => Ok(Listing::default()),
        _ => Ok(browser.cached_list(of, directory.map(|entry| &entry.pieces[0]))?),
    }
}

pub fn page(
    browser: &Browser,
    of: &Snapshot,
    path: &[u8],
    from: &[u8],
) -> Result<FilePage, BackupError> {
    let listing = children(browser, of, find(browser, of, path)?.as_ref())?;
    let rest = &listing[listing.partition_point(|entry| *entry.name < *from)..];
    Ok(FilePage {
        entries: rest.iter().take(PAGE_ENTRIES).map(file_info).collect(),
        total: listing.len(),
        next: rest.get(PAGE_ENTRIES).map(|entry| entry.name.clone()),
    })
}

fn file_info(entry: &SnapshotEntry) -> FileInfo {
    // The directories above the saved paths have no time.
    let seconds = Some(entry.modified.0).filter(|seconds| *seconds != 0);
    FileInfo {
        name: entry.name.clone(),
        kind: entry.kind,
        mode: entry.mode,
        uid: entry.uid,
        gid: entry.gid,
        bytes: entry.size,
        modified: seconds.and_then(|at| Timestamp::from_second(at).ok()).map(timestamp),
        target: (entry.kind == Kind::Symlink).then(|| entry.target.clone()),
    }
}

pub fn differences(browser: &Browser, query: &CompareQuery) -> Result<Comparison, BackupError> {
    let open = |of: &Snapshot| -> Result<_, BackupError> {
        require_files(browser, of)?;
        Ok(browser.with_top(of, |reader, top| {
            Ok((reader.clone(), descend(&**reader, top, &query.path)?))
        })?)
    };
    let (new_reader, new) = open(&Snapshot { manifest: query.new.clone(), ..query.old.clone() })?;
    let (old_reader, old) = open(&query.old)?;
    if old.is_none() && new.is_none() {
        return Err(BackupError::NotFound(format!("neither snapshot has {}", shown(&query.path))));
    }
    let mut path = PathBuf::from("/");
    path.extend(names(&query.path).map(OsStr::from_bytes));
    let (mut result, began) = (Comparison::default(), Instant::now());
    let mut collect = |event| {
        let is_full = result.changes.len() + result.unreadable.len() == CHANGES_MAX;
        match event {
            _ if began.elapsed() > COMPARE_TIME_MAX => return Err(io::ErrorKind::TimedOut.into()),
            CompareEvent::Difference(it) if it.kind == ChangeKind::Metadata && !query.metadata => {}
            CompareEvent::Progress | CompareEvent::Snapshot(_) | CompareEvent::End => {}
            _ if is_full => return Err(io::ErrorKind::QuotaExceeded.into()),
            CompareEvent::Difference(it) => result.changes.push(Change {
                kind: it.kind,
                path: it.path().as_os_str().as_bytes().to_vec(),
                entry_kind: file_type(&it.entry.kind),
                bytes: it.entry.size,
            }),
            CompareEvent::Unreadable(why) => result.unreadable.push(escape::message(why)),
        }
        Ok(())
    };
    let readers = Pair { old: &*old_reader, new: &*new_reader };
    result.truncated = compare(readers, path, Pair { old, new }, &mut collect).is_err();
    Ok(result)
}

/// Returns the entry at `path` below `found`, or `None` if there is none.
fn descend(
    reader: &dyn SnapshotReader,
    mut found: StoredEntry,
    path: &[u8],
) -> Result<Option<StoredEntry>, Error> {
    for name in names(path) {
        let entries = if found.entry.is_directory() { reader.list(&found)? } else { Vec::new() };
        match entries.into_iter().find(|next| next.entry.name == name) {
            Some(next) => found = next,
            None => return Ok(None),
        }
    }
    Ok(Some(found))
}
