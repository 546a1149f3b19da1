//! Runs prunes, and publishes the retention plan in each node's `prune`.

use super::schedule::PruneMode;
use super::{Message, Scheduler};
use crate::backup::catalog::{SNAPSHOTS, newest_first};
use crate::backup::engine::PrunePlan;
use crate::backup::error::error_text;
use crate::backup::gc::prune::{Outcome, Pruner, Repack};
use crate::backup::gc::prune_budget::DeferredRepack;
use crate::backup::gc::retention::{RetentionPlan, candidates};
use crate::backup::model::manifest::{Packs, timestamp};
use crate::backup::repository::write_lock::WriteLocks;
use crate::backup::run::job::confirm_owner;
use crate::backup::run::lock::RunLocks;
use crate::backup::run::progress::RunProgress;
use crate::backup::run::requests::forwarded::RunRequest;
use crate::backup::run::requests::reply::RunReply;
use crate::backup::run::scheduler::node_state::ActiveJob;
use crate::backup::run::status::files::{BackupDir, Node};
use crate::backup::strategy::DEFAULT_LOCK;
use crate::backup::strategy::task::Task;
use crate::backup::transfer::peers::Peers;
use crate::error::Error;
use crate::tree::{Ino, Zxid};
use crate::util::escape;
use crate::util::threads;
use bytesize::ByteSize;
use jiff::Timestamp;
use jiff::Zoned;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum delay between two plans, per snapshot in the plan. It keeps the cost of a new
/// snapshot constant however many there are.
const PLAN_DELAY_PER_SNAPSHOT: Duration = Duration::from_millis(5);
/// The request that prunes and reclaims space.
const YES: &str = "yes";
/// The request for a dry run.
const PLAN: &str = "plan";
/// The request of `keepfs backup free --purge`.
const PURGE: &str = "purge";

/// The inputs of one prune, which executes on its own thread.
struct PruneJob {
    locks: Arc<RunLocks>,
    pruner: Arc<Pruner>,
    peers: Arc<dyn Peers>,
    write_locks: Arc<WriteLocks>,
    backup_dir: BackupDir,
    node: Node,
    rules: Vec<Task>,
    mode: PruneMode,
    progress: Arc<RunProgress>,
}

impl Scheduler {
    pub(super) fn handle_prune_request(&mut self, node: &Node, ino: Ino, request: &RunRequest) {
        let mode = match &*request.what {
            YES => PruneMode::Reclaim,
            PLAN => PruneMode::DryRun,
            PURGE => PruneMode::Purge,
            what => {
                let refusal = format!("write `yes` or `plan`, not {}", what.escape_debug());
                return self.refuse(node, ino, request, refusal);
            }
        };

        self.start_prune(node, mode, request.trigger(), vec![ino]);
    }

    /// Starts a due prune. Without a `keep` rule or a forgotten snapshot it ends at once.
    pub(super) fn start_due_prune(&mut self, node: &Node, mode: PruneMode) {
        let has_forgotten = || {
            let mut all = newest_first(&*self.catalog, &node.name).into_iter().flatten();
            all.any(|(_, manifest)| manifest.is_forgotten())
        };

        if self.retention_rules(node).iter().any(|task| task.strategy.keep.is_some())
            || mode == PruneMode::Reclaim && has_forgotten()
        {
            self.start_prune(node, mode, "by its rules".to_owned(), Vec::new());
        } else if let Some(owned) = self.owned.get_mut(&node.name) {
            owned.history.prunes.record_start(mode);
            owned.history.prunes.record_end(mode, Timestamp::now());
        }
    }

    /// Returns the tasks whose `keep` rules apply. A rule in the time zone of an absent observer
    /// keeps everything.
    fn retention_rules(&self, node: &Node) -> Vec<Task> {
        let now = self.owned.get(&node.name).filter(|it| !it.is_absent()).map(|it| it.now());
        let zone = now.as_ref().map(Zoned::time_zone);
        let mut rules = self.backup_dir.retention_rules(node);
        for Task { strategy, .. } in &mut rules {
            strategy.keep = strategy.keep.take().and_then(|keep| keep.on_host(zone));
        }
        rules
    }

    /// Returns the zxid of the last change to any of the node's manifests.
    fn last_change(&self, node: &Node) -> Zxid {
        let tree = self.backup_dir.0.tree();
        let snapshots = tree.lookup(node.directory, SNAPSHOTS.as_bytes());
        let Ok(snapshots) = snapshots else { return 0 };
        let mut last = tree.attributes(snapshots).map_or(0, |found| found.pzxid);
        let _ = tree.list(snapshots, 0, &mut |entry| {
            last = last.max(tree.attributes(entry.ino).map_or(0, |found| found.mzxid));
            true
        });
        last
    }

    fn start_prune(&mut self, node: &Node, mode: PruneMode, trigger: String, requests: Vec<Ino>) {
        let rules = self.retention_rules(node);
        let Some(owned) = self.owned.get_mut(&node.name) else { return };
        let active = ActiveJob::new(trigger, requests, "looking for unused data");
        let job = PruneJob {
            locks: self.runner.locks.clone(),
            pruner: self.pruner.clone(),
            peers: self.runner.peers.clone(),
            write_locks: self.runner.write_locks.clone(),
            backup_dir: self.backup_dir.clone(),
            node: node.clone(),
            rules,
            mode,
            progress: active.progress.clone(),
        };
        owned.history.prunes.record_start(mode);
        owned.running = Some(active);
        owned.status_written_at = None;
        let (sender, name) = (self.sender.clone(), node.name.clone());
        let run = move || {
            drop(sender.send(Message::PruneFinished { result: job.run(), node: name, mode }))
        };
        if let Err(error) = threads::spawn_child("backup prune", run) {
            let _ = self.sender.send(Message::PruneFinished {
                result: Err(error.into()),
                node: node.name.clone(),
                mode,
            });
        }
    }

    /// Publishes the report of a finished prune and replies to the requests that wait for it.
    pub(super) fn finish_prune(
        &mut self,
        name: &str,
        mode: PruneMode,
        result: Result<String, Error>,
    ) {
        let Some(owned) = self.owned.get_mut(name) else { return };
        let Some(running) = owned.running.take() else { return };
        owned.history.prunes.record_end(mode, Timestamp::now());

        let at = timestamp(Timestamp::now());
        let head = format!("looked = {at}\nasked = {}\n", escape::line(&running.trigger));
        let (errno, why) = match &result {
            Ok(_) => (0, String::new()),
            Err(error) => {
                log::error!("backup of {name}: cannot prune: {error}");
                (error.errno(), escape::line(error_text(error)))
            }
        };
        owned.prune.failure = result.is_err().then(|| why.clone());
        owned.prune.report = match result {
            Ok(text) => (head + &text, "ok".to_owned()),
            Err(_) => (head, format!("failed: {why}")),
        };
        (owned.prune.plan_inputs, owned.status_written_at) = (None, None);

        let mut reply = RunReply::ended(errno, why);
        reply.report = self.backup_dir.node(name).and_then(|node| self.publish_plan(&node));
        running.finish(&self.backup_dir, &reply);
    }

    /// Writes the retention plan to the node's `prune` if the rules or the manifests have changed.
    /// Returns the new text.
    pub(super) fn publish_plan(&mut self, node: &Node) -> Option<String> {
        let rules = self.retention_rules(node);
        let state = &self.owned.get(&node.name)?.prune;
        let same_rules = state.plan_inputs.as_ref().is_some_and(|(before, _)| *before == rules);
        let wait = state.next_plan_at.and_then(|at| at.checked_duration_since(Instant::now()));
        if let Some(wait) = wait.filter(|_| same_rules) {
            self.agenda.visit_at(&node.name, Timestamp::now() + wait);
            return None;
        }

        let inputs = (rules, self.last_change(node));
        let owned = self.owned.get_mut(&node.name)?;
        if owned.prune.plan_inputs.as_ref() == Some(&inputs) {
            return None;
        }

        let has_new_report = owned.prune.plan_inputs.is_none() && !owned.prune.report.1.is_empty();
        let trusted = self.backup_dir.trusted_hosts(node);
        let candidates = match candidates(&*self.catalog, &node.name, &trusted) {
            Ok(candidates) if candidates.is_empty() && !has_new_report => return None,
            Ok(candidates) => candidates,
            Err(error) => {
                log::warn!("backup of {}: {error}", node.name);
                return None;
            }
        };
        owned.prune.next_plan_at =
            Some(Instant::now() + PLAN_DELAY_PER_SNAPSHOT * candidates.len() as u32);
        let (head, end) = &owned.prune.report;
        let plan = RetentionPlan::new(&inputs.0, candidates).render();
        let end = if end.is_empty() { String::new() } else { format!("\n{end}\n") };
        let text = format!("{head}{plan}{end}").trim_start().to_owned();
        match self.backup_dir.put(node.directory, "prune", text.as_bytes()) {
            Ok(()) => owned.prune.plan_inputs = Some(inputs),
            Err(error) => log::warn!("backup of {}: {error}", node.name),
        }
        Some(text)
    }
}

impl PruneJob {
    /// Runs the prune and returns the lines of its report.
    fn run(self) -> Result<String, Error> {
        let PruneJob {
            pruner, peers, write_locks, backup_dir, node, rules, mode, progress, ..
        } = &self;
        let locks = rules.iter().map(|task| task.strategy.lock.as_deref());
        let lock =
            locks.into_iter().next().unwrap_or(Some(DEFAULT_LOCK)).filter(|_| mode.reclaims());
        let _ticket = lock.map(|lock| self.locks.acquire(lock, node, progress)).transpose()?;
        confirm_owner(backup_dir, &**peers, node)?;
        let trusted = backup_dir.trusted_hosts(node);

        let repack = match mode {
            PruneMode::DryRun => {
                let plan = pruner.estimate(&node.name, rules, &trusted)?;
                return Ok(plan.map(|leaner| format_sizes(&leaner)).unwrap_or_default());
            }
            PruneMode::Forget => Repack::AfterLosses,
            PruneMode::Reclaim => Repack::Sparse,
            PruneMode::Purge => Repack::Thorough,
        };

        let _claim = loop {
            match write_locks.try_lock_prune(&node.name) {
                Some(claim) => break claim,
                None => progress.wait_for_stream()?,
            }
        };
        let (Outcome { going, back, gone, leaner }, deferred) =
            pruner.prune(&node.name, rules, &trusted, repack)?;
        let mut text = String::new();
        for (key, count) in [("marked", going), ("unmarked", back), ("removed", gone)] {
            if count > 0 {
                text += &format!("{key} = {count} snapshots\n");
            }
        }
        text += &leaner.map(|leaner| format_sizes(&leaner)).unwrap_or_default();
        match deferred {
            Some(deferred) if deferred.is_stuck => Err(Error::Backup(format!(
                "no space to prune: {}; free some space on that disk",
                describe(&deferred)
            ))),
            // Later prunes leave the packs that are mostly in use.
            Some(deferred) if *mode == PruneMode::Purge => {
                Ok(format!("{text}deferred = {}; repeat the purge\n", describe(&deferred)))
            }
            Some(deferred) => Ok(format!(
                "{text}deferred = {}; pruning continues after the grace period\n",
                describe(&deferred)
            )),
            None => Ok(text),
        }
    }
}

fn describe(DeferredRepack { unused, min_budget, budget, .. }: &DeferredRepack) -> String {
    let [unused, min_budget, room] = [*unused, *min_budget, budget.bytes].map(ByteSize);
    let replica = &budget.replica;
    format!(
        "{unused} are unused, the next step copies {min_budget}, and {replica} had room for {room}"
    )
}

fn format_sizes(plan: &PrunePlan) -> String {
    let format_packs =
        |packs: &Packs| format!("{} in {} files", ByteSize(packs.bytes), packs.count);
    format!(
        "frees = {}\nleaves = {}\nbytes = frees:{} leaves:{}\n",
        format_packs(&plan.goes),
        format_packs(&plan.stays),
        plan.goes.bytes,
        plan.stays.bytes
    )
}
