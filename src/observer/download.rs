//! Receives what replaces the tree: an image of this host's subtrees, or a Raft snapshot.
//!
//! The connection to the replica carries keep-alives all the while.

use super::shared::{Job, LinkEvent, Shared, Upstream};
use crate::disk::SnapshotReader;
use crate::peers::rpc::bulk::fetch_as_mount;
use crate::peers::rpc::observer::{NEWEST_SNAPSHOT, SNAPSHOTS};
use crate::peers::wire::backlog::Priority;
use crate::peers::wire::framed::{append, invalid, kind};
use crate::tree::entry::EntryError;
use crate::tree::projection::{ImageProgress, ImageReader, Piece};
use crate::util::random;
use crate::util::threads::Task;
use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The shortest time between two reports of a snapshot's progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(200);

/// The downloads of one connection.
pub struct Downloads {
    shared: Arc<Shared>,
    upstream: Upstream,
    address: String,
    image: ImageReader,
    snapshot: Option<Task<io::Result<()>>>,
}

impl Downloads {
    pub fn new(shared: Arc<Shared>, upstream: Upstream, address: String) -> Downloads {
        Downloads { shared, upstream, address, image: ImageReader::default(), snapshot: None }
    }

    /// Adds a piece to the image, and returns the job that tells the driver of it.
    pub fn read_image(&mut self, piece: Piece<'_>) -> io::Result<Job> {
        match self.image.push(piece, self.shared.config.program.level) {
            Ok(ImageProgress::Complete(tree)) => return Ok(Job::Restore(tree)),
            Ok(ImageProgress::Offered) => self.answer_offer()?,
            Ok(ImageProgress::Incomplete) => {}
            Err(error) => {
                if let EntryError::Newer(newer) = &error {
                    self.shared.fail(format!("the cluster's tree is {newer}"));
                }
                self.shared.has_bad_data.store(true, Ordering::Relaxed);
                return Err(invalid(error.to_string()));
            }
        }

        Ok(self.upstream.job(LinkEvent::Downloading))
    }

    /// Tells the replica what it can leave out of the image.
    fn answer_offer(&mut self) -> io::Result<()> {
        let tree = self.shared.tree.read().clone();
        let base = (!self.shared.has_bad_data.load(Ordering::Relaxed)).then_some(tree);
        let known = self
            .image
            .build_on(base, u64::from_le_bytes(random::bytes().map_err(io::Error::other)?));

        let mut frame = Vec::new();
        append(&mut frame, kind::KNOWN_BLOCKS, known)?;
        self.upstream.writer.send(frame, Priority::Ordered)
    }

    /// Starts to fetch the replica's newest snapshot. The connection ends with that.
    pub fn start_snapshot(&mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let upstream = self.upstream.clone();
        let address = self.address.clone();

        self.snapshot = Some(Task::start("fetch-snapshot", move || {
            let result = fetch_snapshot(&shared, &upstream, &address);
            upstream.writer.close();
            result
        })?);
        Ok(())
    }

    /// Waits for the snapshot, if one is being fetched.
    pub fn finish(self) -> io::Result<()> {
        let Some(task) = self.snapshot else { return Ok(()) };
        task.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// Passes the newest snapshot to the driver. The same replica is dialed first afterwards.
fn fetch_snapshot(shared: &Shared, upstream: &Upstream, address: &str) -> io::Result<()> {
    let certificate = &shared.config.certificate;
    let (length, data) =
        fetch_as_mount(address, certificate, SNAPSHOTS, NEWEST_SNAPSHOT, 0, u64::MAX)?;
    let data = ReportingReader { data, shared, upstream, reported_at: Instant::now() };

    let loaded = SnapshotReader::new(data, length)
        .and_then(|reader| reader.load(shared.config.program.level));
    let (_, tree) = loaded.inspect_err(|error| match error.kind() {
        ErrorKind::Unsupported => shared.fail(format!("the cluster's snapshot was {error}")),
        ErrorKind::InvalidData => shared.has_bad_data.store(true, Ordering::Relaxed),
        _ => {}
    })?;

    log::info!("fetched a snapshot of {length} bytes from {address}, at index {}", tree.zxid());
    shared.send_job(Job::Restore(Box::new(tree)));
    *shared.next_replica.lock() = Some(address.to_owned());
    Ok(())
}

/// Tells the driver that its data keeps arriving.
struct ReportingReader<'a> {
    data: Box<dyn Read + Send>,
    shared: &'a Shared,
    upstream: &'a Upstream,
    reported_at: Instant,
}

impl Read for ReportingReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.data.read(buffer)?;

        if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            self.shared.send_job(self.upstream.job(LinkEvent::Downloading));
        }
        Ok(count)
    }
}
