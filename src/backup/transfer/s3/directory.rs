//! A bucket that is a directory, as on a NAS or a removable disk. Each object is a file.
//!
//! Files are written only through `repository/`, which is created only on a mounted disk. Nothing
//! thus reaches the disk beneath. The directory may hang, so each call has a thread of its own, and
//! all calls fail at once while one is overdue.

use super::{OBJECT_BYTES_MAX, Tag, mount_check};
use crate::error::Error;
use crate::util::threads::{self, Shutdown};
use crate::util::{disk_reserve, random};
use bytes::Bytes;
use crossbeam_channel::bounded;
use parking_lot::Mutex;
use rustix::fs::{Advice, fadvise};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

const REPOSITORIES: &str = "repository";
/// The directory in [`REPOSITORIES`] for the files that are being written.
const INCOMING: &str = ".keepfs-incoming";
/// The age from which a file there was left by a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The time limit of a call, which covers a disk that spins up. A transfer gets one more second for
/// each [`RATE_MIN`] bytes.
const TIMEOUT: Duration = Duration::from_secs(20);
const RATE_MIN: u64 = 32 << 10;
/// The longest path, in bytes.
const PATH_MAX: usize = 2048;

pub(super) struct DirectoryBucket {
    pub path: String,
    /// `DATA/backup`.
    own: OnceLock<PathBuf>,
    /// The deadline of each call, for as long as its thread runs.
    calls: Mutex<Vec<Weak<Instant>>>,
}

/// Returns whether `directory` has the repositories of such a bucket, or their names.
pub(crate) fn is_directory_bucket(directory: &Path) -> bool {
    (directory.ends_with(REPOSITORIES) || directory.ends_with("node"))
        && directory.with_file_name(REPOSITORIES).join(INCOMING).is_dir()
}

impl DirectoryBucket {
    /// Does not touch the directory.
    pub fn new(path: &str) -> Result<DirectoryBucket, Error> {
        let path = path.trim_end_matches('/');
        if path.is_empty() || path.len() > PATH_MAX || path.contains(char::is_control) {
            return Err(Error::Configuration(format!(
                "bucket: a directory is below `/`, in up to {PATH_MAX} printable bytes"
            )));
        }
        Ok(DirectoryBucket { path: path.to_owned(), own: OnceLock::new(), calls: Mutex::default() })
    }

    pub fn attach(&self, own: &Path) {
        self.own.get_or_init(|| own.to_owned());
    }

    /// Lists the files below the directory `below`, which ends with a slash.
    pub fn list(&self, below: &str) -> Result<BTreeMap<String, Tag>, Error> {
        let mut found = BTreeMap::new();
        let mut unvisited = vec![String::new()];

        while let Some(prefix) = unvisited.pop() {
            let directory = format!("{below}{prefix}");
            for (name, entry) in self.call("list", 0, move |top| entries(&top.join(directory)))? {
                if entry.is_dir() {
                    unvisited.push(format!("{prefix}{name}/"));
                } else if entry.is_file() {
                    found.insert(format!("{prefix}{name}"), tag(&entry));
                }
            }
        }
        Ok(found)
    }

    pub fn get(&self, name: &str) -> Result<(Bytes, Tag), Error> {
        let path = Path::new(&self.path).join(name);
        let examined = path.clone();
        let found = self.call("read from", 0, move |_| fs::metadata(examined))?;

        let length = if found.len() <= OBJECT_BYTES_MAX { found.len() } else { 0 };
        self.call("read from", length, move |_| {
            let file = File::open(path)?;
            // A verification must reach the disk.
            let _ = fadvise(&file, 0, None, Advice::DontNeed);

            let mut content = Vec::with_capacity(length as usize);
            file.take(length).read_to_end(&mut content)?;
            Ok((content.into(), tag(&found)))
        })
    }

    pub fn has(&self, name: &str) -> Result<bool, Error> {
        let name = name.to_owned();
        self.call("read from", 0, move |top| fs::exists(top.join(name)))
    }

    pub fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Error> {
        let name = PathBuf::from(name);
        let own = self.own.get().cloned();
        let unique = random::suffix()?;

        self.call("copy to", content.len() as u64, move |top| {
            let temporary = prepare(top, own.as_deref())?.join(unique);
            if disk_reserve::room(top)? < content.len() as u64 {
                return Err(io::Error::from_raw_os_error(libc::ENOSPC));
            }

            let written = write(&temporary, &content).and_then(|()| place(&temporary, top, &name));
            written.inspect_err(|_| drop(fs::remove_file(&temporary)))
        })
    }

    pub fn room(&self) -> Result<u64, Error> {
        self.call("examine", 0, disk_reserve::room)
    }

    pub fn remove(&self, name: &str) -> Result<(), Error> {
        let name = name.to_owned();
        self.call("remove from", 0, move |top| absent_as_none(fs::remove_file(top.join(name))))
            .map(drop)
    }

    /// Runs `work` on the directory if its disk is mounted. It transfers `bytes`.
    fn call<T: Send + 'static>(
        &self,
        attempt: &'static str,
        bytes: u64,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let failed = |error| Error::network(attempt, &self.path)(error);
        let hangs = || failed(io::Error::new(ErrorKind::TimedOut, "it does not answer"));
        let limit = TIMEOUT + Duration::from_secs(bytes / RATE_MIN);
        let deadline = Arc::new(Instant::now() + limit);

        let mut calls = self.calls.lock();
        calls.retain(|call| call.strong_count() > 0);
        if calls.iter().filter_map(Weak::upgrade).any(|deadline| *deadline <= Instant::now()) {
            return Err(hangs());
        }
        calls.push(Arc::downgrade(&deadline));
        drop(calls);

        let top = PathBuf::from(&self.path);
        let own = self.own.get().cloned();
        let (sender, result) = bounded(1);
        threads::spawn_child("backup directory", move || {
            let _running = deadline;
            let _ = sender.send(check_mounted(&top, own.as_deref()).and_then(|()| work(&top)));
        })?;
        Shutdown::current().recv_timeout(&result, limit).map_err(|_| hangs())?.map_err(failed)
    }
}

fn check_mounted(top: &Path, own: Option<&Path>) -> io::Result<()> {
    let Some(repositories) = absent_as_none(fs::metadata(top.join(REPOSITORIES)))? else {
        return mount_check::check_new(top, own);
    };

    let own = own.and_then(|own| fs::metadata(own.join(REPOSITORIES)).ok());
    match own.is_some_and(|it| it.dev() == repositories.dev() && it.ino() == repositories.ino()) {
        true => Err(io::Error::other("it has this replica's own copy")),
        false => Ok(()),
    }
}

/// Returns the directory for incoming files. Creates it on a new disk.
fn prepare(top: &Path, own: Option<&Path>) -> io::Result<PathBuf> {
    let repositories = top.join(REPOSITORIES);
    if !fs::exists(&repositories)? {
        mount_check::check_new(top, own)?;
        make_directory(top)?;
        make_directory(&repositories)?;
    }
    own.inspect(|own| mount_check::remember(&repositories, own));

    let incoming = repositories.join(INCOMING);
    make_directory(&incoming)?;
    for (name, entry) in entries(&incoming)? {
        if entry.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
            let _ = fs::remove_file(incoming.join(name));
        }
    }
    Ok(incoming)
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

/// Gives a file its `name` below `top`. It fails if the disk has gone meanwhile.
fn place(temporary: &Path, top: &Path, name: &Path) -> io::Result<()> {
    let parents = Vec::from_iter(name.ancestors().skip(1));
    for parent in parents.iter().rev().skip(1).filter(|it| **it != Path::new(REPOSITORIES)) {
        make_directory(&top.join(parent))?;
    }

    fs::rename(temporary, top.join(name))?;
    sync_parent(&top.join(name))
}

fn make_directory(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| sync_parent(path)),
    }
}

fn sync_parent(path: &Path) -> io::Result<()> {
    match File::open(path.parent().unwrap_or(path))?.sync_all() {
        // Some network filesystems cannot sync a directory.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        synced => synced,
    }
}

/// Lists a directory. One that does not exist is empty.
fn entries(directory: &Path) -> io::Result<Vec<(String, Metadata)>> {
    let mut found = Vec::new();
    for entry in absent_as_none(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        found.extend(entry.file_name().into_string().ok().zip(absent_as_none(entry.metadata())?));
    }
    Ok(found)
}

fn absent_as_none<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn tag(file: &Metadata) -> Tag {
    format!("{}:{}", file.len(), file.mtime())
}
