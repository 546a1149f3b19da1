//! An `flock` that ends when it is dropped.
//!
//! Closing the file is not enough. A child that any thread has forked shares the descriptor, and
//! with it the lock, until it calls `exec`.

use rustix::fs::{FlockOperation, flock};
use std::fs::File;
use std::io;

pub(super) struct FileLock(File);

impl FileLock {
    pub fn take(file: File, operation: FlockOperation) -> io::Result<FileLock> {
        flock(&file, operation)?;
        Ok(FileLock(file))
    }

    pub fn file(&self) -> &File {
        &self.0
    }

    pub fn release(&self) -> io::Result<()> {
        Ok(flock(&self.0, FlockOperation::Unlock)?)
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        let _ = self.release();
    }
}
