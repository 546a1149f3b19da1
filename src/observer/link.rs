//! The link thread. It connects to a replica, passes its updates to the driver, and connects to
//! another when the connection fails.

use super::fanout::Fanout;
use super::relocation::Relocations;
use super::search::{BACKOFF_MIN, Search, shuffled};
use super::shared::{Connection, Failover, Job, Shared, Upstream};
use super::{failover, health};
use crate::disk::SnapshotReader;
use crate::peers::WriteHalf;
use crate::peers::fanout::RelayServer;
use crate::peers::rpc::bulk::fetch_as_mount;
use crate::peers::rpc::observer::{
    NEWEST_SNAPSHOT, ReplicaConnection, Request, SNAPSHOTS, STATUS_INTERVAL, Update,
};
use crate::peers::wire::framed::{append, invalid, kind};
use crate::session::interest::MOVE_REQUEST;
use crate::tree::ReplicaId;
use crate::tree::entry::EntryError;
use crate::tree::projection::{ImageReader, Piece, PieceKind};
use crate::util::threads::Shutdown;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Read and write timeout of the connection, while the replica reports every [`STATUS_INTERVAL`].
const IO_TIMEOUT: Duration = Duration::from_secs(2);
/// Inbox length at which the link stops reading from the replica, for backpressure.
const INBOX_LENGTH_MAX: usize = 256;
/// Maximum updates in one job for the driver.
const BATCH_MAX: usize = 64;
/// How often a search checks whether the observer stops.
const POLL: Duration = Duration::from_millis(200);

/// Runs until the observer stops or fails.
pub fn run(shared: &Arc<Shared>, relay_server: Option<RelayServer>) {
    let fanout = Fanout::new(Arc::clone(shared), relay_server);
    let relocations = Relocations::default();
    let mut link = Link { shared: Arc::clone(shared), fanout, relocations, connections: 0 };
    let mut last = None;
    while !link.should_exit() {
        let began = Instant::now();
        match link.connect(last.as_ref()) {
            Ok(Some((address, connection))) => {
                let cause = link.follow(&address, connection);
                log::info!("stopped following the replica at {address}: {cause}");
                last = Some(address);
            }
            Ok(None) => return,
            Err(error) => shared.set_connect_error(Some(format!("cannot start a thread: {error}"))),
        }
        Shutdown::current().sleep(BACKOFF_MIN.saturating_sub(began.elapsed()));
    }
}

/// Appends an update, merging consecutive entries into one batch.
fn push_merged(updates: &mut Vec<Update>, update: Update) {
    match (updates.last_mut(), update) {
        (
            Some(Update::Entries { first, entries }),
            Update::Entries { first: next, entries: more },
        ) if *first + entries.len() as u64 == next => {
            entries.extend(more);
        }
        (_, update) => updates.push(update),
    }
}

/// The read timeout of a connection.
///
/// After a keep-alive's ack, a healthy replica may be silent until the next one. The timeout grows
/// by as much as that is later than a status would be.
struct SilenceLimit {
    current: Duration,
    extension: Duration,
    acked_at: Option<Instant>,
}

impl SilenceLimit {
    fn new(session_timeout: Duration) -> SilenceLimit {
        let interval = health::interval_for(session_timeout.as_nanos() as u64);
        let extension = Duration::from_nanos(interval).saturating_sub(STATUS_INTERVAL);
        SilenceLimit { current: IO_TIMEOUT, extension, acked_at: None }
    }

    /// Returns the timeout after `updates`, if it has changed.
    fn after(&mut self, updates: &[Update], now: Instant) -> Option<Duration> {
        if updates.iter().any(|update| matches!(update, Update::KeptAlive { .. })) {
            self.acked_at = Some(now);
        }

        let is_extended = self.acked_at.is_some_and(|at| now < at + self.extension);
        let timeout = if is_extended { IO_TIMEOUT + self.extension } else { IO_TIMEOUT };
        (std::mem::replace(&mut self.current, timeout) != timeout).then_some(timeout)
    }
}

fn is_image(entries: &[Vec<u8>]) -> bool {
    matches!(entries, [only] if Piece::parse(only).is_some_and(|it| it.kind != PieceKind::Patch))
}

impl Connection for Upstream {
    fn number(&self) -> u64 {
        self.number
    }

    fn replica(&self) -> ReplicaId {
        self.replica
    }

    fn request(&self, request: &Request) -> io::Result<()> {
        self.writer.request(request)
    }

    fn close(&self) {
        self.writer.close();
    }

    fn start_failover(&self, shared: &Arc<Shared>, grace: Duration) -> io::Result<Failover> {
        failover::start(shared, self, grace)
    }
}

struct Link {
    shared: Arc<Shared>,
    fanout: Fanout,
    relocations: Relocations,
    /// The number of connections made so far.
    connections: u64,
}

impl Link {
    fn should_exit(&self) -> bool {
        self.shared.stopping.load(Ordering::Acquire) || self.shared.has_failed()
    }

    /// Returns the first replica that admits this observer, or `None` if the observer stops. `last`
    /// is the address that was followed before; it is dialed last.
    fn connect(&self, last: Option<&String>) -> io::Result<Option<(String, ReplicaConnection)>> {
        let shared = &self.shared;
        let (mut addresses, next) =
            (shuffled(shared.replicas()), shared.next_replica.lock().take());
        addresses.sort_by_key(|address| (Some(address) != next.as_ref(), Some(address) == last));
        let mut search = Search::start(shared, addresses, |followed, _| Ok(followed))?;
        let mut logged = String::new();
        while !self.should_exit() {
            if let Some(found) = search.poll(POLL) {
                return Ok(Some(found));
            }
            shared.is_refusal_pending.store(search.rejections.is_pending(), Ordering::Release);
            let errors = search.rejections.summary();
            if search.rejections.have_all_failed() && errors != logged && !self.should_exit() {
                log::warn!("no replica can be followed: {errors}");
                logged.clone_from(&errors);
            }
            shared.set_connect_error(Some(errors).filter(|errors| !errors.is_empty()));
        }
        Ok(None)
    }

    /// Follows the replica at `address` until the connection ends, and returns the cause. Fetches a
    /// snapshot if the replica requires one.
    fn follow(&mut self, address: &str, connection: ReplicaConnection) -> io::Error {
        let ReplicaConnection { welcome, speaking, mut hearing } = connection;
        let prepared = speaking.set_timeouts(Some(IO_TIMEOUT), IO_TIMEOUT);
        if let Err(error) = prepared.and_then(|()| self.name_wanted_paths(&speaking)) {
            return error;
        }
        self.connections += 1;
        let number = self.connections;
        log::info!("this host follows the replica at {address}");
        self.shared.set_connect_error(None);
        self.shared.has_followed.store(true, Ordering::Release);
        self.shared.is_refusal_pending.store(false, Ordering::Release);
        let writer = speaking.clone();
        let upstream = Upstream { number, replica: welcome.id, writer: speaking };
        *self.shared.upstream.lock() = Some(upstream.clone());
        self.shared.send_job(Job::Connected(Box::new(upstream)));
        let mut is_first = true;
        let mut image = ImageReader::default();
        let mut silence = SilenceLimit::new(self.shared.config.session_timeout);
        let cause = loop {
            let mut updates = Vec::new();
            let mut projection = None;
            let mut result = loop {
                match self.fanout.next_update(&mut hearing, &writer) {
                    Ok(Update::SnapshotNeeded) => break Err(ErrorKind::NotFound.into()),
                    Ok(Update::Interest { id: MOVE_REQUEST, as_of: Some(to) }) => {
                        self.relocations.request(&self.shared, ReplicaId(to));
                    }
                    Ok(Update::Entries { entries, .. }) if is_image(&entries) => {
                        break self.read_image(&mut image, &entries[0]).map(|it| projection = it);
                    }
                    Ok(update) => push_merged(&mut updates, update),
                    Err(error) => break Err(error),
                }
                if updates.len() >= BATCH_MAX || !hearing.has_frame().unwrap_or(false) {
                    break Ok(());
                }
            };
            if is_first && updates.is_empty() && result.is_err() {
                self.stop_narrowing();
            }

            if let Some(timeout) = silence.after(&updates, Instant::now()) {
                result = result.and_then(|()| writer.set_timeouts(Some(timeout), IO_TIMEOUT));
            }

            let job = Job::Updates { connection: number, updates };
            self.shared
                .inbox
                .send_all_within(INBOX_LENGTH_MAX, [job].into_iter().chain(projection));
            // The driver's `Follow` must be the first request. Now that it is answered, the relay
            // can be announced.
            let result = if std::mem::take(&mut is_first) {
                result.and_then(|()| self.fanout.advertise(&writer))
            } else {
                result
            };
            if let Err(error) = result {
                break error;
            }
        };
        writer.close();
        *self.shared.upstream.lock() = None;
        self.fanout.reset();
        self.shared.send_job(Job::Disconnected { connection: number });
        match cause.kind() {
            ErrorKind::NotFound => self.fetch_snapshot(address).err().unwrap_or(cause),
            _ => cause,
        }
    }

    fn name_wanted_paths(&self, replica: &WriteHalf) -> io::Result<()> {
        // A tree that has begun with the log goes on with it.
        if self.shared.tree.read().zxid() > 0 {
            self.stop_narrowing();
        }
        let Some(wanted) = &*self.shared.wanted.lock() else { return Ok(()) };

        let mut frame = Vec::new();
        append(&mut frame, kind::WANTED_PATHS, wanted)?;
        replica.write(&frame)
    }

    /// Asks for the whole tree from now on, unless this host has a projection. An older replica
    /// closes a connection that names paths.
    fn stop_narrowing(&self) {
        self.shared.wanted.lock().take_if(|_| !self.shared.tree.read().is_projection());
    }

    /// Adds a piece to an image. Returns the job that installs it, once it is complete.
    fn read_image(&self, image: &mut ImageReader, piece: &[u8]) -> io::Result<Option<Job>> {
        let piece = Piece::parse(piece).expect("it is a piece of an image");
        let read = image.push(piece, self.shared.config.program.level);
        if let Err(EntryError::Newer(newer)) = &read {
            self.shared.fail(format!("the cluster's tree is {newer}"));
        }

        let tree = read.map_err(|error| invalid(error.to_string()))?;
        Ok(tree.map(|tree| Job::Restore(Box::new(tree))))
    }

    /// Fetches the replica's newest snapshot and passes it to the driver. The same replica is
    /// dialed first afterwards.
    fn fetch_snapshot(&self, address: &str) -> io::Result<()> {
        let certificate = &self.shared.config.certificate;
        let (length, data) =
            fetch_as_mount(address, certificate, SNAPSHOTS, NEWEST_SNAPSHOT, 0, u64::MAX)?;
        let loaded = SnapshotReader::new(data, length)
            .and_then(|reader| reader.load(self.shared.config.program.level));
        let (_, tree) = loaded.inspect_err(|error| {
            if error.kind() == ErrorKind::Unsupported {
                self.shared.fail(format!("the cluster's snapshot was {error}"));
            }
        })?;
        log::info!("fetched a snapshot of {length} bytes from {address}, at index {}", tree.zxid());
        self.shared.send_job(Job::Restore(Box::new(tree)));
        *self.shared.next_replica.lock() = Some(address.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::SessionId;

    #[test]
    fn only_the_silence_after_an_ack_may_be_longer() {
        let ack = [Update::KeptAlive { session: SessionId(1), sent: 0 }];
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);

        let mut limit = SilenceLimit::new(Duration::from_secs(10));
        assert_eq!(limit.after(&[], at(0)), None);
        assert_eq!(limit.after(&ack, at(0)), Some(Duration::from_millis(2550)));
        assert_eq!(limit.after(&[], at(1)), None);
        assert_eq!(limit.after(&[], at(550)), Some(IO_TIMEOUT));

        assert_eq!(SilenceLimit::new(Duration::from_secs(4)).after(&ack, start), None);
    }
}
