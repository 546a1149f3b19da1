//! Publishes the alarms in the verdicts on all nodes.
//!
//! The coordinator does it, because the host that should have made the backups may be down. It
//! lists them in `/backup/alarms`, and runs the strategy's `notify` command once for each. Two
//! more files give `keepfs status` the nodes' other problems, and the remedies. Each node also gets
//! a copy of its own problems (`node_problems`).

use super::files::{BackupDir, Node};
use super::health::{Alarm, Condition, Onset, Verdict};
use super::node_problems;
use super::remedy::Remedy;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::run::command::hook;
use crate::cluster::{ALARMS_MAX, BackupAdvice, UNHEALTHY};
use crate::error::Error;
use crate::tree::{Ino, TREE_NODE};
use crate::util::escape;
use crate::util::threads;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The file in `/backup` that lists the open alarms, one per line.
const ALARMS: &str = "alarms";
/// The same list with the causes of private nodes, which tell one of their alarms from the next.
/// Only root can read it.
const FULL_ALARMS: &str = ".alarms";

const PRIVATE_CAUSE: &str = "the node is private; `keepfs backup status` has the cause";

/// How long a [`Condition`] may last before it is an alarm. Covers the restart of a host.
const GRACE: SignedDuration = SignedDuration::from_mins(10);

impl BackupDir {
    /// Returns the [`Alarm::line`] of each published alarm.
    pub(crate) fn published_alarms(&self) -> BTreeSet<String> {
        let lists =
            [ALARMS, FULL_ALARMS].map(|name| self.read(Ino::BACKUP, name).unwrap_or_default());
        String::from_utf8_lossy(&lists.concat()).lines().map(str::to_owned).collect()
    }
}

/// The coordinator's memory of the conditions that are or may become alarms.
#[derive(Default)]
pub(crate) struct Publisher {
    /// When the alarm begins, by the node's directory and the condition.
    begins: BTreeMap<(Ino, Condition), Timestamp>,
}

impl Publisher {
    /// Writes the open alarms and the other problems of the nodes. Logs and notifies the alarms
    /// that are new.
    ///
    /// Returns when the next alarm begins if nothing changes before then.
    pub fn publish<'a>(
        &mut self,
        backup_dir: &BackupDir,
        me: &str,
        verdicts: impl Iterator<Item = &'a (Node, Verdict)>,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, Error> {
        let before = std::mem::take(&mut self.begins);
        let published = backup_dir.published_alarms();
        let mut full_alarms = String::new();
        let mut alarms = Vec::new();
        let mut others = Vec::new();
        let mut later = Vec::new();
        let mut by_node = Vec::new();

        for (node, verdict) in verdicts {
            let mut own = Vec::new();
            for alarm in verdict.alarms.iter().chain(&verdict.pending) {
                let begins = match alarm.onset {
                    Onset::At(begins) => begins,
                    Onset::AfterGrace(condition) => {
                        let key = (node.directory, condition);
                        let begins = match alarm.is_published {
                            true => Timestamp::MIN,
                            false => before.get(&key).copied().unwrap_or(now + GRACE),
                        };
                        self.begins.insert(key, begins);
                        begins
                    }
                };
                if begins > now {
                    later.push(begins);
                    continue;
                }

                let line = alarm.line(&node.name);
                if !published.contains(&line) {
                    log::error!("backup of {line}");
                    notify(backup_dir, node, alarm);
                }
                full_alarms += &format!("{line}\n");
                let shown = if shows_causes(backup_dir, node) { line } else { private_line(node) };
                own.push(advice(node, verdict, shown, alarm.remedy));
            }

            let other = other_problem(backup_dir, node, verdict);
            alarms.extend(own.iter().cloned());
            others.extend(other.clone());
            own.extend(other);
            by_node.push((node, own));
        }

        write_list(backup_dir, FULL_ALARMS, &full_alarms)?;
        write_lists(backup_dir, &alarms, others)?;
        for (node, problems) in by_node {
            node_problems::write(backup_dir, me, node, problems)?;
        }
        Ok(later.into_iter().min())
    }
}

fn write_lists(
    backup_dir: &BackupDir,
    alarms: &[BackupAdvice],
    mut others: Vec<BackupAdvice>,
) -> Result<(), Error> {
    let message = |it: &BackupAdvice| format!("{}\n", it.message);
    let json = |it: &BackupAdvice| format!("{}\n", serde_json::json!(it));

    // Readers see only the start of a long list, so what is critical comes first.
    others.sort_by_key(|it| !it.lost);
    let mut all = Vec::from_iter(alarms.iter().chain(&others));
    all.sort_by_key(|it| !it.lost && !it.exposes_key);

    // No problem is seen without its advice, and no alarm is held up by it.
    let records = first_lines(all.into_iter().map(json));
    let advised = write_list(backup_dir, BackupAdvice::FILE, &records);
    write_list(backup_dir, ALARMS, &String::from_iter(alarms.iter().map(message)))?;
    write_list(backup_dir, UNHEALTHY, &first_lines(others.iter().map(message)))?;
    advised
}

/// Returns the worst problem of a node that is not an open alarm.
fn other_problem(backup_dir: &BackupDir, node: &Node, verdict: &Verdict) -> Option<BackupAdvice> {
    let problem = |cause: &str, remedy| {
        advice(node, verdict, escape::message(format!("{}: {cause}", node.name)), remedy)
    };

    // The tree's node is made by its first backup, which is then under way.
    if verdict.health.is_waiting() {
        let cause = match verdict.awaited.as_ref().filter(|_| shows_causes(backup_dir, node)) {
            Some(source) => format!("no backup yet of {source}"),
            None => "no backup yet".to_owned(),
        };
        return (node.name != TREE_NODE).then(|| problem(&cause, verdict.first_backup));
    }

    let worst = (verdict.failures.iter().chain(&verdict.notices))
        .filter(|it| it.remedy.is_some())
        .filter(|it| verdict.alarms.iter().all(|alarm| alarm.message != it.message))
        .min_by_key(|it| it.remedy != Some(Remedy::ReplaceData))?;
    let cause = match shows_causes(backup_dir, node) {
        true => &worst.message,
        false => PRIVATE_CAUSE,
    };
    Some(problem(cause, worst.remedy?))
}

fn private_line(node: &Node) -> String {
    escape::line(format!("{}: {PRIVATE_CAUSE}", node.name))
}

/// The tree's node is private because of its snapshots, and not of its causes.
fn shows_causes(backup_dir: &BackupDir, node: &Node) -> bool {
    node.name == TREE_NODE || has_public_status(backup_dir, node)
}

/// A cause can quote a command or its output, and every user can read the cluster's status.
fn has_public_status(backup_dir: &BackupDir, node: &Node) -> bool {
    let tree = backup_dir.0.tree();
    let directories = [Ino::ROOT, Ino::BACKUP, Ino::BACKUP_NODE, node.directory];

    directories.into_iter().all(|ino| tree.has_mode_bits(ino, 0o011))
        && tree
            .lookup(node.directory, b"status")
            .ok()
            .is_none_or(|ino| tree.has_mode_bits(ino, 0o044))
}

fn advice(node: &Node, verdict: &Verdict, message: String, remedy: Remedy) -> BackupAdvice {
    let absent_host = match remedy {
        Remedy::StartHost => verdict.host.clone(),
        Remedy::CompleteCopies => verdict.absent_holder.clone(),
        _ => None,
    };

    BackupAdvice {
        absent_host,
        message,
        remedy: remedy.describe(&node.name),
        lost: remedy == Remedy::ReplaceData,
        exposes_key: remedy == Remedy::ProtectKey,
    }
}

/// Joins as many lines as a reader takes.
fn first_lines(lines: impl Iterator<Item = String>) -> String {
    let mut bytes = 0;
    let fits = |line: &String| {
        bytes += line.len();
        bytes <= ALARMS_MAX
    };
    lines.take_while(fits).collect()
}

/// Writes a file in `/backup`, but creates no empty one.
fn write_list(backup_dir: &BackupDir, name: &str, text: &str) -> Result<(), Error> {
    if text.is_empty() && backup_dir.read(Ino::BACKUP, name).is_none() {
        return Ok(());
    }

    let mode = if name == FULL_ALARMS { 0o600 } else { 0o644 };
    backup_dir.put_with_mode(Ino::BACKUP, name, text.as_bytes(), mode)
}

/// Runs the alarm's `notify` command on a background thread, if it has one that a replica may run.
fn notify(backup_dir: &BackupDir, node: &Node, alarm: &Alarm) {
    let Some(task) = &alarm.notifier else { return };
    let Some(command) = task.strategy.notify.clone() else { return };
    if !backup_dir.notifies_from_replica(node, task) || backup_dir.0.tree().is_rehearsal() {
        return;
    }

    let limit = task.strategy.timeouts.hook;
    let line = alarm.line(&node.name);
    let node = node.name.clone();
    let run = move || {
        let variables = [("KEEPFS_ALARM", &*line)];
        let tally = ProgressTracker::default();
        if let Err(error) = hook(&node, &command, &variables, &tally, Duration::ZERO, limit) {
            log::error!("backup of {node}: cannot report an alarm: {error}");
        }
    };
    if let Err(error) = threads::spawn_child("backup alarm", run) {
        log::error!("{error}");
    }
}
