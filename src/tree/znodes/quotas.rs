//! ZooKeeper's quotas, which limit the number of znodes and the bytes of data in a subtree.
//!
//! The quota of `/app` consists of the znodes `zookeeper_limits` and `zookeeper_stats` in
//! `/zookeeper/quota/app`. A client is held only to the innermost quota above a znode, as in
//! ZooKeeper.
//!
//! These quotas share the mount's check and `df` with those of directories. They have totals of
//! their own, because ZooKeeper counts neither names, ACLs nor removed files that are still open.
//!
//! Hosts can differ in their settings, so a write says in the log whether quotas apply to it. The
//! tree checks them with the rest of the write, which no concurrent client can overtake.

use super::events::EventKind;
use super::request::{Namespace, ZnodeError};
use super::view::{ZnodeView, Znodes};
use crate::limits::QUOTA_LIMITS_BYTES_MAX;
use crate::tree::space::{QuotaLimits, SubtreeUsage};
use std::collections::BTreeMap;

const QUOTA_ROOT: &str = "/zookeeper/quota";
const LIMITS_NAME: &str = "zookeeper_limits";
const STATISTICS_NAME: &str = "zookeeper_stats";

/// The limits of one quota. No measure has both kinds.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct Limits {
    pub hard: QuotaLimits,
    /// These only warn.
    pub soft: QuotaLimits,
}

impl Limits {
    /// Parses text such as `count=-1,bytes=100=;countHardLimit=3`. A hard limit replaces the soft
    /// one. A value that is negative or malformed sets no limit.
    fn parse(text: &str) -> Limits {
        let value_of = |key: &str| {
            let mut values = text.rsplit([',', ';']).filter_map(|pair| {
                pair.strip_prefix(key)?.strip_prefix('=')?.split('=').next()?.parse::<i64>().ok()
            });
            u64::try_from(values.next()?).ok()
        };

        let hard =
            QuotaLimits { bytes: value_of("byteHardLimit"), inodes: value_of("countHardLimit") };
        let soft = QuotaLimits {
            bytes: value_of("bytes").filter(|_| hard.bytes.is_none()),
            inodes: value_of("count").filter(|_| hard.inodes.is_none()),
        };
        Limits { hard, soft }
    }

    /// Returns the limits in a quota's directory. There are none without its statistics znode.
    fn of(quota: ZnodeView<'_>) -> Limits {
        let limits = quota.child(STATISTICS_NAME).and(quota.child(LIMITS_NAME));
        let limits = limits.filter(|limits| limits.data_length() <= QUOTA_LIMITS_BYTES_MAX);
        let data = limits.and_then(ZnodeView::data).unwrap_or_default();
        Limits::parse(&String::from_utf8_lossy(&data))
    }
}

/// A quota, and the path of the subtree that it limits.
pub(super) struct ZnodeQuota<'t, 'p> {
    pub subject: &'p str,
    directory: ZnodeView<'t>,
}

impl ZnodeQuota<'_, '_> {
    pub fn limits(&self) -> Limits {
        Limits::of(self.directory)
    }
}

impl<'t> Znodes<'t> {
    pub(crate) fn has_quotas(self) -> bool {
        self.get(Namespace::Main, QUOTA_ROOT).is_some_and(|root| root.child_count() > 0)
    }

    /// Returns the quotas whose subtrees contain `path`, outermost first.
    pub(super) fn quotas_above<'p>(self, path: &'p str) -> Vec<ZnodeQuota<'t, 'p>> {
        let mut quotas = Vec::new();
        let mut above = self.get(Namespace::Main, QUOTA_ROOT);
        let mut end = 0;

        for name in path.strip_prefix('/').into_iter().flat_map(|names| names.split('/')) {
            above = above.and_then(|above| above.child(name));
            let Some(directory) = above else { break };
            end += 1 + name.len();
            if directory.child(LIMITS_NAME).is_some() {
                quotas.push(ZnodeQuota { subject: &path[..end], directory });
            }
        }
        quotas
    }

    /// Returns the usage that the statistics znode at `path` reports, or `None` for another path.
    pub fn quota_statistics(self, path: &str) -> Option<SubtreeUsage> {
        let subject = path.strip_prefix(QUOTA_ROOT)?.strip_suffix(STATISTICS_NAME)?;
        let subject = subject.strip_suffix('/').filter(|subject| subject.starts_with('/'))?;
        Some(self.usage_at(subject))
    }
}

/// The quota checks of one update. Each step is checked with the effects of those before it, under
/// the quotas that existed before the update.
#[derive(Default)]
pub(super) struct QuotaCheck {
    /// The usage of each quota's subtree after the steps so far.
    usage: BTreeMap<String, SubtreeUsage>,
    /// The last limit that a step has exceeded, as an event.
    pub excess: Option<EventKind>,
}

impl QuotaCheck {
    /// Adds a step that changes the znode at `path`. Fails if a measure that it changes is then
    /// above a hard limit, unless it deletes the znode.
    pub fn add(
        &mut self,
        znodes: Znodes<'_>,
        path: &str,
        change: SubtreeUsage,
    ) -> Result<(), ZnodeError> {
        let quotas = znodes.quotas_above(path);
        for ZnodeQuota { subject, .. } in &quotas {
            let usage = self.usage.entry((*subject).to_owned());
            *usage.or_insert_with(|| znodes.usage_at(subject)) += change;
        }
        let Some(quota) = quotas.last().filter(|_| change.count >= 0) else { return Ok(()) };

        let Limits { hard, soft } = quota.limits();
        let usage = self.usage[quota.subject];
        for (unit, hard, soft, changed, used) in [
            ("znodes", hard.inodes, soft.inodes, change.count, usage.count),
            ("bytes", hard.bytes, soft.bytes, change.bytes, usage.bytes),
        ] {
            let limit = hard.or(soft).map(|limit| limit as i64);
            let Some(limit) = limit.filter(|limit| changed != 0 && used > *limit) else { continue };

            let subject = quota.subject.into();
            let is_hard = hard.is_some();
            self.excess = Some(EventKind::OverQuota { subject, limit, unit, is_hard });
            if is_hard {
                return Err(ZnodeError::QuotaExceeded);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_parsed_in_old_and_new_form() {
        for (text, hard, soft) in [
            ("count=4,bytes=-1", "", "inodes=4"),
            ("count=4,bytes=5=;byteHardLimit=-1;countHardLimit=0", "inodes=0", "bytes=5"),
            ("count=-1,bytes=-1=;byteHardLimit=9", "bytes=9", ""),
            ("count=,bytes=many;countHardLimit", "", ""),
            ("", "", ""),
        ] {
            let limits = Limits::parse(text);
            assert_eq!([limits.hard.to_string(), limits.soft.to_string()], [hard, soft], "{text}");
        }
    }
}
