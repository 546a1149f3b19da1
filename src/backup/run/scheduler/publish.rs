//! Publishes the copy matrix, the alarms and the `status` of this replica's nodes.

use super::Scheduler;
use crate::backup::run::scheduler::node_state::NodeState;
use crate::backup::run::status::alarms::Publisher;
use crate::backup::run::status::files::Node;
use crate::backup::run::status::health::Verdict;
use crate::backup::run::status::history::{HISTORY, OwnerReport, format_local};
use crate::backup::run::status::matrix;
use crate::backup::run::status::record::NodeRecord;
use crate::backup::run::status::sheet::StatusSheet;
use crate::backup::run::status::task_status::ABORTED;
use crate::backup::strategy::Fault;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};

impl Scheduler {
    /// Writes the history and the `status` of an owned node, and lowers `next_due` to its next due
    /// task.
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
        self.next_due = due.iter().map(|(_, at)| at).chain(&self.next_due).min().cloned();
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

        let now = Timestamp::now();
        let record = self.survey.record_with(node, owned.history.clone(), tasks, faults);
        if owned.agent().is_some() && !record.host_state.runs_backups() {
            // Nothing wakes the scheduler when the observer has a session again.
            self.next_due = Some(Zoned::now());
        }

        let verdict = record.verdict(now);
        self.write_status(node, &record, &verdict, now);
        self.notify_on_observer(node, &verdict.alarms);
    }

    fn write_status(&self, node: &Node, record: &NodeRecord, verdict: &Verdict, now: Timestamp) {
        let text = StatusSheet::new(record, verdict, now).to_text();
        if let Err(error) = self.backup_dir.put(node.directory, "status", text.as_bytes()) {
            log::warn!("backup of {}: {error}", node.name);
        }
    }

    /// Writes aborted streams and this replica's copy states, and does the coordinator's work.
    pub(super) fn publish(&mut self, nodes: &[Node]) {
        self.aborted.retain(|node, text| {
            let put = |node: Node| self.backup_dir.put(node.directory, ABORTED, text.as_bytes());
            self.backup_dir.node(node).is_some_and(|node| put(node).is_err())
        });

        let all = &self.survey.overviews;
        let rows = self.survey.copy_reports.rows(all);
        self.overview.set_copy_counts(rows.iter().map(|row| (&*row.node, row.there())));
        let copies = matrix::publish_location(&self.backup_dir, &self.me, &self.location)
            .and_then(|()| matrix::publish(&self.backup_dir, &self.me, all, &rows));

        let alarms = match self.backup_dir.is_coordinator(&self.me) {
            true => self.coordinate(nodes),
            false => self.alarms.take().map_or(Ok(()), |alarms| alarms.resign(&self.backup_dir)),
        };
        if let Err(error) = copies.and(alarms) {
            log::warn!("backup: {error}; will retry");
        }
    }

    /// Writes the alarms of all nodes, and the `status` of those without an owner.
    fn coordinate(&mut self, nodes: &[Node]) -> Result<(), Error> {
        let now = Timestamp::now();
        let mut verdicts = Vec::new();
        for node in nodes {
            let record = self.survey.record(node);
            let verdict = record.verdict(now);
            if !record.host_state.runs_backups() && self.backup_dir.is_orphan(node) {
                self.write_status(node, &record, &verdict, now);
            }
            verdicts.push((node, verdict));
        }

        let alarms = self.alarms.get_or_insert_with(Publisher::default);
        let next = alarms.publish(&self.backup_dir, &verdicts, now)?;
        let next = next.map(|next| next.to_zoned(TimeZone::system()));
        self.next_due = next.into_iter().chain(self.next_due.take()).min();
        Ok(())
    }
}
