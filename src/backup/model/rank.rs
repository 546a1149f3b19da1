//! Which snapshots a snapshot may displace: those of its [`Group`] that have no better [`Rank`].

use super::manifest::{Manifest, Run, State};
use super::stored_text::Marker;
use crate::backup::strategy::RESTIC;
use std::path::Path;

/// How far a snapshot can stand in for others, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Complete,
    /// Complete, at an earlier time that only its client vouches for.
    Backdated,
    /// Complete but for the entries that its manifest names.
    Partial,
    /// Suspect, bad, shrunk, or short of copies.
    Doubtful,
}

/// The snapshots of one source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    pub series: String,
    /// The host that keeps its snapshots apart from others of the series.
    pub writer: Option<String>,
}

impl Manifest {
    pub(crate) fn rank(&self) -> Rank {
        match self.state {
            State::Complete if self.unaccepted_shrinkage().is_some() => Rank::Doubtful,
            State::Complete if self.rebuilt && self.restic_host().is_some() => Rank::Backdated,
            State::Complete => Rank::Complete,
            _ if self.is_partial() => Rank::Partial,
            _ => Rank::Doubtful,
        }
    }

    /// restic groups its snapshots by host and paths.
    pub(crate) fn group(&self) -> Group {
        let writer = self.separate_writer().or(self.restic_host());
        Group { series: self.series(), writer: writer.map(str::to_owned) }
    }

    /// Returns the host name that a restic client has stated, or `None` if another wrote it.
    pub(crate) fn restic_host(&self) -> Option<&str> {
        let origin = &self.run.as_ref().filter(|run| run.strategy == RESTIC)?.reason;
        let after_program = || origin.split_once(" on ").map_or("", |(_, host)| host);
        Some(origin.strip_prefix("on ").unwrap_or_else(after_program))
    }

    /// Returns whether a writer has brought the snapshot, rather than a task.
    pub(crate) fn is_written(&self) -> bool {
        self.is_written_stream() || self.restic_host().is_some()
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.state == State::Suspect
            && self.run.as_ref().is_some_and(Run::has_only_gaps)
            && self.reason.as_deref().is_some_and(|reason| Marker::PARTIAL.is_set(reason))
    }

    /// Describes how a whole stream has shrunk, until that is accepted. The last word is the name
    /// of the last snapshot of the former size.
    pub(crate) fn unaccepted_shrinkage(&self) -> Option<&str> {
        let warning = self.warning.as_deref().filter(|_| self.is_stream() && self.is_whole())?;
        Marker::SOURCE_LOSS.strip(warning)
    }

    /// Returns whether later snapshots of its source are compared with it.
    pub(crate) fn is_baseline(&self) -> bool {
        self.is_partial() || self.is_whole() && self.unaccepted_shrinkage().is_none()
    }
}

impl Run {
    /// Returns whether entries are missing, all of them are named, and none is one of the paths.
    pub(crate) fn has_only_gaps(&self) -> bool {
        let is_gap = |path: &str| {
            path.starts_with('/') && !self.paths.iter().any(|it| Path::new(it).starts_with(path))
        };
        self.missing > 0
            && self.missing == self.missed.len() as u64
            && self.missed.iter().all(|missed| is_gap(&missed.path))
    }
}
