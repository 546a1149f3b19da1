//! The snapshots of one node, and the effect of its retention rules on them.

use super::annotation::{Annotated, Annotation, SentSeparately};
use bincode::{Decode, Encode};
use serde::Serialize;

#[derive(Clone, Encode, Decode)]
pub(crate) struct SnapshotList {
    /// The newest snapshots, newest first.
    pub snapshots: Vec<SnapshotReport>,
    pub total: usize,
}

impl Annotated for SnapshotList {
    fn annotations(&mut self) -> impl Iterator<Item = &mut Annotation> {
        self.snapshots.iter_mut().map(|snapshot| &mut snapshot.annotation.0)
    }
}

/// One snapshot. The default is one whose manifest cannot be read.
#[derive(Clone, Default, Encode, Decode, Serialize)]
pub(crate) struct SnapshotReport {
    pub name: String,
    pub state: Outcome,
    /// An error or warning, which may quote a command or its output.
    pub problem: Option<String>,
    pub source: Source,
    pub incremental: bool,
    pub started: Option<String>,
    pub finished: Option<String>,
    pub bytes: u64,
    pub added_bytes: u64,
    pub has_files: bool,
    pub has_stream: bool,
    /// The time at which it was last read back, if nothing was lost then.
    pub verified: Option<String>,
    /// The preceding snapshot of its series.
    pub previous: Option<String>,
    pub retention: Option<Retention>,
    #[serde(flatten)]
    pub annotation: SentSeparately,
}

/// The state of a run's snapshot.
#[derive(Clone, Copy, Default, PartialEq, Eq, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Complete,
    Pending,
    Suspect,
    #[default]
    Bad,
    /// The run itself failed.
    Failed,
}

/// The input of a task or snapshot. A stream has neither paths nor a command.
#[derive(Clone, Default, Encode, Decode, Serialize)]
pub(crate) struct Source {
    pub strategy: String,
    pub paths: Vec<String>,
    pub command: Option<String>,
}

/// The decision that a prune would make now.
#[derive(Clone, Encode, Decode, Serialize)]
#[serde(rename_all = "snake_case", tag = "decision")]
pub(crate) enum Retention {
    Keep {
        reasons: Vec<String>,
    },
    /// `after` is the end of the grace period, or `None` until a prune has marked the snapshot.
    Remove {
        after: Option<String>,
    },
}
