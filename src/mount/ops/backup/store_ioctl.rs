//! The `ioctl`s with which `keepfs backup store` begins and ends a run in a `backup` directory.
//!
//! They go through an open file of `.keepfs/`, so the script sees no file of keepfs's, and the
//! close of that file tells the mount that `store` is gone. Requests and replies are JSON that ends
//! in NUL.
//!
//! One more goes through an open stream, and aborts it with a reason.

use super::await_request;
use crate::backup_api::delivered_files::CommandHash;
use crate::backup_api::streams::describe_failure;
use crate::limits::STORE_LEFTOVERS_MAX;
use crate::mount::backup::spool::emptying::{Start, StoreFlag};
use crate::mount::backup::spool::store_run::RunSnapshot;
use crate::mount::backup::spool::store_runs::Obstacle;
use crate::mount::backup::stream::OpenStream;
use crate::mount::handles::HandleKind;
use crate::mount::{Caller, Mount};
use crate::tree::Ino;
use crate::util::escape;
use fuser::{Errno, ReplyIoctl};
use rustix::ioctl::{NoArg, Opcode, Updater, ioctl, opcode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;

type Buffer = [u8; 8192];
const BEGIN: Opcode = opcode::read_write::<Buffer>(b'k', 0xe0);
const ATTACH: Opcode = opcode::none(b'k', 0xe1);
const END: Opcode = opcode::read_write::<Buffer>(b'k', 0xe2);
const PLAN: Opcode = opcode::read_write::<Buffer>(b'k', 0xe3);
const ABORT: Opcode = opcode::read_write::<Buffer>(b'k', 0xe4);
/// A reply has this many characters of a flaw. JSON needs up to six bytes for one.
const FLAW_CHARS_MAX: usize = 1000;

#[derive(Serialize, Deserialize)]
struct Begin {
    /// The inode number of the `backup` directory.
    directory: u64,
    command: CommandHash,
}

#[derive(Serialize, Deserialize)]
struct End {
    /// The command's wait status.
    status: i32,
    /// The pids of the processes that a failed command has left.
    leftovers: Vec<u32>,
    /// The caller's own, which shows whether those mean the same to the daemon.
    pid: u32,
}

/// Begins a run that lasts while `control` is open, or returns why it cannot begin yet.
pub(crate) fn begin_run(
    control: &File,
    directory: u64,
    command: CommandHash,
) -> io::Result<Option<Obstacle>> {
    call::<BEGIN, _>(control, &Begin { directory, command })
}

/// Tells the mount the flag of the run that has begun, and returns how that is to start. The
/// mount has then removed the files of the same command line, if that is wanted.
pub(crate) fn plan_run(control: &File, flag: Option<StoreFlag>) -> io::Result<Start> {
    call::<PLAN, _>(control, &flag)
}

/// Declares the calling process to be the run's command. It is safe between `fork` and `exec`.
pub(crate) fn attach_to_run(control: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: the request has no argument.
    Ok(unsafe { ioctl(control, NoArg::<ATTACH>::new()) }?)
}

/// Ends the run with its command's `status`, and waits for the snapshot. While one of the
/// `leftovers` runs, later files belong to this run.
pub(crate) fn end_run(
    control: &File,
    status: ExitStatus,
    mut leftovers: Vec<u32>,
) -> io::Result<RunSnapshot> {
    leftovers.truncate(STORE_LEFTOVERS_MAX);
    call::<END, _>(control, &End { status: status.into_raw(), leftovers, pid: std::process::id() })
}

/// Aborts the stream that is being written to `stream`. The node's status shows `reason`.
pub(crate) fn abort_stream(stream: &File, reason: &str) -> io::Result<()> {
    call::<ABORT, _>(stream, &escape::message(reason))
}

fn call<const OPCODE: Opcode, T: DeserializeOwned>(
    control: &File,
    request: &impl Serialize,
) -> io::Result<T> {
    let mut buffer = [0; size_of::<Buffer>()];
    serde_json::to_writer(&mut buffer[..], request)?;

    // SAFETY: the opcode holds the size of the buffer, and the kernel copies no more than that.
    unsafe { ioctl(control, Updater::<OPCODE, Buffer>::new(&mut buffer)) }?;
    Ok(decode(&buffer).ok_or(io::ErrorKind::InvalidData)?)
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    serde_json::from_slice(bytes.split(|byte| *byte == 0).next()?).ok()
}

fn answer(reply: ReplyIoctl, result: Result<impl Serialize, Errno>) {
    match result {
        Ok(value) => {
            let mut json = serde_json::to_vec(&value).expect("a reply is plain data");
            json.push(0);
            reply.ioctl(0, &json);
        }
        Err(errno) => reply.error(errno),
    }
}

impl Mount {
    /// Handles an `ioctl` on a file of `.keepfs/`.
    pub(in crate::mount) fn store_ioctl(
        &self,
        caller: Caller,
        fh: u64,
        code: u32,
        data: &[u8],
        reply: ReplyIoctl,
    ) {
        let spool = Arc::clone(&self.spool);
        match code as Opcode {
            BEGIN => {
                let Some(Begin { directory, command }) = decode(data) else {
                    return reply.error(Errno::EINVAL);
                };
                self.core.pending.pool.run(move || {
                    answer(reply, spool.begin_run(caller, fh, Ino(directory), command));
                });
            }
            PLAN => {
                let Some(flag) = decode(data) else { return reply.error(Errno::EINVAL) };
                self.core.pending.pool.run(move || answer(reply, spool.plan_run(fh, flag)));
            }
            ATTACH => self.core.pending.pool.run(move || {
                spool.attach_to_run(caller, fh);
                reply.ioctl(0, &[]);
            }),
            END => match decode(data) {
                Some(end) => self.end_store_run(caller, fh, end, reply),
                None => reply.error(Errno::EINVAL),
            },
            _ => self.locks.status_ioctl(caller.pid, fh, code, reply),
        }
    }

    /// Returns whether `code` is for [`Mount::abort_ioctl`].
    pub(in crate::mount) fn is_abort_ioctl(code: u32) -> bool {
        code as Opcode == ABORT
    }

    /// Serves [`abort_stream`].
    pub(in crate::mount) fn abort_ioctl(&self, fh: u64, data: &[u8], reply: ReplyIoctl) {
        let handle = self.core.handles.get(fh);
        let kind = handle.as_ref().map(|it| &it.kind);
        let Some(HandleKind::Stream(OpenStream::Writing(writer))) = kind else {
            return reply.error(Errno::ENOTTY);
        };

        let reason = decode::<String>(data).ok_or(Errno::EINVAL);
        answer(reply, reason.map(|it| writer.abort(&escape::message(it), libc::EIO)));
    }

    fn end_store_run(&self, caller: Caller, fh: u64, mut end: End, reply: ReplyIoctl) {
        let status = ExitStatus::from_raw(end.status);
        if status.success() || end.pid != caller.pid {
            end.leftovers.clear();
        }

        let failure =
            (!status.success()).then(|| format!("its command {}", describe_failure(status)));
        let shorten = |snapshot: RunSnapshot| RunSnapshot {
            flaw: snapshot.flaw.map(|it| it.chars().take(FLAW_CHARS_MAX).collect()),
            ..snapshot
        };

        let done = await_request(&self.core, caller, fh, move |it| answer(reply, it.map(shorten)));
        self.spool.end_run(fh, failure, &end.leftovers, done);
    }
}
