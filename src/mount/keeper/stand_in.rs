//! Answers FUSE requests while a mount has no daemon.
//!
//! At first that is only FLUSH. Each child of a process closes the descriptors that it inherits, so
//! a script with an open file could otherwise run no command, not even the next daemon. Later every
//! request fails with ENOTCONN.

use super::protocol::Shared;
use crate::mount::journal::Journal;
use crate::mount::kernel::device::{self, WRITE_BYTES_MAX};
use crate::mount::saved::Closes;
use rustix::fs::{OFlags, fcntl_setfl};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Write};

// `enum fuse_opcode` of `include/uapi/linux/fuse.h`.
const FORGET: u32 = 2;
const RELEASE: u32 = 18;
const FLUSH: u32 = 25;
const INTERRUPT: u32 = 36;
const IOCTL: u32 = 39;
const BATCH_FORGET: u32 = 42;
/// The sizes of `struct fuse_in_header` and `struct fuse_out_header`.
const IN_HEADER_BYTES: usize = 40;
const OUT_HEADER_BYTES: u32 = 16;
/// The most requests in one turn, so that busy callers cannot lock out a successor.
const TURN_MAX: usize = 1 << 14;

/// The server of a mount without a daemon. It keeps the journals current.
pub(super) struct StandIn {
    requests: File,
    buffer: Vec<u8>,
    lookups: Table,
    readers: Table,
}

impl StandIn {
    pub fn new(shared: &Shared) -> io::Result<StandIn> {
        let requests = device::clone(&shared.device)?;
        fcntl_setfl(&requests, OFlags::NONBLOCK)?;

        Ok(StandIn {
            requests,
            buffer: vec![0; 2 * WRITE_BYTES_MAX as usize],
            lookups: Table::open(&shared.lookups)?,
            readers: Table::open(&shared.readers)?,
        })
    }

    /// Returns the inodes that the kernel may hold.
    pub fn inodes(&self) -> Vec<u64> {
        self.lookups.values.keys().copied().collect()
    }

    /// Reads the waiting requests. With `closes`, it answers only those, and the caller must have
    /// the kernel resend the rest. Without, it fails all.
    pub fn serve(&mut self, closes: Option<&Closes>) {
        for _ in 0..TURN_MAX {
            let Ok(length @ IN_HEADER_BYTES..) = self.requests.read(&mut self.buffer) else {
                return;
            };
            if let Some(errno) = self.handle(length, closes) {
                let id = &self.buffer[8..16];
                let reply = [&OUT_HEADER_BYTES.to_ne_bytes(), &(-errno).to_ne_bytes(), id];
                let _ = self.requests.write_all(&reply.concat());
            }
        }
    }

    /// Returns the errno with which to answer the request in the buffer, if any. 0 is success.
    fn handle(&mut self, length: usize, closes: Option<&Closes>) -> Option<i32> {
        let (header, body) = self.buffer[..length].split_at(IN_HEADER_BYTES);
        let word = |bytes: &[u8], index: usize| u64::from_ne_bytes(bytes.as_chunks().0[index]);
        let opcode = u32::from_ne_bytes(header.as_chunks().0[1]);
        let thread = u32::from_ne_bytes(header.as_chunks().0[8]);

        match (opcode, closes) {
            (FORGET, _) => self.lookups.subtract(word(header, 2), word(body, 0)),
            (BATCH_FORGET, _) => {
                let forget = |one| self.lookups.subtract(word(one, 0), word(one, 1));
                body[8..].chunks_exact(16).for_each(forget);
            }
            (INTERRUPT, _) => return Some(libc::ENOSYS),
            (FLUSH, Some(closes)) if !closes.has_effect(word(body, 0), word(body, 2), thread) => {
                let fh = word(body, 0);
                let is_valid = closes.valid.contains(&fh) || self.readers.values.contains_key(&fh);
                return Some(if is_valid { 0 } else { libc::EIO });
            }
            (IOCTL, Some(closes)) if !closes.keeps_jobs => return Some(libc::ENOTCONN),
            (_, Some(_)) => {}
            (RELEASE, None) => {
                self.readers.subtract(word(body, 0), u64::MAX);
                return Some(0);
            }
            (_, None) => return Some(libc::ENOTCONN),
        }
        None
    }
}

/// A journal with its current values.
struct Table {
    journal: Journal,
    values: BTreeMap<u64, u64>,
}

impl Table {
    fn open(file: &File) -> io::Result<Table> {
        let journal = Journal::open(file)?;
        Ok(Table { values: journal.read(), journal })
    }

    fn subtract(&mut self, key: u64, amount: u64) {
        let Some(value) = self.values.get_mut(&key) else { return };
        *value = value.saturating_sub(amount);
        self.journal.set(key, *value, || Vec::from_iter(self.values.clone()));
    }
}
