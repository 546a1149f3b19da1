//! Tells the next daemon of the changes that are in no snapshot, and takes over those of the last.
//!
//! The file `unstored` in a directory's spool exists from the first change until its snapshot. It
//! has a line with the Unix time of that change, one with the scope of the pids, and then the
//! processes of the scripts that have written.

use super::local::{Holds, Whereabouts};
use super::state::SpooledBackup;
use super::store_runs::OWN_BITS;
use super::{SpooledBackups, files};
use crate::cluster::Failure;
use crate::cluster::mount_host::is_clone;
use crate::procfs;
use crate::tree::{Attributes, Ino};
use crate::util::fsync;
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

const UNSTORED: &str = "unstored";
/// Has the number under which the marks and claims of this spool name it.
const ID: &str = "id";
/// How far the clocks of this host and of the cluster may differ.
const CLOCK_SLACK_SECONDS: i64 = 2;

/// Returns the id of a spool, or a new one if it has none. Like the owners of the locks of runs, it
/// begins with the hash of the mount point, so the next daemon frees its claims in any case.
pub(super) fn spool_id(spool: Option<&Path>, mount_hash: u64) -> u64 {
    let random = || mount_hash & !OWN_BITS | RandomState::new().hash_one(()) & OWN_BITS;
    spool.and_then(stored_id).unwrap_or_else(random)
}

fn stored_id(spool: &Path) -> Option<u64> {
    fs::read_to_string(spool.join(ID)).ok()?.parse().ok()
}

/// The contents of `unstored`.
struct Unstored {
    began: i64,
    scripts: Vec<u32>,
}

impl SpooledBackup {
    /// Creates `unstored` if it is missing, and adds `processes` to it. Blocks on the disk.
    pub(super) fn note_unstored(&self, processes: &[u32]) -> io::Result<()> {
        files::make_directory(&self.spool)?;
        let mut file = File::options().append(true).create(true).open(self.spool.join(UNSTORED))?;

        let mut text = String::new();
        if file.metadata()?.len() == 0 {
            let scope = procfs::pid_scope().unwrap_or_default();
            text = format!("{}\n{scope}\n", Timestamp::now().as_second());
        }
        text.extend(processes.iter().map(|it| format!("{it}\n")));
        file.write_all(text.as_bytes())
    }

    pub(super) fn forget_unstored(&self) {
        let _ = fs::remove_file(self.spool.join(UNSTORED));
    }

    fn read_unstored(&self) -> Option<Unstored> {
        let text = fs::read_to_string(self.spool.join(UNSTORED)).ok()?;
        let mut lines = text.lines();
        let began = lines.next()?.parse().ok()?;

        let is_in_scope = lines.next() == procfs::pid_scope().as_deref();
        let scripts = lines.filter(|_| is_in_scope).filter_map(|it| it.parse().ok());
        Some(Unstored { began, scripts: scripts.collect() })
    }
}

impl SpooledBackups {
    /// Makes the spool's id durable before a mark names it. Blocks on the disk.
    pub(super) fn save_id(&self) -> io::Result<()> {
        let mut is_saved = self.is_id_saved.lock();
        let Some(spool) = self.spool.as_deref().filter(|_| !*is_saved) else { return Ok(()) };

        if stored_id(spool) != Some(self.id) {
            files::make_directory(spool)?;
            let mut file = File::create(spool.join(ID))?;
            file.write_all(self.id.to_string().as_bytes())?;
            file.sync_all()?;
            fsync::sync_directory(spool)?;
        }
        *is_saved = true;
        Ok(())
    }

    /// Takes over what an earlier daemon has left. Nothing in the spool keeps the mount from
    /// starting.
    pub(in crate::mount) fn resume(self: &Arc<Self>) {
        // A clone's spool is a copy, and the names in the tree are those of its original.
        if is_clone(&*self.core.cluster) {
            return;
        }

        // A snapshot without files records that a run has failed.
        let mut directories = self.resume_runs();
        let entries = Vec::from_iter(self.spool.iter().flat_map(fs::read_dir).flatten().flatten());
        for entry in entries {
            let name = entry.file_name();
            let number = name.to_str().and_then(|it| it.split('.').next()?.parse().ok());
            let Some(directory) = number.map(Ino) else { continue };

            match adopt(&entry.path(), &self.spool_of(directory)) {
                Ok(()) => _ = directories.insert(directory),
                Err(error) => {
                    log::error!("cannot resume the copy in {}: {error}", entry.path().display());
                }
            }
        }

        directories.into_iter().for_each(|directory| self.resume_backup(directory));
        self.resume_spilled();
    }

    fn resume_backup(self: &Arc<Self>, directory: Ino) {
        let backup = SpooledBackup::new(directory, None, self.spool_of(directory), 0);
        *backup.found.lock() = Some(self.core.view.spooled.add_all(&backup.spool));

        self.active.lock().insert(directory, Arc::clone(&backup));
        self.watch_cache();
        if let Err(error) = self.give_turns(&backup) {
            log::error!("cannot resume the copy in {}: {error}", backup.spool.display());
        }
    }

    /// Keeps the files that the earlier daemon had not stored, and drops the others, which a power
    /// cut may have damaged. Blocks on the cluster and the disk.
    pub(super) fn examine_found(&self, backup: &SpooledBackup) -> Result<(), Failure> {
        let mut found = backup.found.lock();
        let Some(inodes) = &*found else { return Ok(()) };
        self.catch_up()?;

        let record = backup.read_unstored();
        let began = record.as_ref().map_or(i64::MIN, |it| it.began - CLOCK_SLACK_SECONDS);
        let unstored = Vec::from_iter(inodes.iter().filter_map(|it| self.keep_if_unstored(*it)));

        // A program that has given a file an earlier time has finished that file.
        let cut = unstored.iter().filter(|it| it.mtime.seconds() >= began).map(|it| it.ino);
        let interrupted = BTreeSet::from_iter(cut);
        if let Some(Unstored { scripts, .. }) = &record {
            let failed = scripts.iter().map(|process| (*process, false));
            self.scripts.lock().entry(backup.directory).or_default().extend(failed);
        }

        let names = super::count_names(&self.core.cluster.tree(), backup.directory);
        let mut state = backup.state.lock();
        state.names = names;
        state.changes.has_any |= record.is_some() || !unstored.is_empty();
        state.changes.needs_claim |= !unstored.is_empty();
        state.changes.was_interrupted = !unstored.is_empty();
        state.changes.interrupted = interrupted;
        *found = None;
        Ok(())
    }

    fn keep_if_unstored(&self, ino: Ino) -> Option<Attributes> {
        let file = self.core.view.spooled.get(ino)?;
        let mut local = file.local.lock();
        let tree = self.core.cluster.tree();
        let is_here = local.holds.whereabouts(tree.data_mark(ino), self.id) == Whereabouts::Here;
        let kept = tree.attributes(ino).filter(|it| it.links > 0 && is_here);
        drop(tree);

        if local.holds == Holds::Found {
            local.holds = if kept.is_some() { Holds::Unstored } else { Holds::Nothing };
            file.shown.lock().has_size = kept.is_some();
        }
        drop(local);
        drop(file);

        self.core.view.spooled.delete_if(ino, |holds| holds == Holds::Nothing);
        kept
    }
}

/// Moves the files that release 0.1.9 has left in `DIRECTORY.ZXID` to where they belong now.
fn adopt(found: &Path, own: &Path) -> io::Result<()> {
    let entries = fs::read_dir(found)?;
    if found == own {
        return Ok(());
    }

    files::make_directory(own)?;
    for entry in entries.flatten().filter(|it| it.file_type().is_ok_and(|it| it.is_file())) {
        fs::rename(entry.path(), own.join(entry.file_name()))?;
    }
    fs::remove_dir_all(found)
}
