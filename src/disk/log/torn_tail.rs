//! Distinguishes a torn write from a damaged log.
//!
//! During recovery raft-engine truncates a file at the first record that it cannot read. That is
//! right for a write that a crash interrupted, which was never acknowledged. Every record is synced
//! before the next one is written, so only the last record of a queue can be torn. If a valid
//! record or a newer file follows, the broken record was once complete and may have been
//! acknowledged: continuing without it could undo a commit.
//!
//! The bytes after the last record prove nothing by themselves. They are zeros, or, in a file that
//! an older keepfs recycled, the file's former content. Only a footer signed with the file's
//! current number counts as a record.
//!
//! Recovery checks the footer of every record, but not its entries.
//!
//! A user's copy of a log file with the same number can be mistaken for later records, and the log
//! is then refused. This happens if the copy lies in the former content of a recycled file, or in a
//! write of which a power loss kept the middle but not the header.

use super::format::{self, FILE_HEADER_BYTES, LogPath, Queue, RecordHeader};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Evidence that a broken record is not a torn write.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    #[error("a newer file follows it")]
    NewerFile,
    #[error("a valid record follows at byte {0}")]
    LaterRecord(u64),
    #[error("its entries are intact, but it claims to be a record of {0} bytes")]
    Length(usize),
}

/// Examines what truncating `file` at `cut` would drop. Returns `None` if that is a torn write.
pub fn find_damage(file: &File, name: &LogPath, cut: u64) -> io::Result<Option<Damage>> {
    let directory = name.path.parent().unwrap_or(Path::new("."));
    if format::list(directory, name.queue)?.iter().any(|other| other.number > name.number) {
        return Ok(Some(Damage::NewerFile));
    }
    let mut tail = vec![0; file.metadata()?.len().saturating_sub(cut) as usize];
    file.read_exact_at(&mut tail, cut)?;
    let Some(broken) = RecordHeader::read(&tail) else { return Ok(None) };
    if broken.is_too_long() && broken.has_valid_entries(&tail) {
        return Ok(Some(Damage::Length(broken.length)));
    }
    // Entries hold user data, which may be a copy of this very file, so they are skipped. The next
    // record starts after the footer offset even if one of the two header fields is damaged.
    let start = if broken.is_consistent() { broken.footer } else { 1 };
    let found = find_record(&tail, start, name.signature(file)?);
    Ok(found.map(|at| Damage::LaterRecord(cut + at as u64)))
}

/// Returns the offset of the first record at or after `start` that is signed with `signature`.
fn find_record(bytes: &[u8], start: usize, signature: u32) -> Option<usize> {
    let last_nonzero = bytes.iter().rposition(|&byte| byte != 0)?;
    // The first byte of every valid length is zero.
    (start..last_nonzero).filter(|&at| bytes[at] == 0).find(|&at| {
        let record = &bytes[at..];
        RecordHeader::read(record).is_some_and(|header| header.has_valid_footer(record, signature))
    })
}

/// Removes the newest file of each queue if a crash or a full disk left it without a header.
///
/// raft-engine would keep the file and continue it in format version 1, which an older keepfs
/// cannot open after a downgrade.
pub fn remove_headerless_files(directory: &Path) -> io::Result<()> {
    for queue in [Queue::Append, Queue::Rewrite] {
        if let Some(LogPath { path, .. }) = format::list(directory, queue)?.pop()
            && fs::metadata(&path)?.len() <= FILE_HEADER_BYTES
            && fs::read(&path)?.iter().all(|&byte| byte == 0)
        {
            fs::remove_file(&path)?;
            crate::util::fsync::sync_directory(directory)?;
        }
    }
    Ok(())
}
