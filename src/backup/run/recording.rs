//! From a repository's files to copies on the peers and a manifest in the log.

use super::progress::bytes;
use crate::backup::Context;
use crate::backup::catalogue::{NotRecorded, Recorded};
use crate::backup::engine::{Archived, ArchivedFiles, Follower};
use crate::backup::files::{FileId, FileKind, RepositoryFile};
use crate::backup::ledger::Key;
use crate::backup::manifest::{Holder, Kind, Manifest, Packs, Run, State, timestamp};
use crate::backup::needs;
use crate::backup::placement::Placement;
use crate::backup::receipt::Receipt;
use crate::backup::replicate::{Copy, Queue, Replication};
use crate::backup::repository::Repository;
use crate::error::Error;
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

/// A snapshot in the making.
pub struct Recording {
    context: Arc<Context>,
    pub node: String,
    pub started: Timestamp,
    pub repository: Arc<Repository>,
    /// For its manifest.
    pub warning: Option<String>,
    began: Instant,
    placement: Placement,
    replication: Replication,
    added: Arc<Added>,
}

/// A snapshot that is recorded.
pub struct Outcome {
    /// Under `snapshots/`.
    pub name: String,
    pub manifest: Manifest,
    /// How many copies are fewer than the strategy wants.
    pub lacking: usize,
    /// What failed once it was recorded: `verify`, or `after`.
    pub sequel: Option<String>,
}

impl Outcome {
    /// Why it is no complete backup, if it is none.
    pub fn complaint(&self) -> Option<String> {
        if !self.manifest.is_whole() {
            return self.manifest.reason.clone().or_else(|| self.manifest.complaint());
        }
        let there = self.manifest.holders.len();
        let few = (self.lacking > 0).then(|| format!("{there} copies, {} too few", self.lacking));
        few.or_else(|| self.sequel.clone())
    }
}

/// An error as one of several, without the name of this part of the program.
pub fn sentence(error: &Error) -> String {
    match error {
        Error::Backup(why) | Error::Locked(why) => why.clone(),
        other => other.to_string(),
    }
}

/// A warning if so many bytes are much fewer than there were `before`, in `last`.
pub fn shrunk(size: u64, before: u64, last: &str) -> Option<String> {
    let (now, then) = (bytes(size), bytes(before));
    (size < before / 2).then(|| format!("{now} are less than half of the {then} that {last} has"))
}

/// What the engine has stored, or why it cannot.
struct Added {
    files: Mutex<Vec<RepositoryFile>>,
    lost: Mutex<Option<Error>>,
    to_peers: Arc<Queue>,
}

impl Follower for Added {
    fn stored(&self, file: RepositoryFile) {
        self.files.lock().push(file);
        self.to_peers.push(file);
    }

    fn lost(&self, error: Error) {
        self.lost.lock().get_or_insert(error);
    }
}

impl Recording {
    /// Opens the node's repository, or makes it, and begins to copy what will be added.
    pub fn begin(
        context: &Arc<Context>,
        node: &str,
        started: Timestamp,
    ) -> Result<Recording, Error> {
        let Context { repositories, catalogue, engine, peers, .. } = &**context;
        let repository = repositories.of_host_or_new(node, &**catalogue, || engine.create())?;
        let me = peers.me();
        let placement = context.placement(node, repository.id(), Some(&me), context.places())?;
        let replication = Replication::start(&repository, &placement, &me)?;
        let added = Added {
            files: Mutex::default(),
            lost: Mutex::default(),
            to_peers: replication.queue(),
        };
        Ok(Recording {
            context: context.clone(),
            node: node.to_owned(),
            started,
            repository,
            warning: None,
            began: Instant::now(),
            placement,
            replication,
            added: Arc::new(added),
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
        self.added.lost.lock().take().map_or(Ok(()), Err)
    }

    /// Returns when as many replicas as must have everything, or as many as `copies` says, and the
    /// log the manifest.
    pub fn finish(
        self,
        files: ArchivedFiles,
        kind: Kind,
        run: Run,
        copies: Option<usize>,
    ) -> Result<Outcome, Error> {
        let ArchivedFiles { archived, tree } = files;
        let (context, repository) = (&self.context, &self.repository);
        repository.store.write(FileKind::Snapshot, archived.id, &[&archived.snapshot])?;
        let size = archived.snapshot.len() as u64;
        let snapshot = RepositoryFile { kind: FileKind::Snapshot, id: archived.id, size };
        let enough = self.placement.enough;
        let patience = self.began.elapsed().max(context.config.straggler);
        let wanted = copies.unwrap_or(enough);
        let mut added = std::mem::take(&mut *self.added.files.lock());
        added.push(snapshot);
        let keys = added.iter().map(|file| (file.kind, file.id));
        let all: BTreeSet<_> = archived.needs.iter().copied().chain(keys).collect();
        let all: Vec<_> = all.into_iter().collect();
        let (needs, mine) = vouch(repository, &archived, &all)?;
        let copies = self.replication.finish(all, enough.max(wanted), patience);
        let holders = holders(context, &self.node, mine, copies);
        if holders.len() < enough {
            repository.store.forget_pending(archived.id)?;
            let (there, node) = (holders.len(), &self.node);
            return Err(Error::Backup(format!(
                "{there} of the {enough} replicas that must have a copy of {node} took it"
            )));
        }
        let (packs, files): (Vec<_>, Vec<_>) =
            added.into_iter().partition(|file| file.kind == FileKind::Pack);
        let lacking = wanted.saturating_sub(holders.len());
        let finished = Timestamp::now();
        let flaw = run.flaw();
        let mut manifest = Manifest {
            version: 1,
            host: self.node.clone(),
            repository: repository.id(),
            snapshot: archived.id,
            kind,
            state: if flaw.is_some() { State::Suspect } else { State::Complete },
            reason: flaw,
            warning: self.warning,
            expanded: None,
            bytes: archived.bytes,
            sha256: tree,
            started: timestamp(self.started),
            finished: timestamp(finished),
            finished_nanos: finished.subsec_nanosecond(),
            writer: context.peers.me().name,
            files,
            packs: Packs::of(&packs),
            needs,
            holders,
            verified: None,
            run: Some(run),
            strategy: None,
            directory: false,
            rebuilt: false,
            wanted: None,
            held: None,
            going: None,
        };
        manifest.want(self.placement.wanted);
        let name = record(context, &self.node, repository, &manifest)?;
        Ok(Outcome { name, manifest, lacking, sequel: None })
    }
}

/// [`needs::note`], and this replica's receipt for `all`; without these there is no snapshot.
fn vouch(
    repository: &Repository,
    archived: &Archived,
    all: &[Key],
) -> Result<(Option<FileId>, Receipt), Error> {
    let noted = needs::note(repository, archived);
    noted.and_then(|needs| Ok((needs, repository.vouch(all)?))).or_else(|error| {
        repository.store.forget_pending(archived.id)?;
        Err(error)
    })
}

/// Who has it, this replica first.
fn holders(context: &Context, node: &str, mine: Receipt, copies: Vec<Copy>) -> Vec<Holder> {
    let holder = |replica, Receipt { at, verified }| Holder { replica, at, verified };
    let me = holder(context.peers.me().name, mine);
    let others = copies.into_iter().filter_map(|Copy { peer, receipt }| match receipt {
        Ok(receipt) => Some(holder(peer.name, receipt)),
        Err(error) => {
            log::warn!("backup of {node}: {} has no copy yet: {error}", peer.name);
            None
        }
    });
    [me].into_iter().chain(others).collect()
}

/// Puts the manifest in the log; the name it has there.
fn record(
    context: &Context,
    node: &str,
    repository: &Repository,
    manifest: &Manifest,
) -> Result<String, Error> {
    let name = manifest.name();
    let snapshot = Recorded { name: name.clone(), size: None, manifest: manifest.to_json() };
    match context.catalogue.record(node, snapshot) {
        Ok(()) => {
            if let Err(error) = repository.store.promote(manifest.snapshot) {
                log::warn!("backup of {node}: {error}; the keeper will try again");
            }
            Ok(name)
        }
        Err(NotRecorded::Never(error)) => {
            repository.store.forget_pending(manifest.snapshot)?;
            Err(error)
        }
        // It stays pending: should the log have it after all, it will count.
        Err(NotRecorded::Unknown(error)) => Err(error),
    }
}
