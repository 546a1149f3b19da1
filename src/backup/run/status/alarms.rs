//! Publishes the alarms in the verdicts on all nodes.
//!
//! The coordinator does it, because the host that should have made the backups may be down. It
//! lists them in `/backup/alarms`. Two more files give `keepfs status` the nodes' other problems,
//! and the remedies. Each node also gets a copy of its own problems (`node_problems`).

use super::files::{BackupDir, Node};
use super::health::{Alarm, Condition, FailedRun, Onset, Verdict};
use super::node_problems;
use super::remedy::Remedy;
use crate::cluster::notifications::Urgency;
use crate::cluster::{ALARMS_MAX, BackupAdvice, UNHEALTHY};
use crate::error::Error;
use crate::tree::{Ino, TREE_NODE};
use crate::util::escape;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64;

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
    /// Writes the open alarms and the other problems of the nodes. Logs the alarms that are new.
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
        let mut unlisted = Vec::new();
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
                }
                full_alarms += &format!("{line}\n");
                own.push(alarm_advice(backup_dir, node, verdict, alarm));
            }

            let other = other_problems(backup_dir, node, verdict);
            alarms.extend(own.iter().cloned());
            others.extend(other.clone());
            own.extend(other);
            unlisted.extend(unlisted_problems(backup_dir, node, verdict, &own));
            by_node.push((node, own));
        }

        write_list(backup_dir, FULL_ALARMS, &full_alarms)?;
        write_list(backup_dir, BackupAdvice::UNLISTED, &first_lines(unlisted.iter().map(json)))?;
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

/// Returns the worst problem of a node that is not an open alarm, and each backup that has failed.
fn other_problems(backup_dir: &BackupDir, node: &Node, verdict: &Verdict) -> Vec<BackupAdvice> {
    let open = verdict.failed_runs.iter().filter(|it| it.until.is_none());
    let failures = open.map(|it| failure_advice(backup_dir, node, verdict, it));

    let mut all = Vec::from_iter(worst_problem(backup_dir, node, verdict));
    all.extend(failures);
    all.dedup_by(|one, other| one.topic == other.topic);
    all
}

/// Returns the problems of a node beside those that are `listed`. The hidden ones are never sent.
/// They only keep a message from saying that they have ended.
fn unlisted_problems(
    backup_dir: &BackupDir,
    node: &Node,
    verdict: &Verdict,
    listed: &[BackupAdvice],
) -> Vec<BackupAdvice> {
    let passed = verdict.failed_runs.iter().filter(|it| it.until.is_some());
    let passed = passed.map(|it| failure_advice(backup_dir, node, verdict, it));

    let remedies = verdict.failures.iter().chain(&verdict.notices).filter_map(|it| it.remedy);
    let remedies = remedies.chain(verdict.awaited.as_ref().map(|_| verdict.first_backup));
    let hidden = remedies.filter(|_| !listed.is_empty()).map(|remedy| BackupAdvice {
        urgency: Urgency::Explained,
        ..advice(backup_dir, node, verdict, String::new(), remedy, "")
    });

    let is_unlisted = |it: &BackupAdvice| listed.iter().all(|other| other.topic != it.topic);
    passed.chain(hidden).filter(|it| it.counts_now() && is_unlisted(it)).collect()
}

pub(crate) fn failure_advice(
    backup_dir: &BackupDir,
    node: &Node,
    verdict: &Verdict,
    run: &FailedRun,
) -> BackupAdvice {
    let (cause, task) = match shows_causes(backup_dir, node) {
        true => (&*run.message, &*run.task),
        false => (PRIVATE_CAUSE, ""),
    };
    let message = escape::message(format!("{}: {cause}", node.name));

    let urgency = if run.is_postponed { Urgency::Explained } else { Urgency::AtOnce };
    BackupAdvice {
        urgency,
        until: run.until.map(Timestamp::as_second),
        ..advice(backup_dir, node, verdict, message, run.remedy, &format!("failed {task}"))
    }
}

pub(crate) fn alarm_advice(
    backup_dir: &BackupDir,
    node: &Node,
    verdict: &Verdict,
    alarm: &Alarm,
) -> BackupAdvice {
    let (message, task) = match shows_causes(backup_dir, node) {
        true => (alarm.line(&node.name), alarm.task.as_deref()),
        false => (private_line(node), None),
    };
    advice(backup_dir, node, verdict, message, alarm.remedy, task.unwrap_or_default())
}

/// Returns `None` if that is a failed backup, or if there are only alarms.
fn worst_problem(backup_dir: &BackupDir, node: &Node, verdict: &Verdict) -> Option<BackupAdvice> {
    let problem = |cause: &str, remedy| {
        advice(
            backup_dir,
            node,
            verdict,
            escape::message(format!("{}: {cause}", node.name)),
            remedy,
            "",
        )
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
        .min_by_key(|it| it.remedy != Some(Remedy::ReplaceData))
        .filter(|it| verdict.failed_runs.iter().all(|run| run.message != it.message))?;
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

/// `detail` tells the problem from others of the node with the same remedy. It must be public.
fn advice(
    backup_dir: &BackupDir,
    node: &Node,
    verdict: &Verdict,
    message: String,
    remedy: Remedy,
    detail: &str,
) -> BackupAdvice {
    let topic = xxh3_64(format!("{}/{}/{detail}", node.name, remedy.describe("")).as_bytes());
    let absent_host = match remedy {
        Remedy::StartHost => verdict.host.clone(),
        Remedy::CompleteCopies => verdict.absent_holder.clone(),
        _ => None,
    };

    BackupAdvice {
        absent_host,
        host: verdict.host.clone().filter(|_| shows_causes(backup_dir, node)),
        topic: Some(format!("{topic:016x}")),
        urgency: Urgency::AfterAMinute,
        until: None,
        message,
        remedy: remedy.describe(&node.name),
        lost: remedy == Remedy::ReplaceData,
        exposes_key: remedy == Remedy::ProtectKey,
    }
}

fn json(advice: &BackupAdvice) -> String {
    format!("{}\n", serde_json::json!(advice))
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
