//! ZooKeeper clients: linearizable writes, the order within a session, locks and expiry.
//!
//! Every reply has the znode's version, which gives the order of all operations without a search.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{AccessKind, Call, History, ZnodeAccess};
use std::collections::BTreeMap;
use std::time::Duration;

type Access = Call<ZnodeAccess>;

pub fn check(history: &History, found: &mut Violations) {
    check_values(&history.znode_accesses, found);
    check_real_time(&history.znode_accesses, found);
    check_sessions(&history.znode_accesses, found);
    for increment in &history.znode_increments {
        if increment.op.written_version != increment.op.read_version + 1 {
            found.add(Anomaly::LostUpdate, format!("{increment:?}"));
        }
    }
    // A slow machine only makes the span longer.
    for expiry in &history.session_expiries {
        if expiry.span.length() < Duration::from_millis(expiry.op.timeout_ms) {
            found.add(Anomaly::EarlyExpiry, format!("{expiry:?}"));
        }
    }
}

/// Checks that versions and values correspond one to one.
fn check_values(accesses: &[Access], found: &mut Violations) {
    let (mut by_version, mut by_value) = (BTreeMap::new(), BTreeMap::new());
    for access in accesses {
        let other = by_version.entry(access.op.version).or_insert(access);
        if other.op.value != access.op.value {
            found.add(Anomaly::ForkedZnode, format!("{other:?} and {access:?}"));
        }
        let other = by_value.entry(access.op.value).or_insert(access);
        if other.op.version != access.op.version {
            found.add(Anomaly::DuplicateWrite, format!("{other:?} and {access:?}"));
        }
    }
}

fn may_follow(earlier: &Access, later: &Access) -> bool {
    later.op.version >= earlier.op.version + u32::from(later.op.kind == AccessKind::Write)
}

/// Checks that writes and synced reads follow everything that ended before they began.
fn check_real_time(accesses: &[Access], found: &mut Violations) {
    let mut by_start = Vec::from_iter(accesses.iter().filter(|it| it.op.kind != AccessKind::Read));
    by_start.sort_by_key(|access| access.span.start);
    let mut by_end = Vec::from_iter(accesses);
    by_end.sort_by_key(|access| access.span.end);
    let (mut by_end, mut newest) = (by_end.into_iter().peekable(), None);
    for access in by_start {
        let ended = std::iter::from_fn(|| by_end.next_if(|it| it.span.end < access.span.start));
        newest = ended.chain(newest).max_by_key(|it| it.op.version);
        if let Some(newest) = newest.filter(|newest| !may_follow(newest, access)) {
            found.add(Anomaly::NotLinearizable, format!("{access:?} after {newest:?}"));
        }
    }
}

fn check_sessions(accesses: &[Access], found: &mut Violations) {
    let session = |access: &Access| (access.host, access.op.session);
    let mut sorted = Vec::from_iter(accesses);
    sorted.sort_by_key(|access| (session(access), access.op.serial));
    for pair in sorted.windows(2) {
        if session(pair[0]) == session(pair[1]) && !may_follow(pair[0], pair[1]) {
            found.add(Anomaly::SessionReordered, format!("{pair:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, ok};
    use super::*;
    use crate::faults::history::{Record, SessionExpiry, ZnodeIncrement};
    use AccessKind::*;
    use Anomaly::*;

    fn access(kind: AccessKind, version: u32) -> ZnodeAccess {
        ZnodeAccess { kind, session: 0, serial: 1, value: version.into(), version }
    }

    /// Host 0 writes version 5 from 10 to 20, and host 1 starts `op` at `start`.
    fn after_write(start: u64, op: ZnodeAccess) -> Vec<Anomaly> {
        anomalies(check, [ok(0, 10, 20, access(Write, 5)), ok(1, start, 40, op)].map(Record::from))
    }

    #[test]
    fn only_plain_reads_and_concurrent_operations_may_be_behind() {
        assert_eq!(after_write(30, access(Read, 4)), []);
        assert_eq!(after_write(15, access(Write, 4)), []);
        assert_eq!(after_write(30, access(SyncedRead, 5)), []);
        assert_eq!(after_write(30, access(SyncedRead, 4)), [NotLinearizable]);
        assert_eq!(after_write(30, access(Write, 4)), [NotLinearizable]);
    }

    #[test]
    fn lost_and_repeated_writes_are_found() {
        assert_eq!(after_write(30, ZnodeAccess { value: 9, ..access(Read, 5) }), [ForkedZnode]);
        assert_eq!(after_write(30, ZnodeAccess { value: 5, ..access(Read, 6) }), [DuplicateWrite]);
    }

    #[test]
    fn pipelined_requests_keep_their_order() {
        let with = |first, second| {
            let ops = [ZnodeAccess { serial: 2, ..second }, first];
            anomalies(check, ops.map(|op| ok(0, 1, 2, op).into()))
        };
        assert_eq!(with(access(Write, 5), access(Read, 5)), []);
        assert_eq!(with(access(Write, 5), ZnodeAccess { session: 1, ..access(Read, 4) }), []);
        assert_eq!(with(access(Write, 5), access(Read, 4)), [SessionReordered]);
        assert_eq!(with(access(Write, 5), access(Write, 4)), [SessionReordered]);
        assert_eq!(with(access(Read, 5), access(Write, 5)), [SessionReordered]);
    }

    #[test]
    fn a_write_during_another_clients_lock_is_found() {
        let with = |written_version| {
            let increment = ZnodeIncrement { read_version: 3, written_version };
            anomalies(check, [ok(0, 1, 2, increment).into()])
        };
        assert_eq!(with(4), []);
        assert_eq!(with(5), [LostUpdate]);
    }

    #[test]
    fn an_expiry_before_the_timeout_is_found() {
        let at = |end| anomalies(check, [ok(0, 0, end, SessionExpiry { timeout_ms: 4000 }).into()]);
        assert_eq!(at(4000), []);
        assert_eq!(at(3999), [EarlyExpiry]);
    }
}
