//! The observer's side of a step.

use super::protocol::{Answer, Hook, HookRole, Report, Step, malformed};
use crate::backup::error::error_text;
use crate::backup::io::priority;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::restic::write::remote::send_files;
use crate::backup::run::after_hooks::AfterHooks;
use crate::backup::run::status::files::BackupDir;
use crate::backup::run::{command, paths};
use crate::error::Error;
use crate::peers::rpc::call::Call;
use crate::util::threads;
use crossbeam_channel::{RecvTimeoutError, bounded};
use parking_lot::Mutex;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// How long the replica may take to answer. It may have to verify many packs first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3600);

/// One step in progress.
pub struct StepRunner {
    pub backup_dir: BackupDir,
    pub after_hooks: Arc<AfterHooks>,
    pub mount: PathBuf,
    /// The directory with this host's certificate, which is never backed up.
    pub state: PathBuf,
    pub node: String,
    pub tally: Arc<ProgressTracker>,
    /// `None` once the connection is lost.
    pub call: Mutex<Option<Call>>,
}

impl StepRunner {
    /// Runs the step on another thread, and reports its progress and its result.
    pub fn run(self, step: Step) -> Result<(), Error> {
        self.with_call(|call| call.set_timeout(Some(ANSWER_TIMEOUT)))?;
        let (this, (sender, receiver)) = (Arc::new(self), bounded(1));
        let shared = this.clone();
        threads::spawn_child("backup step", move || drop(sender.send(shared.execute(step))))?;
        loop {
            let ended = receiver.recv_timeout(PROGRESS_INTERVAL);
            this.report_progress();
            let result = match ended {
                Ok(result) => result.map_err(|error| error_text(&error)),
                Err(RecvTimeoutError::Disconnected) => Err("the worker thread died".into()),
                Err(RecvTimeoutError::Timeout) => continue,
            };
            return this.with_call(|call| call.send(&Report::Done(result)));
        }
    }

    fn report_progress(&self) {
        let tally = &self.tally;
        let (entries, size, read) = (tally.entries(), tally.size(), tally.read());
        if let Ok(Answer::Stop(why)) = self.ask(&Report::Progress { entries, size, read }) {
            tally.stop(&why);
        }
    }

    fn execute(&self, step: Step) -> Result<Vec<u8>, Error> {
        match step {
            Step::Hook(hook) => match hook.role()? {
                HookRole::Plain => self.hook(hook)?,
                HookRole::Announcement(after) => self.after_hooks.begin(after),
                HookRole::Announced => self.after_hooks.finish(&self.node, || self.hook(hook))?,
            },
            Step::Command(command) => {
                let mut send = |data| self.with_call(|call| call.send(&Report::Output(data)));
                command::produce(&self.node, &command, &self.tally, &mut send)?;
            }
            Step::Scan { task, earlier } => return self.scan(&task, &earlier),
        }
        Ok(Vec::new())
    }

    fn hook(&self, hook: Hook) -> Result<(), Error> {
        let Hook { mut command, variables, input, stop_grace, limit } = hook;
        if let Some(input) = input {
            // The shell opens it: a process that uses its own mount could hang on exit.
            let path = self.mount.join(input).to_string_lossy().into_owned();
            command = format!("exec <{} || exit; {command}", shell_words::quote(&path));
        }
        let variables: Vec<_> = variables.iter().map(|(name, value)| (&**name, &**value)).collect();
        command::hook(&self.node, &command, &variables, &self.tally, stop_grace, limit)
    }

    fn scan(&self, task: &str, earlier: &[u8]) -> Result<Vec<u8>, Error> {
        let (backup_dir, tally) = (&self.backup_dir, &self.tally);
        backup_dir.catch_up()?;
        let removed = || Error::Backup("the task was removed from `strategy` meanwhile".into());
        let node = backup_dir.node(&self.node).ok_or_else(removed)?;
        let task = backup_dir.tasks(&node).0.into_iter().find(|it| it.id() == task);
        let task = task.ok_or_else(removed)?;
        tally.set_cluster(backup_dir.0.clone());
        let earlier = serde_json::from_slice(earlier).map_err(malformed)?;
        let exchange = |request| match self.ask(&Report::Blobs(request))? {
            Answer::Blobs(reply) => Ok(reply),
            _ => Err(malformed("it does not answer the request")),
        };
        let ((), scan) = paths::scan(&task, &earlier, tally, |selection| {
            priority::in_background(|| send_files(&exchange, selection, &self.state, tally))
        })?;
        serde_json::to_vec(&scan).map_err(malformed)
    }

    fn ask(&self, report: &Report) -> Result<Answer, Error> {
        self.with_call(|call| call.send(report).and_then(|()| call.receive()))
    }

    /// Uses the connection. After an error, closes it and stops the step.
    fn with_call<T>(&self, work: impl FnOnce(&mut Call) -> io::Result<T>) -> Result<T, Error> {
        let mut call = self.call.lock();
        call.as_mut().map_or(Err(io::ErrorKind::NotConnected.into()), work).map_err(|error| {
            *call = None;
            let why = format!("lost the connection to the replica: {error}");
            self.tally.stop(&why);
            Error::Backup(why)
        })
    }
}
