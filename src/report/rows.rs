//! The JSON form of sessions, locks and limits. Every interface uses the same field names.

use super::text::Lock;
use crate::limits;
use crate::tree::{Capacity, SessionId, SessionView, Usage};
use crate::util::moment;
use serde::Serialize;

#[derive(Serialize)]
struct SessionRow {
    session: String,
    host: String,
    /// The client's name on its host; empty for the host's own mount.
    client: String,
    replica: u64,
    /// Nanoseconds since the epoch.
    opened: u64,
    opened_time: String,
    timeout_ms: u32,
    ephemerals: usize,
    locks: usize,
    own: bool,
}

#[derive(Serialize)]
struct LockRow {
    path: String,
    /// The ticket's name, if the lock is a `lock` directory.
    ticket: Option<String>,
    holds: bool,
    position: usize,
    /// `shared` or `exclusive`.
    mode: String,
    start: u64,
    end: u64,
    host: String,
    session: String,
    pid: u32,
    uid: u32,
    /// `flock`, `fcntl` or `ticket`.
    door: &'static str,
    /// The command line. It may hold secrets, so only root and the process's user see it.
    command: Option<String>,
    /// Nanoseconds since the epoch.
    since: u64,
    since_time: String,
    token: Option<u64>,
}

/// The tree's limits and their current usage.
#[derive(Serialize)]
pub struct Limits {
    file_bytes: u64,
    tree_bytes: u64,
    tree_bytes_used: u64,
    inodes: u64,
    inodes_used: u64,
    reserved_bytes: u64,
    reserved_inodes: u64,
    name_bytes: usize,
    symlink_bytes: usize,
    links: u32,
    xattr_bytes: usize,
    xattrs_bytes: usize,
    lock_queue: usize,
    locked_ranges: usize,
    locks: u64,
    host_locks: u64,
    sessions: usize,
    replicas: usize,
}

/// Renders the sessions as JSON, marking `own` as this daemon's.
pub fn sessions(sessions: &[SessionView], own: Option<SessionId>) -> String {
    let rows = sessions.iter().map(|view| SessionRow {
        session: view.session.to_string(),
        host: lossy(&view.host),
        client: lossy(&view.client),
        replica: view.replica.0,
        opened: view.opened,
        opened_time: moment::rfc_3339(view.opened),
        timeout_ms: view.timeout_ms,
        ephemerals: view.ephemerals,
        locks: view.locks,
        own: own == Some(view.session),
    });
    json(&rows.collect::<Vec<_>>())
}

/// Renders the locks as JSON, as user `reader` may see them.
pub fn locks(locks: &[Lock], reader: u32) -> String {
    let rows = locks.iter().map(|Lock { view, path, host }| LockRow {
        path: lossy(path),
        ticket: view.ticket.as_ref().map(|(name, _)| lossy(name)),
        holds: view.token.is_some(),
        position: view.position,
        mode: format!("{:?}", view.mode).to_lowercase(),
        start: view.start,
        end: view.end,
        host: lossy(host),
        session: view.session.to_string(),
        pid: view.pid,
        uid: view.uid,
        door: view.door(),
        command: (reader == 0 || reader == view.uid).then(|| lossy(&view.command)),
        since: view.since,
        since_time: moment::rfc_3339(view.since),
        token: view.token,
    });
    json(&rows.collect::<Vec<_>>())
}

/// Returns the limits and their usage in the form of `limits.json`.
pub fn limits(usage: &Usage) -> Limits {
    let whole = Capacity::of(usage.limits);
    let users = whole.without_reserve();

    Limits {
        file_bytes: usage.limits.file_bytes,
        tree_bytes: usage.limits.tree_bytes,
        tree_bytes_used: usage.bytes,
        inodes: usage.limits.inodes,
        inodes_used: usage.inodes,
        reserved_bytes: whole.bytes - users.bytes,
        reserved_inodes: whole.inodes - users.inodes,
        name_bytes: limits::NAME_BYTES_MAX,
        symlink_bytes: limits::SYMLINK_BYTES_MAX,
        links: limits::LINKS_MAX,
        xattr_bytes: limits::XATTR_VALUE_BYTES_MAX,
        xattrs_bytes: limits::XATTRS_BYTES_MAX,
        lock_queue: limits::LOCK_QUEUE_MAX,
        locked_ranges: limits::RANGES_MAX,
        locks: whole.locks,
        host_locks: whole.host_locks,
        sessions: limits::SESSIONS_MAX,
        replicas: limits::REPLICAS_MAX,
    }
}

/// Renders a value as indented JSON that ends in a newline.
pub fn json(rows: &impl Serialize) -> String {
    // Numbers, strings and lists of them always have a JSON form.
    serde_json::to_string_pretty(rows).unwrap_or_default() + "\n"
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
