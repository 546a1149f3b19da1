//! The holders and waiters of one lock, as a caller may see them.

use super::filter::Filter;
use crate::cluster::jobs::REGISTRY;
use crate::console::call::Call;
use crate::console::name::Name;
use crate::console::{access, reply};
use crate::tree::{Ino, LockMode, LockView, Role, Stamp, Tree, Zxid};
use serde::Serialize;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// The most holders, and the most waiters, of each lock in a list.
pub(super) const LISTED_REQUESTS_MAX: usize = 10;

#[derive(Serialize)]
pub(super) struct Queue {
    inode: u64,
    /// `None` if the locked file has been deleted.
    pub path: Option<Name>,
    kind: QueueKind,
    slots: Option<u32>,
    /// The largest fencing token of the holders.
    token: Option<Zxid>,
    pub holders: Vec<Request>,
    pub holder_count: usize,
    waiters: Vec<Request>,
    pub waiter_count: usize,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum QueueKind {
    File,
    Directory,
    Barrier,
}

/// One holder or waiter.
#[derive(Serialize)]
pub(super) struct Request {
    kind: &'static str,
    shared: bool,
    /// `None` for the whole file, and for a ticket.
    range: Option<Range>,
    ticket: Option<Name>,
    pub host: Name,
    session: String,
    /// `None` for a ZooKeeper client.
    pub process: Option<Process>,
    requested: String,
    age_seconds: u64,
    token: Option<Zxid>,
}

/// Inclusive byte offsets, as strings because they can exceed 2^53.
#[derive(Serialize)]
struct Range {
    start: String,
    end: Option<String>,
}

#[derive(Serialize)]
pub(super) struct Process {
    pub pid: u32,
    uid: u32,
    command: Option<Name>,
}

/// Reads the locks of a tree with the rights of one caller.
pub(super) struct LockReader {
    pub tree: Arc<Tree>,
    pub is_admin: bool,
}

impl LockReader {
    pub fn of(call: &Call) -> LockReader {
        LockReader { tree: call.tree(), is_admin: call.is_admin() }
    }

    /// Returns whether the caller may know of the lock. The job registry is not a user's lock.
    pub fn may_see(&self, ino: Ino) -> bool {
        ino != REGISTRY && (self.is_admin || access::is_visible(&self.tree, ino))
    }

    pub fn may_read(&self, ino: Ino) -> bool {
        self.is_admin || access::is_public(&self.tree, ino)
    }

    /// Returns whether the filter matches the lock in a field that the caller may see.
    pub fn matches(&self, ino: Ino, filter: &Filter) -> bool {
        let matches_request = |view: LockView| {
            filter.is_in(self.tree.host_or_address(view.session).unwrap_or_default())
                || filter.equals(view.pid)
                || filter.equals(view.session)
                || self.is_admin && filter.is_in(&view.command)
                || view.ticket.is_some_and(|(name, _)| filter.is_in(&name) && self.may_read(ino))
        };
        filter.is_empty()
            || self.tree.path(ino).is_some_and(|path| filter.is_in(&path))
            || self.tree.locks_of(ino).into_iter().any(matches_request)
    }

    /// Describes a lock with its first `limit` holders and its first `limit` waiters.
    pub fn queue(&self, ino: Ino, limit: usize) -> Queue {
        let (holders, waiters): (Vec<LockView>, _) =
            self.tree.locks_of(ino).into_iter().partition(|view| view.token.is_some());
        let describe =
            |views: &[LockView]| views.iter().take(limit).map(|view| self.request(view)).collect();
        Queue {
            inode: ino.0,
            path: self.tree.path(ino).map(Name),
            kind: match self.tree.attributes(ino).map(|inode| inode.role) {
                Some(Role::Lock) => QueueKind::Directory,
                Some(Role::Barrier) => QueueKind::Barrier,
                _ => QueueKind::File,
            },
            slots: self.tree.slots(ino),
            token: holders.iter().filter_map(|view| view.token).max(),
            holders: describe(&holders),
            holder_count: holders.len(),
            waiters: describe(&waiters),
            waiter_count: waiters.len(),
        }
    }

    fn request(&self, view: &LockView) -> Request {
        let end = Some(view.end).filter(|end| *end < i64::MAX as u64).map(|end| end.to_string());
        let is_partial = view.start > 0 || end.is_some();
        let ticket = view.ticket.as_ref().filter(|_| self.may_read(view.ino));
        let command = self.is_admin.then(|| Name::from(&*view.command));
        let is_process = self.tree.znodes().session(view.session).is_none();
        Request {
            kind: view.door(),
            shared: view.mode == LockMode::Shared,
            range: is_partial.then(|| Range { start: view.start.to_string(), end }),
            ticket: ticket.map(|(name, _)| Name::from(&**name)),
            host: self.tree.host_or_address(view.session).unwrap_or_default().into(),
            session: view.session.to_string(),
            process: is_process.then_some(Process { pid: view.pid, uid: view.uid, command }),
            requested: reply::time(view.since),
            age_seconds: seconds_since(view.since),
            token: view.token,
        }
    }
}

fn seconds_since(stamp: Stamp) -> u64 {
    (UNIX_EPOCH + Duration::from_nanos(stamp)).elapsed().unwrap_or_default().as_secs()
}
