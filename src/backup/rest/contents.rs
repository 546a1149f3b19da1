//! Looks into a restic client's snapshot for what a run or a stream would have noticed.

use crate::backup::engine::SnapshotReader;
use crate::backup::model::stored_text::Marker;
use crate::backup::restore::descend;
use crate::backup::truncation::{Content, TruncationChecker};
use crate::error::Error;
use std::path::Path;

/// A larger stream is not parsed, because the client waits meanwhile.
const PARSED_BYTES_MAX: u64 = 256 << 20;

/// Checks a snapshot of `entries` and `bytes`. One of a single file, as `restic backup --stdin`
/// makes it, is parsed like a stream.
pub fn check(reader: &dyn SnapshotReader, entries: u64, bytes: u64) -> Result<Content, Error> {
    let empty = || Content::Empty(Marker::EMPTY.set("the snapshot"));
    if entries != 1 || bytes > PARSED_BYTES_MAX {
        return Ok(if bytes == 0 { empty() } else { Content::Plausible });
    }

    let mut checker = TruncationChecker::start();
    let mut read = 0;
    let top = reader.list(&reader.root())?;
    for blob in top.iter().filter(|it| !it.entry.is_directory()).flat_map(|file| &file.pieces) {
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
        // restic records a relative path as an absolute one, but stores it as it was given.
        let ends = path.match_indices('/').map(|(at, _)| Path::new(&path[at..]));
        let found = ends.filter_map(|it| descend(reader, reader.root(), it).transpose()).next();

        if let Some(directory) = found.transpose()?.filter(|it| it.entry.is_directory())
            && reader.list(&directory)?.iter().all(|it| it.entry.name == b"lost+found")
        {
            empty.push(path.clone());
        }
    }
    Ok(empty)
}
