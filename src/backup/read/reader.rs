//! Reads a stream or file from a snapshot, with readahead.
//!
//! Each open reader has a thread that serves requests from fixed-size windows of the data. During
//! sequential reads, another thread decodes the next window in advance.

use crate::backup::catalog::Catalog;
use crate::backup::engine::{Engine, StreamReader};
use crate::backup::file_id::FileId;
use crate::backup::metrics::Metrics;
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::Repositories;
use crate::backup_api::streams::{StreamDone, StreamSource};
use crate::error::Error;
use crate::limits::BACKUP_WINDOW_BYTES;
use crate::util::escape;
use crate::util::threads::{self, Shutdown};
use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of cached windows. The kernel's readahead requests arrive slightly out of order.
const CACHED_WINDOWS: usize = 3;

/// After a failed read, an index older than this is reloaded before the data counts as lost.
pub const INDEX_AGE: Duration = Duration::from_secs(10);

/// A function that opens the data. It is first called on the first read.
pub type OpenStream = Box<dyn Fn() -> Result<Arc<dyn StreamReader>, Error> + Send>;

/// Finds and opens the streams in snapshots.
pub struct StreamOpener {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub repositories: Arc<Repositories>,
    pub metrics: Arc<Metrics>,
}

impl StreamOpener {
    /// Returns the manifest of the snapshot that the node's `backup` file reads as.
    ///
    /// # Errors
    /// Fails with `ENODATA` if there is no stream yet, and with `ENOKEY` if this host lacks the
    /// key. Also fails if the snapshot is not whole.
    pub fn newest(&self, host: &str) -> Result<Manifest, Error> {
        let catalog = &self.catalog;
        let Some(latest) = catalog.latest(host)? else {
            let source = io::Error::from_raw_os_error(libc::ENODATA);
            return Err(Error::file("read a snapshot of", host)(source));
        };
        let manifest = Manifest::from_json(&catalog.manifest(host, &latest)?)?;
        self.repositories.existing(host, &*self.catalog)?.key()?;
        match manifest.complaint().filter(|_| !manifest.is_whole()) {
            None => Ok(manifest),
            Some(why) => Err(Error::Backup(format!(
                "{host} has no complete stream, and {latest} is {why}; `keepfs backup restore \
                 {}@{latest} DEST` restores what is available",
                escape::argument(host)
            ))),
        }
    }

    /// Opens the stream in `snapshot` of node `host`, which has `size` bytes. The first read opens
    /// the repository.
    pub fn open(
        self: &Arc<Self>,
        host: String,
        snapshot: FileId,
        size: u64,
    ) -> Result<Source, Error> {
        let label = format!("backup of {host}: snapshot {}", snapshot.short());
        let opener = self.clone();
        let open: OpenStream = Box::new(move || {
            let repository = opener
                .repositories
                .of_host(&host, &*opener.catalog)?
                .ok_or_else(|| Error::Backup("the node has no repository".into()))?;
            Ok(Arc::from(opener.engine.open(&repository, snapshot)?))
        });
        Source::start(self.metrics.clone(), label, size, open)
    }
}

/// The mount's handle on an open stream or file in a snapshot.
pub struct Source {
    size: u64,
    requests: Sender<Request>,
}

struct Request {
    offset: u64,
    length: u32,
    done: StreamDone<Vec<u8>>,
}

impl Source {
    /// Starts a reader thread for the `size` bytes that `open` provides. `label` names them in the
    /// log.
    pub fn start(
        metrics: Arc<Metrics>,
        label: String,
        size: u64,
        open: OpenStream,
    ) -> Result<Source, Error> {
        let (requests, receiver) = unbounded::<Request>();

        let mut reader = Reader { metrics, label, size, open, windows: None };
        threads::spawn_child("backup reader", move || {
            let shutdown = Shutdown::current();
            while let Some(Request { offset, length, done }) = shutdown.recv(&receiver) {
                done(reader.read(offset, length as usize));
            }
        })?;
        Ok(Source { size, requests })
    }
}

impl StreamSource for Source {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, offset: u64, length: u32, done: StreamDone<Vec<u8>>) {
        if let Err(unsent) = self.requests.send(Request { offset, length, done }) {
            (unsent.into_inner().done)(Err(io::Error::from_raw_os_error(libc::EIO)));
        }
    }
}

/// The state of a reader thread.
struct Reader {
    metrics: Arc<Metrics>,
    label: String,
    /// The recorded size in bytes.
    size: u64,
    open: OpenStream,
    /// The open stream and the time at which it was opened.
    windows: Option<(Windows, Instant)>,
}

impl Reader {
    fn read(&mut self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let result = self.open().and_then(|windows| windows.read(offset, length));
        let result = result.or_else(|error| {
            // A prune may have repacked the blobs since the index was loaded.
            match self.windows.take_if(|(_, since)| since.elapsed() > INDEX_AGE) {
                Some(_) => self.open()?.read(offset, length),
                None => Err(error),
            }
        });
        match result {
            Ok(bytes) => {
                self.metrics.read(bytes.len() as u64);
                Ok(bytes)
            }
            Err(error) => {
                log::error!("{} cannot be read: {error}", self.label);
                Err(io::Error::from_raw_os_error(error.errno()))
            }
        }
    }

    fn open(&mut self) -> Result<&mut Windows, Error> {
        if self.windows.is_none() {
            let stream = (self.open)()?;
            if stream.size() != self.size {
                let (actual, recorded) = (stream.size(), self.size);
                return Err(Error::Backup(format!(
                    "size mismatch: {actual} bytes are stored, but {recorded} were recorded"
                )));
            }
            self.windows = Some((Windows::new(stream), Instant::now()));
        }
        Ok(&mut self.windows.as_mut().expect("was opened above").0)
    }
}

/// The pending result of decoding a window.
type Decoding = Receiver<Result<Vec<u8>, Error>>;

/// A cache that divides a stream into windows of [`BACKUP_WINDOW_BYTES`], numbered from 0.
struct Windows {
    stream: Arc<dyn StreamReader>,
    /// The most recent windows, newest last.
    cached: VecDeque<(u64, Arc<Vec<u8>>)>,
    /// The window being decoded in advance.
    ahead: Option<(u64, Decoding)>,
    /// The number of the window in which the last read ended.
    last: u64,
}

impl Windows {
    fn new(stream: Arc<dyn StreamReader>) -> Windows {
        Windows { stream, cached: VecDeque::new(), ahead: None, last: 0 }
    }

    fn read(&mut self, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        let end = self.stream.size().min(offset.saturating_add(length as u64));
        let mut bytes = Vec::with_capacity(end.saturating_sub(offset) as usize);
        let mut at = offset;
        while at < end {
            let number = at / BACKUP_WINDOW_BYTES;
            let Some(window) = self.window(number)? else {
                bytes.extend(self.stream.read_at(at, (end - at) as usize)?);
                break;
            };
            let start = (at % BACKUP_WINDOW_BYTES) as usize;
            let stop = window.len().min(start + (end - at) as usize);
            bytes.extend_from_slice(&window[start..stop]);
            at += (stop - start) as u64;
            if start == stop {
                return Err(Error::Backup("the stream is shorter than its recorded size".into()));
            }
        }
        self.last = last_window(end);
        Ok(bytes)
    }

    /// Returns a window, or `None` for a random access, where decoding a whole window would be
    /// wasteful.
    fn window(&mut self, number: u64) -> Result<Option<Arc<Vec<u8>>>, Error> {
        let near = number == self.last || number == self.last + 1;
        let window = match self.cached.iter().find(|(cached, _)| *cached == number) {
            Some((_, window)) => window.clone(),
            None if !near && self.ahead.as_ref().is_none_or(|(ahead, _)| *ahead != number) => {
                return Ok(None);
            }
            None => {
                let window = Arc::new(self.decode(number)?);
                if self.cached.len() == CACHED_WINDOWS {
                    self.cached.pop_front();
                }
                self.cached.push_back((number, window.clone()));
                window
            }
        };
        if near {
            self.last = number;
            self.decode_ahead(number + 1);
        }
        Ok(Some(window))
    }

    fn decode(&mut self, number: u64) -> Result<Vec<u8>, Error> {
        match self.ahead.take() {
            Some((ahead, decoded)) if ahead == number => decoded
                .recv()
                .unwrap_or_else(|_| Err(Error::Backup("the readahead thread panicked".into()))),
            _ => read_window(&*self.stream, number),
        }
    }

    /// Starts decoding a window on another thread, unless it is cached or a readahead is running.
    fn decode_ahead(&mut self, number: u64) {
        let known = self.cached.iter().any(|(cached, _)| *cached == number);
        if known || self.ahead.is_some() || number * BACKUP_WINDOW_BYTES >= self.stream.size() {
            return;
        }
        let stream = self.stream.clone();
        let (sender, decoded) = bounded(1);
        let decode = move || drop(sender.send(read_window(&*stream, number)));
        // The send fails only if the reader has closed. If the spawn fails, readahead is skipped.
        if threads::spawn_child("backup readahead", decode).is_ok() {
            self.ahead = Some((number, decoded));
        }
    }
}

/// Returns the number of the window that contains the byte before `end`.
fn last_window(end: u64) -> u64 {
    end.saturating_sub(1) / BACKUP_WINDOW_BYTES
}

fn read_window(stream: &dyn StreamReader, number: u64) -> Result<Vec<u8>, Error> {
    stream.read_at(number * BACKUP_WINDOW_BYTES, BACKUP_WINDOW_BYTES as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// A stream whose byte n is n mod 251. It counts the bytes decoded.
    #[derive(Default)]
    struct Pattern {
        decoded: AtomicU64,
    }

    const SIZE: u64 = 5 * BACKUP_WINDOW_BYTES + 1000;

    impl StreamReader for Pattern {
        fn size(&self) -> u64 {
            SIZE
        }

        fn read_at(&self, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
            let end = SIZE.min(offset + length as u64);
            self.decoded.fetch_add(end - offset, Ordering::Relaxed);
            Ok((offset..end).map(|at| (at % 251) as u8).collect())
        }
    }

    #[test]
    fn sequential_reads_decode_every_byte_once() {
        let pattern = Arc::new(Pattern::default());
        let mut windows = Windows::new(pattern.clone());
        let (mut at, step) = (0, 131_072);
        while at < SIZE {
            let bytes = windows.read(at, step).unwrap();
            assert!(bytes.iter().enumerate().all(|(n, b)| *b == ((at + n as u64) % 251) as u8));
            at += bytes.len() as u64;
        }
        assert_eq!(pattern.decoded.load(Ordering::Relaxed), SIZE);
        assert!(windows.read(SIZE, 10).unwrap().is_empty());
        assert!(windows.read(u64::MAX, 10).unwrap().is_empty());
    }

    #[test]
    fn a_random_read_decodes_only_the_requested_range() {
        let pattern = Arc::new(Pattern::default());
        let mut windows = Windows::new(pattern.clone());
        let at = 3 * BACKUP_WINDOW_BYTES - 10;
        let bytes = windows.read(at, 20).unwrap();
        assert_eq!(bytes[19], ((at + 19) % 251) as u8);
        assert_eq!(pattern.decoded.load(Ordering::Relaxed), 20);
    }
}
