//! What a restore can ask for besides the tree: the names of owners, and for a restore in place the
//! origin of the snapshots, the directories above the target and a listing without patterns.

use super::frames::Frame;
use super::search::Source;
use super::{Depth, OpenedTarget, Target};
use crate::backup::engine::SnapshotReader;
use crate::backup::model::entry::Entry;
use crate::backup::model::origin::{Origin, Scope};
use crate::backup::strategy::RESTIC;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

/// The details that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Wanted {
    /// Entries carry their `OwnerNames`.
    OwnerNames,
    /// Also, the parents precede the target's frames, and a listing of the target follows them.
    InPlace,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Details {
    /// The snapshots of files that are read.
    pub sources: Vec<SavedFiles>,
    /// The number of `Entry` frames, outermost first, that describe the directories above the
    /// target.
    parent_count: usize,
    #[serde(skip)]
    parents: Vec<Entry>,
}

/// The source of one snapshot of files.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedFiles {
    pub snapshot: String,
    pub host: SourceHost,
    /// The number of the writer's certificate, if the snapshot records it.
    pub certificate: Option<u64>,
    /// Whether a writer has brought it. Unlike a task, a writer need not own the name of its host.
    #[serde(default)]
    pub is_written: bool,
    /// The saved paths, which may have wildcards.
    pub paths: Vec<PathBuf>,
    pub scope: Option<Scope>,
    /// The state and reason of a snapshot that may lack files.
    pub flaw: Option<String>,
}

/// The host that had a snapshot's files.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SourceHost {
    /// A replica or an observer.
    Named(String),
    /// The host name that restic has stated.
    Hostname(String),
    /// The manifest records only the replica that received the snapshot.
    Unrecorded { writer: String },
}

impl Details {
    /// Describes `sources`, which are the snapshots that a restore of `target` reads.
    pub(super) fn new(
        target: &Target,
        sources: &[&Source],
        reader: &dyn SnapshotReader,
    ) -> Result<Details, Error> {
        let is_dump = |it: &&Source| target.file_path().is_none() && it.manifest.is_one_file();
        let trees: Vec<&Source> = sources.iter().copied().filter(|it| !is_dump(it)).collect();
        let sources = trees.iter().map(|it| SavedFiles::new(it, reader));
        let sources = sources.collect::<Result<_, _>>()?;

        let mut parents = Vec::new();
        if let (Some(path), Some(Source { manifest, .. })) = (target.file_path(), trees.first()) {
            let root = reader.root_of(manifest.snapshot)?;
            for above in path.ancestors().skip(1).filter(|above| above.parent().is_some()) {
                let above = Target { path: Some(above.to_owned()), ..target.clone() };
                let Some(found) = above.locate(reader, root.clone(), manifest)? else { break };
                parents.insert(0, found.entry);
            }
        }
        Ok(Details { sources, parent_count: parents.len(), parents })
    }

    /// Writes the body of a reply to [`Wanted::InPlace`]. `send_target` writes its middle part.
    pub fn send(
        &self,
        opened: &OpenedTarget,
        to: &mut dyn Write,
        send_target: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        for parent in &self.parents {
            Frame::Entry(parent.clone()).send(to)?;
        }
        send_target(to)?;
        opened.send(Depth::Names(usize::MAX), to)
    }

    /// Reads the directories above the target from the start of the body.
    pub fn receive_parents(&self, from: &mut dyn Read) -> Result<Vec<Entry>, Error> {
        (0..self.parent_count).map(|_| super::restorer::first_entry(from)).collect()
    }
}

impl SavedFiles {
    fn new(source: &Source, reader: &dyn SnapshotReader) -> Result<SavedFiles, Error> {
        let Source { name, manifest, .. } = source;
        let Origin { hostname, scope } = reader.origin(manifest.snapshot)?;
        let is_of_restic = manifest.run.as_ref().is_some_and(|run| run.strategy == RESTIC);

        let host = if is_of_restic {
            SourceHost::Hostname(hostname)
        } else if manifest.attributed {
            SourceHost::Named(manifest.writer.clone())
        } else {
            SourceHost::Unrecorded { writer: manifest.writer.clone() }
        };

        let paths = match &manifest.run {
            Some(run) => run.paths.iter().map(PathBuf::from).collect(),
            None => vec![Path::new("/").to_owned()],
        };
        let flaw = manifest.complaint().filter(|_| !manifest.is_whole());
        Ok(SavedFiles {
            snapshot: name.clone(),
            host,
            certificate: manifest.certificate,
            is_written: manifest.is_written(),
            paths,
            scope,
            flaw,
        })
    }
}
