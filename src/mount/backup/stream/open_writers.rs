//! Finds out whether any process has a stream open for writing.
//!
//! Only `/proc` is used, because `stat` on a descriptor would send a request to this daemon or to
//! another filesystem.
//!
//! The candidates are the processes that opened, wrote or closed the stream, and their descendants
//! started since the open. A descriptor sent over a socket to an older process is missed until that
//! process writes.
//!
//! `/proc/PID/fdinfo` gives a descriptor's inode number and mount id. Inode numbers repeat across
//! filesystems, so the mount id is mapped to a device number. Bind mounts and other mount
//! namespaces have their own ids, so that needs the mount table of a process that sees the mount.

use crate::procfs::processes::{self, field};
use crate::procfs::{self, Process, fd_scan, mountinfo, pipes};
use crate::tree::Ino;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A file identified by device and inode number.
#[derive(Clone)]
pub struct OpenFile {
    /// The filesystem's `MAJOR:MINOR`. `None` if the mount table did not list it; the inode number
    /// then matches on any mount.
    pub device: Option<String>,
    pub ino: Ino,
}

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
}

/// Returns whether any process other than the daemon has the file open for writing. A descriptor
/// that is being closed does not count: it has already left its process's table.
pub fn has_open_writer(file: OpenFile, candidates: Candidates) -> bool {
    let all = candidates.clone().all().filter(|&process| process != std::process::id());
    let mut search = WriterSearch { file, candidates, mount_matches: BTreeMap::new() };
    fd_scan::any_descriptor(Box::new(all), usize::MAX, Box::new(move |seen| search.is_writer(seen)))
}

struct WriterSearch {
    file: OpenFile,
    candidates: Candidates,
    /// Whether each mount id belongs to the file's filesystem, from the mount tables read so far.
    mount_matches: BTreeMap<u32, bool>,
}

impl WriterSearch {
    /// Returns whether a scanned descriptor writes the file. A non-root daemon cannot see a set-id
    /// program's descriptors, so such a process counts if it may have inherited the stream.
    fn is_writer(&mut self, (process, info): (u32, Option<String>)) -> bool {
        match info {
            Some(info) => self.is_writing(process, &info),
            None => self.candidates.descends_from_known(process),
        }
    }

    fn is_writing(&mut self, process: u32, fdinfo: &str) -> bool {
        // A stream refuses `O_RDWR`, which is the mode of sockets and the console. No table lists
        // their mounts, nor that of pipes.
        let is_write_only = |flags| flags & libc::O_ACCMODE == libc::O_WRONLY;

        field(fdinfo, "ino:").is_some_and(|text| text.parse() == Ok(self.file.ino.0))
            && fd_scan::open_flags(fdinfo).is_some_and(is_write_only)
            && !pipes::is_pipe(fdinfo)
            && field(fdinfo, "mnt_id:")
                .and_then(|text| text.parse().ok())
                .is_none_or(|mount| self.is_same_filesystem(process, mount))
    }

    /// Returns whether mount id `mount` belongs to the file's filesystem.
    ///
    /// The holder's own mount table usually lists it, but the descriptor may come from another
    /// namespace or from outside the holder's root. A mount that no table lists was detached
    /// (`umount -l`), and is assumed to match.
    fn is_same_filesystem(&mut self, holder: u32, mount: u32) -> bool {
        let Some(device) = &self.file.device else { return true };
        let all_pids = procfs::all_processes().map(|process| process.id);
        let mut tables = [holder, std::process::id()].into_iter().chain(all_pids);
        while !self.mount_matches.contains_key(&mount)
            && let Some(process) = tables.next()
        {
            let table = mountinfo::seen_by(process).into_iter();
            self.mount_matches.extend(table.map(|mounted| (mounted.id, mounted.device == *device)));
        }
        self.mount_matches.get(&mount).copied().unwrap_or(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::MetadataExt;
    use std::process::{Child, Command};

    struct Holder {
        child: Child,
        ino: Ino,
        candidates: Candidates,
        _directory: tempfile::TempDir,
    }

    impl Drop for Holder {
        fn drop(&mut self) {
            self.child.kill().unwrap();
            self.child.wait().unwrap();
        }
    }

    fn holder() -> Holder {
        let directory = tempfile::tempdir().unwrap();
        let candidates = Candidates::of_opener(None);
        let file = fs::File::create(directory.path().join("backup")).unwrap();
        let ino = Ino(file.metadata().unwrap().ino());
        let child = Command::new("sleep").arg("60").stdout(file).spawn().unwrap();
        Holder { child, ino, candidates, _directory: directory }
    }

    #[test]
    fn an_open_writer_is_found_by_inode() {
        let mut holder = holder();
        let file = OpenFile { device: None, ino: holder.ino };
        let candidates = holder.candidates.clone();
        assert!(has_open_writer(file.clone(), candidates.clone()));
        assert!(!has_open_writer(OpenFile { ino: Ino(u64::MAX), ..file.clone() }, candidates));

        // The file stays, so that no other test gets its inode.
        holder.child.kill().unwrap();
        holder.child.wait().unwrap();
        assert!(!has_open_writer(file, Candidates::of_opener(None)));
    }

    #[test]
    fn an_older_process_is_scanned_only_once_known() {
        let holder = holder();
        let file = OpenFile { device: None, ino: holder.ino };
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
        let file = OpenFile { device: None, ino: holder.ino };
        let mut candidates = holder.candidates.clone();
        candidates.lineage = Some(processes::with_ancestors(std::process::id()).collect());
        assert!(has_open_writer(file.clone(), candidates.clone()));
        candidates.lineage = Some(BTreeSet::from([1]));
        assert!(!has_open_writer(file, candidates));
    }

    #[test]
    fn the_device_must_match() {
        let holder = holder();
        let mut descriptors = procfs::descriptors(holder.child.id()).unwrap();
        let info = descriptors.nth(1).unwrap().info().unwrap();
        let id: u32 = field(&info, "mnt_id:").unwrap().parse().unwrap();
        let mounted = mountinfo::all().into_iter().find(|mounted| mounted.id == id).unwrap();
        let on = |device: &str| OpenFile { device: Some(device.into()), ino: holder.ino };
        assert!(has_open_writer(on(&mounted.device), holder.candidates.clone()));
        assert!(!has_open_writer(on("0:0"), holder.candidates.clone()));
    }

    #[test]
    fn only_a_descriptor_for_writing_of_this_inode_counts() {
        let file = OpenFile { device: None, ino: Ino(77) };
        let candidates = Candidates::of_opener(None);
        let mut search = WriterSearch { file, candidates, mount_matches: BTreeMap::new() };
        let mut counts = |flags: &str, ino: u64| {
            search.is_writing(0, &format!("pos:\t0\nflags:\t{flags}\nmnt_id:\t29\nino:\t{ino}\n"))
        };
        assert!(counts("0100001", 77));
        assert!(!counts("0100002", 77));
        assert!(!counts("0100000", 77));
        assert!(!counts("0100001", 78));
    }

    #[test]
    fn a_pipe_or_socket_with_the_same_inode_number_is_no_writer() {
        let (_reader, pipe) = std::io::pipe().unwrap();
        let socket = std::os::unix::net::UnixDatagram::unbound().unwrap();

        for descriptor in [pipe.as_raw_fd(), socket.as_raw_fd()] {
            let info = procfs::own_descriptor(descriptor).unwrap();
            let ino = Ino(field(&info, "ino:").unwrap().parse().unwrap());
            let file = OpenFile { device: Some("0:0".into()), ino };
            let candidates = Candidates::of_opener(None);

            let mut search = WriterSearch { file, candidates, mount_matches: BTreeMap::new() };
            assert!(!search.is_writing(std::process::id(), &info), "{info}");
        }
    }

    #[test]
    fn an_unlisted_mount_is_assumed_to_match() {
        let file = OpenFile { device: Some("0:7".into()), ino: Ino(1) };
        let candidates = Candidates::of_opener(None);
        let mut search = WriterSearch { file, candidates, mount_matches: BTreeMap::new() };
        assert!(search.is_same_filesystem(0, u32::MAX));
        let named = mountinfo::all()[0].id;
        assert!(!search.is_same_filesystem(0, named));
    }
}
