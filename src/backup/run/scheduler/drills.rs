//! Starts drills, on schedule or on a write to a node's `drill`, and reports their results.

use super::{Message, Scheduler};
use crate::backup::error::error_text;
use crate::backup::model::manifest::timestamp;
use crate::backup::read::verify::VerifyOptions;
use crate::backup::run::deadline::Deadline;
use crate::backup::run::requests::forwarded::{CANCEL, RunRequest};
use crate::backup::run::requests::reply::RunReply;
use crate::backup::run::scheduler::drill::{self, DrillResult};
use crate::backup::run::scheduler::node_state::ActiveJob;
use crate::backup::run::status::files::Node;
use crate::backup::run::status::history::HISTORY;
use crate::backup::run::status::{render, task_status};
use crate::backup::strategy::task::Task;
use crate::tree::Ino;
use crate::util::threads;
use jiff::{Timestamp, Zoned};
use std::sync::Arc;

impl Scheduler {
    pub(super) fn drill_if_due(
        &mut self,
        node: &Node,
        tasks: &[Task],
        strategy_mtime: Timestamp,
        now: &Zoned,
    ) {
        let Some(owned) = self.owned.get(&node.name) else { return };
        let due = self.driller.due(&node.name, tasks, &owned.history, strategy_mtime, now);
        if let Some(task) = due.filter(|_| owned.drilling.is_none()) {
            let options = drill::verify_options(task, &owned.history, now.timestamp());
            self.start_drill(node, task.clone(), options, Vec::new());
        }
    }

    /// Handles the requests in a node's `drill`. `yes` queues a full read and `check` of each
    /// task's newest snapshot, and `cancel` stops the current drill.
    pub(super) fn handle_drill_requests(
        &mut self,
        node: &Node,
        tasks: &[Task],
        requests: &[(Ino, RunRequest)],
    ) {
        for (ino, request) in requests {
            let Some(owned) = self.owned.get_mut(&node.name) else { return };
            match (&*request.what, &mut owned.drilling) {
                (CANCEL, Some(job)) => job.cancel(*ino, request),
                (_, Some(job)) if job.requests.contains(ino) => {}
                ("yes", drilling) => {
                    owned.drill_queue = task_status::with_streams(tasks);
                    let has_any = |task: &Task| self.driller.newest(&node.name, task).is_some();
                    // If no task has a snapshot, keep them so that the drill reports that.
                    if owned.drill_queue.iter().any(has_any) {
                        owned.drill_queue.retain(has_any);
                    }
                    match drilling {
                        Some(job) => job.requests.push(*ino),
                        None => self.drill_next(node, vec![*ino]),
                    }
                }
                (what, _) => {
                    let why = match what {
                        CANCEL => "no drill is running".to_owned(),
                        what => format!("write `yes`, not {}", what.escape_debug()),
                    };
                    self.refuse(node, *ino, request, why);
                }
            }
        }
    }

    /// Starts the next queued drill for `requests`.
    fn drill_next(&mut self, node: &Node, requests: Vec<Ino>) {
        let next = self.owned.get_mut(&node.name).and_then(|owned| owned.drill_queue.pop());
        let Some(task) = next else { return };

        let check = task.strategy.check.clone();
        self.start_drill(node, task, VerifyOptions { sample: None, check }, requests);
    }

    fn start_drill(&mut self, node: &Node, task: Task, options: VerifyOptions, requests: Vec<Ino>) {
        let Some(owned) = self.owned.get_mut(&node.name) else { return };
        let began = Timestamp::now();
        let has_snapshot = self.driller.newest(&node.name, &task).is_some();
        if has_snapshot {
            let drill = owned.history.drills.entry(task.id()).or_default();
            drill.past.began = Some(timestamp(began));
            drill.past.ended = None;
            drill.without_line = task == Task::of_streams();
            owned.pending_writes.insert(HISTORY, owned.history.to_json());
        }

        let job = ActiveJob::new(task.id(), requests, "reading");
        let read = {
            let driller = Arc::clone(&self.driller);
            let name = node.name.clone();
            let task = task.clone();
            let options = options.clone();
            let tally = Arc::clone(&job.progress.tally);
            let agent = owned.agent();
            move || driller.run(&name, &task, &options, &tally, agent)
        };

        let sender = self.sender.clone();
        let name = node.name.clone();
        let tally = Arc::clone(&job.progress.tally);
        let run = move || {
            let result = Deadline::after(task.strategy.timeouts.run).run(&tally, read);
            let drilled =
                DrillResult { node: name, task: task.id(), has_snapshot, began, options, result };
            let _ = sender.send(Message::DrillFinished(drilled));
        };

        match threads::spawn_child("backup drill", run) {
            Ok(_) => owned.drilling = Some(job),
            Err(error) => {
                log::error!("{error}");
                job.finish(&self.backup_dir, &RunReply::refused(libc::EAGAIN, error.to_string()));
            }
        }
        owned.flush(&self.backup_dir, node);
    }

    /// Records a finished drill. Starts the next queued one if it succeeded, and otherwise replies
    /// to the waiting requests.
    pub(super) fn finish_drill(&mut self, drilled: &DrillResult) {
        let Some(owned) = self.owned.get_mut(&drilled.node) else { return };
        owned.record_drill(drilled);
        let report = render::verify_report(&self.me, &drilled.result);
        owned.pending_writes.insert("drill", report.clone().into_bytes());
        if let Some(node) = self.backup_dir.node(&drilled.node) {
            owned.flush(&self.backup_dir, &node);
        }
        let (errno, why) = match &drilled.result {
            Ok(report) => report.problem().map_or((0, String::new()), |why| (libc::EIO, why)),
            Err(error) => (error.errno(), error_text(error)),
        };

        let Some(mut job) = owned.drilling.take() else { return };
        let goes_on = errno == 0 && !owned.drill_queue.is_empty();
        match self.backup_dir.node(&drilled.node).filter(|_| goes_on) {
            Some(node) => self.drill_next(&node, std::mem::take(&mut job.requests)),
            None => owned.drill_queue.clear(),
        }
        job.finish(&self.backup_dir, &RunReply::ended(errno, why).with_report(report));
    }
}
