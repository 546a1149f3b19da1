//! The table of authenticated inbound connections, and their limits.
//!
//! Mounts leave capacity for replicas, and each token for other tokens.

use crate::tree::ReplicaId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;

/// Maximum number of connections from mounts. While a replica is down, each of 5,000 hosts may
/// follow a replica and probe it too.
const MOUNTS_MAX: usize = 16_384;
/// The number of connections that mounts leave for replicas and joining hosts.
const RESERVED: usize = 64;

/// The identity of a connection's remote end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::peers) enum Remote {
    Replica(ReplicaId),
    /// A mount, with the id of the token it enrolled with.
    Mount(u64, MountUse),
    /// A host that is enrolling or joining.
    Joining,
}

/// What a mount uses a connection for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::peers) enum MountUse {
    Following,
    /// A call or a transfer, which takes a thread.
    Call,
}

/// The open connections. Cheap to clone.
#[derive(Clone)]
pub(super) struct ConnectionTable {
    state: Arc<Mutex<State>>,
    mounts_max: usize,
}

#[derive(Default)]
struct State {
    last_id: u64,
    /// Has no empty group.
    groups: BTreeMap<Remote, BTreeMap<u64, OpenConnection>>,
    is_closed: bool,
}

struct OpenConnection {
    stream: Arc<TcpStream>,
    /// Whether its handshake has succeeded.
    is_admitted: bool,
}

/// A connection's place in the table, which it leaves when this is dropped.
pub(super) struct Slot {
    state: Arc<Mutex<State>>,
    remote: Remote,
    id: u64,
}

impl ConnectionTable {
    /// Creates a table for a process that may open `descriptors` files. Mounts get at most half,
    /// because a replica stops if it cannot open its log.
    pub fn new(descriptors: usize) -> ConnectionTable {
        ConnectionTable { state: Arc::default(), mounts_max: MOUNTS_MAX.min(descriptors / 2) }
    }

    /// Adds a connection. Fails if that would exceed a limit, or the table is closed.
    pub fn insert(&self, remote: Remote, stream: Arc<TcpStream>) -> io::Result<Slot> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Err(io::Error::other("this replica is stopping"));
        }
        self.check_limits(&state, remote)?;

        state.last_id += 1;
        let id = state.last_id;
        let open = OpenConnection { stream, is_admitted: false };
        state.groups.entry(remote).or_default().insert(id, open);
        Ok(Slot { state: Arc::clone(&self.state), remote, id })
    }

    fn check_limits(&self, state: &State, remote: Remote) -> io::Result<()> {
        let check = |scope: &str, limit: usize, counts: &dyn Fn(Remote) -> bool| {
            let groups = state.groups.iter().filter(|(other, _)| counts(**other));
            if groups.map(|(_, group)| group.len()).sum::<usize>() < limit {
                return Ok(());
            }
            Err(io::Error::other(format!(
                "refused: the limit of {limit} connections for {scope} is reached"
            )))
        };

        let is_call = |other| matches!(other, Remote::Mount(_, MountUse::Call));
        let calls_max = self.mounts_max / 4;
        let Remote::Mount(_, usage) = remote else {
            let has_thread = |other| !matches!(other, Remote::Mount(_, MountUse::Following));
            return check("all peers", calls_max + RESERVED, &has_thread);
        };

        let limit = if is_call(remote) { calls_max } else { self.mounts_max - calls_max };
        check("this token", limit / 4 * 3, &|other| other == remote)?;
        check("mounts", limit, &|other| matches!(other, Remote::Mount(_, it) if it == usage))
    }

    /// Closes every connection for which `keep` returns `false`.
    pub fn retain(&self, keep: impl Fn(&Remote) -> bool) {
        let state = self.state.lock();
        let groups = state.groups.iter().filter(|(remote, _)| !keep(remote));
        groups.flat_map(|(_, group)| group.values()).for_each(OpenConnection::close);
    }

    /// Closes the connections of mounts whose token `admits` rejects. A handshake runs to its end,
    /// because the mount would take a closed connection for a network fault.
    pub fn retain_mounts(&self, admits: impl Fn(u64) -> bool) {
        for (remote, group) in &self.state.lock().groups {
            if matches!(*remote, Remote::Mount(token, _) if !admits(token)) {
                group.values().filter(|open| open.is_admitted).for_each(OpenConnection::close);
            }
        }
    }

    /// Closes all connections, and refuses further ones.
    pub fn close(&self) {
        self.state.lock().is_closed = true;
        self.retain(|_| false);
    }
}

impl OpenConnection {
    fn close(&self) {
        let _ = self.stream.shutdown(Shutdown::Both);
    }
}

impl Slot {
    pub fn mark_admitted(&self) {
        let mut state = self.state.lock();
        let open = state.groups.get_mut(&self.remote).and_then(|group| group.get_mut(&self.id));
        open.expect("only its slot removes a connection").is_admitted = true;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        let group = state.groups.get_mut(&self.remote).expect("only its slot removes a connection");

        group.remove(&self.id);
        if group.is_empty() {
            state.groups.remove(&self.remote);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::net::TcpListener;

    /// Adds connections of `remote` until one is refused. They all share one socket.
    fn fill(table: &ConnectionTable, remote: Remote) -> Vec<Slot> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = Arc::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        std::iter::from_fn(|| table.insert(remote, Arc::clone(&stream)).ok()).collect()
    }

    #[test]
    fn each_kind_of_connection_leaves_room_for_the_others() {
        let table = ConnectionTable::new(32_768);
        let remotes = [
            Remote::Mount(1, MountUse::Following),
            Remote::Mount(2, MountUse::Following),
            Remote::Mount(1, MountUse::Call),
            Remote::Mount(2, MountUse::Call),
            Remote::Replica(ReplicaId(1)),
        ];
        let slots = remotes.map(|remote| fill(&table, remote));
        assert_eq!(slots.each_ref().map(Vec::len), [9216, 3072, 3072, 1024, 64]);

        let reviews = Cell::new(0);
        table.retain_mounts(|_| reviews.replace(reviews.get() + 1) < usize::MAX);
        assert_eq!(reviews.get(), 4, "a review asks about tokens, not connections");

        drop(slots);
        assert!(table.state.lock().groups.is_empty());
    }

    #[test]
    fn mounts_get_at_most_half_of_the_descriptors() {
        let table = ConnectionTable::new(1024);
        let remotes = [MountUse::Following, MountUse::Call]
            .map(|usage| [1, 2, 3].map(|token| fill(&table, Remote::Mount(token, usage))));

        assert_eq!(remotes.iter().flatten().flatten().count(), 512);
    }
}
