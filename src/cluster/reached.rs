//! The limits that changes of this host have met lately.

use super::{ReachedLimit, clock};
use crate::limits;
use crate::tree::{Refusal, Usage};
use log::warn;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// A limit that is reached all the time is logged this often, nanoseconds.
const LOGGED_EVERY: u64 = 60_000_000_000;
/// How long the status tells of it.
const TOLD_FOR: u64 = 3_600_000_000_000;

/// What somebody on this host has run into, and when: nanoseconds of the monotonic clock.
#[derive(Default)]
pub struct Reached(Mutex<BTreeMap<&'static str, Seen>>);

struct Seen {
    at: u64,
    logged_at: u64,
    says: String,
}

impl Reached {
    /// A change was refused; `usage` says what is used up.
    pub fn note(&self, refusal: Refusal, usage: impl FnOnce() -> Usage) {
        let Some((limit, says)) = explain(refusal, usage) else { return };
        let at = clock::now();
        let mut reached = self.0.lock();
        let logged_at = reached.get(limit).map(|seen| seen.logged_at);
        let is_due = logged_at.is_none_or(|before| at.saturating_sub(before) > LOGGED_EVERY);
        if is_due {
            warn!("a change was refused: {says}");
        }
        let logged_at = logged_at.filter(|_| !is_due).unwrap_or(at);
        reached.insert(limit, Seen { at, logged_at, says });
    }

    /// Those of the last hour.
    pub fn lately(&self) -> Vec<ReachedLimit> {
        let now = clock::now();
        let mut reached = self.0.lock();
        reached.retain(|_, seen| now.saturating_sub(seen.at) < TOLD_FOR);
        let told = reached.iter().map(|(limit, seen)| ReachedLimit {
            limit: (*limit).to_owned(),
            secs_ago: now.saturating_sub(seen.at) / 1_000_000_000,
            says: seen.says.clone(),
        });
        told.collect()
    }
}

/// The limit's name, and a sentence that says how to raise it.
fn explain(refusal: Refusal, usage: impl FnOnce() -> Usage) -> Option<(&'static str, String)> {
    Some(match refusal {
        Refusal::FileTooBig => {
            let now = usage().limits.file_bytes;
            let most = limits::FILE_BYTES_MAX;
            let says = format!(
                "a file holds {now} bytes at most; `keepfs limits --file-size SIZE` changes that, up \
                 to {most}"
            );
            ("file bytes", says)
        }
        Refusal::NoSpace => {
            let Usage { inodes, limits, .. } = usage();
            if inodes >= limits.inodes {
                let says = format!(
                    "all {} inodes of the tree are used; `keepfs limits --inodes N` allows more",
                    limits.inodes
                );
                ("inodes", says)
            } else {
                let says = format!(
                    "the tree holds {} bytes at most; `keepfs limits --tree-size SIZE` allows more, \
                     if every replica has the memory",
                    limits.tree_bytes
                );
                ("tree bytes", says)
            }
        }
        Refusal::XattrTooBig => {
            let (one, all) = (limits::XATTR_VALUE_BYTES_MAX, limits::XATTRS_BYTES_MAX);
            let says = format!(
                "an extended attribute holds {one} bytes at most, and those of one file {all} \
                 together: put it into a file"
            );
            ("xattr bytes", says)
        }
        Refusal::NameTooLong => {
            let (name, depth) = (limits::NAME_BYTES_MAX, limits::DEPTH_MAX);
            let says = format!(
                "a name has {name} bytes at most, and a directory is moved no deeper than {depth}: \
                 neither can be raised"
            );
            ("name bytes", says)
        }
        Refusal::TooManyLinks => {
            let says = format!("a file has {} names at most", limits::LINKS_MAX);
            ("links", says)
        }
        Refusal::NoLocks => {
            let (queue, ranges) = (limits::LOCK_QUEUE_MAX, limits::RANGES_MAX);
            let says = format!(
                "at most {queue} wait for one lock, and a file has {ranges} locked ranges at most: \
                 `keepfs locks` shows who queues without end"
            );
            ("lock queue", says)
        }
        _ => return None,
    })
}
