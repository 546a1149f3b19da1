//! The format of a segment file.
//!
//! ```text
//! "keepfs history 1\n"
//! frame*   length:u64le  crc32(block):u32le  block
//! ```
//!
//! A block is the bincode of `Block` in `tree/history/record.rs`.

use crate::tree::{Stamp, Zxid};
use crate::util::atomic_file::{self, PRIVATE};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

pub(super) const MAGIC: &[u8] = b"keepfs history 1\n";
pub(super) const HEADER_BYTES: usize = 12;
pub(super) const INDEX_EXTENSION: &str = "index";
/// The file that becomes a segment or an index when it is complete.
pub(super) const TEMPORARY: &str = "new";

/// One segment file.
#[derive(Clone, Copy)]
pub(crate) struct Segment {
    /// The oldest state that its records lead back to.
    pub zxid: Zxid,
    pub stamp: Stamp,
    pub bytes: u64,
    /// The size of its index. Only the writer knows it.
    pub index_bytes: u64,
}

impl Segment {
    pub(super) fn path(&self, directory: &Path) -> PathBuf {
        directory.join(format!("{:020}-{}", self.zxid, self.stamp))
    }

    pub(super) fn index_path(&self, directory: &Path) -> PathBuf {
        self.path(directory).with_extension(INDEX_EXTENSION)
    }

    /// Returns the encoded blocks up to the first damaged one, oldest first.
    pub(super) fn read(&self, directory: &Path) -> io::Result<Vec<Vec<u8>>> {
        let bytes = match fs::read(self.path(directory)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut rest = bytes.strip_prefix(MAGIC).unwrap_or_default();
        Ok(Vec::from_iter(std::iter::from_fn(|| {
            let (stored, body) = rest.split_first_chunk::<HEADER_BYTES>()?;
            let length = u64::from_le_bytes(*stored.first_chunk()?);
            let (block, next) = body.split_at_checked(length.try_into().ok()?)?;
            rest = next;
            (*stored == header(block) && length > 0).then(|| block.to_vec())
        })))
    }
}

pub(super) fn header(block: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&(block.len() as u64).to_le_bytes());
    header[8..].copy_from_slice(&crc32fast::hash(block).to_le_bytes());
    header
}

pub(super) fn create(path: &Path) -> io::Result<File> {
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(MAGIC).map(|()| file)
}

/// Creates or replaces a segment or an index, atomically and durably. Returns its size.
pub(super) fn replace(
    path: &Path,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<u64> {
    let staged = atomic_file::stage(path.with_file_name(TEMPORARY), PRIVATE, fill)?;
    let bytes = staged.file.metadata()?.len();

    staged.commit(path).map(|()| bytes)
}

/// Writes a frame, and returns its header.
pub(super) fn write_frame(to: &mut impl Write, block: &[u8]) -> io::Result<[u8; HEADER_BYTES]> {
    let header = header(block);
    to.write_all(&header)?;
    to.write_all(block).map(|()| header)
}

/// Returns the header and the content of the frame at `offset`, or `None` if it cannot be read.
pub(super) fn read_frame(file: &File, offset: u64) -> Option<([u8; HEADER_BYTES], Vec<u8>)> {
    let mut stored = [0; HEADER_BYTES];
    file.read_exact_at(&mut stored, offset).ok()?;
    let length = u64::from_le_bytes(*stored.first_chunk()?);
    if length > file.metadata().ok()?.len() {
        return None;
    }

    let mut content = vec![0; length.try_into().ok()?];
    file.read_exact_at(&mut content, offset + HEADER_BYTES as u64).ok()?;
    (stored == header(&content)).then_some((stored, content))
}

/// Returns the segments in a directory, oldest first.
pub(super) fn list(directory: &Path) -> io::Result<Vec<Segment>> {
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let (zxid, stamp) = name.to_str()?.split_once('-')?;
        Some(Segment {
            zxid: zxid.parse().ok()?,
            stamp: stamp.parse().ok()?,
            bytes: entry.metadata().ok()?.len(),
            index_bytes: 0,
        })
    };
    let mut segments = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        entries => Vec::from_iter(entries?.flatten().filter_map(parse)),
    };
    segments.sort_unstable_by_key(|segment| segment.zxid);
    Ok(segments)
}
