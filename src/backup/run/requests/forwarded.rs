//! Forwards requests such as `echo full > run` from any host to the node's owner.
//!
//! A request is a file in `/backup/.orders`. The owner sees the file, does the work and writes the
//! reply into it. The request therefore survives a restart of the owner. It is deleted when the
//! requester's session ends.

use super::reply::{ReplyDone, RunReply};
use crate::backup::model::manifest::timestamp;
use crate::backup::run::status::files::{BackupDir, Node};
use crate::backup::strategy::Kind;
use crate::error::Error;
use crate::tree::Ino;
use crate::util::escape;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// The control files of a node that request a run, a prune and a drill.
pub const RUN: &str = "run";
pub const PRUNE: &str = "prune";
pub const DRILL: &str = "drill";
/// The request that cancels the work in progress.
pub const CANCEL: &str = "cancel";
/// The request that runs every task. The space keeps it apart from the names of tasks.
pub const ALL_TASKS: &str = "all tasks";
/// How long a request waits for an inactive owner. Covers a restart.
const OWNER_TIMEOUT: Duration = Duration::from_secs(15);

/// The JSON content of a request file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RunRequest {
    pub node: String,
    /// [`RUN`], [`PRUNE`] or [`DRILL`].
    pub file: String,
    /// The text written to `file`. For a run: a strategy's name, a kind or [`CANCEL`].
    pub what: String,
    /// Whether the text was [`ALL_TASKS`]. Then `what` is `auto`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    all_tasks: bool,
    /// The name of the requesting replica.
    pub by: String,
    pub answer: Option<RunReply>,
}

impl RunRequest {
    /// Returns the text that selects the tasks of a run.
    pub fn selector(&self) -> &str {
        if self.all_tasks { ALL_TASKS } else { &self.what }
    }

    /// Returns the request as a report names it.
    pub fn trigger(&self) -> String {
        format!("{}, at {}", self.selector(), self.by)
    }
}

/// This host's requests that have no reply yet.
pub struct PendingRequests {
    backup_dir: BackupDir,
    me: String,
    pending: Vec<PendingRequest>,
}

struct PendingRequest {
    ino: Ino,
    node: Node,
    file: &'static str,
    /// The time since which the node's owner has been inactive.
    owner_absent_since: Option<Instant>,
    done: ReplyDone,
}

impl PendingRequests {
    pub fn new(backup_dir: BackupDir, me: String) -> PendingRequests {
        PendingRequests { backup_dir, me, pending: Vec::new() }
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Sends a request to the node's owner. Calls `done` with the reply.
    pub fn submit(&mut self, node: &str, file: &'static str, argument: &str, done: ReplyDone) {
        let Some(node) = self.backup_dir.node(node) else { return done(RunReply::no_node(node)) };
        match self.post(&node, file, argument) {
            Ok(ino) => self.pending.push(PendingRequest {
                ino,
                node,
                file,
                owner_absent_since: None,
                done,
            }),
            Err(error) => {
                log::warn!("backup of {}: cannot request {argument}: {error}", node.name);
                done(RunReply::refused_for(&error));
            }
        }
    }

    fn post(&self, node: &Node, file: &str, what: &str) -> Result<Ino, Error> {
        let by = self.me.clone();
        let all_tasks = file == RUN && what == ALL_TASKS;

        if what != CANCEL {
            let now = timestamp(Timestamp::now());
            let text = format!("asked = {}, at {by}\nsince = {now}\n", escape::line(what));
            // The kernel holds the inode lock until the requesting write returns, which takes as
            // long as the run. Replace the file so that readers do not block.
            self.backup_dir.replace_inode(node.directory, file, text.as_bytes())?;
        }

        let what = if all_tasks { Kind::Auto.name() } else { what };
        let (node, file, what) = (node.name.clone(), file.to_owned(), what.to_owned());
        let request = RunRequest { node, file, what, all_tasks, by, answer: None };
        self.backup_dir
            .create_request(&serde_json::to_vec(&request).expect("an order is plain data"))
    }

    /// Completes the requests that have a reply.
    pub fn poll(&mut self) {
        for mut request in std::mem::take(&mut self.pending) {
            match self.poll_reply(&mut request) {
                None => self.pending.push(request),
                Some(answer) => {
                    self.backup_dir.remove_request(request.ino);
                    (request.done)(answer);
                }
            }
        }
    }

    /// Returns the owner's reply, or a local failure if none can arrive. `None` means that the
    /// request is still pending.
    fn poll_reply(&self, request: &mut PendingRequest) -> Option<RunReply> {
        let Some(text) = self.backup_dir.content(request.ino) else {
            let why = "the session that made the request has ended";
            return Some(RunReply::refused(libc::EIO, why));
        };
        if let Ok(RunRequest { answer: Some(answer), .. }) = serde_json::from_slice(&text) {
            return Some(answer);
        }
        let owner = self
            .backup_dir
            .host(&request.node)
            .filter(|name| self.backup_dir.replicas().contains(name))
            .or_else(|| self.backup_dir.observer(&request.node));
        if owner.as_deref().is_some_and(|owner| self.backup_dir.is_active(owner)) {
            request.owner_absent_since = None;
            return None;
        }
        let since = *request.owner_absent_since.get_or_insert_with(Instant::now);
        if owner.is_some() && since.elapsed() < OWNER_TIMEOUT {
            return None;
        }
        let why = match owner {
            Some(owner) => format!("the node's host {owner} is not available"),
            None => {
                "no replica runs this node's backups: write a replica's name into `host`".to_owned()
            }
        };
        let text = format!("failed: {why}\n");
        if let Err(error) =
            self.backup_dir.put(request.node.directory, request.file, text.as_bytes())
        {
            log::warn!("backup of {}: {error}", request.node.name);
        }
        Some(RunReply::refused(libc::EHOSTDOWN, why).with_report(text))
    }

    /// Fails all pending requests with ESHUTDOWN.
    pub fn fail_all(&mut self) {
        for request in self.pending.drain(..) {
            (request.done)(RunReply::stopping());
        }
    }
}

/// Returns the unanswered requests of all hosts.
pub fn unanswered(backup_dir: &BackupDir) -> Vec<(Ino, RunRequest)> {
    let inos = backup_dir.list(Ino::BACKUP_ORDERS).into_iter().map(|(ino, _)| ino);
    let read =
        |ino| Some((ino, serde_json::from_slice::<RunRequest>(&backup_dir.content(ino)?).ok()?));
    inos.filter_map(read).filter(|(_, request)| request.answer.is_none()).collect()
}

/// Returns whether a request for a run of `node` is waiting or in progress.
pub fn is_run_requested(backup_dir: &BackupDir, node: &Node) -> bool {
    let mut requests = unanswered(backup_dir).into_iter();
    requests.any(|(_, it)| it.node == node.name && it.file == RUN && it.what != CANCEL)
}

/// Writes the reply into a request file. Does nothing if the request was deleted.
pub fn reply(backup_dir: &BackupDir, ino: Ino, answer: RunReply) -> Result<(), Error> {
    let Some(text) = backup_dir.content(ino) else { return Ok(()) };
    let Ok(mut request) = serde_json::from_slice::<RunRequest>(&text) else { return Ok(()) };
    let mut write = |answer| {
        request.answer = Some(answer);
        backup_dir.overwrite(ino, &serde_json::to_vec(&request).expect("an order is plain data"))
    };

    // A request that stays unanswered runs again, so a report for which there is no room must go.
    let mut brief = answer.clone();
    let has_report = brief.report.take().is_some();
    match write(answer).or_else(|error| if has_report { write(brief) } else { Err(error) }) {
        Err(error) if error.errno() != libc::ENOENT => Err(error),
        _ => Ok(()),
    }
}
