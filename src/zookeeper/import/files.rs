//! Finds ZooKeeper's snapshots and transaction logs, and checks that nothing writes to them.

use crate::error::Error;
use crate::tree::Zxid;
use crate::util::input;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

/// The subdirectory of `dataDir` and `dataLogDir` that holds the files.
pub(super) const VERSION_DIRECTORY: &str = "version-2";

/// How long a ZooKeeper that was just stopped may take to close its log.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The `statfs` types of NFS, CIFS and SMB2, which also deny leases on files that nobody writes.
const NETWORK_FILESYSTEMS: [u32; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];

/// The `version-2` directories of one server. They may be the same.
#[derive(Debug)]
pub(crate) struct Directories {
    pub snapshots: PathBuf,
    pub logs: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Compression {
    None,
    Gzip,
    Snappy,
}

/// A snapshot or a log.
#[derive(Debug, PartialEq)]
pub(crate) struct DataFile {
    pub path: PathBuf,
    /// A log's first transaction, or the last one that a snapshot is certain to contain.
    pub zxid: Zxid,
    pub compression: Compression,
    pub bytes: u64,
    modified: Option<SystemTime>,
}

/// A server's files, oldest first. Two listings differ if a file was written between them.
#[derive(Debug, PartialEq)]
pub(super) struct Listing {
    pub snapshots: Vec<DataFile>,
    pub logs: Vec<DataFile>,
}

impl Directories {
    pub(super) fn list(&self) -> Result<Listing, Error> {
        let (snapshots, logs) = (list(&self.snapshots, "snapshot.")?, list(&self.logs, "log.")?);
        if logs.is_empty()
            && let Some(misplaced) = list(&self.snapshots, "log.")?.first()
        {
            return Err(Error::Other(format!(
                "{} has no transaction log, but {} exists; check dataLogDir",
                self.logs.display(),
                misplaced.path.display()
            )));
        }
        Ok(Listing { snapshots, logs })
    }

    /// Fails if a process has the newest log open for writing.
    pub fn check_stopped(&self) -> Result<(), Error> {
        self.list()?.check_stopped()
    }

    /// Returns the highest epoch that the server has accepted from a leader; 0 if it is standalone.
    pub(super) fn accepted_epoch(&self) -> Result<u64, Error> {
        Ok(read_number(&self.snapshots.join("acceptedEpoch"))?.unwrap_or(0))
    }

    /// Returns the number in `myid`, or `None` if there is no such file.
    pub(super) fn server_id(&self) -> Result<Option<u64>, Error> {
        read_number(&self.snapshots.with_file_name("myid"))
    }
}

impl Listing {
    /// Returns the logs that may hold transactions after `zxid`.
    pub fn logs_after(&self, zxid: Zxid) -> &[DataFile] {
        let first = self.logs.iter().rposition(|log| log.zxid.saturating_sub(1) <= zxid);
        &self.logs[first.unwrap_or(0)..]
    }

    /// Fails if a process has the newest log open for writing.
    pub fn check_stopped(&self) -> Result<(), Error> {
        self.check_closed("stop it first, or give --follow to follow it or --rehearse for a trial")
    }

    /// Like [`Listing::check_stopped`], with another `remedy` in the error.
    pub fn check_closed(&self, remedy: &str) -> Result<(), Error> {
        let Some(log) = self.logs.last() else { return Ok(()) };
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while has_writer(&log.path).map_err(Error::file("read", &log.path))? {
            if Instant::now() >= deadline {
                let path = log.path.display();
                return Err(Error::Other(format!(
                    "ZooKeeper is still running: {path} is open for writing; {remedy}"
                )));
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }
}

/// Lists the files that are named `prefix`, a hexadecimal zxid and an optional compression.
fn list(directory: &Path, prefix: &str) -> Result<Vec<DataFile>, Error> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).map_err(Error::file("list", directory))? {
        let path = entry.map_err(Error::file("list", directory))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let Some(suffix) = name.strip_prefix(prefix) else { continue };
        let (number, compression) = match suffix.split_once('.') {
            Some((number, "gz")) => (number, Compression::Gzip),
            Some((number, "snappy")) => (number, Compression::Snappy),
            _ => (suffix, Compression::None),
        };
        let Ok(zxid) = Zxid::from_str_radix(number, 16) else { continue };
        let metadata = path.metadata().map_err(Error::file("read", &path))?;
        if !metadata.is_file() {
            return Err(Error::Other(format!("{} is not a regular file", path.display())));
        }
        let (bytes, modified) = (metadata.len(), metadata.modified().ok());
        files.push(DataFile { path, zxid, compression, bytes, modified });
    }
    files.sort_by_key(|file| (file.zxid, file.modified));
    Ok(files)
}

/// Reads a file that holds one decimal number. Returns `None` if it is missing.
fn read_number(path: &Path) -> Result<Option<u64>, Error> {
    let text = match input::read_text(path, 4096) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        other => other.map_err(Error::file("read", path))?,
    };
    let number = text.lines().next().unwrap_or_default().trim().parse();
    let problem = "at offset 0: expected a number".to_owned();
    number.map(Some).map_err(|_| Error::Damaged { path: path.to_owned(), problem })
}

/// Returns whether a process, in any container, has the file open for writing: the kernel then
/// denies a read lease. Returns `false` unless the caller is root or owns the file.
fn has_writer(path: &Path) -> io::Result<bool> {
    let file = File::open(path)?;
    if NETWORK_FILESYSTEMS.contains(&(rustix::fs::fstatfs(&file)?.f_type as u32)) {
        return Ok(false);
    }
    // SAFETY: the descriptor is open, and the call takes no pointer. Closing it ends the lease.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) };
    Ok(result == -1 && io::Error::last_os_error().kind() == ErrorKind::WouldBlock)
}
