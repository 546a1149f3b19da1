//! The cache's journal: log entries that are newer than its snapshot.
//!
//! A segment is named `CLUSTER-FIRST.journal` and holds consecutive entries from index `FIRST` on.
//! Each record is the entry's length, a CRC-32 of its index and bytes (both u32 LE), and the bytes.
//! Segments are never reopened for writing, so a torn record only ends its segment.
//!
//! For a projection the records are patches. Each stands for the entries up to its own index.

use crate::disk::permissions;
use crate::tree::projection::Piece;
use crate::tree::{Level, Tree, Zxid, entry};
use crate::util::fsync::sync_directory;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

const SUFFIX: &str = ".journal";

/// A segment that is being written.
pub struct Segment {
    file: File,
    /// The index of the next entry.
    pub next: Zxid,
}

impl Segment {
    pub fn create(directory: &Path, cluster: u128, first: Zxid) -> io::Result<Segment> {
        let file =
            permissions::create(&directory.join(format!("{cluster:032x}-{first:020}{SUFFIX}")))?;
        sync_directory(directory)?;
        Ok(Segment { file, next: first })
    }

    /// Appends entries durably. After an error the segment must not be used again.
    pub fn append(&mut self, entries: &[Vec<u8>]) -> io::Result<()> {
        let mut writer = BufWriter::new(&self.file);
        for bytes in entries {
            writer.write_all(&(bytes.len() as u32).to_le_bytes())?;
            writer.write_all(&checksum(self.next, bytes).to_le_bytes())?;
            writer.write_all(bytes)?;
            self.next = Piece::end_of(bytes, self.next) + 1;
        }
        writer.flush()?;
        self.file.sync_data()
    }
}

fn checksum(index: Zxid, bytes: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&index.to_le_bytes());
    crc.update(bytes);
    crc.finalize()
}

/// A segment on disk.
pub struct SegmentFile {
    cluster: u128,
    first: Zxid,
    pub path: PathBuf,
}

/// Returns the segments in `directory`, oldest first.
pub fn list(directory: &Path) -> io::Result<Vec<SegmentFile>> {
    let parse = |path: PathBuf| {
        let (cluster, first) = path.file_name()?.to_str()?.strip_suffix(SUFFIX)?.split_once('-')?;
        let (cluster, first) = (u128::from_str_radix(cluster, 16).ok()?, first.parse().ok()?);
        Some(SegmentFile { cluster, first, path })
    };
    let mut segments = Vec::new();
    for entry in fs::read_dir(directory)? {
        segments.extend(parse(entry?.path()));
    }
    segments.sort_by_key(|segment| segment.first);
    Ok(segments)
}

impl SegmentFile {
    /// Applies the entries that continue `tree`, up to the first that is damaged or too new.
    pub fn replay(&self, tree: &mut Tree, level: Level) -> io::Result<()> {
        if tree.cluster() != Some(self.cluster) || self.first > tree.zxid() + 1 {
            return Ok(());
        }
        let mut reader = BufReader::new(File::open(&self.path)?);
        let mut next = self.first;
        while let Some(bytes) = read_record(&mut reader, next) {
            let index = Piece::end_of(&bytes, next);
            next = index + 1;
            if index <= tree.zxid() {
                continue;
            }
            if let Some(patch) = Piece::parse(&bytes) {
                tree.apply_patch(patch, level, &|_, _| {}).map_err(io::Error::other)?;
                continue;
            }
            if bytes.is_empty() {
                tree.skip(index);
                continue;
            }
            let (stamp, proposal) = entry::decode(&bytes, level)
                .map_err(|error| io::Error::other(error.to_string()))?;
            tree.apply(index, stamp, &proposal);
        }
        Ok(())
    }
}

/// Returns `None` at the end of the segment and at a torn record.
fn read_record(reader: &mut impl Read, index: Zxid) -> Option<Vec<u8>> {
    let (mut length, mut crc, mut bytes) = ([0; 4], [0; 4], Vec::new());
    reader.read_exact(&mut length).and_then(|()| reader.read_exact(&mut crc)).ok()?;
    reader.take(u32::from_le_bytes(length).into()).read_to_end(&mut bytes).ok()?;
    (checksum(index, &bytes) == u32::from_le_bytes(crc)).then_some(bytes)
}
