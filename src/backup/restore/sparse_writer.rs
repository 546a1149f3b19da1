//! Writes a restored file. Blocks of zeros become holes, unless the file is known to have had none.

use crate::backup::file_id::{FileId, Hasher};
use rustix::fs::{Advice, FallocateFlags, fadvise, fallocate};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;

/// The granularity of holes, in bytes.
const BLOCK: usize = 4096;
const ZEROS: [u8; BLOCK] = [0; BLOCK];

/// A sequential writer for one new file.
pub struct SparseWriter {
    pub file: File,
    /// Whether zeros are allocated too. A swap file must have no holes.
    pub is_dense: bool,
    /// The offset of the next byte.
    offset: u64,
    /// The number of lost bytes. A loss of unknown length counts as 1.
    pub lost: u64,
    /// The reason for the first loss.
    pub loss_reason: String,
    hash: Option<Hasher>,
}

impl SparseWriter {
    /// Creates a writer for an empty file. With `hashes`, it also computes the SHA-256 of the data.
    pub fn new(file: File, hashes: bool) -> SparseWriter {
        let (offset, lost, loss_reason) = (0, 0, String::new());
        let hash = hashes.then(Hasher::default);
        SparseWriter { file, is_dense: false, offset, lost, loss_reason, hash }
    }

    /// Appends `data`. In a file that is not dense, it skips the blocks that are all zero.
    pub fn append(&mut self, data: &[u8]) -> io::Result<()> {
        self.hash.iter_mut().for_each(|hash| hash.update(data));
        // Write each run of non-zero blocks with one call. Blocks are aligned to the file offset.
        let (mut start, mut next) = (0, 0);
        while next < data.len() {
            let inside = (self.offset + next as u64) as usize % BLOCK;
            let end = data.len().min(next + BLOCK - inside);
            let block = &data[next..end];
            if !self.is_dense && block == &ZEROS[..block.len()] {
                self.write_part(&data[start..next], start)?;
                start = end;
            }
            next = end;
        }
        self.write_part(&data[start..], start)?;
        self.offset += data.len() as u64;
        Ok(())
    }

    fn write_part(&self, part: &[u8], from: usize) -> io::Result<()> {
        match part.is_empty() {
            true => Ok(()),
            false => self.file.write_all_at(part, self.offset + from as u64),
        }
    }

    /// Appends `bytes` of zeros.
    pub fn append_zeros(&mut self, bytes: u64) -> io::Result<()> {
        if self.is_dense {
            self.allocate(bytes)?;
        }

        self.offset += bytes;
        if let Some(hash) = &mut self.hash {
            io::copy(&mut io::repeat(0).take(bytes), hash).expect("neither side can fail");
        }
        Ok(())
    }

    /// Allocates the next `bytes`, by writing them if the filesystem has no other way.
    fn allocate(&mut self, bytes: u64) -> io::Result<()> {
        match fallocate(&self.file, FallocateFlags::empty(), self.offset, bytes) {
            Err(Errno::OPNOTSUPP) => {
                self.file.seek(SeekFrom::Start(self.offset))?;
                io::copy(&mut io::repeat(0).take(bytes), &mut self.file).map(drop)
            }
            allocated => Ok(allocated?),
        }
    }

    /// Records the next `bytes` as lost, and leaves a hole for them.
    pub fn skip_lost(&mut self, bytes: u64, why: String) {
        self.offset += bytes;
        if self.lost == 0 {
            self.loss_reason = why;
        }
        self.lost += bytes.max(1);
    }

    /// Sets the file's final length, and returns its digest if one was requested.
    pub fn finish(&mut self) -> io::Result<Option<FileId>> {
        self.file.set_len(self.offset)?;
        Ok(self.hash.take().map(Hasher::finish))
    }

    pub fn length(&self) -> u64 {
        self.offset
    }
}

/// The SHA-256 of a file as it was received, and as its backup recorded it.
#[derive(Clone, Copy)]
pub(super) struct Digests {
    pub received: FileId,
    pub recorded: Option<FileId>,
}

impl Digests {
    /// Fails unless the file that was read back with the digest `on_disk` is right.
    pub fn check(self, on_disk: io::Result<FileId>) -> io::Result<()> {
        let why = match on_disk {
            Err(error) => format!("it cannot be read back: {error}"),
            Ok(actual) if actual != self.received => {
                "the data read back from disk differs from what was written".into()
            }
            Ok(actual) if self.recorded.is_some_and(|recorded| recorded != actual) => {
                "its digest differs from the one recorded at backup".into()
            }
            Ok(_) => return Ok(()),
        };
        Err(io::Error::other(why))
    }
}

/// Returns the SHA-256 of a file as read from disk. The file must have been synced.
pub fn digest_on_disk(mut file: File) -> io::Result<FileId> {
    // Drop the cached pages, or the read would not reach the disk.
    fadvise(&file, 0, None, Advice::DontNeed)?;
    let mut hash = Hasher::default();
    io::copy(&mut file, &mut hash)?;
    Ok(hash.finish())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt;

    #[test]
    fn holes_stay_holes_and_every_other_byte_is_written() {
        let mut whole = vec![0; 3 << 20];
        for at in [0, 4095, 70_000, 1 << 20, (3 << 20) - 1] {
            whole[at] = 1 + (at % 7) as u8;
        }
        for step in [1000, 4096, 100_001, 3 << 20] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut writer = SparseWriter::new(file.reopen().unwrap(), true);
            whole.chunks(step).for_each(|part| writer.append(part).unwrap());
            let digest = writer.finish().unwrap();
            assert_eq!(std::fs::read(file.path()).unwrap(), whole);
            assert_eq!(digest, Some(FileId::of(&whole)));
            assert_eq!(digest, Some(digest_on_disk(file.reopen().unwrap()).unwrap()));
            let blocks = file.as_file().metadata().unwrap().blocks() * 512;
            assert!(blocks < 1 << 20, "{blocks} bytes are allocated after writes of {step} bytes");
        }
    }
}
