//! The link thread. It connects to a replica, passes its updates to the driver, and connects to
//! another when the connection fails.
//!
//! Silence is no failure: a new connection costs a busy replica more than an old one. The driver
//! learns of it, and leaves once another replica has answered ([`failover`]).

use super::download::Downloads;
use super::fanout::Fanout;
use super::relocation::Relocations;
use super::search::{BACKOFF_MAX, BACKOFF_MIN, Search, jittered, shuffled};
use super::shared::{Connection, Failover, Job, LinkEvent, Shared, Upstream};
use super::{failover, health};
use crate::peers::fanout::RelayServer;
use crate::peers::rpc::observer::{ReplicaConnection, Request, STATUS_INTERVAL, Update};
use crate::peers::wire::framed::{Frames, append, kind};
use crate::peers::{ReadHalf, WriteHalf};
use crate::session::signals::InterestReply;
use crate::tree::ReplicaId;
use crate::tree::projection::{Piece, PieceKind};
use crate::util::host_names;
use crate::util::threads::Shutdown;
use std::convert::Infallible;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A replica that reports every [`STATUS_INTERVAL`] counts as silent after this time.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// Inbox length at which the link stops reading from the replica, for backpressure.
const INBOX_LENGTH_MAX: usize = 256;
/// Maximum updates in one job for the driver.
const BATCH_MAX: usize = 64;
/// How often the link checks for replicas whose names it should resolve.
const NAMES_INTERVAL: Duration = Duration::from_secs(1);
/// How often a search checks whether the observer stops.
const POLL: Duration = Duration::from_millis(200);

/// Runs until the observer stops or fails.
pub fn run(shared: &Arc<Shared>, relay_server: Option<RelayServer>) {
    let fanout = Fanout::new(Arc::clone(shared), relay_server);
    let relocations = Relocations::default();
    let mut link = Link { shared: Arc::clone(shared), fanout, relocations, connections: 0 };
    let mut last = None;
    let mut backoff = BACKOFF_MIN;

    while !link.should_exit() {
        let mut began = Instant::now();
        match link.connect(last.as_ref()) {
            Ok(Some((address, connection))) => {
                began = Instant::now();
                let cause = link.follow(&address, connection);
                log::info!("stopped following the replica at {address}: {cause}");
                last = Some(address);
            }
            Ok(None) => return,
            Err(error) => shared.set_connect_error(Some(format!("cannot start a thread: {error}"))),
        }

        // Connections that keep ending early are made less and less often.
        let lasted = began.elapsed();
        Shutdown::current().sleep(jittered(backoff).saturating_sub(lasted));
        backoff = if lasted > BACKOFF_MAX { BACKOFF_MIN } else { BACKOFF_MAX.min(2 * backoff) };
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
        SilenceLimit { current: SILENT_AFTER, extension, acked_at: None }
    }

    /// Returns the timeout after `updates`, if it has changed.
    fn after(&mut self, updates: &[Update], now: Instant) -> Option<Duration> {
        if updates.iter().any(|update| matches!(update, Update::KeptAlive { .. })) {
            self.acked_at = Some(now);
        }

        let is_extended = self.acked_at.is_some_and(|at| now < at + self.extension);
        let timeout = if is_extended { SILENT_AFTER + self.extension } else { SILENT_AFTER };
        (std::mem::replace(&mut self.current, timeout) != timeout).then_some(timeout)
    }
}

fn image_piece(entries: &[Vec<u8>]) -> Option<Piece<'_>> {
    let [only] = entries else { return None };
    Piece::parse(only).filter(|piece| piece.kind != PieceKind::Patch)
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

    fn take_upload(&self) -> bool {
        self.writer.take_upload()
    }

    fn close(&self) {
        self.writer.close();
    }

    fn start_failover(&self, shared: &Arc<Shared>, grace: Duration) -> io::Result<Failover> {
        failover::start(shared, self, grace)
    }
}

/// The receiving side of one connection.
struct Incoming {
    upstream: Upstream,
    hearing: Frames<ReadHalf>,
    downloads: Downloads,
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

    /// Returns how long a connection may carry nothing. No lease is left to save after that.
    fn patience(&self) -> Duration {
        self.shared.config.session_timeout.max(SILENT_AFTER)
    }

    /// Follows the replica at `address` until the connection ends, and returns the cause.
    fn follow(&mut self, address: &str, connection: ReplicaConnection) -> io::Error {
        let ReplicaConnection { welcome, speaking, hearing } = connection;
        let prepared = speaking.set_timeouts(Some(SILENT_AFTER), self.patience());
        if let Err(error) = prepared.and_then(|()| self.name_wanted_paths(&speaking)) {
            return error;
        }

        self.connections += 1;
        log::info!("this host follows the replica at {address}");
        self.shared.set_connect_error(None);
        self.shared.has_followed.store(true, Ordering::Release);
        self.shared.is_refusal_pending.store(false, Ordering::Release);

        let upstream = Upstream { number: self.connections, replica: welcome.id, writer: speaking };
        *self.shared.upstream.lock() = Some(upstream.clone());
        self.shared.send_job(Job::Connected(Box::new(upstream.clone())));

        let downloads = Downloads::new(Arc::clone(&self.shared), upstream.clone(), address.into());
        let mut incoming = Incoming { upstream, hearing, downloads };
        let Err(cause) = self.pass_updates(&mut incoming);

        incoming.upstream.close();
        *self.shared.upstream.lock() = None;
        self.fanout.reset();
        self.shared.send_job(Job::Disconnected { connection: incoming.upstream.number });
        incoming.downloads.finish().err().unwrap_or(cause)
    }

    /// Passes updates to the driver until the connection fails.
    fn pass_updates(&mut self, incoming: &mut Incoming) -> io::Result<Infallible> {
        let upstream = incoming.upstream.clone();
        let mut silence = SilenceLimit::new(self.shared.config.session_timeout);
        let mut silent_for = Duration::ZERO;
        let mut is_first = true;
        let mut names_checked_at = Instant::now();

        loop {
            // The name servers may fail together with this replica.
            if names_checked_at.elapsed() >= NAMES_INTERVAL {
                host_names::refresh(&self.shared.replicas());
                names_checked_at = Instant::now();
            }

            let mut updates = Vec::new();
            let result = self.read_batch(incoming, &mut updates);
            if updates.is_empty()
                && let Err(error) = &result
            {
                silent_for += silence.current;
                if error.kind() == ErrorKind::TimedOut && silent_for < self.patience() {
                    self.shared.send_job(upstream.job(LinkEvent::Silent));
                    continue;
                }
            }

            silent_for = Duration::ZERO;
            let timeout = silence.after(&updates, Instant::now());
            let job = Job::Updates { connection: upstream.number, updates };
            self.shared.inbox.send_all_within(INBOX_LENGTH_MAX, [job]);
            result?.into_iter().for_each(|job| self.shared.send_job(job));

            if timeout.is_some() {
                upstream.writer.set_timeouts(timeout, self.patience())?;
            }
            // The driver's `Follow` must be the first request. Now that it is answered, the relay
            // can be announced.
            if std::mem::take(&mut is_first) {
                self.fanout.advertise(&upstream.writer)?;
            }
        }
    }

    /// Waits for an update, and reads those that have arrived with it. Returns the job that follows
    /// them if a download has advanced.
    fn read_batch(
        &mut self,
        incoming: &mut Incoming,
        updates: &mut Vec<Update>,
    ) -> io::Result<Option<Job>> {
        let Incoming { upstream, hearing, downloads } = incoming;
        let unparsed = hearing.unparsed_bytes();

        loop {
            let update = self.fanout.next_update(hearing, &upstream.writer)?;
            match &update {
                Update::SnapshotNeeded => downloads.start_snapshot()?,
                Update::Interest { id, as_of } => {
                    if let InterestReply::MoveTo(to) = InterestReply::decode(*id, *as_of) {
                        self.relocations.request(&self.shared, to);
                    }
                }
                Update::Entries { entries, .. } => {
                    if let Some(piece) = image_piece(entries) {
                        return downloads.read_image(piece).map(Some);
                    }
                }
                _ => {}
            }

            push_merged(updates, update);
            if updates.len() >= BATCH_MAX || !hearing.has_frame().unwrap_or(false) {
                // The status comes between the pieces of a large frame.
                let has_grown = hearing.unparsed_bytes() > unparsed;
                return Ok(has_grown.then(|| upstream.job(LinkEvent::Downloading)));
            }
        }
    }

    fn name_wanted_paths(&self, replica: &WriteHalf) -> io::Result<()> {
        // A tree that has begun with the log goes on with it.
        let tree = self.shared.tree.read();
        let follows_log = tree.zxid() > 0 && !tree.is_projection();
        drop(tree);
        self.shared.wanted.lock().take_if(|_| follows_log);

        let Some(wanted) = &*self.shared.wanted.lock() else { return Ok(()) };

        let mut frame = Vec::new();
        append(&mut frame, kind::WANTED_PATHS, wanted)?;
        replica.write(&frame)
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
        assert_eq!(limit.after(&[], at(550)), Some(SILENT_AFTER));

        assert_eq!(SilenceLimit::new(Duration::from_secs(4)).after(&ack, start), None);
    }
}
