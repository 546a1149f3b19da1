//! Verifies snapshots by reading them back as a restore would, fetching from peers where needed.
//!
//! No file is restored. The result is recorded in the snapshot's manifest.

mod check_command;

use crate::backup::catalog::Catalog;
use crate::backup::file_id::{FileId, Hasher};
use crate::backup::model::manifest::{Manifest, State, Verified, timestamp};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::read::fetch::fetch_unknown_indexes;
use crate::backup::repository::Repositories;
use crate::backup::restore::{Depth, Frame, OpenedTarget, Target, TargetOpener};
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use check_command::CheckCommand;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// The result of a verification.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The snapshot's name under the node's `snapshots/`.
    pub snapshot: String,
    /// The snapshots of other series that were verified before this one. The counts include them.
    #[serde(default)]
    pub others: Vec<String>,
    /// The number of entries read, of any type.
    pub entries: u64,
    /// The number of bytes read.
    pub bytes: u64,
    /// The first unreadable paths, each with the reason. Empty if the snapshot is intact.
    pub lost: Vec<String>,
    /// The snapshot's state after the verification.
    pub state: State,
    /// The reason why the snapshot is not complete.
    pub reason: Option<String>,
}

/// Options for a verification.
#[derive(Clone, Debug, Default)]
pub struct VerifyOptions {
    /// Reads only a sixteenth of the data blobs. The number selects which sixteenth.
    pub sample: Option<u8>,
    /// A shell command that exits with an error if the snapshot's content is invalid.
    pub check: Option<String>,
}

/// Snapshots up to this size in bytes are read in full even if a sample is requested.
const SAMPLE_MIN_BYTES: u64 = 64 << 20;

impl Report {
    /// Returns the words that describe a snapshot that is intact, or one that is not.
    pub(crate) fn verdict(is_intact: bool) -> &'static str {
        if is_intact { "all of it can be read" } else { "not all of it can be read" }
    }

    /// Returns a message if any data is lost.
    pub fn problem(&self) -> Option<String> {
        self.lost.first().map(|first| format!("{}: {first}", Report::verdict(false)))
    }
}

/// Reads snapshots back and records the results in their manifests.
pub(crate) struct Verifier {
    pub catalog: Arc<dyn Catalog>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub opener: Arc<TargetOpener>,
}

impl Verifier {
    /// Runs [`Self::verify`] on each series that `target` selects, and stops at the first with lost
    /// data.
    pub fn verify_each(
        &self,
        target: &Target,
        progress: &ProgressTracker,
    ) -> Result<Report, Error> {
        let (mut left, mut others) = (self.opener.snapshots_with(target)?, Vec::new());
        // A dump is the whole of its snapshot, so it needs no path.
        let path = target.path.clone().filter(|_| target.dump().is_none());
        loop {
            let one =
                Target { node: target.node.clone(), snapshot: left.pop(), path: path.clone() };
            let report = self.verify(&one, &VerifyOptions::default(), progress)?;
            if left.is_empty() || !report.lost.is_empty() {
                return Ok(Report { others, ..report });
            }
            others.push(report.snapshot);
        }
    }

    /// Reads `target`. Updates the manifest after a full read, or after a sample that found a loss,
    /// unless `target` has a path. `progress` counts the progress and can cancel the read.
    ///
    /// # Errors
    /// Fails if the `check` command fails, or if the result is inconclusive because an unreachable
    /// peer may have the missing data.
    pub fn verify(
        &self,
        target: &Target,
        options: &VerifyOptions,
        progress: &ProgressTracker,
    ) -> Result<Report, Error> {
        let opened = self.opener.look_into(target)?;
        let sample = options.sample.filter(|_| opened.manifest.bytes > SAMPLE_MIN_BYTES);
        let depth = sample.map_or(Depth::All, Depth::Sample);
        let is_stream = target.path.is_none() && opened.manifest.is_one_file();
        let start = |check| CheckCommand::start(&target.node, &opened, check, is_stream);
        let check = options.check.as_deref().map(start).transpose()?;
        let is_whole = target.path.is_none() && sample.is_none();
        let digest = (is_stream && is_whole).then(Hasher::default);
        let (digest, check_error) = read(&opened, depth, digest, check, progress)?;
        let missing = progress.missing();
        let mut lost: Vec<String> =
            missing.named.iter().map(|(path, why)| format!("{}: {why}", path.display())).collect();
        if lost.is_empty() && digest.is_some_and(|digest| digest != opened.manifest.sha256) {
            lost.push("its digest differs from the one recorded at backup".into());
        }
        let count = missing.files.max(lost.len() as u64);
        if count > 0 {
            self.ensure_all_was_searched(target)?;
        }
        let mut report = Report {
            snapshot: opened.snapshot,
            others: Vec::new(),
            entries: progress.entries(),
            bytes: progress.read(),
            state: opened.manifest.state,
            reason: opened.manifest.reason,
            lost,
        };
        if is_whole || target.path.is_none() && count > 0 {
            let verified = Verified {
                at: timestamp(Timestamp::now()),
                replica: self.peers.me().name,
                lost: count,
                before: None,
            };
            let first = report.lost.first().cloned().unwrap_or_default();
            let note = |manifest: &mut Manifest| manifest.note(verified.clone(), &first);
            let manifest = self.catalog.amend(&target.node, &report.snapshot, &note)?;
            (report.state, report.reason) = (manifest.state, manifest.reason);
        }
        match check_error {
            Some(check_error) if report.lost.is_empty() => Err(Error::Backup(check_error)),
            _ => Ok(report),
        }
    }

    /// Fails unless every peer responds, and this replica had all their indexes. Data cannot be
    /// declared lost while another replica may have it.
    fn ensure_all_was_searched(&self, target: &Target) -> Result<(), Error> {
        let repository = self.repositories.of_host(&target.node, &*self.catalog)?;
        let why = match repository.map_or(Ok(0), |it| fetch_unknown_indexes(&it)) {
            Ok(0) => return Ok(()),
            Ok(_) => "this replica lacked an index: try again".to_owned(),
            Err(error @ Error::File { .. }) => format!("this replica lacks an index: {error}"),
            Err(error) => format!("an unreachable peer may have the rest: {error}"),
        };
        Err(Error::Backup(format!("not all of it can be read now, and {why}")))
    }
}

/// Reads all frames. Returns the data's digest if `digest` is given, and the message of `check` if
/// it failed.
fn read(
    opened: &OpenedTarget,
    depth: Depth,
    mut digest: Option<Hasher>,
    mut check: Option<CheckCommand>,
    progress: &ProgressTracker,
) -> Result<(Option<FileId>, Option<String>), Error> {
    let mut path = PathBuf::new();
    let walked = opened.tell(depth, &mut |frame| {
        if progress.is_stopped() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        match frame {
            Frame::Entry(entry) => {
                path.push(String::from_utf8_lossy(&entry.name).as_ref());
                progress.found(entry.size);
            }
            Frame::Data(data) => {
                digest.iter_mut().for_each(|digest| digest.update(data));
                check.iter_mut().for_each(|check| check.feed(data, progress));
                progress.has_read(data.len() as u64);
            }
            Frame::Dense | Frame::Hole(_) => unreachable!("a verification reads holes as data"),
            Frame::Lost { why, .. } => progress.missed(&path, why),
            Frame::End => drop(path.pop()),
        }
        Ok(())
    });
    progress.go_on()?;
    walked.map_err(Error::file("read", &opened.snapshot))?;
    let check_error = check.map(|check| check.finish(progress)).transpose()?;
    Ok((digest.map(Hasher::finish), check_error.flatten()))
}
