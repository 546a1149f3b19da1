//! [`JobAccess`] through the agent.

use super::{Agent, AgentRequest, Channel, REFUSED};
use crate::cli::access::{Attribute, JobAccess, OpenLock, Stat};
use crate::cli::role::role_error;
use crate::cluster::jobs::Predecessor;
use crate::error::Error;
use crate::mount::LockStatus;
use crate::node::TOKEN_PREFIX;
use rustix::io::Errno;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

struct RemoteLock {
    path: PathBuf,
    channel: Channel,
}

impl JobAccess for Agent {
    fn open(&self, path: &Path, mode: Option<u32>) -> Result<Arc<dyn OpenLock>, Error> {
        let channel = self.channel().map_err(Error::file("open", path))?;
        if let Some(mode) = mode {
            let request = AgentRequest::Open { path: path.into(), mode };
            channel.request::<()>(&request).map_err(Error::file("create", path))?;
        }
        Ok(Arc::new(RemoteLock { path: path.into(), channel }))
    }

    fn stat(&self, path: &Path, follow: bool) -> io::Result<Stat> {
        self.request(&AgentRequest::Stat { path: path.into(), follow })
    }

    fn attribute(&self, path: &Path, name: Attribute) -> Option<String> {
        self.request(&AgentRequest::Attribute(path.into(), name)).ok()?
    }

    fn names(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        self.request(&AgentRequest::Names(directory.into()))
    }

    fn read(&self, path: &Path) -> io::Result<String> {
        self.request(&AgentRequest::Read(path.into()))
    }

    fn write(&self, path: &Path, text: &str) -> io::Result<()> {
        self.request(&AgentRequest::Write(path.into(), text.into()))
    }

    fn touch(&self, path: &Path) -> io::Result<(i64, i32)> {
        self.request(&AgentRequest::Touch(path.into()))
    }

    fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        self.request(&AgentRequest::SetMode(path.into(), mode))
    }

    fn set_seconds(&self, path: &Path, name: Attribute, seconds: u64) -> io::Result<()> {
        self.request(&AgentRequest::SetSeconds { path: path.into(), name, seconds })
    }

    fn make_lock(&self, directory: &Path, slots: u32) -> Result<(), Error> {
        self.request(&AgentRequest::MakeLock { path: directory.into(), slots })
            .map_err(|error| role_error(directory, error))
    }

    fn make_shared(&self, directory: &Path) -> io::Result<()> {
        self.request(&AgentRequest::MakeShared(directory.into()))
    }

    fn check_admission(&self) -> Result<(), Error> {
        let answer = self.channel().and_then(|channel| {
            channel.stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            channel.round_trip(&AgentRequest::Begin)
        });
        match answer {
            Ok(Err(error)) if error.errno == REFUSED => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn is_gone(&self) -> bool {
        self.request::<()>(&AgentRequest::Begin).is_err()
    }
}

impl OpenLock for RemoteLock {
    fn path(&self) -> &Path {
        &self.path
    }

    fn descriptor(&self) -> BorrowedFd<'_> {
        self.channel.stream.as_fd()
    }

    fn lock(&self, shared: bool, waits: bool) -> Result<(), Errno> {
        let path = self.path.clone();
        let pid = std::process::id();
        let request = AgentRequest::Lock { path, shared, waits, pid, command: command_line() };
        self.channel
            .request(&request)
            .map_err(|it| Errno::from_io_error(&it).unwrap_or(Errno::PIPE))
    }

    fn unlock(&self) {
        let _ = self.channel.request::<()>(&AgentRequest::Unlock);
    }

    fn is_at_path(&self) -> Option<bool> {
        self.channel.request(&AgentRequest::IsAtPath(self.path.clone())).ok()
    }

    fn register(&self, shared: bool) -> io::Result<Option<Predecessor>> {
        let pid = std::process::id();
        self.channel.request(&AgentRequest::Register { path: self.path.clone(), shared, pid })
    }

    fn status(&self) -> io::Result<Option<LockStatus>> {
        self.channel.request(&AgentRequest::Status).map(Some)
    }

    fn outlast_lease(&self) {
        let _ = self.channel.request::<()>(&AgentRequest::OutlastLease);
    }

    fn status_hint(&self) -> String {
        "`keepfs status` on a replica's host".into()
    }
}

/// The maximum length of the command line that is shown for a lock's holder.
const COMMAND_CHARS_MAX: usize = 200;

/// Returns this process's command line with join tokens redacted, because other hosts can read it.
fn command_line() -> String {
    let redact = |word: OsString| match word.to_string_lossy().split_once(TOKEN_PREFIX) {
        Some((before, _)) => format!("{before}{TOKEN_PREFIX}..."),
        None => word.to_string_lossy().into_owned(),
    };
    let words: Vec<String> = std::env::args_os().map(redact).collect();
    words.join(" ").chars().take(COMMAND_CHARS_MAX).collect()
}
