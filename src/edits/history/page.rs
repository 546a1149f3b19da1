//! Lists changes one page at a time, for callers that cannot take a stream.

use super::changes::{Change, Scope};
use super::{Reach, When};
use crate::cluster::Cluster;
use crate::tree::history::Actor;
use crate::tree::{Stamp, Zxid};
use std::io;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

/// A page ends when its diffs have reached this size.
const DIFFS_BYTES_MAX: usize = 1 << 20;
/// A page ends when its search has taken this long.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);

/// A change with its log entry.
pub(crate) struct LoggedChange {
    pub zxid: Zxid,
    pub stamp: Stamp,
    pub actor: Actor,
    pub change: Change,
}

/// The changes of consecutive log entries, newest first. An entry is never split.
pub(crate) struct Page {
    pub changes: Vec<LoggedChange>,
    /// The newest entry that was not searched, if the page ended early.
    pub next: Option<Zxid>,
    /// Set if the history ended before the page did.
    pub oldest: Option<Reach>,
}

impl Scope<'_> {
    /// Lists the visible changes in `zxids`, until there are `limit` of them.
    pub fn page(
        &self,
        cluster: &dyn Cluster,
        zxids: RangeInclusive<Zxid>,
        limit: usize,
    ) -> io::Result<Page> {
        let (mut changes, mut next, mut bytes, mut started) = (Vec::new(), None, 0, None);
        if *zxids.start() > self.now.zxid() {
            return Ok(Page { changes, next, oldest: None });
        }
        let mut rewinder = self.rewinder(cluster)?;
        let oldest =
            rewinder.walk(When::Zxid(zxids.start().saturating_sub(1)), |past, record| {
                let (zxid, stamp) = (record.zxid, record.stamp);
                if zxid > *zxids.end() {
                    past.revert(record);
                    return Ok(true);
                }
                let is_late = started.get_or_insert_with(Instant::now).elapsed() > SEARCH_TIME_MAX;
                let found = self.revert(past, record).into_iter().filter(Change::is_shown);
                let mut found = found.peekable();
                let is_full = changes.len() >= limit || bytes >= DIFFS_BYTES_MAX;
                if is_late || is_full && found.peek().is_some() {
                    next = Some(zxid);
                    return Ok(false);
                }
                for change in found {
                    bytes += change.diff.as_ref().map_or(0, String::len);
                    changes.push(LoggedChange { zxid, stamp, actor: record.actor.clone(), change });
                }
                Ok(true)
            })?;
        Ok(Page { changes, next, oldest: oldest.map(|it| Reach::new(it.zxid, it.stamp)) })
    }
}
