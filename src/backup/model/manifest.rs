//! Snapshot manifests and prune records, the JSON documents that the catalog stores.
//!
//! A manifest is the content of `/backup/node/NAME/snapshots/SNAPSHOT`.

use super::delivery_facts::DeliveryFacts;
use super::stored_text::Marker;
use super::whole_directory::WholeDirectory;
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::strategy::task::Task;
use crate::backup::strategy::{RESTIC, STREAM};
use crate::backup_api::snapshots::directory_name;
use crate::error::Error;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The catalog's record of one snapshot.
///
/// Users, scripts and all later versions read this format: add fields, never change them.
/// Releases up to 0.1.7 have dropped the fields that they did not know from the manifests that they
/// amended, so the absence of a field must lead to keeping more.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// The format version, currently 1.
    pub version: u32,
    /// The node's name.
    pub host: String,
    pub repository: FileId,
    /// The restic snapshot id, which is also the name of the snapshot file.
    pub snapshot: FileId,
    pub kind: Kind,
    /// The snapshot's state. Manifests of earlier versions lack it and are complete.
    #[serde(default)]
    pub state: State,
    /// The reason why the snapshot is not complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A problem that deserves attention but does not make the snapshot incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// The number of archive members, if the stream was expanded into files in the snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expanded: Option<u64>,
    /// The size of the stream, or the total size of all files.
    pub bytes: u64,
    /// The SHA-256 of the stream, computed while it was written. Without a stream, the id of the
    /// root tree (restic's `tree`), which covers all content.
    pub sha256: FileId,
    /// The start time, in RFC 3339 and UTC.
    pub started: String,
    /// The end time, in RFC 3339 and UTC.
    pub finished: String,
    /// The fractional part of `finished`. It orders snapshots of the same second if the log is
    /// lost.
    #[serde(default)]
    pub finished_nanos: i32,
    /// The host from which the data came. Unless it is `attributed`, it can be the replica that
    /// received the data.
    pub writer: String,
    /// The snapshot file and the indexes that this backup added. The packs are found through the
    /// repository's indexes.
    pub files: Vec<RepositoryFile>,
    /// The packs that this backup added.
    pub packs: Packs,
    /// With `key = host`, the hash of the reference list: all packs and indexes that the snapshot
    /// needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<FileId>,
    /// The replicas that had a durable, verified copy when the snapshot was recorded or completed.
    pub holders: Vec<Holder>,
    /// The result of the last full verification.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verified>,
    /// The details of a backup of paths; `None` for a stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Run>,
    /// The strategy and command that produced the stream, if any, or the series of an outsider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<String>,
    /// Whether the snapshot is of the `backup` directory. Up to release 0.1.9, its stream is a tar
    /// archive of that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub directory: bool,
    /// Whether the manifest was restored from a sidecar, or a restic client has brought an old
    /// snapshot. Its commit time then does not reflect its age.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rebuilt: bool,
    /// The number of holders needed to become complete; set only while there are fewer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<usize>,
    /// A hold, which exempts the snapshot from the retention rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<Note>,
    /// The mark for deletion. The snapshot is forgotten when the grace period has passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub going: Option<Note>,
    /// Whether `writer` is the host that the data came from. Releases up to 0.1.3 do not record it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub attributed: bool,
    /// The number of the writer's certificate, if that is an observer. Releases up to 0.1.8 do not
    /// record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<u64>,
    /// Whether another host writes the node's streams under the same name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shares_name: bool,
    /// Whether it is an archive of `tar -g` that needs no earlier one. Releases up to 0.1.9 have
    /// guessed the `kind` of those.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) self_contained: bool,
    /// The name of the full archive of an increment of `tar -g`, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) builds_on: Option<String>,
    /// The files of a `backup` directory, as releases 0.1.8 and 0.1.9 record them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) delivery: Option<DeliveryFacts>,
    /// Set if the snapshot has all of a `backup` directory, and no stream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) whole_directory: Option<WholeDirectory>,
    /// Whether an operator has accepted this part after the upgrade.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) reviewed: bool,
    /// See [`Manifest::held_for`]. It is empty if that is only the snapshot itself.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) held_for: BTreeSet<String>,
    /// The fields of a later release, which every change of the manifest carries over unread.
    #[serde(flatten, deserialize_with = "without_signature")]
    pub(crate) unknown: Map<String, Value>,
}

/// Reads the unknown fields. The signature is not among them, because each signing appends it anew.
fn without_signature<'de, D: Deserializer<'de>>(from: D) -> Result<Map<String, Value>, D::Error> {
    let mut fields = Map::deserialize(from)?;
    fields.remove("signature");
    Ok(fields)
}

/// The time and author of a hold, deletion mark or prune.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The cluster time, in RFC 3339 and UTC.
    pub at: String,
    /// The replica's name.
    pub by: String,
}

/// The record of a prune: which indexes are obsolete and which replace them. It is the content of
/// `/backup/node/NAME/snapshots/.pruned-ID`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PruneRecord {
    /// The format version, currently 1.
    pub version: u32,
    pub repository: FileId,
    pub done: Note,
    /// The obsolete indexes. They are to be deleted, with the packs that only they list.
    pub replaced: Vec<FileId>,
    /// The new indexes, which list the packs that remain.
    pub indexes: Vec<RepositoryFile>,
    /// The packs to be deleted.
    pub goes: Packs,
    /// Tombstones: the packs and indexes that a replica with the key has deleted (`key = host`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<(FileKind, FileId)>,
}

/// The details of a backup of paths.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub strategy: String,
    pub paths: Vec<String>,
    /// The reason why the backup is full or incremental.
    pub reason: String,
    /// The parent snapshot. Files unchanged since then were not read again.
    pub parent: Option<FileId>,
    /// The number of entries of any type.
    pub entries: u64,
    /// The number of bytes read.
    pub read: u64,
    /// The number of entries that are missing or inconsistent. It is zero in a complete snapshot.
    pub missing: u64,
    /// The first of those entries.
    pub missed: Vec<Missed>,
    /// The configured paths that are empty directories and were empty before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub empty: Vec<String>,
}

impl Run {
    /// Returns why the backup is incomplete, or `None` if no entry is missing.
    pub fn flaw(&self) -> Option<String> {
        let first = self.missed.first();
        let first = first.map(|missed| format!(", {}: {}", missed.path, missed.why));
        let (missing, entries, first) = (self.missing, self.entries, first.unwrap_or_default());
        (missing > 0)
            .then(|| format!("{missing} of {entries} files are not in it as they are{first}"))
    }
}

/// The result of reading a whole snapshot back, from any replicas that have its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// The time, in RFC 3339 and UTC.
    pub at: String,
    /// The replica that verified the snapshot.
    pub replica: String,
    /// The number of files or blobs that no replica could supply.
    pub lost: u64,
    /// The state and reason from before the snapshot was marked `bad`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<(State, Option<String>)>,
}

/// An entry that could not be backed up correctly, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    pub path: String,
    pub why: String,
}

/// The reliability of a snapshot, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// No data is known to be missing.
    #[default]
    Complete,
    /// Like `Complete`, but with fewer receipts than the strategy requires. It can be read like a
    /// complete snapshot, but retention does not let it displace another.
    Pending,
    /// Data may be missing. It can be restored by name, but is never chosen by default and never
    /// counts as the last good snapshot.
    Suspect,
    /// Some data can no longer be read.
    Bad,
}

impl State {
    /// Returns the name shown to users.
    pub fn name(self) -> &'static str {
        match self {
            State::Complete => "complete",
            State::Pending => "pending",
            State::Suspect => "suspect",
            State::Bad => "bad",
        }
    }
}

/// The way in which a snapshot was made. Both kinds can be restored on their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// All data was read.
    Full,
    /// Files unchanged since the parent snapshot were not read again.
    Increment,
}

impl Kind {
    /// Returns the name shown to users.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Full => "full",
            Kind::Increment => "increment",
        }
    }
}

/// The number and total size of a set of packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packs {
    pub count: u64,
    /// The size on disk, after deduplication and compression.
    pub bytes: u64,
}

/// A replica's receipt for a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub replica: String,
    /// The time of the receipt by that replica's clock, in RFC 3339 and UTC.
    pub at: String,
    /// The oldest verification time among the snapshot's files. Files shared with earlier snapshots
    /// may have been verified long before the receipt.
    #[serde(default)]
    pub verified: String,
}

/// Serializes a record in the exact form that is signed.
fn to_json(record: &impl Serialize) -> Vec<u8> {
    let mut json = serde_json::to_vec_pretty(record).expect("a record is plain data");
    json.push(b'\n');
    json
}

impl PruneRecord {
    /// Returns a record that replaces and adds nothing.
    pub fn new(repository: FileId, done: Note) -> PruneRecord {
        let (replaced, indexes, removed) = (Vec::new(), Vec::new(), Vec::new());
        PruneRecord {
            version: 1,
            repository,
            done,
            replaced,
            indexes,
            goes: Packs::default(),
            removed,
        }
    }

    pub fn to_json(&self) -> Vec<u8> {
        to_json(self)
    }

    pub fn from_json(json: &[u8]) -> Result<PruneRecord, Error> {
        serde_json::from_slice(json)
            .map_err(|error| Error::Backup(format!("cannot parse a prune record: {error}")))
    }
}

impl Packs {
    pub fn of(packs: &[RepositoryFile]) -> Packs {
        Packs { count: packs.len() as u64, bytes: packs.iter().map(|pack| pack.size).sum() }
    }
}

impl Manifest {
    pub fn to_json(&self) -> Vec<u8> {
        to_json(self)
    }

    /// Parses a manifest. A backup of paths with missing entries is at best suspect.
    pub fn from_json(json: &[u8]) -> Result<Manifest, Error> {
        let mut manifest: Manifest = serde_json::from_slice(json)
            .map_err(|error| Error::Backup(format!("cannot parse a manifest: {error}")))?;
        if let Some(flaw) = manifest.run.as_ref().and_then(Run::flaw) {
            manifest.degrade(State::Suspect, &flaw);
        }
        Ok(manifest)
    }

    /// Returns the exact time at which the snapshot was finished, or `None` if it is malformed.
    pub(crate) fn finished_at(&self) -> Option<jiff::Timestamp> {
        let second: jiff::Timestamp = self.finished.parse().ok()?;
        second.checked_add(jiff::SignedDuration::from_nanos(self.finished_nanos.into())).ok()
    }

    /// Returns whether the snapshot is *whole*: complete or pending. Other snapshots are restored
    /// only when named explicitly.
    pub fn is_whole(&self) -> bool {
        matches!(self.state, State::Complete | State::Pending)
    }

    /// Sets a whole snapshot to pending if it has fewer than `copies` holders, else to complete.
    pub fn want(&mut self, copies: usize) {
        if self.is_whole() {
            let holder_count = self.holders.len();
            self.wanted = (holder_count < copies).then_some(copies);
            self.reason =
                self.wanted.map(|copies| format!("{holder_count} of {copies} copies so far"));
            self.state = if holder_count < copies { State::Pending } else { State::Complete };
        }
    }

    /// Returns whether the snapshot is whole and has all required copies.
    pub fn is_complete(&self) -> bool {
        self.state == State::Complete
    }

    /// Returns whether every copy must have the snapshot: it is not bad, nor marked for deletion.
    pub(crate) fn is_kept(&self) -> bool {
        self.state != State::Bad && self.going.is_none()
    }

    /// Marks the snapshot for deletion regardless of the retention rules, unless it is held. An
    /// earlier mark keeps its time.
    pub(crate) fn mark_forgotten(&mut self, note: &Note) {
        if self.held.is_none() {
            let at = self.going.as_ref().unwrap_or(note).at.clone();
            self.going = Some(Note { at, by: Marker::FORGOTTEN.set(&note.by) });
        }
    }

    /// Returns the snapshots whose holds keep this one. Release 0.1.8 has ended holds
    /// without removing the field.
    pub(crate) fn held_for(&self) -> BTreeSet<String> {
        match self.held {
            None => BTreeSet::new(),
            Some(_) if self.held_for.is_empty() => BTreeSet::from([self.name()]),
            Some(_) => self.held_for.clone(),
        }
    }

    pub(crate) fn set_held_for(&mut self, names: BTreeSet<String>) {
        let is_only_own = names.iter().all(|it| *it == self.name());
        self.held_for = if is_only_own { BTreeSet::new() } else { names };
    }

    /// Returns whether an operator has marked the snapshot for deletion.
    pub(crate) fn is_forgotten(&self) -> bool {
        self.going.as_ref().is_some_and(|note| Marker::FORGOTTEN.is_set(&note.by))
    }

    /// Returns whether the snapshot is of a stream or a `backup` directory, rather than of paths.
    pub fn is_stream(&self) -> bool {
        self.run.is_none()
    }

    /// Returns whether its stream can be read. A whole `backup` directory has only files.
    pub(crate) fn has_stream(&self) -> bool {
        self.is_stream() && self.whole_directory.is_none()
    }

    /// Returns whether the snapshot contains files that can be browsed.
    pub(crate) fn has_files(&self) -> bool {
        !self.is_stream() || self.expanded.is_some()
    }

    /// Returns the snapshot's *series*, the group in which newer snapshots supersede older ones. It
    /// is a `Task::id`, or `stream`.
    pub fn series(&self) -> String {
        match (&self.run, &self.strategy) {
            (Some(run), _) => format!("{} {}", run.strategy, run.paths.join(" ")),
            (None, Some(strategy)) => strategy.clone(),
            (None, None) => STREAM.to_owned(),
        }
    }

    /// Returns whether `task` made the snapshot, or manages it for an external writer.
    pub(crate) fn is_made_by(&self, task: &Task) -> bool {
        match (task.is_of_streams(), &*task.name) {
            (false, _) => self.series() == task.id(),
            (true, RESTIC) => self.run.as_ref().is_some_and(|run| run.strategy == RESTIC),
            (true, _) => self.series() == STREAM,
        }
    }

    /// Returns whether a full restore yields a single file rather than a directory.
    pub fn is_one_file(&self) -> bool {
        self.is_stream() && !self.directory
    }

    /// Returns the state and reason, such as `suspect: pg_dump failed with exit code 1`, or `None`
    /// for a complete snapshot.
    pub fn complaint(&self) -> Option<String> {
        let why = self.reason.as_deref().unwrap_or("no reason was recorded");
        (!self.is_complete()).then(|| format!("{}: {why}", self.state.name()))
    }

    /// Sets `state` and its reason, unless the current state is already as bad or worse.
    pub fn degrade(&mut self, state: State, why: &str) {
        if state as u8 > self.state as u8 {
            (self.state, self.reason) = (state, Some(Marker::SOURCE_LOSS.unset(why)));
        }
    }

    /// Records a verification. If data is lost, the snapshot becomes `bad`, and its reason cites
    /// `first` as an example. A later verification without losses restores the previous state.
    pub fn note(&mut self, verified: Verified, first: &str) {
        let before = self.verified.take().and_then(|last| last.before);
        let (state, reason) = before.unwrap_or((self.state, self.reason.take()));
        let is_bad = verified.lost > 0;
        let kept = is_bad.then(|| (state, reason.clone()));
        (self.state, self.reason) = match is_bad {
            true => {
                let why = format!("{} parts of it are lost, {first}", verified.lost);
                (State::Bad, Some(why))
            }
            false => (state, reason),
        };
        self.verified = Some(Verified { before: kept, ..verified });
    }

    /// Returns the snapshot's name in the catalog: its end time and short id.
    pub fn name(&self) -> String {
        format!("{}-{}", self.finished.replace(':', "-"), self.snapshot.short())
    }

    /// Returns the name of the snapshot's directory in a mount.
    pub fn directory_name(&self) -> String {
        directory_name(&self.name(), self.kind.name())
    }
}

/// Formats a time for manifests and receipts: RFC 3339 in UTC, in whole seconds.
pub fn timestamp(at: jiff::Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
