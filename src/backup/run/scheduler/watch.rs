//! Filters the change feed. It wakes the scheduler for the changes that concern it, and the
//! reconciler for new snapshots.

use crate::backup::repair::wake_up::WakeUp;
use crate::backup::run::status::files::BackupDir;
use crate::cluster::{CacheSubscriber, Cluster, Event};
use crate::error::Error;
use crate::tree::{Batch, Change, Ino, Role, SessionId};
use crate::util::threads::Spawner;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

/// What the scheduler must read again after a change.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Concern {
    Everything,
    /// The state of the copies, here or on another replica.
    Copies,
    /// The requests, the locks and the lists that each tick reads.
    Tick,
    Node(String),
}

/// What the scheduler has read.
#[derive(Default)]
pub struct WatchSet(Mutex<Watched>);

#[derive(Default)]
struct Watched {
    inodes: BTreeMap<Concern, Vec<Ino>>,
    /// The same, by inode.
    concerns: BTreeSet<(Ino, Concern)>,
    /// The sessions of the schedulers and of the agents' hosts. When one ends, its nodes fail.
    sessions: BTreeSet<SessionId>,
}

impl WatchSet {
    /// Replaces the inodes of `concern`, and returns whether it had fewer. Call it before reading
    /// them.
    pub fn set(&self, concern: Concern, inodes: Vec<Ino>) -> bool {
        let mut watched = self.0.lock();
        let before = watched.inodes.remove(&concern).unwrap_or_default();
        let has_grown = inodes.len() > before.len();
        for ino in before {
            watched.concerns.remove(&(ino, concern.clone()));
        }

        watched.concerns.extend(inodes.iter().map(|ino| (*ino, concern.clone())));
        watched.inodes.extend((!inodes.is_empty()).then_some((concern, inodes)));
        has_grown
    }

    /// Replaces the sessions, and returns whether they differ.
    pub fn set_sessions(&self, sessions: BTreeSet<SessionId>) -> bool {
        let mut watched = self.0.lock();
        std::mem::replace(&mut watched.sessions, sessions) != watched.sessions
    }

    fn touched_by(&self, batch: &Batch) -> BTreeSet<Concern> {
        let watched = self.0.lock();
        let mut touched = BTreeSet::from_iter(batch.reset.then_some(Concern::Everything));

        for change in batch.applied.iter().flat_map(|applied| &applied.changes) {
            match change {
                Change::Added { parent, name, .. }
                | Change::Removed { parent, name, .. }
                | Change::Replaced { parent, name, .. } => match *parent {
                    Ino::BACKUP_NODE => {
                        touched.insert(Concern::Node(String::from_utf8_lossy(name).into_owned()));
                    }
                    // A replica announces an observer, and so takes its nodes.
                    Ino::BACKUP_ORDERS if name.contains(&b'@') => {
                        touched.insert(Concern::Everything);
                    }
                    _ => touched.extend(watched.concerns_of(*parent)),
                },
                Change::Data { ino, .. } => touched.extend(watched.concerns_of(*ino)),
                // A node's keys and modes are attributes, and its reports depend on both.
                Change::Attributes { ino } => {
                    let concerns = watched.concerns_of(*ino);
                    touched.extend(concerns.filter(|it| matches!(it, Concern::Node(_))));
                }
                Change::SessionEnded { session } if watched.sessions.contains(session) => {
                    touched.insert(Concern::Everything);
                }
                _ => {}
            }
        }
        touched
    }
}

impl Watched {
    fn concerns_of(&self, ino: Ino) -> impl Iterator<Item = Concern> {
        let from = self.concerns.range((ino, Concern::Everything)..);
        from.take_while(move |(other, _)| *other == ino).map(|(_, concern)| concern.clone())
    }
}

/// A subscriber that caches nothing for readers, so writes never wait for it.
struct PassiveSubscriber {
    watched: Arc<WatchSet>,
    cluster: Weak<dyn Cluster>,
    on_snapshot: Option<WakeUp>,
}

impl PassiveSubscriber {
    fn announce_snapshots(&self, batch: &Batch) {
        let Some(wake_up) = &self.on_snapshot else { return };
        let Some(cluster) = self.cluster.upgrade() else { return };

        let role = |directory: &Ino| cluster.tree().attributes(*directory).map(|it| it.role);
        let is_snapshot = |change: &Change| match change {
            Change::Added { parent, .. } => role(parent) == Some(Role::Snapshots),
            _ => false,
        };
        if batch.applied.iter().flat_map(|applied| &applied.changes).any(is_snapshot) {
            wake_up.wake();
        }
    }
}

impl CacheSubscriber for PassiveSubscriber {
    fn is_untouched_by(&self, _batch: &Batch) -> bool {
        true
    }

    fn takes(&self, batch: &Batch) -> bool {
        let is_taken = self.watched.touched_by(batch).is_empty();
        if is_taken {
            self.announce_snapshots(batch);
        }
        is_taken
    }
}

/// Starts a thread that calls `wake` for each batch that touches a watched inode and for each
/// session change.
pub fn start(
    threads: &Spawner,
    backup_dir: &BackupDir,
    watched: Arc<WatchSet>,
    on_snapshot: Option<WakeUp>,
    wake: impl Fn(Concern) + Send + 'static,
) -> Result<(), Error> {
    let cluster = Arc::downgrade(&backup_dir.0);
    let subscriber = Arc::new(PassiveSubscriber { watched, cluster, on_snapshot });
    let reader = backup_dir.0.subscribe(Some(subscriber.clone()));
    let closer = reader.closer();
    threads.on_stop(move || closer.close());

    let cluster = backup_dir.0.clone();
    threads.spawn("backup watch", move || {
        while let Ok(event) = reader.next(None) {
            let Event::Batch(batch) = event else {
                // Work may be waiting for a new session, or must stop because the old one ended.
                wake(Concern::Everything);
                continue;
            };
            cluster.made_visible(batch.last);
            subscriber.watched.touched_by(&batch).into_iter().for_each(&wake);
            subscriber.announce_snapshots(&batch);
        }
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::Applied;

    #[test]
    fn only_the_attributes_of_a_node_wake_the_scheduler() {
        let directory = Ino(1000);
        let node = Concern::Node("web".into());
        let watched = WatchSet::default();
        watched.set(node.clone(), vec![directory]);
        watched.set(Concern::Everything, vec![Ino::BACKUP]);

        let changes = [directory, Ino::BACKUP].map(|ino| Change::Attributes { ino }).into();
        let applied = vec![Applied { zxid: 1, stamp: 0, origin: SessionId::NONE, changes }];
        let batch = Batch { last: 1, applied, reset: false };

        assert!(watched.touched_by(&batch) == BTreeSet::from([node]));
    }
}
