//! Tells the next daemon of the runs of `keepfs backup store`, so that it can fail them.
//!
//! The file `store-NODE` in the spool has a run's [`Record`] as JSON, until its end is recorded.

use super::emptying::{self, Start};
use super::store_run::StoreRun;
use super::{SpooledBackups, files};
use crate::backup_api::delivered_files::CommandHash;
use crate::procfs::{self, sighting::Sighting};
use crate::tree::Ino;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const RECORD_PREFIX: &str = "store-";
const DAEMON_STOPPED: &str = "keepfs was stopped while its command ran";

#[derive(Serialize, Deserialize)]
struct Record {
    directory: u64,
    command: CommandHash,
    process: Option<RecordedProcess>,
    #[serde(default)]
    has_emptied: bool,
}

/// A [`Sighting`] with its scope.
#[derive(Serialize, Deserialize)]
struct RecordedProcess {
    scope: Option<String>,
    pid: u32,
    at: Duration,
}

impl SpooledBackups {
    /// Fails the runs of an earlier daemon, and gives up their locks. Returns their directories.
    pub(super) fn resume_runs(self: &Arc<Self>) -> BTreeSet<Ino> {
        self.unlock_earlier_runs();

        let mut directories = BTreeSet::new();
        for entry in self.spool.iter().flat_map(fs::read_dir).flatten().flatten() {
            let name = entry.file_name();
            let number = name.to_str().and_then(|it| it.strip_prefix(RECORD_PREFIX)?.parse().ok());
            let Some(node) = number.map(Ino) else { continue };

            let json = fs::read(entry.path()).unwrap_or_default();
            let Ok(record) = serde_json::from_slice::<Record>(&json) else { continue };
            directories.insert(Ino(record.directory));
            self.resume_run(node, record);
        }
        directories
    }

    fn resume_run(self: &Arc<Self>, node: Ino, record: Record) {
        let process = record.process.filter(|it| it.scope == procfs::pid_scope());
        let sighting = process.map(|it| Sighting { pid: it.pid, at: it.at });

        let mut run = StoreRun::new(record.command, None);

        // What its command still writes must not count as the work of another.
        let tree = self.core.cluster.frozen();
        if record.has_emptied
            && emptying::holds_only_files_of(&tree, Ino(record.directory), record.command)
        {
            run.start = Start::Empty;
        }

        run.set_process(sighting.map(|it| it.pid));
        run.end(Some(DAEMON_STOPPED.into()));
        self.runs.lock().insert(node, run);

        // Another process may have the pid by now. Finding that out can wait for this mount.
        let this = Arc::clone(self);
        self.core.pending.pool.run(move || {
            if sighting.is_some_and(|it| !it.is_running_may_wait()) {
                let mut runs = this.runs.lock();
                let resumed = runs.get_mut(&node).filter(|run| run.holder.is_none());
                resumed.into_iter().for_each(|run| run.set_process(None));
            }
        });
    }

    /// If this fails, so does the first spooled file.
    pub(super) fn write_record(
        &self,
        node: Ino,
        directory: Ino,
        command: CommandHash,
        start: Start,
        pid: Option<u32>,
    ) {
        let Some((spool, path)) = self.spool.as_ref().zip(self.record_path(node)) else { return };
        let in_scope =
            |Sighting { pid, at }| RecordedProcess { scope: procfs::pid_scope(), pid, at };
        let process = pid.map(Sighting::now).map(in_scope);

        let has_emptied = start == Start::Empty;
        let record = Record { directory: directory.0, command, process, has_emptied };
        let json = serde_json::to_vec(&record).expect("a record is plain data");
        let _ = files::make_directory(spool).and_then(|()| fs::write(path, json));
    }

    pub(super) fn remove_record(&self, node: Ino) {
        self.record_path(node).iter().for_each(|path| drop(fs::remove_file(path)));
    }

    fn record_path(&self, node: Ino) -> Option<PathBuf> {
        Some(self.spool.as_ref()?.join(format!("{RECORD_PREFIX}{}", node.0)))
    }
}
