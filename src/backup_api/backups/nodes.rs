//! The state of the backup nodes.

use super::annotation::{Annotated, Annotation, SentSeparately};
use super::snapshot_list::{Outcome, Source};
use bincode::{Decode, Encode};
use serde::{Serialize, Serializer};

/// The nodes, the least healthy first.
#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct NodeList {
    pub nodes: Vec<NodeReport>,
    /// The number of nodes that are not listed.
    pub omitted: usize,
}

impl Annotated for NodeList {
    fn annotations(&mut self) -> impl Iterator<Item = &mut Annotation> {
        let mut runs = Vec::new();
        let mut spaces = Vec::new();
        for node in &mut self.nodes {
            runs.extend(node.newest.iter_mut().chain(&mut node.runs));
            spaces.push(&mut node.space);
        }
        runs.into_iter().map(|run| &mut run.annotation).chain(spaces).map(|it| &mut it.0)
    }
}

#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct NodeReport {
    pub name: String,
    /// The host that runs its backups.
    pub host: Option<String>,
    pub health: Health,
    #[serde(serialize_with = "with_repetitions")]
    pub problems: Vec<Problem>,
    pub paused: bool,
    /// Whether only its host has the key (`key = host`).
    pub host_key: bool,
    pub running: Option<Progress>,
    pub tasks: Vec<TaskReport>,
    pub snapshots: usize,
    /// The newest whole snapshot, to which `copies` refers.
    pub newest: Option<RunSummary>,
    pub wanted_copies: usize,
    pub copies: Vec<CopyReport>,
    /// The recent runs, newest first.
    pub runs: Vec<RunSummary>,
    /// Whether there are snapshots older than `runs`.
    pub runs_truncated: bool,
    #[serde(serialize_with = "only_space")]
    pub space: SentSeparately,
}

fn only_space<S: Serializer>(annotation: &SentSeparately, to: S) -> Result<S::Ok, S::Error> {
    annotation.0.space.serialize(to)
}

impl NodeReport {
    /// Returns whether a replica has the newest snapshot, and only further copies are missing. The
    /// problems must still have their details.
    pub fn lacks_only_copies(&self) -> bool {
        // After a while, an alarm has the same words as the notice.
        let notices = || self.problems.iter().filter(|it| it.kind == ProblemKind::Copies);
        let is_of_copies = |problem: &Problem| notices().any(|it| it.detail == problem.detail);

        self.health == Health::Warning
            && self.copies.iter().any(|copy| !copy.bucket && copy.state == "ok")
            && self.problems.iter().all(is_of_copies)
    }
}

/// Writes the problems, and marks the alarms that only repeat an earlier one. A viewer gets no
/// details, and so sees an alarm only if it is the worst problem.
fn with_repetitions<S: Serializer>(problems: &[Problem], to: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Marked<'a> {
        #[serde(flatten)]
        problem: &'a Problem,
        repeated: bool,
    }

    to.collect_seq(problems.iter().enumerate().map(|(index, problem)| {
        let is_known = problems[..index].iter().any(|earlier| earlier.detail == problem.detail);
        Marked { problem, repeated: problem.kind == ProblemKind::Alarm && is_known }
    }))
}

/// The verdict on a node, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Health {
    Failed,
    Warning,
    /// It was ok in a report that is now stale.
    Unknown,
    Paused,
    /// A task has no good snapshot yet.
    Waiting,
    /// It has neither a task nor a snapshot.
    Idle,
    Ok,
}

impl Health {
    /// Returns the word that stands for it in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Health::Failed => "failed",
            Health::Warning => "warning",
            Health::Unknown => "unknown",
            Health::Paused => "paused",
            Health::Waiting => "waiting",
            Health::Idle => "idle",
            Health::Ok => "ok",
        }
    }

    /// Returns whether a first backup is missing, and nothing worse is known.
    pub fn is_waiting(self) -> bool {
        matches!(self, Health::Waiting | Health::Idle)
    }

    /// Returns whether the node lacks a backup that it should have.
    pub fn is_failing(self) -> bool {
        self == Health::Failed || self.is_waiting()
    }
}

#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct Problem {
    pub kind: ProblemKind,
    /// The message, which may quote a command or its output.
    pub detail: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ProblemKind {
    /// No host runs its tasks.
    Host,
    Strategy,
    Run,
    Drill,
    /// Every available copy has damaged files. They may belong to any snapshot.
    Damaged,
    Alarm,
    Copies,
    /// A prune failed, or no host prunes.
    Prune,
    RecoveryKey,
    Unreviewed,
    /// A task, or its last snapshot, has a warning.
    Snapshot,
    /// Its `status` reports a failure that no other problem explains. Older replicas send it.
    Status,
}

/// A run or prune in progress.
#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct Progress {
    /// The current step with its counters. A command in it is in backticks.
    pub activity: String,
    /// `None` for a prune.
    pub started: Option<String>,
    /// The time that the last good runs of the same tasks took.
    pub previous_seconds: Option<i64>,
}

#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct TaskReport {
    pub source: Source,
    /// `false` if others write its snapshots.
    pub runnable: bool,
    pub last_good: Option<String>,
    pub failed: bool,
    pub period: Option<String>,
    /// The retention rule in effect.
    pub keep: Option<String>,
    pub next_runs: Vec<String>,
}

/// One cell of the copy matrix.
#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct CopyReport {
    /// A replica's name or a bucket's URL.
    pub holder: String,
    pub bucket: bool,
    /// The word that `keepfs backup matrix` prints, or `empty` if there is nothing to copy.
    pub state: String,
    /// The day since which every file has been scrubbed.
    pub scrubbed: Option<String>,
}

/// A finished run of one task.
#[derive(Clone, Encode, Decode, Serialize)]
pub(crate) struct RunSummary {
    pub strategy: String,
    pub started: String,
    pub finished: String,
    pub outcome: Outcome,
    pub snapshot: Option<String>,
    pub bytes: u64,
    #[serde(flatten)]
    pub annotation: SentSeparately,
}
