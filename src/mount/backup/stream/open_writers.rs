//! The processes that may still write a stream.
//!
//! The candidates are the processes that opened, wrote or closed the stream, and their descendants
//! started since the open. A descriptor sent over a socket to an older process is missed until that
//! process writes.

use crate::procfs::copies::{Found, Lead, OpenFile};
use crate::procfs::processes::{self, Ending};
use crate::procfs::{self, Process};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The processes that may have a stream open.
#[derive(Clone)]
pub struct Candidates {
    /// The processes that existed before the open, sorted.
    older: Arc<[Process]>,
    /// The processes that have sent a request on the stream, including exited ones.
    known: BTreeSet<u32>,
    /// The known processes and all their ancestors, since an orphan is reparented to an ancestor.
    /// `None` if the opener is unknown.
    lineage: Option<BTreeSet<u32>>,
}

impl Candidates {
    /// Creates the set for a new stream. Call it before replying to the OPEN.
    pub fn of_opener(opener: Option<u32>) -> Candidates {
        let mut older: Vec<Process> = procfs::all_processes().collect();
        older.sort_unstable();
        let (known, lineage) = (BTreeSet::new(), opener.map(|_| BTreeSet::new()));
        let mut candidates = Candidates { older: older.into(), known, lineage };
        opener.into_iter().for_each(|process| candidates.add(process));
        candidates
    }

    /// Records that `process` has sent a request on the stream.
    pub fn add(&mut self, process: u32) {
        if self.known.insert(process)
            && let Some(lineage) = &mut self.lineage
        {
            lineage.extend(processes::with_ancestors(process));
        }
    }

    pub fn contains(&self, process: u32) -> bool {
        self.known.contains(&process)
    }

    /// Returns the candidates, most likely first: known processes, such as the shell that opened
    /// the stream.
    fn all(self) -> impl Iterator<Item = u32> {
        let (known, others): (Vec<_>, Vec<_>) =
            procfs::all_processes().partition(|process| self.contains(process.id));
        let is_older = |process: &Process| self.older.binary_search(process).is_ok();
        let (older, newer): (Vec<_>, Vec<_>) = others.into_iter().partition(is_older);
        let older: BTreeSet<u32> = older.into_iter().map(|process| process.id).collect();
        let newer =
            newer.into_iter().filter(move |process| self.may_have_inherited(process.id, &older));
        known.into_iter().chain(newer).map(|process| process.id)
    }

    /// Returns whether a process started after the open may descend from one that had the stream
    /// open.
    fn may_have_inherited(&self, process: u32, older: &BTreeSet<u32>) -> bool {
        let Some(lineage) = &self.lineage else { return true };
        let mut ancestors = processes::with_ancestors(process).skip(1);
        let nearest = ancestors.find(|id| self.contains(*id) || older.contains(id));
        nearest.is_none_or(|id| lineage.contains(&id))
    }

    fn descends_from_known(&self, process: u32) -> bool {
        processes::with_ancestors(process).any(|ancestor| self.contains(ancestor))
    }

    /// Searches them for a copy of the stream's descriptor. Unlike a file, a stream takes no write
    /// after its end, so it waits for every living process that has inherited it.
    pub(super) fn search(self, stream: &OpenFile) -> Found {
        let all = self.clone().all().filter(|&process| process != std::process::id());
        stream.search(Box::new(all), move |lead| match lead {
            Lead::Descriptor { process, .. } => !Ending::of(process).is_killed(),
            Lead::Hidden { process } => self.descends_from_known(process),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::MetadataExt;
    use std::process::{Child, Command};

    struct Holder {
        child: Child,
        ino: u64,
        candidates: Candidates,
        _directory: tempfile::TempDir,
    }

    impl Drop for Holder {
        fn drop(&mut self) {
            self.child.kill().unwrap();
            self.child.wait().unwrap();
        }
    }

    fn has_open_writer(file: OpenFile, candidates: Candidates) -> bool {
        candidates.search(&file) != Found::Nothing
    }

    fn holder() -> Holder {
        let directory = tempfile::tempdir().unwrap();
        let candidates = Candidates::of_opener(None);
        let file = fs::File::create(directory.path().join("backup")).unwrap();
        let ino = file.metadata().unwrap().ino();
        let child = Command::new("sleep").arg("60").stdout(file).spawn().unwrap();
        Holder { child, ino, candidates, _directory: directory }
    }

    #[test]
    fn an_open_writer_is_found_by_inode() {
        let mut holder = holder();
        let file = OpenFile::new(None, holder.ino, libc::O_WRONLY);
        let candidates = holder.candidates.clone();
        assert!(has_open_writer(file.clone(), candidates.clone()));
        assert!(!has_open_writer(OpenFile { ino: u64::MAX, ..file.clone() }, candidates));

        // The file stays, so that no other test gets its inode.
        holder.child.kill().unwrap();
        holder.child.wait().unwrap();
        assert!(!has_open_writer(file, Candidates::of_opener(None)));
    }

    #[test]
    fn an_older_process_is_scanned_only_once_known() {
        let holder = holder();
        let file = OpenFile::new(None, holder.ino, libc::O_WRONLY);
        let mut later = Candidates::of_opener(None);
        assert!(!has_open_writer(file.clone(), later.clone()));
        assert!(!later.descends_from_known(holder.child.id()));
        later.add(std::process::id());
        assert!(later.descends_from_known(holder.child.id()));
        later.add(holder.child.id());
        assert!(has_open_writer(file, later));
    }

    #[test]
    fn unrelated_new_processes_are_not_scanned() {
        let holder = holder();
        let file = OpenFile::new(None, holder.ino, libc::O_WRONLY);
        let mut candidates = holder.candidates.clone();
        candidates.lineage = Some(processes::with_ancestors(std::process::id()).collect());
        assert!(has_open_writer(file.clone(), candidates.clone()));
        candidates.lineage = Some(BTreeSet::from([1]));
        assert!(!has_open_writer(file, candidates));
    }
}
