//! Publishes the copy matrix, the alarms and the `status` of this replica's nodes.

use super::watch::Concern;
use super::{Scheduler, TICK_MIN};
use crate::backup::run::scheduler::node_state::NodeState;
use crate::backup::run::status::alarms::Publisher;
use crate::backup::run::status::files::Node;
use crate::backup::run::status::health::Verdict;
use crate::backup::run::status::history::{HISTORY, OwnerReport, format_local};
use crate::backup::run::status::matrix;
use crate::backup::run::status::record::NodeRecord;
use crate::backup::run::status::sheet::StatusSheet;
use crate::backup::run::status::task_status::ABORTED;
use crate::backup::run::subscriptions::{Subscription, Subscriptions};
use crate::backup::strategy::Fault;
use crate::backup::strategy::task::Task;
use jiff::{Timestamp, Zoned};

impl Scheduler {
    /// Writes the history and the `status` of an owned node, and plans its next visit.
    pub(super) fn publish_status(
        &mut self,
        node: &Node,
        tasks: &[Task],
        faults: &[Fault],
        due: &dyn Fn(&NodeState, &Task) -> Option<Zoned>,
    ) {
        let Some(owned) = self.owned.get_mut(&node.name) else { return };
        let runnable = tasks.iter().filter(|task| !task.is_of_streams());
        let due = Vec::from_iter(runnable.filter_map(|task| Some((task.id(), due(owned, task)?))));
        due.iter().for_each(|(_, at)| self.agenda.visit_at(&node.name, at.timestamp()));
        if owned.running.is_some() {
            self.agenda.visit_at(&node.name, Timestamp::now() + TICK_MIN);
        }
        if !owned.take_status_turn() {
            return;
        }

        owned.history.remember_tasks(&self.backup_dir, node, tasks);
        owned.history.report = Some(OwnerReport {
            owner: self.me.clone(),
            activity: owned.running.as_ref().map(|running| running.progress.describe()),
            next_due: due.into_iter().map(|(id, at)| (id, format_local(&at))).collect(),
            key: self.passwords.key_status(&node.name, tasks),
            refusal: owned.refusal.clone(),
            prune_failure: owned.prune.failure.clone(),
        });
        // Other hosts judge the node by its history, so `status` must not be ahead of it.
        owned.pending_writes.insert(HISTORY, owned.history.to_json());
        owned.flush(&self.backup_dir, node);
        if !owned.pending_writes.is_empty() {
            self.touched.insert(Concern::Node(node.name.clone()));
        }

        let now = Timestamp::now();
        let record = self.survey.record_with(node, owned.history.clone(), tasks, faults);
        if owned.agent().is_some() && !record.host_state.runs_backups() {
            // Nothing wakes the scheduler when the observer has a session again.
            self.agenda.visit_soon(&node.name);
        }

        let verdict = record.verdict(now);
        let subscribe = |agent| Subscription::all(&self.backup_dir, node, &verdict, Some(&agent));
        owned.subscriptions = owned.agent().map(subscribe).unwrap_or_default();

        self.run_stream_hooks(node, &record);
        self.write_status(node, &record, &verdict, now);
    }

    fn write_status(
        &mut self,
        node: &Node,
        record: &NodeRecord,
        verdict: &Verdict,
        now: Timestamp,
    ) {
        let text = StatusSheet::new(record, verdict, now).to_text();
        if let Err(error) = self.backup_dir.put(node.directory, "status", text.as_bytes()) {
            log::warn!("backup of {}: {error}", node.name);
            self.touched.insert(Concern::Node(node.name.clone()));
        }
    }

    pub(super) fn publish_aborted_streams(&mut self) {
        self.aborted.retain(|node, text| {
            let put = |node: Node| self.backup_dir.put(node.directory, ABORTED, text.as_bytes());
            self.backup_dir.node(node).is_some_and(|node| put(node).is_err())
        });
    }

    /// Writes this replica's location, its bucket and the state of its copies.
    pub(super) fn publish_copies(&mut self) {
        let all = &self.survey.overviews;
        let rows = self.survey.copy_reports.rows(all);
        self.overview.set_copy_counts(rows.iter().map(|row| (&*row.node, row.there())));

        let published = matrix::publish_location(&self.backup_dir, &self.me, &self.location)
            .and_then(|()| {
                matrix::publish_bucket(&self.backup_dir, &self.me, self.bucket.as_deref())
            })
            .and_then(|()| matrix::publish(&self.backup_dir, &self.me, all, &rows));
        if let Err(error) = published {
            log::warn!("backup: {error}; will retry");
            self.touched.insert(Concern::Copies);
        }
    }

    /// Renews the coordinator's verdict on a node, and writes its `status` if it has no owner.
    pub(super) fn judge(&mut self, node: Node) {
        let now = Timestamp::now();
        let record = self.survey.record(&node);
        let verdict = record.verdict(now);
        let subscriptions = Subscription::all(&self.backup_dir, &node, &verdict, None);
        self.subscribed.insert(node.name.clone(), subscriptions);

        if !record.host_state.runs_backups() && self.backup_dir.is_orphan(&node) {
            self.write_status(&node, &record, &verdict, now);
        }
        self.verdicts.insert(node.name.clone(), (node, verdict));
    }

    /// Gives the daemon's notifier the `notify` commands that this replica serves.
    pub(super) fn publish_subscriptions(&self, is_coordinator: bool) {
        let of_coordinator = || self.subscribed.values().flatten().cloned().collect();
        let of_observers = self.owned.values().flat_map(|owned| owned.subscriptions.clone());

        *self.subscriptions.lock() = Subscriptions {
            of_coordinator: is_coordinator.then(of_coordinator),
            of_observers: of_observers.collect(),
        };
    }

    /// Writes the alarms of all nodes, or hands that duty over.
    pub(super) fn publish_alarms(&mut self, is_coordinator: bool) {
        let next = if is_coordinator {
            let alarms = self.alarms.get_or_insert_with(Publisher::default);
            alarms.publish(&self.backup_dir, &self.me, self.verdicts.values(), Timestamp::now())
        } else {
            self.alarms = None;
            Ok(None)
        };

        self.agenda.next_alarm = next.unwrap_or_else(|error| {
            log::warn!("backup: {error}; will retry");
            None
        });
    }
}
