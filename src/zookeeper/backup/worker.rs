//! Authorizes and runs the requests of the `/backup` view.

use super::resource::{Found, Resource};
use super::{BackupLogin, BackupService, ViewCall, ViewError, ViewReply, ViewRequest};
use crate::backup_api::streams::wait;
use crate::client::{self, Files, Owner};
use crate::cluster::Cluster;
use crate::limits::CONTROL_WRITE_BYTES_MAX;
use crate::tree::znodes::{ANY_VERSION, Stat, ZnodeError};
use crate::tree::{Command, Ino};
use crate::util::escape;
use rustix::process::{getegid, geteuid};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How long a write to `run` waits for a failure. It cannot wait for the end of the run, which may
/// be queued behind the client's own ticket in `/backup/lock`.
const RUN_WAIT: Duration = Duration::from_secs(1);
/// The most unfinished runs that clients of this replica can have started.
const RUNS_MAX: usize = 1024;
/// The most bytes in one read or write of a stream.
const CHUNK_BYTES: usize = 1 << 20;

/// The state that the worker threads share.
pub(super) struct Worker {
    files: Files,
    service: Arc<dyn BackupService>,
    read_limit: usize,
    /// Each unfinished run holds a reference.
    runs: Arc<()>,
}

impl From<ZnodeError> for ViewError {
    fn from(error: ZnodeError) -> ViewError {
        ViewError::Znode(error)
    }
}

impl Worker {
    pub fn new(
        cluster: Arc<dyn Cluster>,
        service: Arc<dyn BackupService>,
        read_limit: usize,
    ) -> Worker {
        let owner = Owner { uid: geteuid().as_raw(), gid: getegid().as_raw(), umask: 0o022 };
        Worker { files: Files::new(cluster, owner), service, read_limit, runs: Arc::default() }
    }

    /// Runs one request, and blocks until it has finished.
    pub fn run(&self, call: ViewCall) -> Result<ViewReply, ViewError> {
        let BackupLogin { node, secret } = &call.login;
        if !self.service.is_valid_login(node, secret) {
            return Err(ZnodeError::NoAuth.into());
        }
        let is_create = matches!(call.request, ViewRequest::Create(_));
        let hidden = if is_create { ZnodeError::NoAuth } else { ZnodeError::NoNode };
        let resource = Resource::at(&call.path, node).ok_or(hidden)?;
        let find = || Found::in_tree(&self.files.cluster().tree(), resource, &call.path, node);
        match (&call.request, find()) {
            (ViewRequest::Create(_), Some(_)) => Err(ZnodeError::NodeExists.into()),
            (_, None) if !is_create => Err(ZnodeError::NoNode.into()),
            (ViewRequest::Stat | ViewRequest::Children, Some(found)) => {
                Ok(ViewReply { stat: found.stat(), data: Vec::new(), children: found.children })
            }
            (ViewRequest::Data, Some(found)) => {
                let data =
                    self.read(&call, resource, &found).map_err(|error| failure(&call, &error))?;
                let stat = Stat { data_length: data.len() as i32, ..found.stat() };
                Ok(ViewReply { stat, data, children: Vec::new() })
            }
            _ => {
                self.write(&call, resource)?;
                let stat = find().map(|found| found.stat()).unwrap_or_default();
                Ok(ViewReply { stat, ..ViewReply::default() })
            }
        }
    }

    fn read(&self, call: &ViewCall, resource: Resource, found: &Found) -> io::Result<Vec<u8>> {
        if resource == Resource::Stream {
            return self.read_stream(&call.login.node);
        }
        let Some(file) = found.inode.filter(|inode| inode.is_file()) else { return Ok(Vec::new()) };
        // A strategy that is closed to local users may contain a secret.
        let is_strategy = matches!(resource, Resource::SharedStrategy | Resource::Tasks);
        if is_strategy && file.mode & 0o004 == 0 && !call.is_administrator {
            return Err(io::Error::from_raw_os_error(libc::EACCES));
        }
        self.files.cluster().tree().read_unmarked(file.ino, 0, usize::MAX).map_err(client::refused)
    }

    fn write(&self, call: &ViewCall, resource: Resource) -> Result<(), ViewError> {
        use ViewRequest::{Create, Delete, SetData};
        let result = match (resource, &call.request) {
            (_, SetData { version, .. } | Delete { version }) if *version != ANY_VERSION => {
                return Err(ZnodeError::Unimplemented.into());
            }
            (Resource::Stream, SetData { data, .. }) => self.write_stream(&call.login.node, data),
            (Resource::Run, SetData { data, .. }) => self.start_run(&call.login.node, data),
            _ if !call.is_administrator => return Err(ZnodeError::NoAuth.into()),
            (Resource::SharedStrategy | Resource::Tasks, Create(data) | SetData { data, .. }) => {
                self.save_strategy(&call.path, data, matches!(call.request, Create(_)))
            }
            (Resource::SharedStrategy, Delete { .. }) => self.delete_strategy(&call.path),
            _ => return Err(ZnodeError::NoAuth.into()),
        };
        result.map_err(|error| failure(call, &error))
    }

    /// Returns the node's newest stream, or no bytes if it has none.
    fn read_stream(&self, node: &str) -> io::Result<Vec<u8>> {
        let source = match self.service.open(node) {
            Err(error) if error.raw_os_error() == Some(libc::ENODATA) => return Ok(Vec::new()),
            opened => opened?,
        };
        if source.size() > self.read_limit as u64 {
            return Err(io::Error::from_raw_os_error(libc::EFBIG));
        }
        let mut data = Vec::new();
        while (data.len() as u64) < source.size() {
            let chunk = wait(|done| source.read(data.len() as u64, CHUNK_BYTES as u32, done))?;
            if chunk.is_empty() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            data.extend(chunk);
        }
        Ok(data)
    }

    /// Stores `data` as one snapshot. Fails if the snapshot is suspect, as `close` does in a mount.
    fn write_stream(&self, node: &str, data: &[u8]) -> io::Result<()> {
        if data.is_empty() {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }
        if self.files.cluster().tree().is_stream_fenced(node, None) {
            return Err(io::Error::from_raw_os_error(libc::EACCES));
        }

        let mut sink = self.service.begin_as_login(node)?;
        for (index, chunk) in data.chunks(CHUNK_BYTES).enumerate() {
            wait(|done| sink.write((index * CHUNK_BYTES) as u64, chunk.to_vec(), done))?;
        }
        wait(|done| sink.finish(done))?.flaw.map_or(Ok(()), |flaw| Err(io::Error::other(flaw)))
    }

    fn start_run(&self, node: &str, request: &[u8]) -> io::Result<()> {
        if request.len() > CONTROL_WRITE_BYTES_MAX || Arc::strong_count(&self.runs) > RUNS_MAX {
            return Err(io::Error::from_raw_os_error(libc::EDQUOT));
        }
        let ((sender, outcome), unfinished) = (crossbeam_channel::bounded(1), self.runs.clone());
        let done = move |result| {
            drop(unfinished);
            let _ = sender.send(result);
        };
        self.service.order(node, "run", request, Box::new(done));
        outcome.recv_timeout(RUN_WAIT).unwrap_or(Ok(()))
    }

    fn save_strategy(&self, path: &str, text: &[u8], must_be_new: bool) -> io::Result<()> {
        // The check would accept a faulty last line that a further write could still complete.
        wait(|done| self.service.check(path, &[text, b"\n"].concat(), done))?;
        if self.files.look(Path::new(path), false).is_ok_and(|inode| !inode.is_file()) {
            return Err(io::Error::from_raw_os_error(libc::EACCES));
        }
        self.files.put(Path::new(path), text, must_be_new)
    }

    fn delete_strategy(&self, path: &str) -> io::Result<()> {
        let name = path.rsplit('/').next().unwrap_or_default().as_bytes().into();
        let cluster = self.files.cluster();
        let session = cluster.wait_for_session().map_err(client::failed)?;
        let unlink = Command::Unlink { parent: Ino::BACKUP_STRATEGY, name };
        cluster.submit_and_wait(session, unlink).map(drop).map_err(client::failed)
    }
}

/// Maps an errno to the protocol, and logs those that have no equivalent.
fn failure(call: &ViewCall, error: &io::Error) -> ViewError {
    match error.raw_os_error().unwrap_or(libc::EIO) {
        libc::ENOENT => ZnodeError::NoNode.into(),
        libc::EEXIST => ZnodeError::NodeExists.into(),
        libc::EACCES | libc::EPERM => ZnodeError::NoAuth.into(),
        libc::EINVAL | libc::ENAMETOOLONG => ZnodeError::BadArguments.into(),
        libc::EFBIG | libc::ENOSPC | libc::EDQUOT => ZnodeError::QuotaExceeded.into(),
        libc::ETIMEDOUT => ViewError::Unknown,
        _ => {
            let (path, error) = (escape::message(&call.path), escape::message(error));
            log::warn!("a ZooKeeper client's request for {path} failed: {error}");
            ViewError::Failed
        }
    }
}
