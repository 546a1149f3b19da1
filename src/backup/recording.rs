//! From a repository's files to copies on the peers and a manifest in the log, for streams, runs
//! and stock restics alike:
//!
//! 1. packs and indexes go to the peers as they are stored;
//! 2. the snapshot file is stored as pending, and this replica and its peers vouch for all it
//!    needs;
//! 3. with as many copies as it must have, the manifest goes through the log;
//! 4. the snapshot counts here.
//!
//! Whatever fails, no snapshot is recorded, nor left under `snapshots/`; packs that stay are
//! nobody's.

use super::Context;
use super::catalogue::{NotRecorded, Recorded};
use super::engine::{Archived, Follower};
use super::files::{FileId, FileKind, RepositoryFile};
use super::manifest::{Holder, Kind, Manifest, Packs, State, timestamp};
use super::needs;
use super::placement::Placement;
use super::receipt::Receipt;
use super::replicate::{Copy, Queue, Replication};
use super::repository::Repository;
use crate::error::Error;
use crossbeam_channel::{Receiver, Sender, bounded};
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// A snapshot in the making.
pub struct Recording {
    context: Arc<Context>,
    node: String,
    pub started: Timestamp,
    pub repository: Arc<Repository>,
    began: Instant,
    placement: Placement,
    replication: Replication,
    added: Arc<Added>,
    lost: Receiver<Error>,
}

/// Why a file could not be stored. Room for one error: the first counts.
pub type Lost = (Sender<Error>, Receiver<Error>);

/// Passes on what the engine stores, and that it cannot.
struct Added {
    files: Mutex<BTreeSet<RepositoryFile>>,
    to_peers: Arc<Queue>,
    lost: Sender<Error>,
}

impl Follower for Added {
    /// A restic may give a file any number of times.
    fn stored(&self, file: RepositoryFile) {
        if self.files.lock().insert(file) {
            self.to_peers.push(file);
        }
    }

    fn lost(&self, error: Error) {
        let _ = self.lost.try_send(error);
    }
}

impl Recording {
    /// Opens the node's repository, or makes it, and begins to copy what will be added.
    pub fn begin(
        context: &Arc<Context>,
        node: &str,
        started: Timestamp,
    ) -> Result<Recording, Error> {
        Recording::telling(context, node, started, bounded(1))
    }

    /// [`Recording::begin`], where somebody else listens for what is lost, too.
    pub fn telling(
        context: &Arc<Context>,
        node: &str,
        started: Timestamp,
        (tell_lost, lost): Lost,
    ) -> Result<Recording, Error> {
        let began = Instant::now();
        let Context { repositories, catalogue, engine, peers, .. } = &**context;
        let repository = repositories.of_host_or_new(node, &**catalogue, || engine.create())?;
        let me = peers.me();
        let placement = context.placement(node, repository.id(), Some(&me), context.places())?;
        let replication = Replication::start(&repository, &placement, &me)?;
        let added =
            Added { files: Mutex::default(), to_peers: replication.queue(), lost: tell_lost };
        Ok(Recording {
            context: context.clone(),
            node: node.to_owned(),
            started,
            repository,
            began,
            placement,
            replication,
            added: Arc::new(added),
            lost,
        })
    }

    pub fn follower(&self) -> Arc<dyn Follower> {
        self.added.clone()
    }

    /// See [`Replication::take_back`].
    pub fn take_back(&self, error: &Error) {
        self.replication.take_back(error);
    }

    /// Fails if a file could not be stored, although the engine said nothing.
    pub fn check(&self) -> Result<(), Error> {
        self.lost.try_recv().map_or(Ok(()), Err)
    }

    /// Returns when as many replicas as must have everything, or as many as `copies` says, and the
    /// log the manifest. `describe` adds to that what only the writer knows: with a `reason`, the
    /// snapshot is suspect.
    pub fn finish(
        self,
        archived: &Archived,
        sha256: FileId,
        copies: Option<usize>,
        describe: impl FnOnce(&mut Manifest),
    ) -> Result<Manifest, Error> {
        let Recording { context, node, repository, placement, replication, .. } = self;
        let (kind, id) = (FileKind::Snapshot, archived.id);
        repository.store.write(kind, id, &[&archived.snapshot])?;
        let mut added = std::mem::take(&mut *self.added.files.lock());
        added.insert(RepositoryFile { kind, id, size: archived.snapshot.len() as u64 });
        // With all it added, so that a peer's indexes name nothing that is not there.
        let keys = added.iter().map(|file| (file.kind, file.id));
        let all = Vec::from_iter(BTreeSet::from_iter(archived.needs.iter().copied().chain(keys)));
        let copied = needs::note(&repository, archived).and_then(|needs| {
            let mine = repository.vouch(&all)?;
            let patience = self.began.elapsed().max(context.config.straggler);
            let awaited = placement.enough.max(copies.unwrap_or_default());
            let copies = replication.finish(all, awaited, patience);
            Ok((needs, holders(&context, &node, mine, copies, placement.enough)?))
        });
        let (needs, holders) =
            copied.or_else(|error| repository.store.forget_pending(id).and(Err(error)))?;
        let (packs, files): (Vec<_>, Vec<_>) =
            added.into_iter().partition(|file| file.kind == FileKind::Pack);
        let finished = Timestamp::now();
        let mut manifest = Manifest {
            version: 1,
            host: node,
            repository: repository.id(),
            snapshot: id,
            kind: Kind::Full,
            state: State::Complete,
            reason: None,
            warning: None,
            expanded: None,
            bytes: archived.bytes,
            sha256,
            started: timestamp(self.started),
            finished: timestamp(finished),
            finished_nanos: finished.subsec_nanosecond(),
            writer: context.peers.me().name,
            files,
            packs: Packs::of(&packs),
            needs,
            holders,
            verified: None,
            run: None,
            strategy: None,
            directory: false,
            rebuilt: false,
            wanted: None,
            held: None,
            going: None,
        };
        describe(&mut manifest);
        if manifest.reason.is_some() {
            manifest.state = State::Suspect;
        }
        manifest.want(placement.wanted);
        record(&context, &repository, &manifest).map(|()| manifest)
    }
}

/// Who has it, this replica first; an error unless these are `enough`.
fn holders(
    context: &Context,
    node: &str,
    mine: Receipt,
    copies: Vec<Copy>,
    enough: usize,
) -> Result<Vec<Holder>, Error> {
    let holder = |replica, Receipt { at, verified }| Holder { replica, at, verified };
    let mut holders = vec![holder(context.peers.me().name, mine)];
    let (mut missing, mut is_full) = (Vec::new(), true);
    for Copy { peer, receipt } in copies {
        match receipt {
            Ok(receipt) => holders.push(holder(peer.name, receipt)),
            Err(error) => {
                log::warn!("backup of {node}: {} has no copy yet: {error}", peer.name);
                missing.push(peer.name);
                is_full &= error.errno() == libc::ENOSPC;
            }
        }
    }
    if holders.len() >= enough {
        return Ok(holders);
    }
    let (attempt, to, why) = ("copy a backup to", missing.join(", "), io::Error::from_raw_os_error);
    Err(match is_full && !missing.is_empty() {
        true => Error::file(attempt, to)(why(libc::ENOSPC)),
        false => Error::network(attempt, to)(why(libc::ENOTCONN)),
    })
}

/// Puts the manifest in the log.
fn record(context: &Context, repository: &Repository, manifest: &Manifest) -> Result<(), Error> {
    let (catalogue, node) = (&context.catalogue, &manifest.host);
    // What is no good is only shown if there is nothing else.
    let is_shown =
        manifest.is_stream() && (manifest.is_whole() || catalogue.latest(node)?.is_none());
    let size = is_shown.then_some(manifest.bytes);
    let snapshot = Recorded { name: manifest.name(), size, manifest: manifest.to_json() };
    match catalogue.record(node, snapshot) {
        Ok(()) => {
            if let Err(error) = repository.store.promote(manifest.snapshot) {
                log::warn!("backup of {node}: {error}; the keeper will try again");
            }
            Ok(())
        }
        Err(NotRecorded::Never(error)) => {
            repository.store.forget_pending(manifest.snapshot).and(Err(error))
        }
        // It stays pending: should the log have it after all, it will count.
        Err(NotRecorded::Unknown(error)) => Err(error),
    }
}
