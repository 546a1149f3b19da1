//! Looks into a restic client's snapshot for what a run or a stream would have noticed.

use crate::backup::engine::SnapshotReader;
use crate::backup::model::entry::StoredEntry;
use crate::backup::model::stored_text::Marker;
use crate::backup::restore::descend;
use crate::backup::truncation::{Content, TruncationChecker};
use crate::error::Error;
use std::path::Path;

/// A larger stream is not parsed, because the client waits meanwhile.
const PARSED_BYTES_MAX: u64 = 256 << 20;

/// Checks a snapshot of `bytes`. If its one path is a file, as with `restic backup --stdin`, that
/// is parsed like a stream.
pub fn check(reader: &dyn SnapshotReader, paths: &[String], bytes: u64) -> Result<Content, Error> {
    let empty = || Content::Empty(Marker::EMPTY.set("the snapshot"));
    let only = match paths {
        [path] if bytes <= PARSED_BYTES_MAX => find(reader, path)?,
        _ => None,
    };
    let Some(file) = only.filter(|it| !it.entry.is_directory()) else {
        return Ok(if bytes == 0 { empty() } else { Content::Plausible });
    };

    let mut checker = TruncationChecker::start();
    let mut read = 0;
    for blob in &file.pieces {
        let data = reader.piece(*blob)?;
        read += data.len() as u64;
        // rustic records a size of 0 for a stream.
        if read > PARSED_BYTES_MAX {
            return Ok(Content::Plausible);
        }
        checker.write(&data);
    }
    Ok(if read == 0 { empty() } else { checker.finish() })
}

/// Returns those of `paths` that hold no more than a new filesystem does.
pub fn empty_directories(
    reader: &dyn SnapshotReader,
    paths: &[String],
) -> Result<Vec<String>, Error> {
    let mut empty = Vec::new();
    for path in paths {
        if let Some(directory) = find(reader, path)?.filter(|it| it.entry.is_directory())
            && reader.list(&directory)?.iter().all(|it| it.entry.name == b"lost+found")
        {
            empty.push(path.clone());
        }
    }
    Ok(empty)
}

/// restic records a relative path as an absolute one, but stores it as it was given.
fn find(reader: &dyn SnapshotReader, path: &str) -> Result<Option<StoredEntry>, Error> {
    let starts = std::iter::once(0).chain(path.match_indices('/').map(|(at, _)| at));
    let mut ends = starts.map(|at| Path::new(&path[at..]));
    ends.find_map(|it| descend(reader, reader.root(), it).transpose()).transpose()
}

/// Returns whether one of `paths` is not stored under that name.
pub fn has_relative_paths(reader: &dyn SnapshotReader, paths: &[String]) -> bool {
    !paths.iter().all(|it| matches!(descend(reader, reader.root(), it.as_ref()), Ok(Some(_))))
}
