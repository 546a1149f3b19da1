//! The reconciler: an anti-entropy loop that brings this replica's repositories in line with the
//! catalog. It runs on one thread.
//!
//! Each round visits the repositories that have changed or need work, and some of the others. It
//! recomputes their placement. A holder fetches the files that it missed or lost, moves the
//! recorded snapshots that it has whole out of `pending/`, and updates the sidecar. A copy that
//! belongs on other replicas is evicted after the grace period.
//!
//! On a replica with a bucket, a new snapshot starts a round, and that round wakes the mirror.

pub(crate) mod evict;
mod pending_snapshots;
mod snapshots;

use self::evict::Evictor;
use self::pending_snapshots::PendingSnapshots;
use self::snapshots::Checks;
use super::overview::{Overview, ReconcileStatus};
use super::rotation::Rotation;
use super::wake_up::{Cause, WakeUp};
use crate::backup::catalog::{Catalog, sidecar};
use crate::backup::engine::Engine;
use crate::backup::file_id::{FileId, FileKind};
use crate::backup::gc::references;
use crate::backup::metrics::Metrics;
use crate::backup::passwords::Passwords;
use crate::backup::read::browse::BrowseCache;
use crate::backup::read::fetch::{count_lost_snapshots, fetch_all_from_peers, fetch_missing};
use crate::backup::repository::Repositories;
use crate::backup::repository::Repository;
use crate::backup::store::Residency;
use crate::backup::store::grace::GraceTimers;
use crate::backup::transfer::peers::{Location, Peers};
use crate::backup::transfer::placement::Placer;
use crate::error::Error;
use crate::util::clock::thread_cpu_time;
use crate::util::threads::Shutdown;
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause after a round is this multiple of the round's CPU time. By its duration, a busy host
/// would be late to report and upload each snapshot.
const PAUSE_FACTOR: u32 = 20;
/// The longest pause, in multiples of `interval`. A round may be slow because it had much to fetch.
const MAX_PAUSE_INTERVALS: u32 = 12;
/// The interval between full comparisons with the peers' inventories; the first is at startup. They
/// find files that the ledger does not list because it was lost with them.
const COMPARE_EVERY: Duration = Duration::from_secs(3600);
/// How long one repository may start further fetches, before the others have their turn.
const TURN: Duration = Duration::from_secs(20);
/// The least time, in multiples of `interval`, for which a full replica leaves its place. Its
/// stand-in needs several rounds to fetch the copy and to begin an upload to the bucket.
const FULL_INTERVALS: u32 = 6;

/// Brings this replica's repositories in line with the catalog.
pub struct Reconciler {
    pub catalog: Arc<dyn Catalog>,
    pub engine: Arc<dyn Engine>,
    pub peers: Arc<dyn Peers>,
    pub repositories: Arc<Repositories>,
    pub placer: Arc<Placer>,
    pub passwords: Arc<Passwords>,
    pub overview: Arc<Overview>,
    pub metrics: Arc<Metrics>,
    pub browse_cache: Arc<BrowseCache>,
    pub shutdown: Shutdown,
    /// The shortest pause between rounds that nothing starts early.
    pub interval: Duration,
    pub wake_up: WakeUp,
    pub mirror: WakeUp,
    /// The grace period.
    pub grace: Duration,
    pub evictor: Evictor,
    pub state: ReconcilerState,
}

/// The state that the reconciler keeps between rounds.
pub struct ReconcilerState {
    /// The snapshots known to be complete on this disk: their ids, by node and snapshot name.
    present: BTreeMap<(String, String), FileId>,
    /// What is known about the other snapshots, by repository.
    checks: BTreeMap<FileId, Checks>,
    /// The nodes of the last round.
    hosts: Vec<String>,
    /// The catalog's version of each node whose last visit has left nothing to do.
    settled: BTreeMap<String, u64>,
    /// The number of files that each node had at its last visit.
    sizes: BTreeMap<String, usize>,
    rotation: Rotation,
    /// When the current repository began to fetch.
    fetching_since: Cell<Option<Instant>>,
    /// Whether one has used up its turn in this round.
    is_behind: bool,
    /// The time of each repository's next full comparison.
    next_comparison: BTreeMap<FileId, Instant>,
    /// When the disk last had no room for a file of each repository.
    last_full: BTreeMap<FileId, Instant>,
    /// The snapshots of each repository that have no manifest yet.
    unrecorded: BTreeMap<FileId, PendingSnapshots>,
    /// The errors of the last round, so that each is logged only once.
    logged_errors: BTreeSet<String>,
    /// All replicas, as of this round.
    replicas: Vec<Location>,
    /// The grace timers of absent replicas and of copies to be evicted.
    pub(in crate::backup) timers: GraceTimers,
    /// The repositories that this round found to belong on other replicas.
    evicting: BTreeSet<FileId>,
    /// The ids whose grace timers have expired.
    expired: BTreeSet<FileId>,
}

/// The errors and file counts of one round.
#[derive(Default)]
struct RoundResult {
    errors: BTreeSet<String>,
    missing: usize,
    lost: usize,
}

impl ReconcilerState {
    /// Loads the saved grace timers. `root` is `DATA/backup`.
    pub fn open(root: &Path) -> ReconcilerState {
        let timers = GraceTimers::open(root.join("waits"));
        ReconcilerState {
            present: BTreeMap::new(),
            checks: BTreeMap::new(),
            hosts: Vec::new(),
            settled: BTreeMap::new(),
            sizes: BTreeMap::new(),
            rotation: Rotation::default(),
            fetching_since: Cell::default(),
            is_behind: false,
            next_comparison: BTreeMap::new(),
            last_full: BTreeMap::new(),
            unrecorded: BTreeMap::new(),
            logged_errors: BTreeSet::new(),
            replicas: Vec::new(),
            // Keep the saved timers running until the first round has checked them.
            evicting: timers.waiting(),
            timers,
            expired: BTreeSet::new(),
        }
    }

    /// Forgets the snapshots of a node that have left the catalog.
    fn forget_all_but(&mut self, host: &str, names: &[String]) {
        let names = BTreeSet::from_iter(names);
        let of_host = (host.to_owned(), String::new())..(format!("{host}\0"), String::new());
        let known = self.present.range(of_host).map(|(key, _)| key);

        for gone in Vec::from_iter(known.filter(|(_, name)| !names.contains(name)).cloned()) {
            self.present.remove(&gone);
        }
    }
}

impl Reconciler {
    /// Runs rounds until the subsystem stops. Holds the lock only during a round.
    pub fn run(shared: &Mutex<Reconciler>) {
        let shutdown = shared.lock().shutdown.clone();
        let interval = shared.lock().interval;
        let wake_up = shared.lock().wake_up.clone();

        // No event shortens the rest, so it bounds the CPU time at any rate of snapshots.
        let mut rest = Duration::ZERO;
        while shutdown.sleep(rest)
            && let Some(cause) = wake_up.sleep(&shutdown, interval.saturating_sub(rest))
        {
            let mut reconciler = shared.lock();
            let began = thread_cpu_time();
            reconciler.round();
            reconciler.browse_cache.let_go_of_idle();
            if cause == Cause::Event {
                reconciler.mirror.wake();
            }

            let factor = if reconciler.state.is_behind { 0 } else { PAUSE_FACTOR };
            rest = ((thread_cpu_time() - began) * factor).min(interval * MAX_PAUSE_INTERVALS);
        }

        let reconciler = shared.lock();
        for node in reconciler.catalog.hosts().unwrap_or_default() {
            if let Err(error) = reconciler.write_last_sidecar(&node) {
                log::warn!("backup of {node}: {error}");
            }
        }
    }

    /// Writes what has changed since the last round, such as a hold or a password.
    fn write_last_sidecar(&self, node: &str) -> Result<(), Error> {
        match self.repositories.of_host(node, &*self.catalog)? {
            Some(repository) if !sidecar::names(&repository.store)?.is_empty() => {
                self.write_sidecar(node, &repository)
            }
            _ => Ok(()),
        }
    }

    pub(in crate::backup) fn round(&mut self) {
        let mut result = RoundResult::default();
        self.advance_timers();
        match self.catalog.hosts() {
            Ok(hosts) => self.reconcile_all(&hosts, &mut result),
            Err(error) => drop(result.errors.insert(error.to_string())),
        }
        for message in result.errors.difference(&self.state.logged_errors) {
            log::error!("{message}");
        }
        self.state.logged_errors = result.errors;
        self.metrics.set_missing(result.missing, result.lost);
    }

    fn reconcile_all(&mut self, hosts: &[String], result: &mut RoundResult) {
        let state = &mut self.state;
        if state.hosts != hosts {
            let registered = BTreeSet::from_iter(hosts);
            state.present.retain(|(host, _), _| registered.contains(host));
            state.settled.retain(|host, _| registered.contains(host));
            state.sizes.retain(|host, _| registered.contains(host));
            state.hosts = hosts.to_vec();
        }
        self.overview.retain_nodes(hosts);
        state.rotation.advance(hosts.len());
        state.is_behind = false;

        for (position, host) in hosts.iter().enumerate() {
            let version = self.catalog.node_version(host);
            let is_settled = version.is_some() && self.state.settled.get(host) == version.as_ref();
            let files = self.state.sizes.get(host).copied().unwrap_or_default();
            let is_due = !is_settled || self.state.rotation.includes(position, files);
            if self.shutdown.is_stopping() || !is_due {
                continue;
            }

            let open_before = result.missing + self.state.evicting.len();
            self.state.fetching_since.set(None);
            self.state.settled.remove(host);
            match self.reconcile(host, result) {
                _ if self.is_turn_over() => self.state.is_behind = true,
                Err(error) => drop(result.errors.insert(format!("backup of {host}: {error}"))),
                Ok(()) if result.missing + self.state.evicting.len() > open_before => {}
                Ok(()) => self.state.settled.extend(version.map(|it| (host.clone(), it))),
            }
        }
    }

    /// Returns whether the next fetch must wait for another round. The first never does.
    fn must_yield(&self) -> bool {
        let since = &self.state.fetching_since;
        since.set(since.get().or(Some(Instant::now())));
        self.is_turn_over()
    }

    fn is_turn_over(&self) -> bool {
        let is_late = self.state.fetching_since.get().is_some_and(|at| at.elapsed() > TURN);
        is_late || self.shutdown.is_stopping()
    }

    /// Advances the timers of absent replicas and of copies to be evicted, and updates the set of
    /// lost replicas.
    fn advance_timers(&mut self) {
        let mut places = self.peers.places();
        let away = places.iter().filter(|place| !place.is_here).map(|place| &place.peer.name);
        let away: BTreeMap<_, _> =
            away.map(|name| (FileId::of(name.as_bytes()), name.clone())).collect();
        let leaving = std::mem::take(&mut self.state.evicting);
        let all = away.keys().copied().chain(leaving).collect();
        self.state.expired = self.state.timers.advance(&all, self.grace);
        let lost = away.into_iter().filter(|(id, _)| self.state.expired.contains(id));
        let lost = BTreeSet::from_iter(lost.map(|(_, name)| name));
        places.iter_mut().for_each(|place| place.is_lost = lost.contains(&place.peer.name));
        self.placer.set_lost_replicas(lost);

        // Any placement may change with the replicas.
        let state = |it: &Location| (it.peer.id, it.location.clone(), it.is_here, it.is_lost);
        if !places.iter().map(state).eq(self.state.replicas.iter().map(state)) {
            self.state.settled.clear();
        }
        self.state.replicas = places;
    }

    /// Reconciles one node's repository and updates its overview.
    fn reconcile(&mut self, host: &str, result: &mut RoundResult) -> Result<(), Error> {
        let Some(repository) = self.repositories.of_host(host, &*self.catalog)? else {
            return Ok(());
        };
        self.state.sizes.insert(host.to_owned(), repository.store.ledger().count());

        let id = repository.id();
        let places = self.state.replicas.iter().map(|place| place.for_node(host)).collect();
        let placement = self.placer.placement(host, id, None, places)?;
        let holding = self.evictor.residency(&repository, &placement)?;
        repository.store.residency().set(holding, repository.store.ledger());
        repository.store.pace().set_limits(&placement.bandwidths);
        let mut status = ReconcileStatus {
            missing: 0,
            copies: placement.copies,
            holding,
            is_full: false,
            lacking: BTreeSet::new(),
        };
        let names = self.catalog.snapshots(host)?;
        let has_keys = || repository.store.keys().is_ok_and(|keys| !keys.is_empty());
        let outcome = match holding {
            Residency::Elsewhere if !has_keys() => Ok(()),
            // A writer or an evicted copy left key files here. Keep them current: an old password
            // is revoked only when every replica with key files has the new one.
            Residency::Elsewhere => self.repositories.lay_out(host, &repository),
            _ => self.repair(host, &repository, &names, result, &mut status),
        };
        status.is_full = self.counts_as_full(id, holding, &outcome);

        // The report must not vouch for a copy that this visit evicts.
        let evicted = self.evict_if_due(host, &repository, holding);

        let is_present =
            |name: &str| self.state.present.contains_key(&(host.to_owned(), name.to_owned()));
        status.lacking.extend(names.iter().filter(|name| !is_present(name)).cloned());
        let has_all = !self.absent(host, &names).flatten().any(|manifest| manifest.is_kept());
        let has = |name: &str| has_all && is_present(name);
        let updated = self.overview.refresh(
            (&*self.catalog, &*self.engine),
            host,
            &repository,
            &status,
            &has,
            &self.state.replicas,
        );
        outcome.and(evicted).and(updated)
    }

    /// Evicts a copy that belongs on other replicas, once its grace period is over.
    fn evict_if_due(
        &mut self,
        host: &str,
        repository: &Arc<Repository>,
        holding: Residency,
    ) -> Result<(), Error> {
        if holding == Residency::Stays || repository.store.is_bare() {
            return Ok(());
        }

        let id = repository.id();
        self.state.evicting.insert(id);
        if self.state.expired.contains(&id) && self.evictor.evict(host, repository)? {
            self.state.present.retain(|(of, _), _| of != host);
        }
        Ok(())
    }

    /// Returns whether the disk had no room in this visit, or so recently that the stand-in is to
    /// stay. The published sizes can be too old to tell whether the copy fits again.
    fn counts_as_full(
        &mut self,
        id: FileId,
        holding: Residency,
        visit: &Result<(), Error>,
    ) -> bool {
        if visit.as_ref().is_err_and(|error| error.errno() == libc::ENOSPC) {
            self.state.last_full.insert(id, Instant::now());
            return true;
        }

        let is_recent = |at: &Instant| at.elapsed() < self.interval * FULL_INTERVALS;
        holding != Residency::Stays && self.state.last_full.get(&id).is_some_and(is_recent)
    }

    /// Fetches the files that this replica should have. A copy that awaits eviction is repaired,
    /// but receives no new snapshots.
    fn repair(
        &mut self,
        host: &str,
        repository: &Arc<Repository>,
        names: &[String],
        result: &mut RoundResult,
        status: &mut ReconcileStatus,
    ) -> Result<(), Error> {
        let stays = status.holding == Residency::Stays;
        let laid_out = self.repositories.lay_out(host, repository);
        let laid_out =
            laid_out.and_then(|()| self.passwords.revoke_former_passwords(host, repository));
        self.state.forget_all_but(host, names);
        self.doubt_snapshots(host, repository, names)?;

        // Fetch the reference lists first: a manifest may be amended while the rest is fetched.
        let references =
            references::fetch_missing_lists(&*self.catalog, &*self.peers, host, repository, names);
        let fetched = fetch_missing(repository, &*self.engine, &|| self.must_yield());
        repository.store.ledger().lose(fetched.lost.iter().copied());
        status.missing = fetched.missing;
        result.missing += fetched.missing;
        result.lost += fetched.lost.len();
        for (kind, id) in fetched.lost {
            let message = format!("{} {id} is lost: no replica has it", kind.name());
            result.errors.insert(format!("backup of {host}: {message}"));
        }
        let mut outcome = laid_out.and(fetched.problem.map_or(Ok(()), Err)).and(references);
        let compared = self.state.next_comparison.get(&repository.id());
        let fetched_all = !stays || compared.is_none_or(|at| *at < Instant::now());
        // Skip this before the first snapshot: its files are being pushed and would arrive twice.
        if fetched_all && stays && !names.is_empty() {
            let compared = self.fetch_all(repository, None);
            let soon = self.interval * if self.is_turn_over() { 0 } else { MAX_PAUSE_INTERVALS };
            let pause = if compared.is_ok() { COMPARE_EVERY } else { soon };
            self.state.next_comparison.insert(repository.id(), Instant::now() + pause);
            outcome = outcome.and(compared);
        }

        let was_whole = self.absent(host, names).next().is_none();
        outcome = outcome.and(match stays {
            true => self.fetch_and_admit(host, repository, names, fetched_all),
            false => {
                self.admit_local(host, repository, names)?;
                self.fetch_prune_indexes(host, repository)
            }
        });
        if self.is_turn_over() {
            return outcome;
        }
        if !was_whole {
            status.missing = repository.store.missing(&[FileKind::Pack, FileKind::Index]).len();
        }

        let lost = if stays { self.count_lost(host, repository, names) } else { 0 };
        status.missing += lost;
        result.missing += lost;
        result.lost += lost;

        outcome.and(self.expire_pending(host, repository)).and(self.write_sidecar(host, repository))
    }

    fn expire_pending(&mut self, host: &str, repository: &Repository) -> Result<(), Error> {
        let unrecorded = self.state.unrecorded.entry(repository.id()).or_default();
        let recorded = || self.catalog.now().and_then(|_| self.catalog.snapshots(host));

        unrecorded.expire(&repository.store, Instant::now(), &recorded)
    }

    /// Counts the retained snapshots that nobody has. The ledger does not expect their files if
    /// this replica has taken over from a lost one.
    fn count_lost(&self, host: &str, repository: &Repository, names: &[String]) -> usize {
        let retained = self.absent(host, names).flatten().filter(|it| it.going.is_none());
        count_lost_snapshots(repository, retained.map(|it| it.snapshot).collect())
    }

    /// Updates the sidecar, from which the catalog can be rebuilt if the tree is lost.
    fn write_sidecar(&self, host: &str, repository: &Repository) -> Result<(), Error> {
        sidecar::write(&repository.store, &self.catalog.originals(host, &|_, _| false)?)
    }

    /// Fetches the indexes that prunes wrote, and adds their packs to the ledger.
    fn fetch_prune_indexes(&self, host: &str, repository: &Repository) -> Result<(), Error> {
        let Reconciler { catalog, engine, .. } = self;
        let has_key = repository.key().is_ok();
        let obsolete = repository.store.going().obsolete_indexes();
        let indexes = catalog.pruned(host)?.into_iter().flat_map(|pruned| pruned.indexes);
        for index in indexes.filter(|index| !obsolete.contains(&index.id)) {
            if !repository.store.has(index.kind, index.id) {
                // Without the key, the index does not tell which packs belong to it.
                if !has_key && repository.store.residency().current() == Residency::Stays {
                    self.fetch_all(repository, repository.store.snapshots()?.first().copied())?;
                }
                repository.fetch(index.kind, index.id)?;
            }
            if has_key {
                engine.packs(repository, index.id)?;
            }
        }
        Ok(())
    }

    /// Fetches all packs and indexes that peers have and this replica lacks.
    fn fetch_all(&self, repository: &Repository, snapshot: Option<FileId>) -> Result<(), Error> {
        let kinds = [FileKind::Pack, FileKind::Index];
        fetch_all_from_peers(repository, &kinds, snapshot, &|| self.must_yield()).1
    }
}
