//! The agent: a helper process that holds the cluster session for jobs that run without a mount.
//!
//! Clients talk to the agent over channels, which are Unix socket pairs. A channel owns at most one
//! lock and behaves like an open file under `flock`: child processes inherit it, and the lock is
//! released when the last copy is closed, however its process exits. The agent closes the session
//! once the control socket and all channels are closed. It runs as a detached daemon, so terminal
//! signals do not reach it.
//!
//! ```text
//! agent <-- control socket: new channels ------ watchdog, supervisor
//!       <-- channel: one JSON line each way --> any process that has the channel
//! ```
//!
//! The agent is detached, because the job's supervisor would otherwise wait for it.

mod server;

pub use server::{Args, run};

use crate::cli::target::TargetArgs;
use crate::error::Error;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

/// The errno of every request after the cluster has permanently refused this host.
const REFUSED: i32 = libc::EKEYREJECTED;

/// A request to the agent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum AgentRequest {
    /// Returns once the agent is connected to the cluster.
    Begin,
    /// Locks a file, creating it if necessary, or a ticket in a lock directory. The channel owns
    /// the lock.
    Lock { path: PathBuf, shared: bool, waits: bool, pid: u32, command: String },
    /// Releases the channel's lock, or cancels its place in the queue.
    Unlock,
    /// Returns whether the path still resolves to the locked file.
    IsThere { path: PathBuf },
    /// Returns a file's contents as text.
    Read { path: PathBuf },
    /// Replaces a file's contents.
    Write { path: PathBuf, text: String },
    /// Sets a file's mtime to the cluster's time, and returns that time as seconds and nanoseconds
    /// since the Unix epoch.
    Touch { path: PathBuf },
    /// Returns the host name and pid of the lock's holder, if there is one.
    Holder { path: PathBuf },
    /// Returns a [`FileOwner`].
    Owner { path: PathBuf },
    /// Returns a [`FileInfo`], or `None` if the path is not a regular file.
    Facts { path: PathBuf },
    /// Returns the names in a directory.
    List { path: PathBuf },
    /// Registers the job that holds the channel's lock. Returns an earlier job that must exit
    /// before this one starts, if there is one.
    Register { path: PathBuf, shared: bool, pid: u32 },
    /// Returns the status of the channel's lock and of the session.
    Tenure,
    /// Returns whether the entries of this directory are tickets.
    HasTickets { path: PathBuf },
    /// Returns the name of a directory's role.
    Role { path: PathBuf },
    /// Creates a lock file if it is missing.
    MakeFile { path: PathBuf, mode: u32 },
    /// Creates a lock directory.
    MakeLock { path: PathBuf, slots: u32 },
    /// Creates a sticky, world-writable directory.
    MakeShared { path: PathBuf },
}

/// The owner of a job's file, and whether any user could have created it.
#[derive(Serialize, Deserialize)]
pub struct FileOwner {
    /// `None` unless it is a regular file.
    pub uid: Option<u32>,
    pub mode: u32,
    pub directory_mode: u32,
}

/// The permissions of a job's file, and the fencing token of its lock's holder.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct FileInfo {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub token: Option<u64>,
}

/// A request with the id that its reply will carry.
#[derive(Serialize, Deserialize)]
struct RequestFrame {
    id: u64,
    asked: AgentRequest,
}

/// An error reported by the agent: an errno and an optional message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AgentError {
    pub errno: i32,
    pub text: Option<String>,
}

impl From<Error> for AgentError {
    fn from(error: Error) -> AgentError {
        let errno = if matches!(error, Error::Refused(_)) { REFUSED } else { libc::EIO };
        AgentError { errno, text: Some(error.to_string()) }
    }
}

impl From<AgentError> for Error {
    fn from(AgentError { errno, text }: AgentError) -> Error {
        let text = text.unwrap_or_else(|| io::Error::from_raw_os_error(errno).to_string());
        if errno == REFUSED { Error::Refused(text) } else { Error::Other(text) }
    }
}

/// The reply to the request with the same id.
#[derive(Serialize, Deserialize)]
struct Reply {
    id: u64,
    answer: Result<serde_json::Value, AgentError>,
}

/// A handle to a running agent. Cheap to clone.
#[derive(Clone)]
pub struct Agent {
    /// The socket over which new channels are passed to the agent.
    control: Arc<OwnedFd>,
}

impl Agent {
    /// Starts an agent if `site` is a remote cluster. Returns `None` if it is a mount.
    pub fn start_if_remote(site: &TargetArgs) -> Result<Option<Agent>, Error> {
        Agent::start_if_remote_within(site, None)
    }

    /// Like [`Agent::start_if_remote`], but fails if the cluster is not reached within `timeout`.
    pub fn start_if_remote_within(
        site: &TargetArgs,
        timeout: Option<Duration>,
    ) -> Result<Option<Agent>, Error> {
        site.is_remote().then(|| Agent::start(site, timeout)).transpose()
    }

    /// Starts an agent and waits until it is connected to the cluster.
    fn start(site: &TargetArgs, timeout: Option<Duration>) -> Result<Agent, Error> {
        let start_error =
            |error: io::Error| Error::Other(format!("cannot start an agent: {error}"));
        let (local, remote) = UnixStream::pair().map_err(start_error)?;
        let mut command = crate::util::executable::command();
        command.arg("agent").args(site.arguments()).stdin(OwnedFd::from(remote));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        // The spawned process forks the agent and exits at once.
        let status = command.status().map_err(start_error)?;
        if !status.success() {
            return Err(start_error(io::Error::other(status.to_string())));
        }
        let agent = Agent { control: Arc::new(local.into()) };
        let channel = agent.channel().map_err(start_error)?;
        channel.stream.set_read_timeout(timeout).map_err(start_error)?;
        match channel.round_trip(&AgentRequest::Begin) {
            Ok(Ok(_)) => Ok(agent),
            Ok(Err(problem)) => Err(problem.into()),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                Err(Error::Other("the cluster does not answer in time".into()))
            }
            Err(error) => Err(start_error(error)),
        }
    }

    /// Checks that the cluster still admits this host. A timeout or I/O error counts as success.
    ///
    /// # Errors
    /// [`Error::Refused`] if the cluster refuses this host permanently.
    pub fn check_admission(&self) -> Result<(), Error> {
        let answer = self.channel().and_then(|channel| {
            channel.stream.set_read_timeout(Some(Duration::from_secs(1)))?;
            channel.round_trip(&AgentRequest::Begin)
        });
        match answer {
            Ok(Err(error)) if error.errno == REFUSED => Err(error.into()),
            _ => Ok(()),
        }
    }

    /// Returns whether the agent has exited or can no longer serve requests.
    pub fn is_gone(&self) -> bool {
        self.request::<()>(&AgentRequest::Begin).is_err()
    }

    /// Sends a request on a new channel, because the existing ones may be blocked on a lock.
    pub fn request<T: DeserializeOwned>(&self, request: &AgentRequest) -> io::Result<T> {
        self.channel()?.request(request)
    }

    /// Opens a new channel to the agent.
    pub fn channel(&self) -> io::Result<Channel> {
        let (local, remote) = UnixStream::pair()?;
        let fds = [remote.as_raw_fd()];
        let payload = [IoSlice::new(b"c")];
        let rights = [ControlMessage::ScmRights(&fds)];
        sendmsg::<()>(self.control.as_raw_fd(), &payload, &rights, MsgFlags::MSG_NOSIGNAL, None)?;
        Ok(Channel { stream: local, sequence: Mutex::new(0) })
    }
}

/// A connection to an agent. Processes that share a channel must not use it concurrently.
pub struct Channel {
    stream: UnixStream,
    /// The number of requests sent. The mutex serializes this process's requests.
    sequence: Mutex<u64>,
}

impl Channel {
    /// Sends a request and waits for its reply.
    ///
    /// # Errors
    /// The agent's errno, or `ConnectionReset` if the agent has exited.
    pub fn request<T: DeserializeOwned>(&self, request: &AgentRequest) -> io::Result<T> {
        match self.round_trip(request)? {
            Ok(value) => serde_json::from_value(value).map_err(io::Error::other),
            Err(error) => Err(io::Error::from_raw_os_error(error.errno)),
        }
    }

    fn round_trip(
        &self,
        request: &AgentRequest,
    ) -> io::Result<Result<serde_json::Value, AgentError>> {
        let mut sequence = self.sequence.lock();
        *sequence += 1;
        // The id includes the pid, because another process may have exited without reading its
        // reply.
        let id = u64::from(std::process::id()) << 32 | *sequence;
        let mut line = serde_json::to_vec(&RequestFrame { id, asked: request.clone() })?;
        line.push(b'\n');
        (&self.stream).write_all(&line)?;
        loop {
            let line = self.read_line()?;
            if let Ok(reply) = serde_json::from_slice::<Reply>(&line)
                && reply.id == id
            {
                return Ok(reply.answer);
            }
        }
    }

    /// Reads one line, unbuffered: the bytes after it may be meant for another process.
    fn read_line(&self) -> io::Result<Vec<u8>> {
        let (mut line, mut byte) = (Vec::new(), [0]);
        loop {
            match (&self.stream).read(&mut byte) {
                Ok(0) => return Err(ErrorKind::ConnectionReset.into()),
                Ok(_) if byte[0] == b'\n' => return Ok(line),
                Ok(_) => line.push(byte[0]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl AsFd for Channel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}
