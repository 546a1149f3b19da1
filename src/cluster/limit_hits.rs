//! Tracks the limits that requests from this host have hit recently, for the status and the log.

use super::{ReachedLimit, clock};
use crate::limits;
use crate::tree::{Capacity, Refusal, Tree, Usage};
use log::warn;
use parking_lot::Mutex;
use std::cell::LazyCell;
use std::collections::BTreeMap;

/// The minimum interval between log lines about one limit, in nanoseconds.
const LOG_INTERVAL_NANOS: u64 = 60_000_000_000;
/// The time for which the status reports a hit, in nanoseconds.
const RETENTION_NANOS: u64 = 3_600_000_000_000;

/// The limits that `keepfs limits` can raise.
const FILE_BYTES: &str = "file bytes";
const TREE_BYTES: &str = "tree bytes";
const INODES: &str = "inodes";
/// Quotas have the same refusal, and scripts know them by this name.
const XATTR_BYTES: &str = "xattr bytes";

/// The most recent hit of each limit on this host.
#[derive(Default)]
pub struct LimitHits(Mutex<BTreeMap<&'static str, Hit>>);

/// A hit of a limit, with times from [`clock::now`].
struct Hit {
    at: u64,
    logged_at: u64,
    message: String,
    /// The value of the limit at that time, if it can be raised.
    value: Option<u64>,
    is_harmless: bool,
}

impl LimitHits {
    /// Records a rejection if a limit caused it, and logs a rate-limited warning. `usage` is called
    /// if needed to identify the limit.
    pub fn note(&self, refusal: Refusal, usage: impl FnOnce() -> Usage) {
        let usage = LazyCell::new(usage);
        if let Some((limit, message)) = explain(refusal, || *usage) {
            // These limits are fixed, and concern only the request or the file that it names.
            let is_harmless = matches!(
                refusal,
                Refusal::NameTooLong | Refusal::XattrTooBig | Refusal::TooManyLinks
            );
            self.insert(limit, message, value_of(limit, &usage), is_harmless);
        }
    }

    /// Like [`LimitHits::note`], but not for a change that is repeated once its quota has room.
    pub(crate) fn note_answer(&self, refusal: Refusal, tree: &Tree) {
        let has_quotas = || tree.may_have_quotas() || tree.znodes().has_quotas();

        if refusal != Refusal::OVER_QUOTA || !has_quotas() {
            self.note(refusal, || tree.usage());
        } else if !tree.has_pending_frees() {
            let message = "a quota is used up, or an xattr is too large; `keepfs limits DIR` \
                           shows and raises a quota";
            self.record(XATTR_BYTES, message.into());
        }
    }

    pub(crate) fn record(&self, limit: &'static str, message: String) {
        self.insert(limit, message, None, false);
    }

    fn insert(&self, limit: &'static str, message: String, value: Option<u64>, is_harmless: bool) {
        let at = clock::now();
        let mut reached = self.0.lock();
        let logged_at = reached.get(limit).map(|seen| seen.logged_at);
        let is_due = logged_at.is_none_or(|before| at.saturating_sub(before) > LOG_INTERVAL_NANOS);
        if is_due {
            warn!("a change was refused: {message}");
        }
        let logged_at = logged_at.filter(|_| !is_due).unwrap_or(at);
        reached.insert(limit, Hit { at, logged_at, message, value, is_harmless });
    }

    /// Like [`LimitHits::lately`], without the limits that have been raised since.
    pub(crate) fn still_in_force(&self, usage: &Usage) -> Vec<ReachedLimit> {
        self.recent(|limit, hit| value_of(limit, usage) <= hit.value)
    }

    /// Returns the limits that were hit in the last hour.
    pub fn lately(&self) -> Vec<ReachedLimit> {
        self.recent(|_, _| true)
    }

    /// Removes no hit: neither the log nor a later status may depend on when a status was read.
    fn recent(&self, is_wanted: impl Fn(&str, &Hit) -> bool) -> Vec<ReachedLimit> {
        let now = clock::now();
        let reached = self.0.lock();

        let recent = reached.iter().filter(|(_, hit)| now.saturating_sub(hit.at) < RETENTION_NANOS);
        let wanted = recent.filter(|(limit, hit)| is_wanted(limit, hit));
        let hits = wanted.map(|(limit, hit)| ReachedLimit {
            limit: (*limit).to_owned(),
            secs_ago: now.saturating_sub(hit.at) / 1_000_000_000,
            says: hit.message.clone(),
            harmless: hit.is_harmless,
        });
        hits.collect()
    }
}

impl ReachedLimit {
    pub(crate) fn is_file_size(&self) -> bool {
        self.limit == FILE_BYTES
    }
}

fn value_of(limit: &str, usage: &Usage) -> Option<u64> {
    match limit {
        FILE_BYTES => Some(usage.limits.file_bytes),
        TREE_BYTES => Some(usage.limits.tree_bytes),
        INODES => Some(usage.limits.inodes),
        _ => None,
    }
}

/// Returns the name of the limit behind a rejection and a message with the remedy, or `None` if no
/// limit caused it.
fn explain(refusal: Refusal, usage: impl FnOnce() -> Usage) -> Option<(&'static str, String)> {
    Some(match refusal {
        Refusal::FileTooBig => {
            let current = usage().limits.file_bytes;
            let maximum = limits::FILE_BYTES_MAX;
            let message = format!(
                "files are limited to {current} bytes; `keepfs limits --file-size SIZE` raises the \
                 limit, up to {maximum}"
            );
            (FILE_BYTES, message)
        }
        Refusal::NoSpace => {
            let Usage { inodes, bytes, limits, .. } = usage();
            let users = Capacity::of(limits).without_reserve();
            if inodes >= limits.inodes || inodes >= users.inodes && bytes < users.bytes {
                let message = format!(
                    "the tree is limited to {} inodes; `keepfs limits --inodes N` allows more",
                    limits.inodes
                );
                (INODES, message)
            } else {
                let message = format!(
                    "the tree is limited to {} bytes; `keepfs limits --tree-size SIZE` raises \
                     the limit, if every replica has enough memory",
                    limits.tree_bytes
                );
                (TREE_BYTES, message)
            }
        }
        Refusal::XattrTooBig => {
            let (per_value, per_file) = (limits::XATTR_VALUE_BYTES_MAX, limits::XATTRS_BYTES_MAX);
            let message = format!(
                "extended attributes are limited to {per_value} bytes each and {per_file} bytes \
                 per file: store larger values in a file"
            );
            (XATTR_BYTES, message)
        }
        Refusal::NameTooLong => {
            let (name, depth) = (limits::NAME_BYTES_MAX, limits::DEPTH_MAX);
            let message = format!(
                "names are limited to {name} bytes, and directories can be moved to a depth of \
                 at most {depth}; neither limit can be raised"
            );
            ("name bytes", message)
        }
        Refusal::TooManyLinks => {
            let message = format!("a file can have at most {} hard links", limits::LINKS_MAX);
            ("links", message)
        }
        Refusal::NoLocks => {
            let (queue, ranges) = (limits::LOCK_QUEUE_MAX, limits::RANGES_MAX);
            let Capacity { locks, host_locks, .. } = Capacity::of(usage().limits);
            let message = format!(
                "a lock can have at most {queue} waiters, and a file at most {ranges} locked \
                 ranges; a host can have {host_locks} locks and the tree {locks}, with root's \
                 reserve: `keepfs locks` lists the holders and waiters"
            );
            ("lock queue", message)
        }
        _ => return None,
    })
}
