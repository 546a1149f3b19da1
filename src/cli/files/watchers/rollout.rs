//! Decides when `keepfs watchers --wait` is over, and with which result.

use super::survey::{Row, Version};
use std::collections::{BTreeMap, BTreeSet};

/// The watchers of the latest survey, and those that have ended without success since the first.
#[derive(Default)]
pub struct Rollout {
    pub rows: Vec<Row>,
}

/// What a restarted watcher keeps: its host, user, path and command.
type Job<'a> = (&'a str, u32, &'a str, u16);

impl Row {
    fn job(&self) -> Job<'_> {
        let watcher = &self.watcher;
        (&watcher.host, watcher.uid, &watcher.record.path, watcher.record.command)
    }

    pub fn code(&self) -> Option<u8> {
        self.watcher.record.progress.code
    }

    fn has_succeeded(&self) -> bool {
        self.version == Version::Current && self.code().unwrap_or(0) == 0
    }
}

impl Rollout {
    pub fn update(&mut self, mut rows: Vec<Row>) {
        let mut by_job: BTreeMap<Job<'_>, Vec<&Row>> = BTreeMap::new();
        rows.iter().for_each(|row| by_job.entry(row.job()).or_default().push(row));

        // A restarted watcher that takes the tree as it finds it has applied nothing.
        let goes_on = |old: &Row| {
            by_job.get(&old.job()).into_iter().flatten().any(|new| {
                new.watcher.record.pid == old.watcher.record.pid
                    || new.code().is_some()
                    || new.version == Version::Behind
            })
        };
        let ended = self.rows.iter().filter(|old| !old.has_succeeded() && !goes_on(old));
        let ended = Vec::from_iter(ended.map(|old| Row { version: Version::Ended, ..old.clone() }));

        rows.extend(ended);
        rows.sort_by(|one, other| one.job().cmp(&other.job()));
        self.rows = rows;
    }

    /// Returns whether there is nothing to wait for. `hosts` is the least number that must watch.
    pub fn is_over(&self, hosts: usize) -> bool {
        let is_pending = self.rows.iter().any(|row| row.version == Version::Behind);
        !is_pending && self.host_count() >= hosts
    }

    /// Returns all that keeps the rollout from being a success.
    pub fn faults(&self, hosts: usize) -> Vec<String> {
        let count = |version| {
            self.rows.iter().filter(|row| row.version == version && !row.has_succeeded()).count()
        };
        let by_version = [
            (Version::Current, "failed"),
            (Version::Behind, "did not apply the current version in time"),
            (Version::Ended, "ended without a success"),
            (Version::Unknown, "cannot be checked: this user or host may not read all their files"),
        ];

        let mut faults = Vec::new();
        for (version, fault) in by_version.into_iter().filter(|(version, _)| count(*version) > 0) {
            faults.push(format!("{} of {} watchers {fault}", count(version), self.rows.len()));
        }
        match self.host_count() {
            0 => faults.push("no watcher is recorded".into()),
            found if found < hosts => faults.push(format!("only {found} of {hosts} hosts watch")),
            _ => {}
        }
        faults
    }

    fn host_count(&self) -> usize {
        BTreeSet::from_iter(self.rows.iter().map(|row| &row.watcher.host)).len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::watchers::{Record, Watcher};

    /// Parses a host's letter, a digit for the pid, `=` for current or `<`, and an exit code.
    fn row(text: &str) -> Row {
        let mut record = Record { pid: text[1..2].parse().unwrap(), ..Record::default() };
        record.progress.code = text[3..].parse().ok();

        let watcher = Watcher { host: text[..1].into(), uid: 0, is_private: false, record };
        Row {
            watcher,
            version: if &text[2..3] == "=" { Version::Current } else { Version::Behind },
        }
    }

    #[test]
    fn only_a_success_of_every_watcher_is_a_success() {
        // The surveys, the number of hosts, whether the wait is over, and the first fault.
        let cases = [
            ("a1=0 b1=", 0, true, ""),
            ("", 0, true, "no watcher"),
            ("", 1, false, "no watcher"),
            ("a1=0 a2=0", 2, false, "only 1 of 2"),
            ("a1=3 b1=0", 2, true, "1 of 2 watchers failed"),
            ("a1=3 b1<0", 0, false, "1 of 2 watchers failed"),
            ("a1<3", 0, false, "1 of 1 watchers did not"),
            ("a1=0 b1<0, a1=0, a1=0", 2, true, "1 of 2 watchers ended"),
            ("a1<0 b1=3, a1=0", 0, true, "1 of 2 watchers ended"),
            ("a1<0 b1=0, a1=0", 0, true, ""),
            ("a1<0, a2=", 0, true, "1 of 2 watchers ended"),
            ("a1<0, a2<, a2=0", 0, true, ""),
        ];
        for (surveys, hosts, is_over, fault) in cases {
            let mut rollout = Rollout::default();
            for survey in surveys.split(',') {
                rollout.update(survey.split_whitespace().map(row).collect());
            }

            let faults = rollout.faults(hosts).join("; ");
            assert_eq!(rollout.is_over(hosts), is_over, "{surveys}");
            assert!(faults.starts_with(fault), "{surveys}: {faults}");
            assert_eq!(faults.is_empty(), fault.is_empty(), "{surveys}: {faults}");
        }
    }
}
