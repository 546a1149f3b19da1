//! Lets a snapshot read a local copy while programs go on changing it.

use super::files::SpoolFile;
use super::local::{Frozen, Local};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// Reads a local copy as it was at one moment, whatever is written meanwhile.
pub(super) struct FrozenFile {
    pub file: Arc<SpoolFile>,
    pub size: u64,
    offset: u64,
    live: Option<File>,
}

impl FrozenFile {
    pub fn new(file: &Arc<SpoolFile>, local: &mut Local) -> FrozenFile {
        let size = file.size();
        local.frozen = Some(Frozen { size, copy: None });
        FrozenFile { file: Arc::clone(file), size, offset: 0, live: None }
    }

    pub fn remaining(&self) -> u64 {
        self.size - self.offset
    }
}

impl Read for FrozenFile {
    /// Fails with EAGAIN if the version could not be kept.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.remaining().min(buffer.len() as u64) as usize;
        if length == 0 {
            return Ok(0);
        }

        let mut local = self.file.local.lock();
        let source = match local.frozen.as_ref().and_then(|it| it.copy.as_ref()) {
            Some(copy) => copy.as_ref().ok_or(Errno::AGAIN)?,
            None if self.live.is_some() => self.live.as_ref().expect("it is open"),
            None => self.live.insert(File::open(&self.file.path)?),
        };
        source.read_exact_at(&mut buffer[..length], self.offset)?;

        self.offset += length as u64;
        if self.offset == self.size {
            local.frozen = None;
            self.live = None;
        }
        Ok(length)
    }
}

impl Drop for FrozenFile {
    fn drop(&mut self) {
        self.file.local.lock().frozen = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mount::backup::spool::local::Holds;
    use crate::tree::Ino;

    #[test]
    fn a_snapshot_reads_the_version_of_its_start() {
        for (situation, offset, is_copied) in [("an append", 6, false), ("a change", 4, true)] {
            let directory = tempfile::tempdir().unwrap();
            let file = Arc::new(SpoolFile::new(Ino(9), directory.path(), Holds::Unstored));
            let writer = file.open().unwrap();
            writer.write_all_at(b"before", 0).unwrap();
            file.set_size(6);

            let mut frozen = FrozenFile::new(&file, &mut file.local.lock());
            let mut read = vec![0; 2];
            frozen.read_exact(&mut read).unwrap();

            file.local.lock().begin_change(&file.path, offset);
            writer.write_all_at(b"later", offset).unwrap();
            let has_copy = file.local.lock().frozen.as_ref().unwrap().copy.is_some();
            frozen.read_to_end(&mut read).unwrap();

            assert_eq!((&read[..], has_copy), (&b"before"[..], is_copied), "{situation}");
        }
    }
}
