//! The manifest of a snapshot: the content of the znode `/backup/node/NAME/snapshots/SNAPSHOT`.

use super::files::{FileId, FileKind, RepositoryFile};
use super::strategy::{RESTIC, STREAM, Task};
use crate::cluster::snapshots::directory_name;
use crate::error::Error;
use serde::{Deserialize, Serialize};

/// Read by people, scripts and every later version: fields are added, never changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// Of this layout; 1.
    pub version: u32,
    /// The registered host.
    pub host: String,
    pub repository: FileId,
    /// The snapshot's id for restic; its file's name.
    pub snapshot: FileId,
    pub kind: Kind,
    /// Whether it can be relied on. Manifests of earlier versions do not say: they are complete.
    #[serde(default)]
    pub state: State,
    /// Why it is not complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What somebody should look at, although nothing says that it is not complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
    /// How many files were found in a stream that is an archive: they are in the snapshot too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expanded: Option<u64>,
    /// Of the stream, or of all files.
    pub bytes: u64,
    /// Of the stream, taken while it was written; of paths, of their root directory as it is stored
    /// (restic's `tree`), which names the hash of all that is in it.
    pub sha256: FileId,
    /// RFC 3339, UTC.
    pub started: String,
    pub finished: String,
    /// How long after that second began: it orders those of one second when the log is lost.
    #[serde(default)]
    pub finished_nanos: i32,
    /// The replica the stream was written at.
    pub writer: String,
    /// The snapshot file and the index files this stream added: what it takes, besides the packs
    /// the repository's indexes name, to read it.
    pub files: Vec<RepositoryFile>,
    /// The packs this stream added.
    pub packs: Packs,
    /// Where `key = host`: the hash of the list of all packs and indexes that it needs
    /// (`needs.rs`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needs: Option<FileId>,
    /// Who had all of it, durable and verified, when it was recorded or became complete.
    pub holders: Vec<Holder>,
    /// When all of it was last read back, and what came of that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verified: Option<Verified>,
    /// Of paths that a strategy names; a stream has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<Run>,
    /// Of a stream that a strategy's command gave: the strategy, and the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub strategy: Option<String>,
    /// Whether the stream is a tar that keepfs made of what was copied into the directory `backup`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub directory: bool,
    /// Whether it was recorded anew, from a disk: when the log took it says nothing of its age.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rebuilt: bool,
    /// How many holders it takes to be complete, for as long as they are fewer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<usize>,
    /// Somebody wants it to stay, whatever the rules say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<Note>,
    /// It goes by the rules: after a grace, it is no more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub going: Option<Note>,
}

/// Who said something of a snapshot, and when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// By the cluster's time; RFC 3339, UTC.
    pub at: String,
    /// A replica.
    pub by: String,
}

/// A repository's indexes were written anew, without what no snapshot needs: the content of the
/// znode `/backup/node/NAME/snapshots/.pruned-ID`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pruned {
    /// Of this layout; 1.
    pub version: u32,
    pub repository: FileId,
    pub done: Note,
    /// The indexes that go, with the packs that only they name.
    pub replaced: Vec<FileId>,
    /// Those that name the rest of their packs.
    pub indexes: Vec<RepositoryFile>,
    /// The packs that go.
    pub goes: Packs,
    /// Packs and indexes that a host with the key has removed: see `tombstones.rs`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed: Vec<(FileKind, FileId)>,
}

/// How a snapshot of paths came about.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub strategy: String,
    pub paths: Vec<String>,
    /// Why it is full, or an increment.
    pub reason: String,
    /// The snapshot whose files were not read again where they look the same.
    pub parent: Option<FileId>,
    /// Files, directories and others.
    pub entries: u64,
    /// Bytes that were read.
    pub read: u64,
    /// How many entries are not in it as they should be: it is no complete backup unless none.
    pub missing: u64,
    /// The first of them.
    pub missed: Vec<Missed>,
    /// Of its paths, the directories that are empty, and were so before.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub empty: Vec<String>,
}

impl Run {
    /// Why it is no complete backup, if it is none.
    pub fn flaw(&self) -> Option<String> {
        let first = self.missed.first();
        let first = first.map(|missed| format!(", {}: {}", missed.path, missed.why));
        let (missing, entries, first) = (self.missing, self.entries, first.unwrap_or_default());
        (missing > 0)
            .then(|| format!("{missing} of {entries} files are not in it as they are{first}"))
    }
}

/// All of a snapshot was read, from whoever had it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    /// RFC 3339, UTC.
    pub at: String,
    /// By which replica.
    pub replica: String,
    /// How many files or parts of them no replica could give.
    pub lost: u64,
    /// What the snapshot was before it was found bad.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<(State, Option<String>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Missed {
    pub path: String,
    pub why: String,
}

/// What a snapshot is worth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// All that was to be in it is in it, as far as anybody knows.
    #[default]
    Complete,
    /// The same, but fewer replicas have given a receipt than a strategy wants. It is read like a
    /// complete one, and is no reason for another to go.
    Pending,
    /// Something may be missing. It can be restored, but is never the one that is chosen, nor the
    /// last good one.
    Suspect,
    /// Not all of it can be read any more.
    Bad,
}

impl State {
    /// What operators call it.
    pub fn name(self) -> &'static str {
        match self {
            State::Complete => "complete",
            State::Pending => "pending",
            State::Suspect => "suspect",
            State::Bad => "bad",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Every byte was given and stored; restores alone.
    Full,
    /// Files that looked as in the snapshot before were not read again; restores alone too.
    Increment,
}

impl Kind {
    /// What operators call it.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Full => "full",
            Kind::Increment => "increment",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packs {
    pub count: u64,
    /// On disk, after deduplication and compression.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub replica: String,
    /// When it said so, by its clock. RFC 3339, UTC.
    pub at: String,
    /// When it had last read back every file it takes: what it had before, perhaps long ago.
    #[serde(default)]
    pub verified: String,
}

/// As it is signed.
fn to_json(record: &impl Serialize) -> Vec<u8> {
    let mut json = serde_json::to_vec_pretty(record).expect("a record is plain data");
    json.push(b'\n');
    json
}

impl Pruned {
    /// A record by which nothing goes, and nothing comes.
    pub fn new(repository: FileId, done: Note) -> Pruned {
        let (replaced, indexes, removed) = (Vec::new(), Vec::new(), Vec::new());
        Pruned { version: 1, repository, done, replaced, indexes, goes: Packs::default(), removed }
    }

    pub fn to_json(&self) -> Vec<u8> {
        to_json(self)
    }

    pub fn from_json(json: &[u8]) -> Result<Pruned, Error> {
        serde_json::from_slice(json)
            .map_err(|error| Error::Backup(format!("a record is not as written: {error}")))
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

    pub fn from_json(json: &[u8]) -> Result<Manifest, Error> {
        let mut manifest: Manifest = serde_json::from_slice(json)
            .map_err(|error| Error::Backup(format!("a manifest is not as written: {error}")))?;
        if let Some(flaw) = manifest.run.as_ref().and_then(Run::flaw) {
            manifest.degrade(State::Suspect, &flaw);
        }
        Ok(manifest)
    }

    /// Whether all is in it: others are restored only if they are named.
    pub fn is_whole(&self) -> bool {
        matches!(self.state, State::Complete | State::Pending)
    }

    /// A whole one is pending until it has so many holders.
    pub fn want(&mut self, copies: usize) {
        if self.is_whole() {
            let there = self.holders.len();
            self.wanted = (there < copies).then_some(copies);
            self.reason = self.wanted.map(|copies| format!("{there} of {copies} copies so far"));
            self.state = if there < copies { State::Pending } else { State::Complete };
        }
    }

    /// Whether it counts as a backup.
    pub fn is_complete(&self) -> bool {
        self.state == State::Complete
    }

    /// Whether it is of a stream, not of paths.
    pub fn is_stream(&self) -> bool {
        self.run.is_none()
    }

    /// What it is one of, which take each other's place: as [`Task::id`] has it, or `stream`.
    pub fn series(&self) -> String {
        match (&self.run, &self.strategy) {
            (Some(run), _) => format!("{} {}", run.strategy, run.paths.join(" ")),
            (None, Some(strategy)) => strategy.clone(),
            (None, None) => STREAM.to_owned(),
        }
    }

    /// Whether this task has made it, or looks after it for others who have.
    pub fn is_of(&self, task: &Task) -> bool {
        match (task.is_of_streams(), &*task.name) {
            (false, _) => self.series() == task.id(),
            (true, RESTIC) => self.run.as_ref().is_some_and(|run| run.strategy == RESTIC),
            (true, _) => self.series() == STREAM,
        }
    }

    /// Whether a restore of all of it gives its stream, and not a directory.
    pub fn is_one_file(&self) -> bool {
        self.is_stream() && !self.directory
    }

    /// `suspect: pg_dump failed with exit code 1`; `None` for a complete one.
    pub fn complaint(&self) -> Option<String> {
        let why = self.reason.as_deref().unwrap_or("nobody said why");
        (!self.is_complete()).then(|| format!("{}: {why}", self.state.name()))
    }

    /// It is no better than that from here on, and that is why. A worse word stays.
    pub fn degrade(&mut self, state: State, why: &str) {
        if state as u8 > self.state as u8 {
            (self.state, self.reason) = (state, Some(why.to_owned()));
        }
    }

    /// All of it was read. If something is lost, of which `first` is an example, it is bad; once
    /// that has come back, it is what it was.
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

    /// The znode's name: when it was finished, and the start of its id.
    pub fn name(&self) -> String {
        format!("{}-{}", self.finished.replace(':', "-"), self.snapshot.short())
    }

    /// What it is called in a mount.
    pub fn directory_name(&self) -> String {
        directory_name(&self.name(), self.kind.name())
    }
}

/// As in manifests and receipts: RFC 3339 in UTC, whole seconds.
pub fn timestamp(at: jiff::Timestamp) -> String {
    at.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}
