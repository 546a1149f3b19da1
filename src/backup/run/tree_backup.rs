//! Saves the tree periodically, as a stream of the backup node [`NODE`].
//!
//! The first active replica does it. Replication, retention, drills and the copy in the bucket are
//! those of any other node.

use super::status::files::{BackupDir, Node, new_file};
use super::status::pause;
use crate::backup::catalog::{Catalog, newest_first};
use crate::backup::error::error_text;
use crate::backup::ingest::sink::Origin;
use crate::backup::ingest::stream::StreamIngest;
use crate::backup::model::manifest::Manifest;
use crate::backup::model::progress::ProgressTracker;
use crate::backup::read::verify::{Verifier, VerifyOptions};
use crate::backup::restore::Target;
use crate::backup::strategy::StorageOptions;
use crate::backup_api::streams::{StreamSink, wait};
use crate::edits::saved_tree::SavedTree;
use crate::error::Error;
use crate::tree::{Command, Create, Ino, LOST_TREE, NewNode};
use crate::util::threads::Shutdown;
use jiff::Timestamp;
use rustix::process::{getegid, geteuid};
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The node's name.
pub(super) const NODE: &str = crate::tree::TREE_NODE;
/// The node's `strategy`, until an operator edits it.
const STRATEGY: &str = "stream keep='last 24, daily 14, weekly 8' lock=none\n";
/// The file in the node that names the newest snapshot and the change mark of its tree.
const SAVED: &str = ".saved";
/// The longest pause between two checks of whether a save is due, and so before a retry.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The state of the thread that saves the tree.
#[derive(Clone)]
pub struct TreeBackup {
    pub backup_dir: BackupDir,
    pub catalog: Arc<dyn Catalog>,
    pub ingest: Arc<StreamIngest>,
    pub verifier: Arc<Verifier>,
    pub shutdown: Shutdown,
    /// This replica's name.
    pub me: String,
    pub period: Duration,
}

impl TreeBackup {
    /// Saves the tree once per period, until the service stops.
    pub fn run(self) {
        let (started, mut checked) = (Instant::now(), None::<Instant>);
        while self.shutdown.sleep(self.period.min(POLL_INTERVAL)) {
            if !self.backup_dir.is_coordinator(&self.me) || self.is_paused() {
                continue;
            }
            let is_due = checked.unwrap_or(started).elapsed() >= self.period
                || checked.is_none() && self.is_overdue();
            let began = Instant::now();
            let save = || {
                let result = self.save();
                self.record_attempt(&result);
                result
            };
            match self.adopt_node().and_then(|()| is_due.then(save).transpose()) {
                Ok(Some(())) => checked = Some(began),
                Ok(None) => {}
                Err(_) if self.shutdown.is_stopping() => {}
                Err(error) => log::error!("cannot back up the tree: {}", error_text(&error)),
            }
        }
    }

    fn is_paused(&self) -> bool {
        let is_rehearsal = self.backup_dir.0.tree().is_rehearsal();
        let node = self.backup_dir.node(NODE);
        is_rehearsal || node.is_some_and(|node| pause::note(&self.backup_dir, &node).is_some())
    }

    pub(super) fn newest(&self) -> Option<Manifest> {
        newest_first(&*self.catalog, NODE).ok()?.next().map(|(_, manifest)| manifest)
    }

    /// Returns whether this daemon's first save cannot wait for a period: the tree has content but
    /// no backup, or frequent restarts have postponed it.
    fn is_overdue(&self) -> bool {
        let Some(manifest) = self.newest() else {
            let tree = self.backup_dir.0.frozen();
            return tree.sealed(Ino::BACKUP).is_some() || tree.has_user_entries();
        };

        let age = |finished| Timestamp::now().duration_since(finished).unsigned_abs();
        manifest.finished_at().is_none_or(|finished| age(finished) >= self.period)
    }

    /// Makes this replica the node's host, so that its prunes and status survive a failure.
    fn adopt_node(&self) -> Result<(), Error> {
        let Some(node) = self.backup_dir.node(NODE) else { return Ok(()) };
        self.backup_dir.put(node.directory, "host", format!("{}\n", self.me).as_bytes())
    }

    /// Gives the node its default `strategy`. While a lost tree awaits its restore, the node has
    /// none, so that no snapshot of that tree is pruned.
    ///
    /// # Errors
    /// Fails if the tree must not be saved.
    fn prepare(&self, node: &Node, newest: Option<&Manifest>) -> Result<(), Error> {
        let tree = self.backup_dir.0.frozen();
        let has_strategy = self.backup_dir.read(node.directory, "strategy").is_some();
        let mut lost = tree.lost_tree();
        if let Some(rebuilt) = newest.filter(|it| it.rebuilt && !has_strategy && lost.is_none()) {
            // An earlier release has rebuilt the catalog.
            let snapshot = lost.insert(format!("{NODE}@{}", rebuilt.name()));
            self.backup_dir.put(Ino::BACKUP, LOST_TREE, format!("{snapshot}\n").as_bytes())?;
        }

        match lost {
            // An empty tree would become the newest snapshot just before the lost one is needed.
            Some(lost) if !tree.has_user_entries() => {
                Err(Error::Backup(format!("it is empty until it is restored from {lost}")))
            }
            None if !has_strategy => {
                self.backup_dir.put(node.directory, "strategy", STRATEGY.as_bytes())
            }
            _ => Ok(()),
        }
    }

    /// Stores and verifies a snapshot, unless the newest one has the same tree.
    fn save(&self) -> Result<(), Error> {
        self.backup_dir.catch_up()?;
        let (node, newest) = (self.node()?, self.newest());
        self.prepare(&node, newest.as_ref())?;
        let saved = SavedTree::take(&*self.backup_dir.0, b"/")?;
        let mark = saved.tree.change_mark();
        if self.has_saved(&node, mark) {
            log::debug!("the tree is unchanged since its last backup");
            return Ok(());
        }
        let snapshot = self.store(saved).map_err(Error::file("store a snapshot of", NODE))?;
        let (target, progress) = (Target::whole(NODE, &snapshot), ProgressTracker::default());
        match self.verifier.verify(&target, &VerifyOptions::default(), &progress)?.problem() {
            Some(problem) => Err(Error::Backup(problem)),
            None => self.backup_dir.put(node.directory, SAVED, &saved_record(&snapshot, mark)),
        }
    }

    /// Returns whether the newest snapshot is verified, and of a tree with this change mark.
    pub(super) fn has_saved(&self, node: &Node, mark: u64) -> bool {
        let newest = self.newest().filter(Manifest::is_whole);
        let expected = newest.map(|newest| saved_record(&newest.name(), mark));
        expected.is_some() && expected == self.backup_dir.read(node.directory, SAVED)
    }

    /// Returns the node, which is created if necessary. Its owner can read every user's files.
    pub(super) fn node(&self) -> Result<Node, Error> {
        let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
        if self.backup_dir.node(NODE).is_none() {
            let file = new_file(Ino::BACKUP_NODE, NODE, 0o700);
            let directory = Create { node: NewNode::Directory, uid, gid, ..file };
            self.backup_dir.submit(Command::Create(directory))?;
        }
        let is_trusted = |node: &Node| {
            let found = self.backup_dir.0.tree().attributes(node.directory);
            found.is_some_and(|found| found.is_directory() && [0, uid].contains(&found.uid))
        };
        self.backup_dir.node(NODE).filter(is_trusted).ok_or_else(|| {
            Error::Backup(format!("{NODE} must be a directory of root or of the daemon's user"))
        })
    }

    /// Returns the name of the new snapshot.
    fn store(&self, saved: SavedTree) -> io::Result<String> {
        let guards_size = false;
        let mut sink =
            self.ingest.begin(NODE, Origin::Writer, StorageOptions::default(), guards_size)?;
        saved.write(&mut BufWriter::new(SinkWriter { sink: &mut *sink, offset: 0 }))?;
        drop(saved);
        wait(|done| sink.finish(done)).map(|stored| stored.snapshot)
    }
}

/// Returns the content of [`SAVED`].
fn saved_record(snapshot: &str, mark: u64) -> Vec<u8> {
    format!("{snapshot} {mark:016x}\n").into_bytes()
}

/// A blocking writer for a stream.
struct SinkWriter<'a> {
    sink: &'a mut dyn StreamSink,
    offset: u64,
}

impl Write for SinkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        wait(|done| self.sink.write(self.offset, bytes.to_vec(), done))?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
