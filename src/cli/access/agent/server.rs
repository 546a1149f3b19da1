//! The server side of the agent. Each channel is served by its own thread.

use super::{AgentError, AgentRequest, Reply, RequestFrame};
use crate::cli::access::job_access::queue_of;
use crate::cli::access::{
    Attribute, FileAccess, RemoteTree, SHARED_DIRECTORY_MODE, Stat, TargetArgs,
};
use crate::client::{Detail, Entry, Files, LockRequest, Locks, Target};
use crate::cluster::jobs::{self, HeldLock, Predecessor, REGISTRY, Record};
use crate::error::{Error, errno_of};
use crate::mount::LockStatus;
use crate::util::threads::Task;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use nix::unistd::{ForkResult, fork, setsid};
use parking_lot::Mutex;
use rustix::process::geteuid;
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IoSliceMut, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

/// The offset from a channel's lock owner id to the owner id of its job registration.
const REGISTRATION_OWNER_OFFSET: u64 = 1 << 32;

/// Internal: holds the session for a job that runs without a mount.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    site: TargetArgs,
    /// What the job locks or reads.
    paths: Vec<PathBuf>,
}

/// Daemonizes, then serves the channels that arrive on standard input until all are closed.
pub fn run(args: &Args) -> Result<ExitCode, Error> {
    // SAFETY: this process has one thread.
    match unsafe { fork() } {
        Ok(ForkResult::Parent { .. }) => return Ok(ExitCode::SUCCESS),
        Ok(ForkResult::Child) => drop(setsid()),
        Err(errno) => return Err(Error::Other(format!("cannot start an agent: {errno}"))),
    }

    let locked = Vec::from_iter(args.paths.iter().map(PathBuf::as_path));
    let registry = [Path::new(jobs::REGISTRY_PATH)];
    let remote = RemoteTree::to_change(&args.site, &locked, Detail::Whole, &registry)
        .map_err(AgentError::from);
    // A service manager signals every process, and the job needs its lock while it stops.
    crate::daemon::signals::ignore_stops_and_reloads();
    let server = remote.clone().and_then(|remote| {
        let locks = Locks::start(remote.files.clone());
        let locks = locks.map_err(|error| Error::Other(error.to_string()))?;
        Ok(Server { files: remote.files.clone(), locks, remote })
    });
    let (server, mut threads) = (Arc::new(server), Vec::new());
    let control = io::stdin();
    while let Some(channel) = next_channel(control.as_raw_fd()) {
        let server = Arc::clone(&server);
        let serve = move || serve(&server, &channel);
        threads.extend(Task::start("channel", serve));
        // A finished thread's stack is not freed until its handle is dropped.
        threads.retain(|thread| !thread.is_finished());
    }
    // The control socket is closed, but open channels may still hold locks.
    threads.into_iter().for_each(|thread| drop(thread.join()));
    if let Ok(remote) = remote {
        remote.observer.stop();
    }
    Ok(ExitCode::SUCCESS)
}

/// Receives the next channel. Returns `None` once all clients have closed the control socket.
fn next_channel(control: i32) -> Option<UnixStream> {
    let (mut payload, mut space) = ([0], nix::cmsg_space!([i32; 1]));
    let mut buffers = [IoSliceMut::new(&mut payload)];
    loop {
        let flags = MsgFlags::MSG_CMSG_CLOEXEC;
        let message = match recvmsg::<()>(control, &mut buffers, Some(&mut space), flags) {
            Ok(message) => message,
            Err(nix::errno::Errno::EINTR) => continue,
            Err(_) => return None,
        };
        let rights = message.cmsgs().ok().and_then(|mut messages| messages.next());
        return match rights {
            // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
            Some(ControlMessageOwned::ScmRights(fds)) => {
                fds.first().map(|fd| unsafe { OwnedFd::from_raw_fd(*fd) }.into())
            }
            _ => None,
        };
    }
}

struct Server {
    files: Files,
    locks: Arc<Locks>,
    remote: RemoteTree,
}

/// Serves requests until the last copy of the client's end is closed, then releases its lock.
fn serve(server: &Result<Server, AgentError>, channel: &UnixStream) {
    let Ok(reader) = channel.try_clone() else { return };
    let Ok(to) = channel.try_clone().map(|to| Arc::new(Mutex::new(to))) else { return };
    // Each channel is a separate lock owner.
    let owner = channel.as_raw_fd() as u64;
    let mut locked = None;
    for line in BufReader::new(reader).lines() {
        let Ok(line) = line else { break };
        let Ok(RequestFrame { id, asked }) = serde_json::from_str(&line) else { continue };
        let to = Arc::clone(&to);
        let reply = move |answer| send_reply(&to, id, answer);
        let server = match server {
            Ok(server) => server,
            Err(start_error) => {
                reply(Err(start_error.clone()));
                continue;
            }
        };
        // A running job learns of a refusal as the loss of its session.
        if !matches!(asked, AgentRequest::Status | AgentRequest::Unlock)
            && let Err(refusal) = server.remote.check()
        {
            reply(Err(refusal.into()));
            continue;
        }
        match asked {
            AgentRequest::Lock { path, shared, waits, pid, command } => match server
                .files
                .target(&path)
            {
                Ok(target) => {
                    // A repeated request for a held lock keeps the original target.
                    if server.locks.token(owner).is_none() {
                        locked = Some(target.clone());
                    }
                    let (uid, command) = (geteuid().as_raw(), command.into_bytes());
                    let request = LockRequest { target, owner, shared, waits, pid, uid, command };
                    let on_result = move |result: io::Result<()>| {
                        reply(result.map(|()| Value::Null).map_err(|error| to_agent_error(&error)));
                    };
                    server.locks.lock(request, Box::new(on_result));
                }
                Err(error) => reply(Err(to_agent_error(&error))),
            },
            AgentRequest::IsAtPath(path) => {
                let is_there = |locked_target: &Target| {
                    server
                        .files
                        .look(queue_of(&path, locked_target.ticket.is_some()), true)
                        .is_ok_and(|now| now.ino == locked_target.ino)
                };
                reply(Ok(json!(locked.as_ref().is_some_and(is_there))));
            }
            AgentRequest::Register { path, shared, pid } => {
                let predecessor = server.register(owner, locked.as_ref(), &path, shared, pid);
                reply(predecessor.map(|it| json!(it)).map_err(|error| to_agent_error(&error)));
            }
            other => reply(server.handle(owner, other).map_err(|error| to_agent_error(&error))),
        }
    }
    server.iter().for_each(|server| server.unlock(owner));
}

fn send_reply(to: &Mutex<UnixStream>, id: u64, answer: Result<Value, AgentError>) {
    let mut line = serde_json::to_vec(&Reply { id, answer }).unwrap_or_default();
    line.push(b'\n');
    let _ = to.lock().write_all(&line);
}

fn to_agent_error(error: &io::Error) -> AgentError {
    AgentError { errno: errno_of(error), text: None }
}

impl Server {
    /// Adds the job to the registry, which is a shared lock whose command field describes the job.
    /// Returns the job that must exit first, if any. Fails with ENOLCK unless `owner` holds its
    /// lock.
    fn register(
        &self,
        owner: u64,
        locked: Option<&Target>,
        path: &Path,
        shared: bool,
        pid: u32,
    ) -> io::Result<Option<Predecessor>> {
        let not_held = || io::Error::from_raw_os_error(libc::ENOLCK);
        let cluster = self.files.cluster();
        let (target, token) = locked.zip(self.locks.token(owner)).ok_or_else(not_held)?;
        let ticket = self.locks.ticket(owner).map(|it| it.0);
        let (job, given_path) = (
            HeldLock { queue: target.ino.0, ticket, token, shared },
            queue_of(path, target.ticket.is_some()),
        );
        let command = Record::new(&cluster.tree(), job, given_path.as_os_str().as_bytes()).encode();
        let (target, owner) =
            (Target { ino: REGISTRY, ticket: None }, owner + REGISTRATION_OWNER_OFFSET);

        let session = cluster.session().ok_or_else(not_held)?;
        if let Ok(predecessor) = jobs::predecessor(&cluster.tree(), session, owner) {
            return Ok(predecessor);
        }

        let uid = geteuid().as_raw();
        let request = LockRequest { target, owner, shared: true, waits: false, pid, uid, command };
        let (sender, receiver) = crossbeam_channel::bounded(1);
        self.locks.lock(request, Box::new(move |result| drop(sender.send(result))));
        receiver.recv().map_err(|_| not_held())??;
        jobs::predecessor(&cluster.tree(), session, owner).map_err(|_| not_held())
    }

    /// Releases the registration and then the lock. In the other order, the next job would conclude
    /// that a running job's ticket was removed, and would wait for it.
    fn unlock(&self, owner: u64) {
        self.locks.unlock(owner + REGISTRATION_OWNER_OFFSET);
        self.locks.unlock(owner);
    }

    fn attribute(&self, path: &Path, name: Attribute) -> io::Result<Option<String>> {
        let cluster = self.files.cluster();
        let inode = self.files.look(path, true)?;

        Ok(match name {
            Attribute::Role => Some(inode.role.name().to_owned()),
            Attribute::Slots => cluster.tree().slots(inode.ino).map(|slots| slots.to_string()),
            Attribute::Holder => {
                self.files.holder(path)?.map(|(host, pid)| format!("{host}:{pid}"))
            }
            Attribute::Token => {
                cluster.tree().lock_holder(inode.ino).and_then(|it| Some(it.token?.to_string()))
            }
            Attribute::Period | Attribute::Overdue => {
                let value = cluster.tree().xattr(inode.ino, name.xattr()).ok();
                value.and_then(|value| String::from_utf8(value).ok())
            }
            Attribute::RootSquash => Some(u8::from(cluster.squashes(0)).to_string()),
        })
    }

    /// Handles a request that needs no per-channel state besides `owner`.
    fn handle(&self, owner: u64, request: AgentRequest) -> io::Result<Value> {
        let files = &self.files;
        Ok(match request {
            AgentRequest::Read(path) => json!(String::from_utf8_lossy(&files.read(&path)?)),
            AgentRequest::Write(path, text) => {
                json!(files.put(&path, text.as_bytes(), false)?)
            }
            AgentRequest::Touch(path) => {
                let time = files.touch(&path)?.mtime;
                json!((time.seconds(), time.nanoseconds()))
            }
            AgentRequest::Stat { path, follow } => {
                json!(Stat::from(Entry {
                    name: Vec::new(),
                    attributes: files.look(&path, follow)?
                }))
            }
            AgentRequest::Attribute(path, name) => json!(self.attribute(&path, name)?),
            AgentRequest::SetMode(path, mode) => json!(files.set_mode(&path, mode)?),
            AgentRequest::SetSeconds { path, name, seconds } => {
                let ino = files.look(&path, true)?.ino;
                json!(files.set_xattr(ino, name.xattr(), &seconds.to_string())?)
            }
            AgentRequest::OutlastLease => {
                files.cluster().mount_host().iter().for_each(|host| host.0.outlast_lease());
                Value::Null
            }
            AgentRequest::Names(path) => {
                let names = files.list(&path)?.into_iter().map(|it| OsString::from_vec(it.name));
                json!(names.collect::<Vec<_>>())
            }
            AgentRequest::Status => {
                let session = files.cluster().session();
                let held = session.zip(self.locks.token(owner));

                // If the lease has resumed meanwhile, the lock would look broken.
                let mut status = files.cluster().status();
                status.session.take_if(|_| session.is_none());
                json!(LockStatus::new(held, status))
            }
            AgentRequest::Unlock => json!(self.unlock(owner)),
            AgentRequest::Open { path, mode } => {
                json!(files.target_with(&path, mode).map(drop)?)
            }
            AgentRequest::MakeLock { path, slots } => json!(files.make_lock(&path, slots)?),
            AgentRequest::MakeShared(path) => {
                json!(files.make_directory(&path, SHARED_DIRECTORY_MODE)?)
            }
            AgentRequest::Begin
            | AgentRequest::Lock { .. }
            | AgentRequest::IsAtPath(_)
            | AgentRequest::Register { .. } => Value::Null,
        })
    }
}
