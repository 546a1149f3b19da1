//! The file in memory that holds a mount's [`super::Holdings`].
//!
//! ```text
//! byte 0      the header, written by the daemon
//! byte 128    the signals that were sent, written by the guard
//! byte 4096   records of 64 bytes, written by the daemon or, without one, by the keeper
//! ```
//!
//! Each part is a CRC-32 and a value in bincode, padded with zeros. It is written by one system
//! call within one page, so a crash leaves it whole. The format has the keeper's protocol version.

use super::Record;
use super::actions::{GuardAction, StoredActions};
use crate::cluster::kept_session::KeptSession;
use bincode::config::standard;
use bincode::{Decode, Encode};
use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::net::{SendFlags, send};
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;

const HEADER: Range<usize> = 0..128;
const SIGNALS: Range<usize> = HEADER.end..4096;
const RECORD_BYTES: usize = 64;
/// The most processes that are named. Each takes at most 64 bytes.
const SIGNALS_MAX: usize = 60;
/// A read that overlaps a write is repeated for about a tenth of a second.
const READ_ATTEMPTS: usize = 100_000;

#[derive(Clone, Copy, Default, PartialEq, Encode, Decode)]
pub(crate) struct Header {
    /// The mount's newest session. Earlier ones have ended.
    pub session: Option<KeptSession>,
    /// The end of its lease, on `CLOCK_BOOTTIME`.
    pub deadline: u64,
    /// The processes that keep the mount alive.
    pub daemon: u32,
    pub keeper: Option<u32>,
    /// The last daemon that has begun to take the mount over.
    pub successor: u32,
    /// Whether the session is about to be closed.
    pub is_ending: bool,
    /// Whether the session may own more in the tree than a saved state accounts for.
    pub needs_cleanup: bool,
    /// The time of the last signal that a daemon has logged.
    pub logged_until: u64,
    /// Whether blocking requests for locks outlast an outage.
    pub keeps_waits: bool,
    /// The daemons that have started after a crash since the lease ended.
    pub late_starts: u8,
}

pub(crate) struct HoldingsFile {
    pub file: File,
    /// The socket that tells the guard of a new header. Its lock also orders the changes.
    watcher: Mutex<Option<UnixStream>>,
}

impl HoldingsFile {
    pub fn create() -> io::Result<HoldingsFile> {
        Ok(HoldingsFile::new(memfd_create("keepfs-holdings", MemfdFlags::CLOEXEC)?.into()))
    }

    pub fn new(file: File) -> HoldingsFile {
        HoldingsFile { file, watcher: Mutex::default() }
    }

    pub fn header(&self) -> Header {
        self.read(HEADER)
    }

    pub fn update_header(&self, change: impl FnOnce(&mut Header)) {
        let watcher = self.watcher.lock();
        let old = self.header();

        let mut new = old;
        change(&mut new);
        if new != old {
            self.write(HEADER, new);

            let flags = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
            watcher.iter().for_each(|socket| _ = send(socket, &[0], flags));
        }
    }

    /// Returns a socket that becomes readable when this process changes the header, or exits.
    pub fn watch_header(&self) -> io::Result<OwnedFd> {
        let (own, other) = UnixStream::pair()?;
        *self.watcher.lock() = Some(own);
        Ok(other.into())
    }

    /// Returns the last action on each process, oldest first.
    pub fn actions(&self) -> Vec<GuardAction> {
        self.read::<StoredActions>(SIGNALS).into_actions()
    }

    /// Of too many processes the first are kept, which are the holders themselves.
    pub fn add_actions(&self, new: &[GuardAction]) {
        let mut all = self.actions();
        all.retain(|old| new.iter().all(|action| action.signal.pid != old.signal.pid));
        all.extend(new.iter().take(SIGNALS_MAX).cloned());

        self.write(SIGNALS, StoredActions::of(&all[all.len().saturating_sub(SIGNALS_MAX)..]));
    }

    /// Returns the content of each slot.
    pub fn slots(&self) -> impl Iterator<Item = Option<Record>> {
        let bytes = self.file.metadata().map_or(0, |it| it.len() as usize);
        (0..bytes.saturating_sub(SIGNALS.end) / RECORD_BYTES).map(|slot| self.read(place(slot)))
    }

    pub fn records(&self) -> Vec<Record> {
        self.slots().flatten().collect()
    }

    pub(super) fn set_slot(&self, slot: usize, record: Option<Record>) {
        self.write(place(slot), record);
    }

    /// Returns the default for a part that was never written, or is damaged.
    fn read<T: Decode<()> + Default>(&self, place: Range<usize>) -> T {
        let mut bytes = vec![0; place.len()];

        for _ in 0..READ_ATTEMPTS {
            let _ = self.file.read_at(&mut bytes, place.start as u64);
            let (checksum, body) = bytes.split_at(size_of::<u32>());
            if checksum == crc32fast::hash(body).to_le_bytes() {
                return bincode::decode_from_slice(body, standard()).unwrap_or_default().0;
            }
            if bytes.iter().all(|byte| *byte == 0) {
                break;
            }
        }
        T::default()
    }

    fn write(&self, place: Range<usize>, value: impl Encode) {
        let mut bytes = vec![0; place.len()];
        let (checksum, body) = bytes.split_at_mut(size_of::<u32>());
        bincode::encode_into_slice(value, body, standard()).expect("the value fits its place");
        checksum.copy_from_slice(&crc32fast::hash(body).to_le_bytes());

        self.file.write_all_at(&bytes, place.start as u64).expect("memory is available");
    }
}

fn place(slot: usize) -> Range<usize> {
    let start = SIGNALS.end + slot * RECORD_BYTES;
    start..start + RECORD_BYTES
}
