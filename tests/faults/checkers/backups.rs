//! Backups: an acknowledged stream reads back on another host, and a complete snapshot is whole.

use super::violation::{Anomaly, Violations};
use crate::faults::history::History;
use std::collections::BTreeSet;

pub fn check(history: &History, found: &mut Violations) {
    for state in &history.final_states {
        let (mut readable, mut complete) = (BTreeSet::new(), BTreeSet::new());
        for snapshot in &state.snapshots {
            let evidence = format!("{snapshot:?} of {:?}, read on {:?}", state.node, state.host);
            match snapshot.stream {
                None if snapshot.is_complete => found.add(Anomaly::CorruptBackup, evidence),
                Some(stream) if !readable.insert(stream) => {
                    found.add(Anomaly::DuplicateBackup, evidence);
                }
                Some(stream) if snapshot.is_complete => drop(complete.insert(stream)),
                _ => {}
            }
        }
        let acknowledged = history.backups.iter().filter(|it| it.host == state.node && it.is_ok());
        for backup in acknowledged.filter(|backup| !complete.contains(&backup.op.stream)) {
            found.add(Anomaly::LostBackup, format!("{backup:?}, looked for on {:?}", state.host));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, final_state, ok};
    use super::*;
    use crate::faults::history::{Backup, FinalState, Snapshot};
    use Anomaly::*;

    fn complete(stream: Option<u64>) -> Snapshot {
        Snapshot { name: String::new(), is_complete: true, stream }
    }

    fn suspect(stream: Option<u64>) -> Snapshot {
        Snapshot { is_complete: false, ..complete(stream) }
    }

    /// Stream 1 was acknowledged, and stream 2 failed.
    fn with(snapshots: &[Snapshot]) -> Vec<Anomaly> {
        let backup = |stream| ok(0, 1, 2, Backup { stream });
        let state = FinalState { snapshots: snapshots.into(), ..final_state() };
        anomalies(check, [backup(1).into(), failed(backup(2)).into(), state.into()])
    }

    #[test]
    fn a_failed_stream_may_leave_a_whole_or_a_suspect_snapshot() {
        assert_eq!(with(&[complete(Some(1))]), []);
        assert_eq!(with(&[complete(Some(1)), complete(Some(2))]), []);
        assert_eq!(with(&[complete(Some(1)), suspect(None)]), []);
    }

    #[test]
    fn lost_corrupt_and_duplicate_snapshots_are_found() {
        assert_eq!(with(&[]), [LostBackup]);
        assert_eq!(with(&[suspect(Some(1))]), [LostBackup]);
        assert_eq!(with(&[complete(Some(1)), complete(None)]), [CorruptBackup]);
        assert_eq!(with(&[complete(Some(1)), complete(Some(1))]), [DuplicateBackup]);
    }
}
