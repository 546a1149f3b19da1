//! Lets a change that a quota has refused wait for the space of removed files.
//!
//! A removed file is freed once every host has said that it does not have it open. That takes a
//! second or two, where a local filesystem frees it at once.

use super::{Answer, Cluster, Failure};
use crate::limits::FREE_DELAY_MAX;
use crate::tree::Refusal;
use crate::util::threads::Shutdown;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time that one change has for its attempts.
#[derive(Clone, Copy)]
pub(crate) struct QuotaWait {
    until: Instant,
}

impl QuotaWait {
    /// Returns `None` if no quota can refuse the change.
    pub fn begin(cluster: &dyn Cluster) -> Option<QuotaWait> {
        // The last attempt must end within the operation's time limit.
        let time = cluster.time_limit().map_or(FREE_DELAY_MAX, |it| FREE_DELAY_MAX.min(it / 2));
        cluster.tree().may_have_quotas().then(|| QuotaWait { until: Instant::now() + time })
    }

    pub fn applies_to(answer: &Answer) -> bool {
        matches!(answer, Err(Failure::Refused(Refusal::OVER_QUOTA)))
    }

    /// Blocks until another attempt is due. Returns `None` if that is the last.
    ///
    /// There is one even if nothing is pending, because files may just have been freed.
    pub fn wait(self, cluster: &dyn Cluster) -> Option<QuotaWait> {
        let pending = Vec::from_iter(cluster.tree().pending_frees());

        while !pending.is_empty()
            && Instant::now() < self.until
            && Shutdown::current().sleep(POLL_INTERVAL)
        {
            let tree = cluster.tree();
            if !pending.iter().all(|ino| tree.is_orphan(*ino)) {
                return Some(self);
            }
        }
        None
    }
}

/// Makes the attempts at a change that takes effect whole or not at all.
pub(crate) fn submit_with_room(cluster: &dyn Cluster, attempt: impl Fn() -> Answer) -> Answer {
    let mut quota_wait = QuotaWait::begin(cluster);
    loop {
        let answer = attempt();
        match quota_wait.filter(|_| QuotaWait::applies_to(&answer)) {
            Some(time) => quota_wait = time.wait(cluster),
            None => return answer,
        }
    }
}
