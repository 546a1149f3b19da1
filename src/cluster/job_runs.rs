//! The job file of `keepfs once`: one line of `name=value` fields for each run, newest last.
//!
//! ```text
//! started=2026-12-17T02:00:00Z host=web1 ended=2026-12-17T02:04:11Z code=0
//! ```
//!
//! Scripts depend on this format. A field keeps its meaning, new fields are appended, and unknown
//! fields and lines are preserved. `ended` and `code` are absent while the command runs, and stay
//! absent if its host dies.

use crate::tree::{Ino, Tree};
use jiff::Timestamp;
use serde::Serialize;
use std::time::Duration;

/// The xattr of a job's file that has the length of its longest period, in seconds.
pub(crate) const PERIOD_XATTR: &[u8] = b"user.once.period";
/// The xattr with the seconds after a start at which the job is overdue. 0 means two periods.
pub(crate) const OVERDUE_XATTR: &[u8] = b"user.once.overdue";
/// The number of lines kept, enough for a year of daily runs.
const RUNS_MAX: usize = 400;
/// The room for one line, when only the end of a file is read.
const LINE_BYTES: usize = 256;

/// One run of the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    /// The start time, truncated to seconds unless that would move it before its period.
    pub started: Timestamp,
    /// The host's name in the cluster.
    pub host: String,
    pub ended: Option<Timestamp>,
    pub code: Option<u8>,
}

/// The lines of a job's file, each with its parsed run if it describes one.
#[derive(Debug, Default)]
pub struct Records(Vec<(String, Option<Run>)>);

impl Run {
    fn parse(line: &str) -> Option<Run> {
        let field = |name: &str| {
            let mut words = line.split_ascii_whitespace();
            words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
        };
        Some(Run {
            started: field("started")?.parse().ok()?,
            host: field("host").unwrap_or("unknown").to_owned(),
            ended: field("ended").and_then(|ended| ended.parse().ok()),
            code: field("code").and_then(|code| code.parse().ok()),
        })
    }

    fn line(&self) -> String {
        let host = self.host.replace(|c: char| c.is_ascii_whitespace() || c.is_control(), "_");
        let mut line = format!("started={} host={host}", self.started);
        if let (Some(ended), Some(code)) = (self.ended, self.code) {
            line.push_str(&format!(" ended={} code={code}", seconds(ended)));
        }
        line
    }
}

/// Truncates a time to whole seconds.
pub fn seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

impl Records {
    pub fn parse(text: &str) -> Records {
        Records(text.lines().map(|line| (line.to_owned(), Run::parse(line))).collect())
    }

    pub fn text(&self) -> String {
        self.0.iter().map(|(line, _)| format!("{line}\n")).collect()
    }

    /// Returns the newest lines that fit into `bytes`, filled up with spaces after the first.
    pub(crate) fn text_of_size(&self, bytes: usize) -> Option<String> {
        let all = String::from_iter(self.0.iter().flat_map(|(line, _)| [line.trim_end(), "\n"]));
        let mut newest = &*all;
        while newest.len() > bytes {
            newest = newest.split_once('\n')?.1;
        }

        let (first, rest) = newest.split_once('\n')?;
        Some(format!("{first}{}\n{rest}", " ".repeat(bytes - newest.len())))
    }

    pub fn newest_first(&self) -> impl Iterator<Item = &Run> {
        self.0.iter().rev().filter_map(|(_, run)| run.as_ref())
    }

    /// Returns the last run that started in `first..next`.
    pub fn last_between(&self, first: Timestamp, next: Timestamp) -> Option<&Run> {
        self.newest_first().find(|run| (first..next).contains(&run.started))
    }

    /// Appends a run, and drops the oldest lines beyond the limit.
    pub fn add(&mut self, run: Run) {
        self.0.push((run.line(), Some(run)));
        let surplus = self.0.len().saturating_sub(RUNS_MAX);
        self.0.drain(..surplus);
    }

    /// Records the end of a run, replacing the line written at its start. That line is missing if
    /// the file was replaced meanwhile.
    pub fn complete(&mut self, run: Run) {
        let is_same_run = |it: &Run| it.started == run.started && it.code.is_none();
        self.0.pop_if(|(_, last)| last.as_ref().is_some_and(is_same_run));
        self.add(run);
    }
}

#[derive(PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RunState {
    Running,
    Succeeded,
    Failed,
    /// The run never ended: its host died or lost the lock.
    Interrupted,
}

pub(crate) struct RecentRun {
    pub run: Run,
    pub state: RunState,
}

/// Returns up to `count` runs from the end of the job's file `ino`, the newest first.
pub(crate) fn latest_runs(tree: &Tree, ino: Ino, count: usize) -> Vec<RecentRun> {
    let length = count * LINE_BYTES;
    let offset = tree.attributes(ino).map_or(0, |file| file.size.saturating_sub(length as u64));
    // A line that is cut off has lost its first field, without which it does not count as a run.
    let tail = tree.read(ino, offset, length).unwrap_or_default();
    let records = Records::parse(&String::from_utf8_lossy(&tail));

    let runs = records.newest_first().take(count).enumerate().map(|(index, run)| RecentRun {
        run: run.clone(),
        state: match run.code {
            Some(0) => RunState::Succeeded,
            Some(_) => RunState::Failed,
            None if index == 0 && holds_lock(tree, ino, run) => RunState::Running,
            None => RunState::Interrupted,
        },
    });
    runs.collect()
}

/// Returns whether the job's lock is held by the run's host, which requested it before the run.
fn holds_lock(tree: &Tree, ino: Ino, run: &Run) -> bool {
    tree.lock_holder(ino).is_some_and(|holder| {
        tree.host_or_address(holder.session) == Some(run.host.as_bytes())
            && Duration::from_nanos(holder.since).as_secs() as i64 <= run.started.as_second()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DONE: &str = "started=2026-12-17T02:00:00Z host=web1 ended=2026-12-17T02:04:11Z code=0";

    fn time(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn records_round_trip_and_keep_unknown_text() {
        let text =
            format!("# by hand\n{DONE} added=later\nstarted=2026-12-18T02:00:00Z host=web2\n");
        let mut records = Records::parse(&text);
        assert_eq!(records.text(), text);
        let (first, next) = (time("2026-12-17T00:00:00Z"), time("2026-12-18T00:00:00Z"));
        let run = records.last_between(first, next).unwrap().clone();
        assert_eq!((run.line().as_str(), run.code), (DONE, Some(0)));
        let unfinished = records.last_between(next, time("2026-12-19T00:00:00Z")).unwrap();
        assert_eq!((unfinished.code, unfinished.ended), (None, None));
        records.complete(Run { ended: Some(next), code: Some(3), ..unfinished.clone() });
        assert!(records.text().ends_with(" host=web2 ended=2026-12-18T00:00:00Z code=3\n"));
        assert!(records.last_between(time("2027-01-01T00:00:00Z"), next).is_none());
    }

    #[test]
    fn old_runs_are_forgotten() {
        let mut records = Records::default();
        for day in 0..RUNS_MAX as i64 + 5 {
            let started = Timestamp::from_second(day * 86_400).unwrap();
            records.add(Run { started, host: "a b".into(), ended: None, code: None });
        }
        assert_eq!(records.text().lines().count(), RUNS_MAX);
        assert!(records.text().starts_with("started=1970-01-06T00:00:00Z host=a_b\n"));
    }
}
