//! The replica's side of a step.

use super::protocol::{Answer, Hook, Instruction, Report, SILENCE_MAX, Step, malformed};
use crate::backup::model::progress::ProgressTracker;
use crate::backup::restic::write::remote::BlobReceiver;
use crate::backup::run::command::{self, Output};
use crate::backup::run::paths::{Earlier, Scan};
use crate::backup::shell::timed_out;
use crate::backup::strategy::task::Task;
use crate::error::Error;
use crate::peers::rpc::call::Call;
use crossbeam_channel::{Receiver, Sender};
use jiff::tz::TimeZone;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How long an agent may take to end a step. Longer than it takes to kill a command.
const STOP_TIMEOUT: Duration = Duration::from_secs(18);
/// The size limit of a scan's findings, parts of which are stored in the tree.
const FINDINGS_BYTES_MAX: usize = 4 << 20;
/// The number of characters of an agent's error message that are kept.
const ERROR_CHARS_MAX: usize = 4096;

/// An idle connection, lent to a step. Its thread waits until `_returned` is dropped.
pub(super) struct Loan {
    pub call: Call,
    pub _returned: Sender<()>,
}

/// Runs steps on one observer. Once its agent has disconnected, all steps fail.
#[derive(Clone)]
pub struct AgentHandle {
    pub name: String,
    pub zone: TimeZone,
    /// The id of the token with which the observer enrolled.
    pub(crate) token: u64,
    pub(super) idle: Receiver<Loan>,
    pub(super) is_dismissed: Arc<AtomicBool>,
}

/// The destination of the data that a step sends.
enum Sink<'a> {
    None,
    Output(Output<'a>),
    Blobs(&'a mut BlobReceiver),
}

/// Runs a hook on the observer of `agent`, or else on this replica.
pub(crate) fn run_hook(
    agent: Option<&AgentHandle>,
    node: &str,
    command: &str,
    variables: &[(&str, &str)],
    tally: &ProgressTracker,
    stop_grace: Duration,
    limit: Option<Duration>,
) -> Result<(), Error> {
    let Some(agent) = agent else {
        return command::hook(node, command, variables, tally, stop_grace, limit);
    };
    agent.hook(node, Hook { stop_grace, limit, ..Hook::new(command, variables) }, tally)
}

impl AgentHandle {
    /// Makes the agent move on to the next replica, once it has no step in progress.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.store(true, Ordering::Relaxed);
    }

    pub fn hook(&self, node: &str, hook: Hook, tally: &ProgressTracker) -> Result<(), Error> {
        self.run(node, Step::Hook(hook), tally, Sink::None).map(drop)
    }

    /// Runs `command`, and passes what it prints to `sink`.
    pub fn produce(
        &self,
        node: &str,
        command: &str,
        tally: &ProgressTracker,
        sink: Output<'_>,
    ) -> Result<(), Error> {
        self.run(node, Step::Command(command.to_owned()), tally, Sink::Output(sink)).map(drop)
    }

    /// Makes one pass over the task's paths.
    pub fn scan(
        &self,
        node: &str,
        task: &Task,
        earlier: &Earlier,
        tally: &ProgressTracker,
        receiver: &mut BlobReceiver,
    ) -> Result<Scan, Error> {
        let earlier = serde_json::to_vec(earlier).map_err(malformed)?;
        let step = Step::Scan { task: task.id(), earlier };
        let findings = self.run(node, step, tally, Sink::Blobs(receiver))?;
        if findings.len() > FINDINGS_BYTES_MAX {
            return Err(malformed("the findings are too large"));
        }
        serde_json::from_slice(&findings).map_err(malformed)
    }

    /// Serves a step until it ends. Gives up on an agent that ignores a stop or a time limit, so
    /// that it cannot keep the lock.
    fn run(
        &self,
        node: &str,
        step: Step,
        tally: &ProgressTracker,
        mut sink: Sink<'_>,
    ) -> Result<Vec<u8>, Error> {
        let (grace, limit) = match &step {
            Step::Hook(hook) => (hook.stop_grace, hook.limit),
            _ => (Duration::ZERO, None),
        };
        let mut loan = self.idle.recv_timeout(SILENCE_MAX).map_err(|_| self.lost("it is gone"))?;
        let (call, lost) = (&mut loan.call, |error| self.lost(error));
        call.send(&Instruction::Run { node: node.to_owned(), step }).map_err(lost)?;
        let (began, mut stopped, mut counted) = (Instant::now(), None, 0);
        loop {
            match (call.receive().map_err(lost)?, &mut sink) {
                (Report::Progress { entries, size, read }, sink) => {
                    if matches!(sink, Sink::Blobs(_)) {
                        tally.set_found(entries, size);
                        tally.has_read(read.saturating_sub(counted));
                        counted = counted.max(read);
                    }
                    let answer = tally.reason().map_or(Answer::Continue, Answer::Stop);
                    call.send(&answer).map_err(lost)?;
                }
                (Report::Output(data), Sink::Output(write)) if !data.is_empty() => write(data)?,
                (Report::Blobs(request), Sink::Blobs(receiver)) => {
                    call.send(&Answer::Blobs(receiver.handle(request)?)).map_err(lost)?;
                }
                (Report::Done(result), _) => return result.map_err(|why| reported(&why)),
                _ => return Err(malformed("it does not belong to this step")),
            }
            if tally.is_stopped()
                && stopped.get_or_insert_with(Instant::now).elapsed() > grace + STOP_TIMEOUT
            {
                tally.go_on()?;
            }
            let overrun = |limit: &Duration| began.elapsed().saturating_sub(STOP_TIMEOUT) > *limit;
            if let Some(limit) = limit.filter(overrun) {
                return Err(Error::Backup(timed_out(limit)));
            }
        }
    }

    fn lost(&self, why: impl std::fmt::Display) -> Error {
        Error::Backup(format!("lost the connection to the node's host {}: {why}", self.name))
    }
}

/// Converts an agent's message to an error that is safe to log.
fn reported(why: &str) -> Error {
    let printable = |character: char| if character.is_control() { ' ' } else { character };
    Error::Backup(why.chars().take(ERROR_CHARS_MAX).map(printable).collect())
}
