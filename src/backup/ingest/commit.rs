//! Commits a snapshot: replicates its files, then records its manifest. Streams, backups of paths
//! and stock restic clients all use this sequence:
//!
//! 1. Packs and indexes are pushed to the peers as they are stored.
//! 2. The snapshot file is stored in `pending/`. This replica and the peers give receipts for all
//!    files that the snapshot needs.
//! 3. With enough receipts, the manifest passes the gate and is committed through the log.
//! 4. Each holder promotes the snapshot file to `snapshots/`, and adds the manifest to its sidecar.
//!    Its disk and the cluster key are then enough to recover the snapshot.
//!
//! A failure before the commit leaves nothing in the catalog or in `snapshots/`, only unused packs.

use super::gate::{self, Findings};
use crate::backup::catalog::{Catalog, NewSnapshot, RecordError, sidecar};
use crate::backup::engine::{Archived, Engine, WriteObserver};
use crate::backup::file_id::{FileId, FileKind, RepositoryFile};
use crate::backup::gc::references;
use crate::backup::model::manifest::{Holder, Kind, Manifest, Packs, State, timestamp};
use crate::backup::repository::Repositories;
use crate::backup::repository::Repository;
use crate::backup::repository::push::{PeerResult, Queue, Replication};
use crate::backup::store::Store;
use crate::backup::transfer::peers::{PeerRequest, Peers};
use crate::backup::transfer::placement::{Placement, Placer};
use crate::backup::transfer::receipt::Receipt;
use crate::error::Error;
use crate::util::test_points::Point;
use crate::util::threads;
use crossbeam_channel::{Receiver, Sender, bounded};
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Starts the commit of a snapshot, for every kind of writer.
pub struct Committer {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub placer: Arc<Placer>,
    /// How long to wait for slower peers once enough replicas have the new files.
    pub straggler: Duration,
}

/// A snapshot that is being written.
pub struct SnapshotCommit {
    catalog: Arc<dyn Catalog>,
    peers: Arc<dyn Peers>,
    straggler: Duration,
    node: String,
    started: Timestamp,
    pub repository: Arc<Repository>,
    began: Instant,
    placement: Placement,
    replication: Replication,
    added: Arc<AddedFiles>,
    store_errors: Receiver<Error>,
}

/// A channel for the error that kept a file from being stored. It holds only the first error.
pub type StoreErrorChannel = (Sender<Error>, Receiver<Error>);

/// A [`WriteObserver`] that collects stored files, queues them for replication and forwards errors.
struct AddedFiles {
    files: Mutex<BTreeSet<RepositoryFile>>,
    to_peers: Arc<Queue>,
    store_errors: Sender<Error>,
}

impl WriteObserver for AddedFiles {
    /// Ignores duplicates: a restic client may upload a file repeatedly.
    fn stored(&self, file: RepositoryFile) {
        if self.files.lock().insert(file) {
            self.to_peers.push(file);
        }
    }

    fn lost(&self, error: Error) {
        let _ = self.store_errors.try_send(error);
    }
}

impl Committer {
    /// Opens or creates the node's repository and starts replication.
    pub fn begin(&self, node: &str, started: Timestamp) -> Result<SnapshotCommit, Error> {
        self.begin_with_channel(node, started, bounded(1))
    }

    /// Like [`Committer::begin`], with an error channel that the caller also listens on.
    pub fn begin_with_channel(
        &self,
        node: &str,
        started: Timestamp,
        (error_sender, error_receiver): StoreErrorChannel,
    ) -> Result<SnapshotCommit, Error> {
        let began = Instant::now();
        let Committer { repositories, catalog, engine, peers, placer, straggler } = self;
        let repository = repositories.of_host_or_new(node, &**catalog, || engine.create())?;
        let me = peers.me();
        let placement = placer.placement(node, repository.id(), Some(&me), placer.places())?;
        let replication = Replication::start(&repository, &placement, &me)?;
        let added = AddedFiles {
            files: Mutex::default(),
            to_peers: replication.queue(),
            store_errors: error_sender,
        };
        Ok(SnapshotCommit {
            catalog: catalog.clone(),
            peers: peers.clone(),
            straggler: *straggler,
            node: node.to_owned(),
            started,
            repository,
            began,
            placement,
            replication,
            added: Arc::new(added),
            store_errors: error_receiver,
        })
    }
}

impl SnapshotCommit {
    pub fn observer(&self) -> Arc<dyn WriteObserver> {
        self.added.clone()
    }

    /// See [`Replication::roll_back`].
    pub fn roll_back(&self, error: &Error) {
        self.replication.roll_back(error);
    }

    /// Fails if a file could not be stored, even if the engine returned no error.
    pub fn check(&self) -> Result<(), Error> {
        self.store_errors.try_recv().map_or(Ok(()), Err)
    }

    /// Replicates the snapshot, commits its manifest and returns it.
    ///
    /// Waits for the placement's minimum number of copies, or for `copies` if that is higher.
    /// `describe` fills in the fields that only the writer knows, and returns its findings.
    pub fn finish(
        self,
        archived: &Archived,
        sha256: FileId,
        copies: Option<usize>,
        describe: impl FnOnce(&mut Manifest) -> Findings,
    ) -> Result<Manifest, Error> {
        let SnapshotCommit { catalog, peers, node, repository, placement, replication, .. } = self;
        let (kind, id) = (FileKind::Snapshot, archived.id);
        repository.store.write(kind, id, &[&archived.snapshot])?;
        Point::SnapshotWritten.reach();
        let mut added = std::mem::take(&mut *self.added.files.lock());
        added.insert(RepositoryFile { kind, id, size: archived.snapshot.len() as u64 });
        // Include every added file, so that a peer's indexes never list a pack that it lacks.
        let keys = added.iter().map(|file| (file.kind, file.id));
        let all = Vec::from_iter(BTreeSet::from_iter(archived.needs.iter().copied().chain(keys)));
        let copied = references::write_for_snapshot(&repository, archived).and_then(|needs| {
            let local_receipt = repository.issue_receipt(&all)?;
            let timeout = self.began.elapsed().max(self.straggler);
            let awaited = placement.min_copies.max(copies.unwrap_or_default());
            let copies = replication.finish(all, awaited, timeout);
            Ok((needs, holders(&*peers, &node, local_receipt, copies, placement.min_copies)?))
        });
        let (needs, holders) =
            copied.or_else(|error| repository.store.forget_pending(id).and(Err(error)))?;
        let (packs, files): (Vec<_>, Vec<_>) =
            added.into_iter().partition(|file| file.kind == FileKind::Pack);
        let mut manifest = Manifest {
            writer: peers.me().name,
            files,
            packs: Packs::of(&packs),
            needs,
            holders,
            ..draft(node, repository.id(), archived, sha256, self.started)
        };
        let findings = describe(&mut manifest);
        gate::admit(&*catalog, &mut manifest, findings)
            .or_else(|error| repository.store.forget_pending(id).and(Err(error)))?;
        manifest.want(placement.wanted);
        Point::SnapshotCopied.reach();
        record(&*catalog, &repository, &manifest)?;
        Point::SnapshotRecorded.reach();

        Recorded::store_on_holders(&*catalog, &peers, &repository, &manifest, self.straggler)?;
        Ok(manifest)
    }
}

/// Returns the manifest of a stream that ends now, without its writer, files and holders.
fn draft(
    node: String,
    repository: FileId,
    archived: &Archived,
    sha256: FileId,
    started: Timestamp,
) -> Manifest {
    let finished = Timestamp::now();
    Manifest {
        version: 1,
        host: node,
        repository,
        snapshot: archived.id,
        kind: Kind::Full,
        state: State::Complete,
        reason: None,
        warning: None,
        expanded: None,
        bytes: archived.bytes,
        sha256,
        started: timestamp(started),
        finished: timestamp(finished),
        finished_nanos: finished.subsec_nanosecond(),
        writer: String::new(),
        files: Vec::new(),
        packs: Packs::default(),
        needs: None,
        holders: Vec::new(),
        verified: None,
        run: None,
        strategy: None,
        directory: false,
        rebuilt: false,
        wanted: None,
        held: None,
        going: None,
        attributed: true,
        certificate: None,
        shares_name: false,
        self_contained: false,
        builds_on: None,
        delivery: None,
        whole_directory: None,
        reviewed: false,
        held_for: BTreeSet::new(),
        unknown: serde_json::Map::new(),
    }
}

/// A snapshot whose manifest was just committed. Its holders get this as JSON.
#[derive(Serialize, Deserialize)]
pub(crate) struct Recorded {
    node: String,
    name: String,
}

impl Recorded {
    /// Does step 4 here, and waits for the other holders for up to `timeout`.
    fn store_on_holders(
        catalog: &dyn Catalog,
        peers: &Arc<dyn Peers>,
        repository: &Repository,
        manifest: &Manifest,
        timeout: Duration,
    ) -> Result<(), Error> {
        let recorded = Recorded { node: manifest.host.clone(), name: manifest.name() };
        let answers = recorded.announce(peers, manifest)?;
        recorded.store(catalog, &repository.store, repository.id())?;

        let deadline = Instant::now() + timeout;
        while answers.recv_deadline(deadline).is_ok() {}
        Ok(())
    }

    /// Asks the other holders for step 4. The channel closes when all have answered.
    fn announce(&self, peers: &Arc<dyn Peers>, manifest: &Manifest) -> Result<Receiver<()>, Error> {
        let (answered, answers) = bounded(manifest.holders.len());
        let request = PeerRequest::Beside { repository: manifest.repository };
        let mut holders = peers.others();
        holders.retain(|peer| manifest.holders.iter().any(|it| it.replica == peer.name));

        for peer in holders {
            let json = serde_json::to_vec(self).expect("it is plain data");
            let peers = Arc::clone(peers);
            let answered = answered.clone();
            threads::spawn_child("backup record", move || {
                // After a failure, the peer's reconciler does it.
                if let Err(error) = peers.push(peer.id, &request, json.len() as u64, &mut &*json) {
                    log::info!("backup: {} stores the manifest later: {error}", peer.name);
                }
                let _ = answered.send(());
            })?;
        }
        Ok(answers)
    }

    /// Does step 4 in the local copy of `repository`.
    pub fn store(
        &self,
        catalog: &dyn Catalog,
        store: &Store,
        repository: FileId,
    ) -> Result<(), Error> {
        let Recorded { node, name } = self;
        let manifest = Manifest::from_json(&catalog.manifest(node, name)?)?;
        if manifest.repository != repository {
            return Err(Error::Backup(format!("{name} belongs to another repository")));
        }

        // A holder trusts the hash of a reference list only while the snapshot is pending. Its
        // reconciler fetches the list first, and a recovery finds pending snapshots too.
        let has_list =
            manifest.needs.is_none() || references::open(store, manifest.snapshot).is_ok();
        if has_list && let Err(error) = store.promote(manifest.snapshot) {
            log::warn!("backup of {node}: {error}; will retry in the background");
        }
        sidecar::add(store, &catalog.originals_of(node, std::slice::from_ref(name))?)
    }
}

/// Returns the replicas that gave a receipt, this one first.
///
/// Fails if they are fewer than `min_copies`: with `ENOSPC` if all failed peers are full, otherwise
/// with `ENOTCONN`.
fn holders(
    peers: &dyn Peers,
    node: &str,
    local_receipt: Receipt,
    copies: Vec<PeerResult>,
    min_copies: usize,
) -> Result<Vec<Holder>, Error> {
    let holder = |replica, Receipt { at, verified }| Holder { replica, at, verified };
    let mut holders = vec![holder(peers.me().name, local_receipt)];
    let (mut missing, mut is_full) = (Vec::new(), true);
    for PeerResult { peer, receipt } in copies {
        match receipt {
            Ok(receipt) => holders.push(holder(peer.name, receipt)),
            Err(error) => {
                log::warn!("backup of {node}: {} has no copy yet: {error}", peer.name);
                missing.push(peer.name);
                is_full &= error.errno() == libc::ENOSPC;
            }
        }
    }
    if holders.len() >= min_copies {
        return Ok(holders);
    }
    let (attempt, to, why) = ("copy a backup to", missing.join(", "), io::Error::from_raw_os_error);
    Err(match is_full && !missing.is_empty() {
        true => Error::file(attempt, to)(why(libc::ENOSPC)),
        false => Error::network(attempt, to)(why(libc::ENOTCONN)),
    })
}

/// Returns whether the node's `backup` file is to read as a new snapshot. It reads as a suspect
/// stream only if there is no other, and as an outsider's only if that outsider is the only writer
/// so far.
fn becomes_latest(catalog: &dyn Catalog, new: &Manifest) -> Result<bool, Error> {
    if !new.has_stream() || new.is_whole() && !new.is_outsider() {
        return Ok(new.has_stream());
    }
    let Some(latest) = catalog.latest(&new.host)? else { return Ok(true) };

    let latest = catalog.manifest(&new.host, &latest).and_then(|it| Manifest::from_json(&it));
    Ok(new.is_whole() && latest.is_ok_and(|latest| latest.series() == new.series()))
}

/// Commits the manifest.
fn record(
    catalog: &dyn Catalog,
    repository: &Repository,
    manifest: &Manifest,
) -> Result<(), Error> {
    let node = &manifest.host;
    let size = becomes_latest(catalog, manifest)?.then_some(manifest.bytes);
    let snapshot = NewSnapshot { name: manifest.name(), size, manifest: manifest.to_json() };
    match catalog.record(node, snapshot) {
        Ok(()) => Ok(()),
        Err(RecordError::Never(error)) => {
            repository.store.forget_pending(manifest.snapshot).and(Err(error))
        }
        // Keep the file in `pending/`: the reconciler promotes it if the commit did succeed.
        Err(RecordError::Unknown(error)) => Err(error),
    }
}
