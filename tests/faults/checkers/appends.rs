//! Appends: each acknowledged one is there once and in order, each failed one at most once.

use super::violation::{Anomaly, Violations};
use crate::faults::history::{Append, Call, History, Time};
use std::collections::{BTreeMap, BTreeSet};

pub fn check(history: &History, found: &mut Violations) {
    let by_value: BTreeMap<u64, &Call<Append>> =
        history.appends.iter().map(|append| (append.op.value, append)).collect();
    for state in &history.final_states {
        let mut report = |anomaly, evidence: String| {
            found.add(anomaly, format!("on {:?}: {evidence}", state.host));
        };
        let mut present = BTreeSet::new();
        for file in &state.appended {
            let mut latest_start = Time(0);
            for record in &file.records {
                let append = record.number().and_then(|value| by_value.get(&value));
                let Some(append) = append.filter(|append| append.op.file == file.file) else {
                    report(Anomaly::UnwrittenValue, format!("{record:?} in file {}", file.file));
                    continue;
                };
                if !present.insert(append.op.value) {
                    report(Anomaly::DuplicateAppend, format!("{append:?}"));
                } else if append.is_ok() && append.span.end < latest_start {
                    report(Anomaly::ReorderedAppend, format!("{append:?}"));
                }
                latest_start = latest_start.max(append.span.start);
            }
        }
        let acknowledged = history.appends.iter().filter(|append| append.is_ok());
        for append in acknowledged.filter(|append| !present.contains(&append.op.value)) {
            report(Anomaly::LostAppend, format!("{append:?}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{anomalies, failed, final_state, ok};
    use super::*;
    use crate::faults::history::{AppendedFile, Content, FinalState};
    use Anomaly::*;

    /// The append of 1 fails; then 2 and 3 succeed, one after the other.
    fn with_file(values: &[u64]) -> Vec<Anomaly> {
        let append = |value| ok(0, value * 10, value * 10 + 1, Append { file: 0, value });
        let records = values.iter().copied().map(Content::Number).collect();
        let state =
            FinalState { appended: vec![AppendedFile { file: 0, records }], ..final_state() };
        anomalies(
            check,
            [failed(append(1)).into(), append(2).into(), append(3).into(), state.into()],
        )
    }

    #[test]
    fn a_failed_append_may_be_missing_or_late() {
        assert_eq!(with_file(&[2, 3]), []);
        assert_eq!(with_file(&[2, 3, 1]), []);
    }

    #[test]
    fn lost_duplicate_reordered_and_foreign_records_are_found() {
        assert_eq!(with_file(&[1, 3]), [LostAppend]);
        assert_eq!(with_file(&[1, 1, 2, 3]), [DuplicateAppend]);
        assert_eq!(with_file(&[3, 2]), [ReorderedAppend]);
        assert_eq!(with_file(&[2, 3, 9]), [UnwrittenValue]);
    }
}
