//! Tells the operator when a problem of the status begins, and when it ends.
//!
//! Each replica has three *desks*. All apply the same `rule`, each to its own `notices`, and each
//! on a thread of its own, so that a stalled disk or a lost quorum holds up no other.
//!
//! | Desk | Works on | Sends | Records in |
//! |---|---|---|---|
//! | Cluster | one replica | all problems to the operator | `/backup/.notified` |
//! | Tasks | the coordinator | to the `notify` commands of strategies | `/backup/.notified-tasks` |
//! | Host | every replica | its lost quorum; to commands on its observers | `DATA/notified.json` |
//!
//! Observers send nothing themselves. The health monitor passes on what only one host can see.

mod channel;
mod desk;
mod message;
pub(super) mod notices;
mod rule;
mod store;
#[cfg(test)]
mod tests;

use crate::backup::Backup;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::run::status::files::BackupDir;
use crate::backup::run::subscriptions::SharedSubscriptions;
use crate::cluster::health::Health;
use crate::cluster::notifications::{FailedNotification, Route};
use crate::cluster::{Cluster, Status};
use crate::config::Config;
use crate::error::Error;
use crate::node::Node;
use crate::util::threads::Spawner;
use channel::Channel;
use desk::{Desk, Duty};
use message::{Message, Recipient};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Store;

/// The most failing commands that each desk names.
const FAILING_MAX: usize = 16;

pub(crate) struct Notifier {
    node: Node,
    /// Writes the tree in another session than the mount's, whose kernel would keep the old text.
    writer: Arc<dyn Cluster>,
    channel: Channel,
    subscriptions: SharedSubscriptions,
    /// By the name of the desk.
    failing: Mutex<BTreeMap<&'static str, BTreeSet<FailedNotification>>>,
}

impl Notifier {
    pub fn new(node: &Node, backup: &Backup, config: &Config) -> Arc<Notifier> {
        Arc::new(Notifier {
            node: node.clone(),
            writer: backup.client().unwrap_or_else(|| Arc::new(node.clone())),
            channel: Channel::new(config.notify.as_deref()),
            subscriptions: backup.subscriptions(),
            failing: Mutex::default(),
        })
    }

    /// Starts the desks, unless the cluster is a rehearsal.
    pub fn start(self: &Arc<Self>, threads: &Spawner) -> Result<(), Error> {
        if self.node.tree().is_rehearsal() {
            return Ok(());
        }

        let start = |name, store, duty: fn(&Notifier) -> Duty| {
            let desk = Desk::new(self.clone(), name, store);
            threads.spawn_blocking(name, move || desk.run(duty))
        };
        let stopping = threads.shutdown().receiver();
        let files = || BackupDir::with_shutdown(self.writer.clone(), stopping.clone());

        start("notify cluster", Store::Tree(files(), ".notified"), Notifier::of_cluster)?;
        start("notify tasks", Store::Tree(files(), ".notified-tasks"), Notifier::of_tasks)?;
        let file = self.node.data().join("notified.json");
        Ok(start("notify host", Store::Disk(file), Notifier::of_host)?)
    }

    /// Returns where this replica's messages go, if anywhere.
    pub fn route(&self) -> Option<Route> {
        self.channel.route().filter(|_| !self.node.tree().is_rehearsal())
    }

    pub fn failing(&self) -> BTreeSet<FailedNotification> {
        self.failing.lock().values().flatten().cloned().collect()
    }

    /// Sends a test message, and waits for the command.
    pub fn send_test(&self) -> Result<(), Error> {
        let name = self.node.name();
        if self.route().is_none() {
            return Err(Error::Other(format!("{name} sends no messages")));
        }

        self.channel.send(&Message::test().letter(name), &ProgressTracker::default())
    }

    fn set_failing<'a>(&self, desk: &'static str, recipients: impl Iterator<Item = &'a Recipient>) {
        let nodes = BTreeSet::from_iter(recipients.map(Recipient::node));
        let failure = |node: Option<&String>| FailedNotification {
            host: self.node.name().to_owned(),
            node: node.cloned(),
        };

        let failures = nodes.into_iter().take(FAILING_MAX).map(failure).collect();
        self.failing.lock().insert(desk, failures);
    }

    fn status(&self) -> Option<Status> {
        self.route().map(|_| Status::examine(&self.node))
    }

    fn of_cluster(&self) -> Duty {
        let Some(status) = self.status().filter(|it| it.quorum) else { return Duty::default() };

        Duty { view: notices::of_cluster(&status), sends: is_sender(&status), ..Duty::default() }
    }

    fn of_tasks(&self) -> Duty {
        let subscriptions = self.subscriptions.lock().of_coordinator.clone();
        let Some(subscriptions) = subscriptions.filter(|_| self.writer.session().is_some()) else {
            return Duty::default();
        };

        Duty { view: notices::of_tasks(&subscriptions), sends: true, subscriptions }
    }

    fn of_host(&self) -> Duty {
        let subscriptions = self.subscriptions.lock().of_observers.clone();
        let lost_quorum = self.status().as_ref().and_then(notices::of_lost_quorum);

        let mut view = notices::of_tasks(&subscriptions);
        view.notices.extend(lost_quorum.map(|it| (it.facts.key.clone(), it)));
        Duty { view, sends: true, subscriptions }
    }
}

/// Returns whether a replica that has a route sends for the cluster. A follower must have the
/// leader's word that it has none, or each one would stand in after its start, and when it is cut
/// off.
fn is_sender(status: &Status) -> bool {
    let Some(leader) = &status.leader else { return false };
    let Health { listeners: reported, notify_routes, .. } = &status.health;

    *leader == status.name
        || reported.contains_key(leader)
            && !notify_routes.contains_key(leader)
            && status.notifying_replica().is_some_and(|(name, _)| *name == status.name)
}
