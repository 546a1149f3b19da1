//! Stores the contents of one file or block device, and detects changes made during the read.
//!
//! A file that keeps growing is stored up to the length that it had when the read began, provided
//! that a second read finds those bytes unchanged. That tells a log from a database.

use super::writer::{BlobWriter, WriteError};
use crate::backup::io::holes::{self, HOLE_BLOB, HOLE_BYTES};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::restic::rustic_id;
use crate::error::Error;
use jiff::Timestamp;
use rustic_core::DataId;
use rustic_core::repofile::Node;
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use xxhash_rust::xxh3::Xxh3;

/// Each TiB of holes adds 9 MB to the listing of the file's directory.
const HOLES_BYTES_MAX: u64 = 4 << 40;

/// The source of an entry's contents.
pub enum ContentSource {
    /// `stamp` is the file's state when it was listed. `is_named` is true if the strategy lists the
    /// path explicitly.
    File {
        stamp: FileStamp,
        is_named: bool,
    },
    Device,
    /// A file of the cluster's own tree.
    Memory(Vec<u8>),
}

/// The metadata that changes when a file's contents do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FileStamp {
    pub inode: u64,
    pub size: u64,
    pub modified: Option<Timestamp>,
    pub changed: Option<Timestamp>,
}

impl FileStamp {
    fn of(metadata: &fs::Metadata) -> FileStamp {
        let time = |seconds, nanos: i64| Timestamp::new(seconds, nanos as i32).ok();
        FileStamp {
            inode: metadata.ino(),
            size: metadata.len(),
            modified: time(metadata.mtime(), metadata.mtime_nsec()),
            changed: time(metadata.ctime(), metadata.ctime_nsec()),
        }
    }
}

pub fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Stores the contents at `path` and completes `node`. Returns false if the entry is left out of
/// the snapshot; `tally` then has the reason.
///
/// # Errors
/// If the repository cannot be written.
pub fn store(
    writer: &mut dyn BlobWriter,
    path: &Path,
    node: &mut Node,
    source: &ContentSource,
    tally: &ProgressTracker,
) -> Result<bool, Error> {
    let (listed, mut reading) = (node.meta.size, FileArchiver { writer, path, node, tally });
    let (stored, may_vanish) = match source {
        ContentSource::File { stamp, is_named } => (reading.file(*stamp), !is_named),
        ContentSource::Device => (reading.device(), false),
        ContentSource::Memory(bytes) => (reading.memory(bytes), false),
    };
    match stored {
        Ok(()) => {
            tally.resized(listed, node.meta.size);
            return Ok(true);
        }
        Err(WriteError::Repository(error)) => return Err(error),
        Err(WriteError::Source(error)) if may_vanish && is_absent(&error) => {
            tally.vanished(path, listed);
        }
        Err(WriteError::Source(error)) => tally.missed(path, error),
    }
    Ok(false)
}

impl From<io::Error> for WriteError {
    fn from(error: io::Error) -> WriteError {
        WriteError::Source(error)
    }
}

/// The state for storing one file or device.
struct FileArchiver<'a> {
    writer: &'a mut dyn BlobWriter,
    path: &'a Path,
    node: &'a mut Node,
    tally: &'a ProgressTracker,
}

impl FileArchiver<'_> {
    fn memory(&mut self, mut bytes: &[u8]) -> Result<(), WriteError> {
        let (content, size) = self.writer.store(&mut bytes)?;
        self.node.content = Some(content);
        self.tally.has_read(size);
        Ok(())
    }

    fn device(&mut self) -> Result<(), WriteError> {
        let mut device = File::open(self.path)?;
        let size = device.seek(SeekFrom::End(0))?;
        if size == 0 {
            return Err(io::Error::other("the block device has a size of 0 bytes").into());
        }
        match self.store(&mut Prefix::of(&device, size, self.tally))? {
            true => Ok(()),
            false => Err(io::Error::other("the block device shrank while it was read").into()),
        }
    }

    fn file(&mut self, listed: FileStamp) -> Result<(), WriteError> {
        let file = open(self.path)?;
        if !start_write_back(&file) {
            self.node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
        }

        let is_whole = self.store(&mut Prefix::of(&file, listed.size, self.tally))?;
        if is_whole && self.finish(&file, listed)? {
            return Ok(());
        }

        let now = FileStamp::of(&file.metadata()?);
        self.node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
        let is_same_file = is_whole && now.inode == listed.inode;
        if is_same_file && is_journal(&file) {
            self.tally.notes().appended.add(self.path);
            return Ok(());
        }

        // Renaming, linking and deleting a file change only its ctime; so does an overwrite that
        // restores the mtime. A second read is right for all of them.
        let may_be_intact =
            now.size > listed.size || FileStamp { changed: listed.changed, ..now } == listed;
        if is_same_file && may_be_intact && self.store_again(&file, now)? {
            if now.size > listed.size {
                self.tally.notes().appended.add(self.path);
            }
            return Ok(());
        }
        // Report a file that has been deleted meanwhile as vanished, not as changed.
        fs::symlink_metadata(self.path)?;
        self.tally.changed(self.path);
        Ok(())
    }

    /// Returns whether the file still matches `stamp`. If so, also stores what follows its stated
    /// size: a filesystem that does not know a size, as rclone may not, states 0.
    fn finish(&mut self, file: &File, stamp: FileStamp) -> Result<bool, WriteError> {
        if FileStamp::of(&file.metadata()?) != stamp {
            return Ok(false);
        }

        let mut rest = BufReader::new(Prefix::after(file, stamp.size, self.tally));
        if rest.fill_buf()?.is_empty() {
            return Ok(true);
        }

        let (content, length) = self.writer.store(&mut rest)?;
        self.node.content.get_or_insert_default().extend(content);
        self.node.meta.size += length;

        // The filesystem may have learnt the size from this read.
        Ok(FileStamp { size: stamp.size, ..FileStamp::of(&file.metadata()?) } == stamp)
    }

    /// Stores the file as `stamp` describes it. Returns whether those bytes stayed the same.
    fn store_again(&mut self, file: &File, stamp: FileStamp) -> Result<bool, WriteError> {
        let tally = self.tally;
        let hashed =
            || Prefix { hash: Some(Box::default()), ..Prefix::of(file, stamp.size, tally) };
        let mut stored = hashed();
        self.node.meta.mtime = stamp.modified;
        if !self.store(&mut stored)? {
            return Ok(false);
        }
        if self.finish(file, stamp)? {
            return Ok(true);
        }
        let mut compared = hashed();
        io::copy(&mut compared, &mut io::sink())?;
        while compared.skip_hole().is_some() {
            io::copy(&mut compared, &mut io::sink())?;
        }
        Ok(compared.digest() == stored.digest())
    }

    /// Stores `prefix` as the node's content. Returns whether the file had as many bytes as
    /// expected.
    fn store(&mut self, prefix: &mut Prefix<'_>) -> Result<bool, WriteError> {
        if prefix.holes.iter().map(|hole| hole.end - hole.start).sum::<u64>() > HOLES_BYTES_MAX {
            return Err(io::Error::other("it has over 4 TiB of holes").into());
        }
        if !prefix.holes.is_empty() {
            self.writer.store_chunk(&vec![0; HOLE_BYTES as usize])?;
        }

        let mut content = self.writer.store(prefix)?.0;
        while let Some(length) = prefix.skip_hole() {
            let zeros = DataId::from(rustic_id(HOLE_BLOB));
            content.extend(std::iter::repeat_n(zeros, (length / HOLE_BYTES) as usize));
            content.extend(self.writer.store(prefix)?.0);
        }

        self.node.content = Some(content);
        self.node.meta.size = prefix.offset;
        Ok(prefix.offset == prefix.length)
    }
}

/// Starts to write the file's dirty pages to the disk, and returns whether that worked. Only the
/// first store to a clean page of a mapping changes the file's times, by which the next run goes.
///
/// It does not wait: that would be slow, and would consume a write error that is meant for the
/// file's own program.
fn start_write_back(file: &File) -> bool {
    // SAFETY: the descriptor is open, and no memory is passed.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) == 0 }
}

/// Returns whether a file is one of systemd's journals. That is a log which grows inside its
/// allocated size, and whose readers cope with an unfinished end.
fn is_journal(file: &File) -> bool {
    let mut signature = [0; 8];
    file.read_exact_at(&mut signature, 0).is_ok() && signature == *b"LPKSHHRH"
}

/// Opens a file for reading without following a symlink, blocking, or (if permitted) updating its
/// atime.
pub fn open(path: &Path) -> io::Result<File> {
    // O_NONBLOCK: the file may have been replaced by a pipe.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let open = |flags| OpenOptions::new().read(true).custom_flags(flags).open(path);
    // Only the owner may use O_NOATIME. In a keepfs queue, it avoids claiming the entry.
    open(flags | libc::O_NOATIME).or_else(|error| match error.raw_os_error() {
        Some(libc::EPERM) => open(flags),
        _ => Err(error),
    })
}

/// Reads the first `length` bytes of a file, and fails once the run is stopped. It stops at each
/// large hole, until that is skipped.
struct Prefix<'a> {
    file: &'a File,
    length: u64,
    offset: u64,
    holes: VecDeque<Range<u64>>,
    hash: Option<Box<Xxh3>>,
    tally: &'a ProgressTracker,
}

impl<'a> Prefix<'a> {
    fn of(file: &'a File, length: u64, tally: &'a ProgressTracker) -> Prefix<'a> {
        let holes = holes::find(file, length).into();
        Prefix { file, length, offset: 0, holes, hash: None, tally }
    }

    /// Reads from `offset` to the end of the file.
    fn after(file: &'a File, offset: u64, tally: &'a ProgressTracker) -> Prefix<'a> {
        Prefix { file, length: u64::MAX, offset, holes: VecDeque::new(), hash: None, tally }
    }

    /// Returns the length of the hole at the current offset, if one starts there.
    fn skip_hole(&mut self) -> Option<u64> {
        let hole = self.holes.pop_front().filter(|hole| hole.start == self.offset)?;
        self.hash.iter_mut().for_each(|hash| hash.update(&hole.end.to_le_bytes()));
        self.offset = hole.end;
        Some(hole.end - hole.start)
    }

    fn digest(&self) -> Option<u128> {
        self.hash.as_ref().map(|hash| hash.digest128())
    }
}

impl Read for Prefix<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let end = self.holes.front().map_or(self.length, |hole| hole.start);
        let left = usize::try_from(end - self.offset).unwrap_or(usize::MAX);
        let want = buffer.len().min(left);
        if want == 0 {
            return Ok(0);
        }
        if self.tally.is_stopped() {
            return Err(io::Error::other("the run was stopped"));
        }
        let length = self.file.read_at(&mut buffer[..want], self.offset)?;
        self.hash.iter_mut().for_each(|hash| hash.update(&buffer[..length]));
        self.offset += length as u64;
        self.tally.has_read(length as u64);
        Ok(length)
    }
}
