//! The budget of file descriptors that the listeners of a process share.
//!
//! Together their connections get three quarters of the limit on open files. The rest is for the
//! log, without which a replica stops, for other files and for the connections between replicas.
//!
//! Each kind of connection has a part of the budget to itself, so that none can shut out another.

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

/// The reason for a refusal, with its remedy.
pub(crate) const SPENT: &str =
    "no file descriptor is left for it; close idle clients, or raise the hard limit on open files";

/// A kind of inbound connection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Kind {
    /// A peer that has not identified itself yet. It may be a replica.
    Handshake,
    /// An observer, or a host that enrolls or joins.
    Observer,
    Http,
    Restic,
    ZooKeeper,
}

const KINDS: [Kind; 5] =
    [Kind::Handshake, Kind::Observer, Kind::Http, Kind::Restic, Kind::ZooKeeper];

/// The number of open connections of each kind.
struct Usage([usize; KINDS.len()]);

static USAGE: Mutex<Usage> = Mutex::new(Usage([0; KINDS.len()]));

/// One connection's share of the budget, which is given back on drop.
pub(crate) struct Share(Kind);

impl Kind {
    /// Returns a share, or `None` if the connection must be closed.
    pub fn take(self) -> Option<Share> {
        let limit = limit();

        let mut usage = USAGE.lock();
        if usage.0[self as usize] >= usage.room_for(self, limit) {
            return None;
        }
        usage.0[self as usize] += 1;
        Some(Share(self))
    }

    /// Returns the most connections of this kind, which it gets while the others have few.
    pub fn most(self) -> usize {
        Usage([0; KINDS.len()]).room_for(self, limit())
    }

    /// Returns the descriptors that no other kind can take.
    fn reserved(self, limit: usize) -> usize {
        match self {
            Kind::Observer => limit / 16,
            Kind::Handshake => limit / 32,
            Kind::Http | Kind::ZooKeeper => limit / 64,
            Kind::Restic => limit / 128,
        }
    }
}

impl Usage {
    /// Returns how many connections `kind` may have, beside those that the others have.
    fn room_for(&self, kind: Kind, limit: usize) -> usize {
        let others = KINDS.into_iter().filter(|other| *other != kind);
        let taken = others.map(|other| self.0[other as usize].max(other.reserved(limit))).sum();
        let room = (limit / 4 * 3).saturating_sub(taken);

        // Leaked health checks must not take the room of the hosts that do work.
        if kind == Kind::Http { room.min(limit / 4) } else { room }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        USAGE.lock().0[self.0 as usize] -= 1;
    }
}

/// Returns the most files that this process may open.
pub(crate) fn limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|it| it.try_into().ok()).unwrap_or(usize::MAX)
}
