//! Prepares the removal of a replica, so that it takes no backup along.
//!
//! 1. An ephemeral file in `/backup/orders` announces the removal. Of two removals that overlap, at
//!    least one sees the other's file, and does not count on that replica. No replica evicts a copy
//!    meanwhile.
//! 2. `snapshots` copies what only the replica has to one that stays. If that fails, or if the
//!    replica alone has a key, the removal is refused unless it is forced.
//! 3. `nodes` gives the replica's nodes another host, as far as any host can serve them.

mod nodes;
mod snapshots;

pub(crate) use nodes::MovedNodes;

use super::Backup;
use super::catalog::{Catalog, newest_first};
use super::model::credentials::KeyFileKind;
use super::model::progress::ProgressTracker;
use super::repository::{Repositories, Repository};
use super::run::status::files::{BackupDir, new_file};
use super::transfer::peers::{Peer, Peers};
use super::transfer::placement::Placer;
use crate::cluster::{Cluster, MemberStatus};
use crate::error::Error;
use crate::tree::{Command, Ino, ReplicaId, Reply};
use crate::util::threads::Shutdown;
use crate::util::{escape, random};
use bytesize::ByteSize;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Starts the name of an announcement. A random word and the replica's name follow.
const ANNOUNCEMENT: &str = "leaving-";
const NOT_ANNOUNCED: &str = "the other replicas may have evicted copies meanwhile (the tree is \
    full, or this replica has lost its session)";
/// How long to wait for a leader, as a change of members does.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
const LEADER_RETRY: Duration = Duration::from_millis(100);
/// The most passes over the nodes. A further one is made if a node has changed during the last.
const PASSES_MAX: usize = 10;
/// The most nodes, and snapshots of each, that a message names.
const NAMED_MAX: usize = 10;

/// The removal of one replica. Dropping it withdraws the announcement.
pub(crate) struct Departure {
    name: String,
    is_forced: bool,
    backup_dir: BackupDir,
    catalog: Arc<dyn Catalog>,
    peers: Arc<dyn Peers>,
    repositories: Arc<Repositories>,
    placer: Arc<Placer>,
    announcement: OnceLock<Ino>,
    progress: ProgressTracker,
    activity: Mutex<Option<String>>,
    /// The replicas that have let a request time out, and are not asked again.
    silent: Mutex<BTreeSet<ReplicaId>>,
}

/// The result of handing over one node's snapshots.
enum Outcome {
    /// The replicas that stay had everything.
    Unneeded,
    HandedTo(String),
    /// These snapshots, the newest first, may be on no other replica.
    Failed {
        snapshots: Vec<String>,
        why: String,
    },
}

/// What an [`Outcome`] depends on.
#[derive(PartialEq)]
struct Basis {
    snapshots: Arc<[String]>,
    staying: Vec<Peer>,
}

impl Backup {
    /// Returns the removal of the replica `name`, which has not begun. `cluster` is the client
    /// that changes the tree.
    pub(crate) fn departure(
        &self,
        cluster: Arc<dyn Cluster>,
        name: &str,
        is_forced: bool,
    ) -> Departure {
        Departure {
            name: name.to_owned(),
            is_forced,
            backup_dir: BackupDir::new(cluster),
            catalog: self.catalog.clone(),
            peers: self.peers.clone(),
            repositories: self.repositories.clone(),
            placer: self.committer.placer.clone(),
            announcement: OnceLock::new(),
            progress: ProgressTracker::default(),
            activity: Mutex::default(),
            silent: Mutex::default(),
        }
    }
}

impl Departure {
    /// Hands over what only the replica has. Returns what the operator must know.
    ///
    /// # Errors
    /// Fails if the replica must not be removed.
    pub fn hand_over(&self) -> Result<Vec<String>, Error> {
        // The last replica cannot leave at all.
        if self.members().len() == 1 {
            return Ok(Vec::new());
        }
        self.catch_up()?;
        self.announce()?;
        let was_up = self.leaver().is_some();

        let keys = self.sole_keys()?;
        self.refuse_unless_forced(&keys)?;

        let name = &self.name;
        let mut notes = Vec::new();
        let mut failures = Vec::new();
        let outcomes = self.hand_over_nodes()?;

        // A replica that is down confirms no eviction, so a repair needs no announcement.
        let may_be_evicted = !outcomes.is_empty() && (was_up || self.leaver().is_some());
        if may_be_evicted && !self.is_announced()? {
            failures.push(NOT_ANNOUNCED.to_owned());
        }

        for (node, outcome) in outcomes {
            match outcome {
                Outcome::Unneeded => {}
                Outcome::HandedTo(to) => notes.push(format!("{node}: handed over to {to}")),
                Outcome::Failed { snapshots, why } => failures.push(format!(
                    "{name} may have the only copy of {} ({why})",
                    snapshot_list(&node, &snapshots)
                )),
            }
        }
        self.refuse_unless_forced(&failures)?;

        let warnings = keys.into_iter().chain(failures);
        notes.extend(warnings.map(|it| format!("warning: {it}")));
        Ok(notes)
    }

    /// Describes the copying that is in progress.
    pub fn activity(&self) -> Option<String> {
        let activity = self.activity.lock().clone()?;
        Some(format!("{activity}; {} so far", ByteSize(self.progress.read())))
    }

    /// Makes [`Departure::hand_over`] fail soon. The files that it has copied stay.
    pub fn cancel(&self) {
        self.progress.stop("the removal was canceled");
    }

    /// Repeats until no node has changed since its turn, so that late snapshots are included.
    fn hand_over_nodes(&self) -> Result<BTreeMap<String, Outcome>, Error> {
        let mut bases = BTreeMap::new();
        let mut outcomes = BTreeMap::new();

        for pass in 1..=PASSES_MAX {
            let mut has_changed = false;
            for node in self.catalog.hosts()? {
                let Some(repository) = self.repository(&node)? else { continue };
                let snapshots = self.catalog.shared_snapshots(&node)?;
                let basis = Basis { snapshots, staying: self.staying(&node, Some(&repository))? };
                if bases.get(&node) == Some(&basis) {
                    continue;
                }

                let mut outcome = self.hand_over_node(&node, &repository, &basis.staying)?;
                self.progress.go_on()?;
                if pass == PASSES_MAX && matches!(outcome, Outcome::HandedTo(_)) {
                    let snapshots = Vec::from_iter(basis.snapshots.last().cloned());
                    let why = "new snapshots keep arriving there: stop their writers".into();
                    outcome = Outcome::Failed { snapshots, why };
                }

                let was_handed_over = matches!(outcomes.get(&node), Some(Outcome::HandedTo(_)));
                if !(was_handed_over && matches!(outcome, Outcome::Unneeded)) {
                    outcomes.insert(node.clone(), outcome);
                }
                bases.insert(node, basis);
                has_changed = true;
            }

            if !has_changed {
                break;
            }
            self.catch_up()?;
        }
        Ok(outcomes)
    }

    /// Describes the keys that would leave with the replica. With `key = host`, no other replica
    /// may get them.
    fn sole_keys(&self) -> Result<Vec<String>, Error> {
        let is_me = self.peers.me().name == self.name;
        let mut problems = Vec::new();

        for node in self.catalog.hosts()? {
            let Some(repository) = self.repository(&node)? else { continue };
            let credentials = &repository.credentials;
            let has_spare = !credentials.are_hosts()
                || credentials.others.iter().any(|key| key.of == KeyFileKind::Recovery)
                || !is_me && repository.key().is_ok();

            // Only a replica with the key can have stored a snapshot.
            let newest = newest_first(&*self.catalog, &node)?.next();
            if !has_spare && newest.is_some_and(|(_, it)| it.receiver() == self.name) {
                problems.push(format!(
                    "only {} has the key to all snapshots of {node} (run `keepfs backup key \
                     recovery-key {}` there)",
                    self.name,
                    escape::argument(&node)
                ));
            }
        }
        Ok(problems)
    }

    fn refuse_unless_forced(&self, problems: &[String]) -> Result<(), Error> {
        if self.is_forced || problems.is_empty() {
            return Ok(());
        }
        Err(Error::Other(format!(
            "{} is not removed: {}; correct that, or add --force to give these backups up",
            self.name,
            first_of(problems.iter().cloned(), "; ")
        )))
    }

    /// Returns `None` also for a node that was removed meanwhile, and for any error if forced.
    fn repository(&self, node: &str) -> Result<Option<Arc<Repository>>, Error> {
        match self.repositories.of_host(node, &*self.catalog) {
            Err(_) if self.is_forced || !self.catalog.is_registered(node) => Ok(None),
            found => found,
        }
    }

    fn catch_up(&self) -> Result<(), Error> {
        let began = Instant::now();
        while self.backup_dir.catch_up().is_err() {
            self.progress.go_on()?;
            if began.elapsed() > LEADER_TIMEOUT || !Shutdown::current().sleep(LEADER_RETRY) {
                return Err(Error::Other(
                    "no answer: the cluster has no leader, or this replica is stopping; `keepfs \
                     status` shows which replicas are missing, and `keepfs recover --help` what \
                     to do if they are permanently lost"
                        .into(),
                ));
            }
        }
        Ok(())
    }

    /// A tree that refuses the file must not prevent a repair.
    fn announce(&self) -> Result<(), Error> {
        let name = format!("{ANNOUNCEMENT}{}-{}", random::suffix()?, self.name);
        match self.backup_dir.submit(Command::Create(new_file(Ino::BACKUP_ORDERS, &name, 0o600))) {
            Ok(Reply::Created { ino, .. }) => drop(self.announcement.set(ino)),
            other => log::warn!("cannot announce the removal of {}: {:?}", self.name, other.err()),
        }
        Ok(())
    }

    /// Returns whether the announcement was made, and has not ended with its session.
    fn is_announced(&self) -> Result<bool, Error> {
        self.catch_up()?;

        let orders = self.backup_dir.list(Ino::BACKUP_ORDERS);
        Ok(orders.iter().any(|(ino, _)| Some(ino) == self.announcement.get()))
    }

    fn members(&self) -> Vec<MemberStatus> {
        self.backup_dir.0.status().members
    }

    /// Returns the replica that leaves, or `None` if it is down.
    fn leaver(&self) -> Option<Peer> {
        let member = self.members().into_iter().find(|it| it.name == self.name && is_up(it))?;
        Some(Peer { id: ReplicaId(member.id), name: member.name })
    }

    /// Returns the replicas that are up and are not leaving. The node's future holders come first.
    fn staying(&self, node: &str, repository: Option<&Repository>) -> Result<Vec<Peer>, Error> {
        let mut leaving = announced(&self.backup_dir);
        leaving.insert(self.name.clone());

        let members = self.members();
        let mut places = self.placer.places();
        places.retain(|place| {
            !leaving.contains(&place.peer.name)
                && members.iter().any(|it| it.id == place.peer.id.0 && is_up(it))
        });

        Ok(match repository {
            Some(it) => self.placer.placement(node, it.id(), None, places)?.ranking().to_vec(),
            None => places.into_iter().map(|place| place.peer).collect(),
        })
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        if let Some(ino) = self.announcement.get() {
            self.backup_dir.remove_request(*ino);
        }
    }
}

pub(super) fn is_in_progress(backup_dir: &BackupDir) -> bool {
    !announced(backup_dir).is_empty()
}

/// Returns the names of the replicas whose removal is in progress.
fn announced(backup_dir: &BackupDir) -> BTreeSet<String> {
    let orders = backup_dir.list(Ino::BACKUP_ORDERS);
    let parts = orders.iter().filter_map(|(_, it)| it.strip_prefix(ANNOUNCEMENT)?.split_once('-'));

    parts.map(|(_, name)| name.to_owned()).collect()
}

fn is_up(member: &MemberStatus) -> bool {
    member.is_self || member.reachable
}

fn snapshot_list(node: &str, snapshots: &[String]) -> String {
    first_of(snapshots.iter().map(|name| format!("{node}@{name}")), ", ")
}

fn first_of(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    let more = items.len().saturating_sub(NAMED_MAX);
    let rest = (more > 0).then(|| format!("and {more} more"));

    Vec::from_iter(items.take(NAMED_MAX).chain(rest)).join(separator)
}
