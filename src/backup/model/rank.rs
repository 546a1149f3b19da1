//! Which snapshots a snapshot may displace: those of its [`Group`] that have no better [`Rank`].

use super::manifest::{Kind, Manifest, Missed, Run, State};
use super::stored_text::{ACCEPTED, CLUSTER_KEY, Marker, ResticOrigin};
use crate::backup::strategy::RESTIC;
use crate::backup::strategy::path_pattern::{overlaps, wildcard};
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

    /// Returns what tells the snapshot's source from the node's others: its series, and the host
    /// name of a restic client.
    pub(crate) fn source_key(&self) -> (String, Option<String>) {
        (self.series(), self.restic_host().map(str::to_owned))
    }

    /// Returns the host name that a restic client has stated, or `None` if another wrote it.
    pub(crate) fn restic_host(&self) -> Option<&str> {
        let run = self.run.as_ref().filter(|run| run.strategy == RESTIC)?;
        Some(ResticOrigin::host(&run.reason))
    }

    /// Returns whether a writer has brought the snapshot, rather than a task.
    pub(crate) fn is_written(&self) -> bool {
        self.is_written_stream() || self.restic_host().is_some()
    }

    pub(crate) fn is_partial(&self) -> bool {
        let Some((run, reason)) = self.run.as_ref().zip(self.reason.as_deref()) else {
            return false;
        };

        let names_its_loss =
            Marker::SOURCE_LOSS.is_set(reason) && run.missed.iter().any(Missed::is_loss);
        self.state == State::Suspect
            && run.has_only_gaps()
            && (Marker::PARTIAL.is_set(reason) || names_its_loss)
    }

    /// Returns whether a restore reads it by default, at least beside its gaps.
    pub(crate) fn is_usable(&self) -> bool {
        self.is_whole() || self.is_partial()
    }

    /// Returns whether it lacks `path`, or something in it.
    pub(crate) fn has_gap_around(&self, path: &Path) -> bool {
        let mut gaps = self.run.iter().flat_map(|run| &run.missed).map(|it| Path::new(&it.path));
        gaps.any(|gap| path.starts_with(gap) || gap.starts_with(path))
    }

    /// Returns whether it is an archive of only what has changed since the one before.
    pub(crate) fn is_incremental_stream(&self) -> bool {
        self.is_stream() && self.kind == Kind::Increment
    }

    /// Describes how a whole stream has shrunk, until that is accepted. The last word is the name
    /// of the last snapshot of the former size.
    pub(crate) fn unaccepted_shrinkage(&self) -> Option<&str> {
        let warning = self.warning.as_deref().filter(|_| self.is_stream() && self.is_whole())?;
        Marker::SOURCE_LOSS.strip(warning)
    }

    pub(crate) fn is_accepted(&self) -> bool {
        self.warning.as_deref().is_some_and(|warning| warning.starts_with(ACCEPTED))
    }

    pub(crate) fn has_cluster_key(&self) -> bool {
        self.warning.as_deref().is_some_and(|warning| warning.contains(CLUSTER_KEY))
    }

    /// Returns whether later snapshots of its source are compared with it.
    pub(crate) fn is_baseline(&self) -> bool {
        self.is_usable()
            && self.unaccepted_shrinkage().is_none()
            && !self.is_incremental_stream()
            && !self.run.as_ref().is_some_and(Run::has_lost_a_path)
    }
}

impl Missed {
    pub(crate) fn is_loss(&self) -> bool {
        Marker::LOST.is_set(&self.why)
    }
}

impl Run {
    /// Returns whether entries are missing, all of them are named, and one of the paths is left.
    pub(crate) fn has_only_gaps(&self) -> bool {
        let is_pattern = |path: &String| {
            self.paths.contains(path) && Path::new(path).iter().any(|it| wildcard(it).is_some())
        };

        self.missing > 0
            && self.missing == self.missed.len() as u64
            && self.missed.iter().all(|it| it.path.starts_with('/') && !is_pattern(&it.path))
            && !self.paths.iter().all(|path| self.lacks(path))
    }

    /// Returns whether `path` is, or is in, a missed entry.
    pub(crate) fn lacks(&self, path: &str) -> bool {
        self.missed.iter().any(|gap| Path::new(path).starts_with(&gap.path))
    }

    pub(crate) fn has_lost_a_path(&self) -> bool {
        self.missed.iter().any(Missed::is_loss) || self.paths.iter().any(|path| self.lacks(path))
    }

    /// Records losses as gaps, if the rest of the snapshot is usable then.
    pub(crate) fn add_losses(&mut self, losses: &[Missed]) {
        let mut with_gaps = self.clone();
        for Missed { path, why } in losses {
            // A link may lead to the disk, which the snapshot then has at an unknown place.
            if !self.paths.iter().any(|it| overlaps(Path::new(it), Path::new(path))) {
                return;
            }
            if !with_gaps.lacks(path) {
                with_gaps.missed.push(Missed { path: path.clone(), why: Marker::LOST.set(why) });
                with_gaps.missing += 1;
            }
        }

        if with_gaps.has_only_gaps() {
            *self = with_gaps;
        }
    }

    /// Undoes [`Run::add_losses`].
    pub(crate) fn accept_losses(&mut self) {
        self.missing -= self.missed.extract_if(.., |it| it.is_loss()).count() as u64;
    }
}
