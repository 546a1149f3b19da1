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

mod client;
mod server;

pub use server::{Args, run};

use crate::cli::access::{Attribute, TargetArgs};
use crate::error::Error;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

/// The errno of every request after the cluster has permanently refused this host.
const REFUSED: i32 = libc::EKEYREJECTED;

/// A call of the method of that name in `JobAccess`, or in `OpenLock` for the channel's lock.
/// `Begin` returns once the agent is connected to the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum AgentRequest {
    Begin,
    Lock { path: PathBuf, shared: bool, waits: bool, pid: u32, command: String },
    Unlock,
    IsAtPath(PathBuf),
    Register { path: PathBuf, shared: bool, pid: u32 },
    Status,
    OutlastLease,
    Open { path: PathBuf, mode: u32 },
    Stat { path: PathBuf, follow: bool },
    Attribute(PathBuf, Attribute),
    Names(PathBuf),
    Read(PathBuf),
    Write(PathBuf, String),
    Touch(PathBuf),
    SetMode(PathBuf, u32),
    SetSeconds { path: PathBuf, name: Attribute, seconds: u64 },
    MakeLock { path: PathBuf, slots: u32 },
    MakeShared(PathBuf),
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

/// A handle to a running agent.
pub struct Agent {
    /// The socket over which new channels are passed to the agent.
    control: OwnedFd,
}

impl Agent {
    /// Starts an agent and waits until it is connected to the cluster.
    pub fn start(
        site: &TargetArgs,
        paths: &[PathBuf],
        timeout: Option<Duration>,
    ) -> Result<Agent, Error> {
        let start_error =
            |error: io::Error| Error::Other(format!("cannot start an agent: {error}"));
        let (local, remote) = UnixStream::pair().map_err(start_error)?;
        let mut command = crate::util::executable::command();
        command.arg("agent").args(site.arguments()).arg("--").args(paths);
        command.stdin(OwnedFd::from(remote)).stdout(Stdio::null()).stderr(Stdio::null());
        // The spawned process forks the agent and exits at once.
        let status = command.status().map_err(start_error)?;
        if !status.success() {
            return Err(start_error(io::Error::other(status.to_string())));
        }
        let agent = Agent { control: local.into() };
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

    /// Sends a request on a new channel, because the existing ones may be blocked on a lock.
    fn request<T: DeserializeOwned>(&self, request: &AgentRequest) -> io::Result<T> {
        self.channel()?.request(request)
    }

    /// Opens a new channel to the agent.
    fn channel(&self) -> io::Result<Channel> {
        let (local, remote) = UnixStream::pair()?;
        let fds = [remote.as_raw_fd()];
        let payload = [IoSlice::new(b"c")];
        let rights = [ControlMessage::ScmRights(&fds)];
        sendmsg::<()>(self.control.as_raw_fd(), &payload, &rights, MsgFlags::MSG_NOSIGNAL, None)?;
        Ok(Channel { stream: local, sequence: Mutex::new(0) })
    }
}

/// A connection to an agent. Processes that share a channel must not use it concurrently.
struct Channel {
    stream: UnixStream,
    /// The number of requests sent. The mutex serializes this process's requests.
    sequence: Mutex<u64>,
}

impl Channel {
    /// Sends a request and waits for its reply.
    ///
    /// # Errors
    /// The agent's errno, or `ConnectionReset` if the agent has exited.
    fn request<T: DeserializeOwned>(&self, request: &AgentRequest) -> io::Result<T> {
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
