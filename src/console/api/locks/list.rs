//! The list of locks, and the full queue of one lock.

use super::filter::{Filter, Listing};
use super::queue::{LISTED_REQUESTS_MAX, LockReader, Queue};
use crate::cluster::jobs::REGISTRY;
use crate::console::call::Call;
use crate::console::error::ApiError;
use crate::console::reply::{self, Reply};
use crate::tree::{Ino, Stamp, Tree};
use serde::Deserialize;
use std::collections::BTreeMap;

const LOCKS_MAX: usize = 100;
/// The most holders, and the most waiters, in the reply about one lock.
const REQUESTS_MAX: usize = 1000;

/// Sorts first the locks that a truncated list keeps: those with waiters, then the oldest.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_uncontended: bool,
    oldest_request: Stamp,
    ino: Ino,
}

/// Returns the locks that are held or waited for, in the order of their ranks.
fn ranked(tree: &Tree) -> impl Iterator<Item = Ino> {
    let mut ranks = BTreeMap::new();
    for request in tree.lock_requests().filter(|request| request.ino != REGISTRY) {
        let first = Rank { is_uncontended: true, oldest_request: request.since, ino: request.ino };
        let rank = ranks.entry(request.ino).or_insert(first);
        rank.is_uncontended &= request.is_granted;
        rank.oldest_request = rank.oldest_request.min(request.since);
    }
    let mut ranks: Vec<Rank> = ranks.into_values().collect();
    ranks.sort_unstable();
    ranks.into_iter().map(|rank| rank.ino)
}

/// Lists up to 100 locks that are held or waited for, each with its first 10 holders and 10
/// waiters. Locks with waiters come first, and each group is sorted by path. A truncated list keeps
/// the locks with waiters, and then the oldest. `filter` matches the path, and the host, pid,
/// session, command or ticket of any holder or waiter.
///
/// A ZooKeeper client's lock is listed only in a directory with the role `lock`.
///
/// Fields of a lock:
///
/// - `inode`, `path`: The locked file or directory. `path` is null if it has been deleted.
/// - `kind`: `file`, `directory` or `barrier`. The holders of a barrier have passed it.
/// - `slots`: How many can hold a directory at once, or must arrive at a barrier; null for a file
/// - `token`: The largest fencing token of the holders; null if there is no holder
/// - `holders`, `waiters`: The first requests. Waiters are in the order of arrival.
/// - `holder_count`, `waiter_count`: The numbers of all requests. Each byte range counts.
///
/// Fields of a request:
///
/// - `kind`: `flock`, `fcntl` or `ticket`. An `fcntl` lock on the whole file counts as `flock`.
/// - `shared`: False for an exclusive lock
/// - `range`: For `fcntl`, the inclusive offsets `start` and `end` as strings. A null `end` is the
///   end of the file.
/// - `ticket`: The ticket's name, or null
/// - `host`, `session`: The host's name, or a ZooKeeper client's address; the id of its session
/// - `process`: `pid`, `uid` and `command`; null for a ZooKeeper client
/// - `requested`, `age_seconds`: The time of the request, and the time since. A holder's age
///   includes its wait.
/// - `token`: The fencing token; null for a waiter
pub(super) fn list(call: &Call) -> Reply {
    let (filter, reader) = (Filter::of(call)?, LockReader::of(call));
    let (mut locks, hidden): (Vec<Ino>, _) =
        ranked(&reader.tree).partition(|ino| reader.may_see(*ino));
    locks.retain(|ino| reader.matches(*ino, &filter));
    let queues = locks.iter().map(|ino| reader.queue(*ino, LISTED_REQUESTS_MAX));
    let mut listing = Listing::new(queues, LOCKS_MAX, hidden.len());
    let path = |queue: &Queue| queue.path.as_ref().map(|path| path.0.clone());
    listing.items.sort_by_cached_key(|queue| (queue.waiter_count == 0, path(queue)));
    reply::json(&listing)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Parameters {
    inode: u64,
}

/// Returns the lock with the parameter `inode`, with up to 1,000 holders and 1,000 waiters. The
/// status is 404 if the inode does not exist or is hidden.
pub(super) fn one(call: &Call) -> Reply {
    let (Parameters { inode }, reader) = (call.query()?, LockReader::of(call));
    if reader.tree.attributes(Ino(inode)).is_none() || !reader.may_see(Ino(inode)) {
        return Err(ApiError::NotFound(format!("there is no lock with the inode {inode}")));
    }
    reply::json(&reader.queue(Ino(inode), REQUESTS_MAX))
}
