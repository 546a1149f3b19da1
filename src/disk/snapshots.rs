//! Raft snapshot files. Each holds the complete tree at one index, with a checksum.
//!
//! ```text
//! 0..8    "keepsnap"          16..16+h   mark: index, term, ConfState (bincode, protobuf)
//! 8..12   format (LE)         then       the tree, as `Tree::write_snapshot` wrote it
//! 12..16  h (LE)              last 8     "end " and the crc32 of everything before (LE)
//! ```
//!
//! A snapshot is written under a temporary name, synced and renamed, and then its directory is
//! synced. A file with its final name is therefore complete unless the disk corrupted it, which the
//! checksum detects.
//!
//! A snapshot received from a peer keeps its temporary name until the replica installs it. Until
//! then it is not listed, and no older snapshot is deleted for it.

use crate::error::Error;
use crate::replica::SnapshotMark;
use crate::tree::{Level, Tree};
use crate::util::atomic_file::{self, PRIVATE, Staged};
use crate::util::{disk_reserve, fsync};
use protobuf::Message;
use raft::eraftpb::ConfState;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

const MAGIC: &[u8; 8] = b"keepsnap";
const FORMAT: u32 = 1;
const END: &[u8; 4] = b"end ";
const TRAILER_BYTES: u64 = 8;
const MARK_BYTES_MAX: u32 = 64 << 10;
/// Number of snapshots to keep: the newest, and a fallback in case that one is corrupt.
const SNAPSHOTS_KEPT: usize = 2;
/// Bytes between two syncs while writing. One large sync would delay the log's small ones.
const SYNC_STEP_BYTES: u64 = 4 << 20;
const BUFFER_BYTES: usize = 256 << 10;
const PARTIAL: &str = "partial";

/// The snapshot store in `DIR/snapshots`.
#[derive(Clone, Debug)]
pub struct Snapshots {
    path: PathBuf,
    /// A counter that makes temporary file names unique.
    next_temporary: Arc<AtomicU64>,
}

/// A snapshot file whose contents have not been verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotFile {
    pub index: u64,
    pub term: u64,
    pub path: PathBuf,
    pub bytes: u64,
}

/// Lists the snapshots in `directory`, newest first.
pub(super) fn list(directory: &Path) -> io::Result<Vec<SnapshotFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Some((index, term)) = parse_name(&entry.file_name().to_string_lossy()) {
            let bytes = entry.metadata()?.len();
            files.push(SnapshotFile { index, term, path: entry.path(), bytes });
        }
    }
    files.sort_by_key(|file| std::cmp::Reverse((file.index, file.term)));
    Ok(files)
}

impl Snapshots {
    /// Opens the store. Removes partial files and received snapshots that were never installed.
    pub fn open(path: PathBuf) -> Result<Snapshots, Error> {
        for entry in fs::read_dir(&path).map_err(Error::file("list", &path))? {
            let entry = entry.map_err(Error::file("list", &path))?.path();
            if entry.extension().is_some_and(|extension| extension == PARTIAL) {
                fs::remove_file(&entry).map_err(Error::file("remove", entry))?;
            }
        }
        Ok(Snapshots { path, next_temporary: Arc::default() })
    }

    /// Syncs the snapshots that an earlier process has left. The log is compacted, and a leader is
    /// answered, on the strength of them.
    pub(super) fn sync(&self) -> io::Result<()> {
        // Recovery skips a file that it cannot open.
        let mut files = Vec::from_iter(self.list()?.iter().flat_map(|it| File::open(&it.path)));
        files.push(File::open(&self.path)?);

        fsync::at_once(&files, &File::sync_all)
    }

    /// Lists the snapshots, newest first.
    pub fn list(&self) -> io::Result<Vec<SnapshotFile>> {
        list(&self.path)
    }

    /// Returns the snapshot with this index and term, if it still exists.
    pub fn find(&self, index: u64, term: u64) -> io::Result<Option<SnapshotFile>> {
        Ok(self.list()?.into_iter().find(|file| (file.index, file.term) == (index, term)))
    }

    /// Durably writes a snapshot whose contents `body` produces, and deletes old snapshots.
    pub fn write(
        &self,
        mark: &SnapshotMark,
        body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        let written = self.write_temporary(mark.index, mark.term, |file| {
            let mut writer = Checksummed { inner: file, crc: crc32fast::Hasher::new() };
            write_header(&mut writer, mark)?;
            let mut buffered = BufWriter::with_capacity(BUFFER_BYTES, writer);
            body(&mut buffered)?;
            let mut writer = buffered.into_inner().map_err(|error| error.into_error())?;
            let crc = writer.crc.clone().finalize();
            writer.write_all(END)?;
            writer.write_all(&crc.to_le_bytes())
        })?;
        written.adopt()
    }

    /// Like [`Snapshots::write`], for an observer's cache. The snapshot has no term or membership,
    /// so a replica cannot start from it.
    pub fn keep(
        &self,
        index: u64,
        body: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<SnapshotFile> {
        self.write(&SnapshotMark { index, ..SnapshotMark::default() }, body)
    }

    /// Stores and verifies a snapshot file of `length` bytes from a peer. It is durable on return,
    /// but not listed until [`ReceivedSnapshot::adopt`] is called.
    ///
    /// Fails with `StorageFull` if it would use the space reserved for the log.
    pub fn receive(
        &self,
        index: u64,
        term: u64,
        length: u64,
        data: &mut dyn Read,
    ) -> io::Result<ReceivedSnapshot> {
        disk_reserve::check_raft_snapshot(&self.path, length)
            .map_err(|error| io::Error::new(ErrorKind::StorageFull, error.to_string()))?;
        self.write_temporary(index, term, |file| {
            if io::copy(&mut data.take(length), file)? != length {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            let mut reader = SnapshotReader::open(&file.path)?;
            let mark = reader.mark().clone();
            if (mark.index, mark.term) != (index, term) {
                return Err(invalid(format!(
                    "the snapshot has the unexpected index {} and term {}",
                    mark.index, mark.term
                )));
            }
            io::copy(&mut reader, &mut io::sink())?;
            reader.finish()
        })
    }

    /// Writes a temporary file with `fill`, and syncs it.
    fn write_temporary(
        &self,
        index: u64,
        term: u64,
        fill: impl FnOnce(&mut SyncingFile) -> io::Result<()>,
    ) -> io::Result<ReceivedSnapshot> {
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        let path = self.path.join(format!("{index:020}-{term}.{number}.{PARTIAL}"));

        let fill = |file: &mut File| {
            fill(&mut SyncingFile { file: file.try_clone()?, path: path.clone(), unsynced: 0 })
        };
        let staged = atomic_file::stage(path.clone(), PRIVATE, fill).map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", path.display()))
        })?;

        Ok(ReceivedSnapshot { snapshots: self.clone(), index, term, staged })
    }

    fn prune(&self) -> io::Result<()> {
        for file in self.list()?.into_iter().skip(SNAPSHOTS_KEPT) {
            fs::remove_file(&file.path)?;
        }
        Ok(())
    }
}

/// A complete, durable snapshot that is not installed yet. Dropping it deletes the file.
#[derive(Debug)]
pub struct ReceivedSnapshot {
    snapshots: Snapshots,
    index: u64,
    term: u64,
    staged: Staged,
}

impl ReceivedSnapshot {
    /// Returns the path of the temporary file.
    pub fn path(&self) -> &Path {
        self.staged.path()
    }

    /// Durably renames the snapshot to its final name, and deletes the oldest snapshots beyond the
    /// number to keep.
    pub fn adopt(self) -> io::Result<SnapshotFile> {
        let ReceivedSnapshot { snapshots, index, term, staged } = self;
        let bytes = staged.file.metadata()?.len();
        let path = snapshots.path.join(format!("{index:020}-{term}.snapshot"));

        staged.commit_with(&path, |temporary| {
            fs::rename(temporary, &path)?;

            // Only a provisional snapshot is replaced at its own index, possibly by a lower term.
            for other in snapshots.list()? {
                if other.index == index && other.term != term {
                    fs::remove_file(&other.path)?;
                }
            }
            Ok(())
        })?;

        snapshots.prune()?;
        Ok(SnapshotFile { index, term, path, bytes })
    }
}

fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (index, term) = name.strip_suffix(".snapshot")?.split_once('-')?;
    Some((index.parse().ok()?, term.parse().ok()?))
}

fn write_header(writer: &mut dyn Write, mark: &SnapshotMark) -> io::Result<()> {
    let conf = mark.conf.write_to_bytes().map_err(io::Error::other)?;
    let mark = bincode::encode_to_vec((mark.index, mark.term, conf), bincode::config::standard())
        .map_err(io::Error::other)?;
    writer.write_all(MAGIC)?;
    writer.write_all(&FORMAT.to_le_bytes())?;
    writer.write_all(&(mark.len() as u32).to_le_bytes())?;
    writer.write_all(&mark)
}

/// A reader of a snapshot's body. Read it to the end, then call [`SnapshotReader::finish`] to
/// verify the checksum.
pub struct SnapshotReader<R = File> {
    mark: SnapshotMark,
    file: Checksummed<BufReader<R>>,
    remaining: u64,
}

impl SnapshotReader {
    pub fn open(path: &Path) -> io::Result<SnapshotReader> {
        let file = File::open(path)?;
        let length = file.metadata()?.len();
        SnapshotReader::new(file, length)
    }
}

impl<R: Read> SnapshotReader<R> {
    /// Reads the header of a snapshot whose total size is `length` bytes.
    pub fn new(data: R, length: u64) -> io::Result<SnapshotReader<R>> {
        let file = BufReader::with_capacity(BUFFER_BYTES, data);
        let mut file = Checksummed { inner: file, crc: crc32fast::Hasher::new() };
        let mut header = [0; 16];
        file.read_exact(&mut header)?;
        let word = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|byte| header[at + byte]));
        if &header[..8] != MAGIC {
            return Err(invalid("not a keepfs snapshot"));
        }
        if word(8) != FORMAT {
            let text = format!(
                "written in format {}, but this keepfs reads format {FORMAT}: install the keepfs \
                 that wrote it",
                word(8)
            );
            return Err(io::Error::new(ErrorKind::Unsupported, text));
        }
        if word(12) > MARK_BYTES_MAX {
            return Err(invalid("header damaged"));
        }
        let mut mark = vec![0; word(12) as usize];
        file.read_exact(&mut mark)?;
        let remaining = length
            .checked_sub(16 + mark.len() as u64 + TRAILER_BYTES)
            .ok_or_else(|| invalid("the snapshot is truncated"))?;
        Ok(SnapshotReader { mark: decode_mark(&mark)?, file, remaining })
    }

    pub fn mark(&self) -> &SnapshotMark {
        &self.mark
    }

    /// Reads and verifies the tree. Fails with `Unsupported` if it needs a feature level above
    /// `level`.
    pub fn load(mut self, level: Level) -> io::Result<(SnapshotMark, Tree)> {
        let mark = self.mark.clone();
        let tree = Tree::read_snapshot(&mut self, level)?;
        self.finish()?;
        if tree.zxid() != mark.index {
            return Err(invalid(format!(
                "the snapshot's header has index {}, but its tree is at index {}",
                mark.index,
                tree.zxid()
            )));
        }
        Ok((mark, tree))
    }

    /// Verifies the checksum. Fails with `InvalidData` if it does not match or the body was not
    /// read to the end.
    pub fn finish(mut self) -> io::Result<()> {
        if self.remaining > 0 {
            return Err(invalid(format!("{} bytes too many", self.remaining)));
        }
        let expected = self.file.crc.clone().finalize();
        let mut trailer = [0; TRAILER_BYTES as usize];
        self.file.read_exact(&mut trailer)?;
        let crc = u32::from_le_bytes([trailer[4], trailer[5], trailer[6], trailer[7]]);
        if &trailer[..4] != END || crc != expected {
            return Err(invalid("checksum mismatch"));
        }
        Ok(())
    }
}

impl<R: Read> Read for SnapshotReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = buffer.len().min(usize::try_from(self.remaining).unwrap_or(usize::MAX));
        let count = self.file.read(&mut buffer[..limit])?;
        self.remaining -= count as u64;
        Ok(count)
    }
}

fn decode_mark(bytes: &[u8]) -> io::Result<SnapshotMark> {
    // The checksum is not verified yet, so a length field can have any value.
    let config = bincode::config::standard().with_limit::<{ MARK_BYTES_MAX as usize }>();
    let ((index, term, conf), _): ((u64, u64, Vec<u8>), usize) =
        bincode::decode_from_slice(bytes, config).map_err(|error| invalid(error.to_string()))?;
    let conf: ConfState =
        ConfState::parse_from_bytes(&conf).map_err(|error| invalid(error.to_string()))?;
    Ok(SnapshotMark { index, term, conf })
}

fn invalid(problem: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, problem.into())
}

/// A reader or writer that computes the CRC-32 of the bytes that pass through it.
struct Checksummed<T> {
    inner: T,
    crc: crc32fast::Hasher,
}

impl<T: Read> Read for Checksummed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.crc.update(&buffer[..count]);
        Ok(count)
    }
}

impl<T: Write> Write for Checksummed<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.crc.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}

/// A file that is synced after every [`SYNC_STEP_BYTES`].
struct SyncingFile {
    file: File,
    path: PathBuf,
    unsynced: u64,
}

impl Write for SyncingFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.unsynced += count as u64;
        if self.unsynced >= SYNC_STEP_BYTES {
            self.file.sync_data()?;
            self.unsynced = 0;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_with_a_huge_length_is_rejected() {
        let mark = [77, 2, 253, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f];
        let problem = decode_mark(&mark).expect_err("no mark is that long");
        assert_eq!(problem.kind(), ErrorKind::InvalidData);
    }
}
