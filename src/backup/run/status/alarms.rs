//! Publishes the alarms in the verdicts on all nodes.
//!
//! The coordinator does it, because the host that should have made the backups may be down. It
//! lists them in `/backup/alarms`, and runs the strategy's `notify` command once for each.

use super::files::{BackupDir, Node};
use super::health::{Alarm, Condition, Onset, Verdict};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::run::command::hook;
use crate::cluster::UNHEALTHY;
use crate::error::Error;
use crate::tree::{Ino, TREE_NODE};
use crate::util::escape;
use crate::util::threads;
use jiff::{SignedDuration, Timestamp};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The file in `/backup` that lists the open alarms, one per line.
const ALARMS: &str = "alarms";

/// How long a [`Condition`] may last before it is an alarm. Covers the restart of a host.
const GRACE: SignedDuration = SignedDuration::from_mins(10);

impl BackupDir {
    /// Returns the lines of the alarms file.
    pub(crate) fn published_alarms(&self) -> BTreeSet<String> {
        let text = self.read(Ino::BACKUP, ALARMS).unwrap_or_default();
        String::from_utf8_lossy(&text).lines().map(str::to_owned).collect()
    }
}

/// The coordinator's memory of the conditions that are or may become alarms.
#[derive(Default)]
pub(crate) struct Publisher {
    /// When the alarm begins, by the node's directory and the condition.
    begins: BTreeMap<(Ino, Condition), Timestamp>,
}

impl Publisher {
    /// Writes the open alarms and the list of other unhealthy nodes. Logs and notifies the alarms
    /// that are new.
    ///
    /// Returns when the next alarm begins if nothing changes before then.
    pub fn publish<'a>(
        &mut self,
        backup_dir: &BackupDir,
        verdicts: impl Iterator<Item = &'a (Node, Verdict)>,
        now: Timestamp,
    ) -> Result<Option<Timestamp>, Error> {
        let before = std::mem::take(&mut self.begins);
        let published = backup_dir.published_alarms();
        let mut alarms = String::new();
        let mut unhealthy = String::new();
        let mut later = Vec::new();

        for (node, verdict) in verdicts {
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
                alarms += &(line + "\n");
            }

            // The tree's node is made by its first backup, which is then under way.
            let is_beginning = node.name == TREE_NODE && verdict.health.is_waiting();
            if !verdict.is_healthy() && verdict.alarms.is_empty() && !is_beginning {
                let what = if verdict.health.is_waiting() { "no backup yet" } else { "failed" };
                let name = escape::line(&node.name);
                unhealthy += &format!("{name}: {what}; see `keepfs backup status`\n");
            }
        }

        write_list(backup_dir, ALARMS, &alarms)?;
        write_list(backup_dir, UNHEALTHY, &unhealthy)?;
        Ok(later.into_iter().min())
    }

    /// Withdraws the list of unhealthy nodes, which a coordinator of an older release would never
    /// update. A newer one writes it again.
    pub fn resign(self, backup_dir: &BackupDir) -> Result<(), Error> {
        write_list(backup_dir, UNHEALTHY, "")
    }
}

/// Writes a file in `/backup`, but creates no empty one.
fn write_list(backup_dir: &BackupDir, name: &str, text: &str) -> Result<(), Error> {
    if text.is_empty() && backup_dir.read(Ino::BACKUP, name).is_none() {
        return Ok(());
    }
    backup_dir.put(Ino::BACKUP, name, text.as_bytes())
}

/// Runs the alarm's `notify` command on a background thread, if it has one that a replica may run.
fn notify(backup_dir: &BackupDir, node: &Node, alarm: &Alarm) {
    let Some(task) = &alarm.notifier else { return };
    let Some(command) = task.strategy.notify.clone() else { return };
    if !backup_dir.notifies_from_replica(node, task) || backup_dir.0.tree().is_rehearsal() {
        return;
    }

    let limit = task.timeouts.hook;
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
