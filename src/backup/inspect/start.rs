//! Requests a run as a write to `run` does, without waiting for its end, and words the result of
//! a restore.

use super::errors::no_node;
use crate::backup::Backup;
use crate::backup::run::status::files::{BackupDir, Node};
use crate::backup::run::status::history::History;
use crate::backup::run::status::record::OwnerView;
use crate::backup::run::{RunReply, is_run_requested, select_tasks};
use crate::backup_api::backups::BackupError;
use crate::util::{escape, oneshot};
use crossbeam_channel::RecvTimeoutError;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long the scheduler may take to commit the request.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

pub fn request(
    backup: &Backup,
    backup_dir: &BackupDir,
    node: &str,
    strategy: &str,
) -> Result<(), BackupError> {
    backup_dir.catch_up()?;
    let node = backup_dir.node(node).ok_or_else(|| no_node(node))?;
    check(backup_dir, &node, strategy)?;

    let began = Instant::now();
    let ended = oneshot::call(|done| backup.request_job(&node.name, "run", strategy, done));
    while !is_run_requested(backup_dir, &node) {
        let why = match ended.recv_timeout(POLL_INTERVAL) {
            // The node's report has the result.
            Ok(reply) if reply.has_run() => break,
            Ok(reply) => format!("cannot start the backup: {}", escape::message(reply.why)),
            Err(RecvTimeoutError::Timeout) if began.elapsed() < COMMIT_TIMEOUT => continue,
            Err(_) => "the request is not confirmed: the backup may still start".to_owned(),
        };
        return Err(BackupError::Unavailable(why));
    }
    Ok(())
}

/// Returns the result of a restore as the console shows it.
pub fn restore_result(reply: RunReply) -> Result<(), BackupError> {
    let why = format!("the restore failed: {}", escape::line(&reply.why));
    match reply.errno {
        0 => Ok(()),
        errno if reply.has_run() || errno == libc::EINVAL => Err(BackupError::Invalid(why)),
        libc::ENOENT => Err(BackupError::NotFound(why)),
        _ => Err(BackupError::Unavailable(why)),
    }
}

/// Fails if the node's host would reject the request, or could not take it up now.
fn check(backup_dir: &BackupDir, node: &Node, strategy: &str) -> Result<(), BackupError> {
    let name = escape::message(&node.name);
    let (mut tasks, _) = backup_dir.tasks(node);
    tasks.retain(|task| !task.is_of_streams());
    select_tasks(tasks, strategy).map_err(|why| BackupError::Invalid(escape::message(why)))?;
    if !backup_dir.host(node).is_some_and(|host| backup_dir.is_active(&host)) {
        return Err(BackupError::Unavailable(format!("the host of {name} is unavailable")));
    }
    let history = History::load(backup_dir, node);
    // The history can still have a run whose daemon has died.
    let is_running = history.tasks.values().any(|record| record.is_running())
        && OwnerView::read(backup_dir, node, &history).report.activity.is_some();
    match is_running || is_run_requested(backup_dir, node) {
        true => Err(BackupError::Busy(format!("a backup of {name} is already in progress"))),
        false => Ok(()),
    }
}
