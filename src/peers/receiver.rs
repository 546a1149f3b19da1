//! Lets the Raft thread read peer connections directly, so that a message wakes only that thread.
//!
//! A connection's own thread reads the first messages and then lends the connection to the reader.
//! It sleeps until the connection closes or the reader is dropped, and then takes the connection
//! back and handles the end itself.

use super::Shared;
use super::peer_connection::PeerConnection;
use crate::replica::PeerMessage;
use crate::tree::ReplicaId;
use crate::util::waker::Waker;
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::time::Instant;

/// The registry of connections that are lent to the reader.
pub struct SharedReceiver {
    /// Wakes the reader.
    waker: Arc<Waker>,
    /// Signaled once, when the reader is dropped. Wakes all lending threads.
    closed: Waker,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Whether a reader exists.
    has_reader: bool,
    lent: Arc<Vec<Arc<LentConnection>>>,
}

struct LentConnection {
    stream: Arc<TcpStream>,
    loan: Mutex<Loan>,
}

struct Loan {
    /// `None` once the lending thread has taken it back.
    connection: Option<PeerConnection>,
    /// Whether it has not been read since it was lent. It may then hold buffered frames that `poll`
    /// does not report.
    is_new: bool,
    /// The error with which the reader stopped reading it.
    error: Option<io::Error>,
}

/// A snapshot of the lent connections, from [`PeerReader::lent`].
pub struct Connections(Arc<Vec<Arc<LentConnection>>>);

/// The reader of all lent connections. Dropping it returns them to their own threads.
pub struct PeerReader {
    shared: Arc<Shared>,
}

impl SharedReceiver {
    pub fn new() -> io::Result<SharedReceiver> {
        let waker = Arc::new(Waker::new()?);
        Ok(SharedReceiver { waker, closed: Waker::new()?, state: Mutex::default() })
    }

    pub fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Lends a connection to the reader, and blocks until it closes or the reader is dropped.
    /// Returns immediately if there is no reader.
    ///
    /// Returns the reader's error if there was one. Otherwise returns the connection, which may
    /// still have data to read.
    pub fn lend(&self, connection: PeerConnection) -> io::Result<PeerConnection> {
        let stream = Arc::clone(connection.stream());
        let loan = Loan { connection: Some(connection), is_new: true, error: None };
        let lent = Arc::new(LentConnection { stream, loan: Mutex::new(loan) });
        let has_reader = {
            let mut state = self.state.lock();
            if state.has_reader {
                Arc::make_mut(&mut state.lent).push(Arc::clone(&lent));
            }
            state.has_reader
        };
        if has_reader {
            self.waker.ring();
            let waited = self.wait_until_closed(&lent.stream);
            self.remove(&lent);
            waited?;
        }
        let mut loan = lent.loan.lock();
        match loan.error.take() {
            Some(error) => Err(error),
            None => Ok(loan
                .connection
                .take()
                .expect("only the lending thread takes the connection back")),
        }
    }

    fn wait_until_closed(&self, stream: &TcpStream) -> io::Result<()> {
        let mut fds =
            [PollFd::new(stream, PollFlags::RDHUP), PollFd::new(&self.closed, PollFlags::IN)];
        loop {
            match poll(&mut fds, None) {
                Err(Errno::INTR) => {}
                other => return Ok(other.map(drop)?),
            }
        }
    }

    fn remove(&self, lent: &Arc<LentConnection>) {
        let mut state = self.state.lock();
        Arc::make_mut(&mut state.lent).retain(|other| !Arc::ptr_eq(other, lent));
    }
}

impl PeerReader {
    /// Creates the reader. There must be only one.
    pub(super) fn open(shared: Arc<Shared>) -> PeerReader {
        shared.receiver.state.lock().has_reader = true;
        PeerReader { shared }
    }

    /// Returns the connections that are lent now. Messages that arrived on them before, or from
    /// earlier processes of the same replicas, have been passed to
    /// [`super::PeerHandler::received`].
    pub fn lent(&self) -> Connections {
        Connections(Arc::clone(&self.shared.receiver.state.lock().lent))
    }

    /// Waits for messages on the given connections and returns them by sender.
    ///
    /// Also returns at `deadline`, and when the waker is signaled, as it is when another connection
    /// is lent. With a `deadline` of `None` it does not wait.
    pub fn read(
        &self,
        Connections(lent): &Connections,
        deadline: Option<Instant>,
    ) -> Vec<(ReplicaId, Vec<PeerMessage>)> {
        let intake = &self.shared.receiver;
        let readable = intake.poll(lent, deadline);
        let mut batches = Vec::new();
        for (lent, is_readable) in lent.iter().zip(readable) {
            let mut loan = lent.loan.lock();
            let may_have_buffered = std::mem::take(&mut loan.is_new);
            let Some(connection) =
                loan.connection.as_mut().filter(|_| is_readable || may_have_buffered)
            else {
                continue;
            };
            let mut messages = Vec::new();
            let (id, result) =
                (connection.id(), connection.try_receive(&self.shared, &mut messages));
            if !messages.is_empty() {
                batches.push((id, messages));
            }
            if let Err(error) = result {
                loan.error = Some(error);
                intake.remove(lent);
                // The shutdown wakes the lending thread.
                let _ = lent.stream.shutdown(Shutdown::Both);
            }
        }
        batches
    }
}

impl SharedReceiver {
    /// Waits for input and returns, for each connection, whether it is readable.
    fn poll(&self, lent: &[Arc<LentConnection>], deadline: Option<Instant>) -> Vec<bool> {
        let has_new = lent.iter().any(|lent| lent.loan.lock().is_new);
        let timeout =
            deadline.filter(|_| !has_new).map(|at| at.saturating_duration_since(Instant::now()));
        let timeout = timeout.and_then(|left| Timespec::try_from(left).ok()).unwrap_or_default();
        let mut ready: Vec<PollFd<'_>> = Vec::with_capacity(lent.len() + 1);
        ready.push(PollFd::new(&*self.waker, PollFlags::IN));
        ready.extend(lent.iter().map(|lent| PollFd::new(&*lent.stream, PollFlags::IN)));
        // Errors are ignored because the caller polls again.
        let _ = poll(&mut ready, Some(&timeout));
        if !ready[0].revents().is_empty() {
            self.waker.hush();
        }
        ready[1..].iter().map(|ready| !ready.revents().is_empty()).collect()
    }
}

impl Drop for PeerReader {
    fn drop(&mut self) {
        let intake = &self.shared.receiver;
        intake.state.lock().has_reader = false;
        intake.closed.ring();
    }
}
