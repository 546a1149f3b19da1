//! Compares two trees of one repository. Reads no file data, and no directory that both share.

use crate::backup::engine::SnapshotReader;
use crate::backup::model::entry::{Entry, StoredEntry};
pub(crate) use crate::backup_api::backups::ChangeKind;
use crate::error::Error;
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::mem::discriminant;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

#[derive(Encode, Decode)]
pub(crate) struct Difference {
    pub kind: ChangeKind,
    path: Vec<u8>,
    /// The newer entry, or the removed one.
    pub entry: Entry,
}

impl Difference {
    pub fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.path))
    }
}

/// One message in the reply to a diff or a search.
#[derive(Encode, Decode)]
pub(crate) enum CompareEvent {
    /// The following differences first appear in this snapshot.
    Snapshot(String),
    Difference(Box<Difference>),
    /// One more directory was read.
    Progress,
    /// A snapshot or directory cannot be read, so the result is incomplete.
    Unreadable(String),
    End,
}

impl CompareEvent {
    pub fn send(&self, to: &mut dyn Write) -> io::Result<()> {
        let bytes = bincode::encode_to_vec(self, bincode::config::standard());
        to.write_all(&bytes.map_err(io::Error::other)?)?;
        if matches!(self, CompareEvent::Difference(_)) { Ok(()) } else { to.flush() }
    }

    pub fn receive(mut from: &mut dyn Read) -> io::Result<CompareEvent> {
        bincode::decode_from_std_read(&mut from, bincode::config::standard())
            .map_err(io::Error::other)
    }
}

/// The two sides of a comparison.
#[derive(Clone, Copy, Default)]
pub(crate) struct Pair<T> {
    pub old: T,
    pub new: T,
}

type Entries = Pair<Option<StoredEntry>>;

/// Reports the differences in and below `path`, depth-first and sorted by name.
pub(crate) fn compare(
    readers: Pair<&dyn SnapshotReader>,
    path: PathBuf,
    entries: Entries,
    report: &mut dyn FnMut(CompareEvent) -> io::Result<()>,
) -> io::Result<()> {
    let mut pending = vec![(path, entries)];
    while let Some((path, entries)) = pending.pop() {
        if let Some((kind, entry)) = classify(&entries) {
            let path = path.as_os_str().as_bytes().to_vec();
            let entry = entry.without_owner_names();
            report(CompareEvent::Difference(Box::new(Difference { kind, path, entry })))?;
        }
        let directory = |found: Option<StoredEntry>| found.filter(|it| it.entry.is_directory());
        let (old, new) = (directory(entries.old), directory(entries.new));
        if old.as_ref().map(|it| &it.pieces) == new.as_ref().map(|it| &it.pieces) {
            continue;
        }
        match children(readers, &Pair { old, new }) {
            Ok(children) => {
                let located = |(name, it): (Vec<u8>, _)| (path.join(OsStr::from_bytes(&name)), it);
                pending.extend(children.into_iter().rev().map(located));
                report(CompareEvent::Progress)?;
            }
            Err(error) => report(CompareEvent::Unreadable(format!("{}: {error}", path.display())))?,
        }
    }
    Ok(())
}

/// Lists two directories, and pairs their entries by name.
fn children(
    readers: Pair<&dyn SnapshotReader>,
    directories: &Entries,
) -> Result<BTreeMap<Vec<u8>, Entries>, Error> {
    let mut by_name = BTreeMap::<_, Entries>::new();
    for found in directories.old.as_ref().map_or(Ok(Vec::new()), |it| readers.old.list(it))? {
        by_name.entry(found.entry.name.clone()).or_default().old.replace(found);
    }
    for found in directories.new.as_ref().map_or(Ok(Vec::new()), |it| readers.new.list(it))? {
        by_name.entry(found.entry.name.clone()).or_default().new.replace(found);
    }
    Ok(by_name)
}

/// Returns how the entries differ and the one to show, or `None` if they are alike.
fn classify(entries: &Entries) -> Option<(ChangeKind, &Entry)> {
    let (old, new, has_same_blobs) = match (&entries.old, &entries.new) {
        (Some(old), Some(new)) => (&old.entry, &new.entry, old.pieces == new.pieces),
        (Some(old), None) => return Some((ChangeKind::Removed, &old.entry)),
        (None, new) => return Some((ChangeKind::Added, &new.as_ref()?.entry)),
    };
    let kind = if discriminant(&old.kind) != discriminant(&new.kind) {
        ChangeKind::Type
    } else if old.kind != new.kind || !new.is_directory() && !has_same_blobs {
        ChangeKind::Modified
    } else if (old.mode, old.owner, old.modified) != (new.mode, new.owner, new.modified)
        || old.attributes != new.attributes
    {
        ChangeKind::Metadata
    } else {
        return None;
    };
    Some((kind, new))
}
