//! The interface of a system under test: three servers on this host, and their clients.

use super::support::eventually;
use super::support::probe::Probe;
use super::support::zookeeper::Client;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

pub const SERVERS: usize = 3;
/// Each writer has a file or key of its own.
pub const WRITERS_MAX: usize = 256;
pub const CREATORS_MAX: usize = 16;
pub const DATA: [u8; 100] = [b'k'; 100];

/// Generous, because a JVM starts slowly on a busy host.
const READY_WITHIN: Duration = Duration::from_secs(60);

/// Writes [`DATA`] durably and waits for the acknowledgment.
pub type Write = Box<dyn FnMut() -> io::Result<()> + Send>;

/// Reads the file or key of the writer with this number. Fails unless it holds [`DATA`].
pub type Read = Box<dyn FnMut(usize) -> io::Result<()> + Send>;

/// A system of three servers with its own defaults, on loopback.
pub trait System {
    fn name(&self) -> &str;

    /// Returns how long it is warmed up even if its throughput seems to have stopped rising.
    fn warm_up_min(&self) -> Duration {
        Duration::ZERO
    }

    /// Returns the servers' process ids.
    fn pids(&self) -> Vec<u32>;

    /// Returns the leader, or `None` unless all servers are up and agree on one.
    fn leader(&self) -> Option<usize>;

    /// Returns the library that delays the servers' syncs, or `None` if they bypass libc.
    fn probe(&self) -> Option<&Probe> {
        None
    }

    /// Returns the path of a writer's file on one server, or `None` if no mount is used.
    fn file(&self, _server: usize, _number: usize) -> Option<PathBuf> {
        None
    }

    fn speaks_zookeeper(&self) -> bool {
        false
    }

    /// Returns a new session on one server. Fails unless the system speaks ZooKeeper's protocol.
    fn zookeeper_client(&self, _server: usize) -> io::Result<Client> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns a client of one server, which connects on its first write.
    fn writer(&self, server: usize, number: usize) -> Write;

    /// Returns a writer that opens, truncates, writes and closes each time. Where nothing is
    /// opened, that is the plain write.
    fn replacer(&self, server: usize, number: usize) -> Write {
        self.writer(server, number)
    }

    /// Returns a client that reads from the server's own copy.
    fn reader(&self, server: usize) -> io::Result<Read>;

    /// Returns a client that creates in the directory of this number, below [`CREATORS_MAX`].
    fn creator(&self, server: usize, number: usize) -> io::Result<Box<dyn Creator>>;

    /// Waits for background work that removals have caused, so that it delays no other turn.
    fn wait_for_cleanup(&self) {}

    /// Returns a client of this server that contends for the shared lock.
    fn contender(&self, server: usize) -> io::Result<Box<dyn Contender>>;

    fn kill(&mut self, server: usize);

    /// Starts a server that was killed.
    fn start(&mut self, server: usize);

    /// Waits for a leader and returns it.
    fn wait_for_leader(&self) -> usize {
        let mut leader = None;
        eventually(&format!("{} has a leader", self.name()), READY_WITHIN, || {
            leader = self.leader();
            leader.is_some()
        });
        leader.expect("a leader was found")
    }

    fn follower(&self) -> usize {
        (self.wait_for_leader() + 1) % SERVERS
    }
}

pub trait Creator: Send {
    /// Creates the entry of this number, with [`DATA`] in it.
    fn create(&mut self, serial: usize) -> io::Result<()>;

    fn remove(&mut self, serial: usize) -> io::Result<()>;
}

/// Fails unless a reader got [`DATA`].
pub fn check_read(read: &[u8]) -> io::Result<()> {
    if read == DATA {
        return Ok(());
    }
    Err(io::Error::other(format!("read {} bytes that do not match what was written", read.len())))
}

pub trait Contender: Send {
    /// Waits for the lock.
    fn acquire(&mut self) -> io::Result<()>;

    fn release(&mut self) -> io::Result<()>;
}
