//! Handles the files that a node's restic client uploads.
//!
//! Packs and indexes are replicated to peers as they arrive. The snapshot file comes last. It is
//! checked for completeness, replicated and committed to the catalog, as in a native backup.

use super::contents;
use super::error::RequestError;
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::engine::{Engine, ExternalSnapshot};
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::gc::prune::has_manifest;
use crate::backup::ingest::commit::{Committer, SnapshotCommit};
use crate::backup::ingest::gate::Findings;
use crate::backup::model::manifest::{Kind, Manifest, Run};
use crate::backup::repository::Repository;
use crate::backup::store::ledger::FileKey;
use crate::backup::strategy::RESTIC;
use crate::error::Error;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An upload that is idle for this long is abandoned. Its files stay for the next attempt.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum pack size, in bytes. restic's packs have up to 128 MiB plus one blob.
const MAX_PACK_BYTES: u64 = 256 << 20;
/// Maximum size of an index or snapshot file, in bytes. An index has about 3 MB; a snapshot has a
/// few hundred bytes plus its paths.
const MAX_METADATA_BYTES: u64 = 16 << 20;
/// Limits on client-supplied text that is stored in the tree and shown on terminals: bytes of a
/// snapshot's paths, and characters of its origin.
const MAX_PATHS_BYTES: usize = 2000;
const MAX_ORIGIN_CHARS: usize = 200;

/// The uploads in progress.
pub struct Uploads {
    catalog: Arc<dyn Catalog>,
    engine: Arc<dyn Engine>,
    committer: Arc<Committer>,
    /// By node: the unfinished snapshot and the time of its last upload.
    active: Mutex<BTreeMap<String, (SnapshotCommit, Instant)>>,
    /// By node: see [`Uploads::validation_lock`].
    validation_locks: Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
}

impl Uploads {
    pub fn new(
        catalog: Arc<dyn Catalog>,
        engine: Arc<dyn Engine>,
        committer: Arc<Committer>,
    ) -> Uploads {
        Uploads {
            catalog,
            engine,
            committer,
            active: Mutex::default(),
            validation_locks: Mutex::default(),
        }
    }

    /// Abandons the uploads that have been idle for `IDLE_TIMEOUT`.
    pub fn expire_idle(&self) {
        self.active.lock().retain(|_, (_, last)| last.elapsed() < IDLE_TIMEOUT);
    }

    /// Stores an uploaded file. Returns once it is durable and matches its id; for a snapshot, once
    /// it is also replicated and committed.
    pub fn upload(
        &self,
        node: &str,
        repository: &Arc<Repository>,
        (kind, id): FileKey,
        length: Option<u64>,
        body: &mut dyn Read,
    ) -> Result<(), RequestError> {
        let limit = if kind == FileKind::Pack { MAX_PACK_BYTES } else { MAX_METADATA_BYTES };
        if let Some(length) = length.filter(|length| *length > limit) {
            let kind = kind.name();
            return Err(RequestError::Permanent(Error::Backup(format!(
                "{kind} {id} has {length} bytes, and the limit is {limit}"
            ))));
        }
        // An oversized chunked body is cut off here, and then fails the hash check.
        let (store, body) = (&repository.store, &mut body.take(limit));
        match kind {
            FileKind::Snapshot if self.is_committed(node, repository, id)? => return Ok(()),
            FileKind::Snapshot => return self.upload_snapshot(node, repository, id, body),
            _ if store.proven(kind, id).is_some() => {}
            FileKind::Pack => match length {
                Some(length) => store.receive(kind, id, length, body)?,
                None => store.receive_all(kind, id, body)?,
            },
            FileKind::Index => drop(self.validate_and_store(node, repository, (kind, id), body)?),
        }
        let (_, size) = store.open_file(kind, id)?;
        let mut active = self.active.lock();
        let recording = match active.remove(node) {
            Some((recording, _)) => recording,
            None => self.committer.begin(node, Timestamp::now())?,
        };
        recording.observer().stored(RepositoryFile { kind, id, size });
        active.insert(node.to_owned(), (recording, Instant::now()));
        Ok(())
    }

    /// Validates an index or snapshot file, stores it and returns its contents. Validation comes
    /// first, because stored files are trusted.
    fn validate_and_store(
        &self,
        node: &str,
        repository: &Repository,
        (kind, id): FileKey,
        body: &mut dyn Read,
    ) -> Result<Vec<u8>, RequestError> {
        let lock = self.validation_lock(node);
        let _guard = lock.lock();
        let mut content = Vec::new();
        body.read_to_end(&mut content).map_err(Error::network("read a file of", node))?;
        self.engine.check(repository, kind, &content).map_err(RequestError::from_validation)?;
        repository.store.receive(kind, id, content.len() as u64, &mut &*content)?;
        Ok(content)
    }

    /// Returns the lock that serializes validation for a node, to bound memory use.
    fn validation_lock(&self, node: &str) -> Arc<Mutex<()>> {
        self.validation_locks.lock().entry(node.to_owned()).or_default().clone()
    }

    /// Returns whether the snapshot is already committed, as when a client retries after a lost
    /// response. If so, a holder promotes a file that is still pending.
    fn is_committed(&self, node: &str, repository: &Repository, id: FileId) -> Result<bool, Error> {
        let (store, catalog) = (&repository.store, &self.catalog);
        if store.counts(id) || !store.has(FileKind::Snapshot, id) {
            return Ok(store.counts(id));
        }
        catalog.now()?;
        let is_committed = has_manifest(id, &catalog.snapshots(node)?);
        let me = self.committer.peers.me().name;
        let manifest = newest_first(&**catalog, node)?.find(|(_, it)| it.snapshot == id);
        if manifest.is_some_and(|(_, it)| it.holders.iter().any(|holder| holder.replica == me)) {
            store.promote(id)?;
        }
        Ok(is_committed)
    }

    fn upload_snapshot(
        &self,
        node: &str,
        repository: &Arc<Repository>,
        id: FileId,
        body: &mut dyn Read,
    ) -> Result<(), RequestError> {
        let store = &repository.store;
        let existed = store.has(FileKind::Snapshot, id);
        let content = self.validate_and_store(node, repository, (FileKind::Snapshot, id), body)?;
        let begun = self.validate_snapshot(node, repository, content, id);
        // Delete the file only if this request created it. An earlier attempt with an unknown
        // outcome may have been committed, and this may be the only copy. The same holds from here
        // on: `finish` deletes the file only if the commit has definitely failed.
        if begun.is_err() && !existed {
            store.forget_pending(id)?;
        }
        let (recording, foreign) = begun?;
        Ok(commit_snapshot(&*self.engine, node, recording, foreign)?)
    }

    /// Checks that all of a snapshot's data is stored locally. Returns its upload state and
    /// description.
    fn validate_snapshot(
        &self,
        node: &str,
        repository: &Arc<Repository>,
        content: Vec<u8>,
        id: FileId,
    ) -> Result<(SnapshotCommit, ExternalSnapshot), RequestError> {
        let lock = self.validation_lock(node);
        let _guard = lock.lock();
        let foreign = self.engine.look_at(repository, content, id);
        let foreign = foreign.map_err(RequestError::from_validation)?;
        let recording = match self.active.lock().remove(node) {
            Some((recording, _)) => recording,
            // The client uploaded no pack or index, because all data was already stored.
            None => self.committer.begin(node, Timestamp::now())?,
        };
        Ok((recording, foreign))
    }
}

/// Replicates a snapshot and commits its manifest.
fn commit_snapshot(
    engine: &dyn Engine,
    node: &str,
    recording: SnapshotCommit,
    foreign: ExternalSnapshot,
) -> Result<(), Error> {
    let ExternalSnapshot { files, started, paths, by, parent, entries } = foreign;
    let paths = summarize_paths(paths);
    let reader = engine.browse(&recording.repository, files.archived.id)?;
    let content = contents::check(&*reader, &paths, files.archived.bytes)?;
    let empty = contents::empty_directories(&*reader, &paths)?;
    let has_relative_paths = contents::has_relative_paths(&*reader, &paths);
    drop(reader);

    let run = Run {
        strategy: RESTIC.to_owned(),
        paths,
        reason: by.chars().filter(|c| !c.is_control()).take(MAX_ORIGIN_CHARS).collect(),
        parent,
        entries,
        read: files.archived.bytes,
        missing: 0,
        missed: Vec::new(),
        empty,
    };
    let kind = if parent.is_some() { Kind::Increment } else { Kind::Full };
    let describe = |it: &mut Manifest| {
        it.kind = kind;
        it.run = Some(run);
        Findings { content, has_relative_paths, claimed: Some(started), ..Findings::default() }
    };

    let manifest = recording.finish(&files.archived, files.tree, None, describe)?;
    log::info!("backup of {node}: received snapshot {} from a restic client", manifest.name());
    if let Some(why) = manifest.complaint() {
        log::error!("backup of {node}: {} is {why}", manifest.name());
    }
    Ok(())
}

/// Returns `paths` if they are short and printable. Otherwise returns their common ancestor and a
/// label with their count and hash.
///
/// The hash keeps different path sets apart, so that their snapshots do not displace each other.
fn summarize_paths(paths: Vec<String>) -> Vec<String> {
    let fits = |text: &str| text.len() <= MAX_PATHS_BYTES && !text.contains(char::is_control);
    let all = paths.join(" ");
    if fits(&all) {
        return paths;
    }
    let ancestors = Path::new(&paths[0]).ancestors().filter_map(Path::to_str).filter(|it| fits(it));
    let mut above =
        ancestors.filter(|above| paths.iter().all(|it| Path::new(it).starts_with(above)));
    let label = format!("({} paths, {:.16})", paths.len(), FileId::of(all.as_bytes()).to_string());
    vec![above.next().unwrap_or("/").to_owned(), label]
}
