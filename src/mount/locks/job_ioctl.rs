//! The `ioctl`s that `keepfs lock`, `once`, `elect` and `watch` send before they start a command.
//!
//! One registers the job under its name in the cluster's job registry. The other creates the
//! directory of their records for a user who may not write to the root of the mount.

use super::Locks;
use crate::cluster::jobs::{self, HeldLock, Predecessor, REGISTRY, Record};
use crate::mount::Caller;
use crate::mount::kernel::errno;
use crate::procfs::{mountinfo, processes};
use crate::tree::{Command, Create, Ino, NewNode, SessionId, watchers};
use fuser::{Errno, ReplyIoctl};
use parking_lot::Mutex;
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;

/// A request is a byte of flags and a path that ends in NUL. A reply is JSON that ends in NUL.
type Buffer = [u8; 2 + libc::PATH_MAX as usize];
const REGISTER: Opcode = opcode::read_write::<Buffer>(b'k', 0xf6);
const MAKE_DIRECTORY: Opcode = opcode::read_write::<Buffer>(b'k', 0xf7);
const SHARED: u8 = 1;

/// The only directories that [`make_job_directory`] creates, besides that of the watchers.
const JOB_DIRECTORIES: [&[u8]; 2] = [b"once", b"elect"];

/// The session in which the job of each handle is registered.
#[derive(Default)]
pub struct Registrations(pub(super) Mutex<BTreeMap<u64, SessionId>>);

/// Registers the job that holds the lock of `file`, unless it is registered already, and returns a
/// job that must end before it starts. `lock_path` is relative to the root of the mount.
///
/// # Errors
/// ENOLCK if the lock is not held.
pub(crate) fn register_job(
    file: &File,
    lock_path: &Path,
    shared: bool,
) -> io::Result<Option<Predecessor>> {
    let reply = call::<REGISTER>(file, if shared { SHARED } else { 0 }, lock_path)?;
    Ok(serde_json::from_slice(until_nul(&reply))?)
}

/// Asks the daemon to create `once` or `elect`, with mode 1777, in `root`, the root of its mount.
/// For the directory of the watchers, each call takes one step of its setup.
pub(crate) fn make_job_directory(root: &File, name: &Path) -> io::Result<()> {
    call::<MAKE_DIRECTORY>(root, 0, name).map(drop)
}

fn call<const OPCODE: Opcode>(file: &File, flags: u8, path: &Path) -> io::Result<Buffer> {
    let (mut buffer, path) = ([0; size_of::<Buffer>()], path.as_os_str().as_bytes());
    buffer[0] = flags;
    let path_field = buffer.get_mut(1..=path.len()).ok_or(io::ErrorKind::InvalidFilename)?;
    path_field.copy_from_slice(path);
    // SAFETY: the opcode holds the size of the buffer, and the kernel copies no more than that.
    unsafe { ioctl(file, Updater::<OPCODE, Buffer>::new(&mut buffer)) }?;
    Ok(buffer)
}

fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

impl Locks {
    /// Dispatches an `ioctl` request.
    pub(in crate::mount) fn serve_ioctl(
        self: &Arc<Self>,
        caller: Caller,
        (ino, fh): (Ino, u64),
        (code, data): (u32, &[u8]),
        reply: ReplyIoctl,
    ) {
        match (code as Opcode, data) {
            (REGISTER, [flags, path @ ..]) => {
                self.register_handle(caller, fh, until_nul(path), flags & SHARED != 0, reply);
            }
            (MAKE_DIRECTORY, [_, name @ ..]) => {
                self.create_job_directory(caller, ino, until_nul(name), reply)
            }
            _ => self.status_ioctl(caller.pid, fh, code, reply),
        }
    }

    fn register_handle(
        self: &Arc<Self>,
        caller: Caller,
        fh: u64,
        lock_path: &[u8],
        shared: bool,
        reply: ReplyIoctl,
    ) {
        let (Some((session, token)), Some(handle)) =
            (self.held_through(fh), self.core.handles.get(fh))
        else {
            return reply.error(Errno::ENOLCK);
        };
        if self.registrations.0.lock().insert(fh, session) == Some(session) {
            return self.reply_with_predecessor(session, fh, reply);
        }
        let (ticket, tree) = (self.tickets.ticket_of(fh), self.core.cluster.tree());
        let queue = ticket.and_then(|it| tree.ticket(it)).map_or(handle.ino, |it| it.ino);
        let job = HeldLock { queue: queue.0, ticket: ticket.map(|it| it.0), token, shared };
        let record = Record::new(
            &tree,
            job,
            &self.core.view.to_tree_path(lock_path, &tree).unwrap_or_default(),
        );
        drop(tree);
        let process = processes::process_of(caller.pid).unwrap_or(0);
        let command = record.register(fh, process, caller.uid);
        self.core.submit(self, caller, Some(session), command, move |this, answer| match answer {
            Ok(_) => this.reply_with_predecessor(session, fh, reply),
            Err(failure) => reply.error(errno::of_failure(failure)),
        });
    }

    /// Replies with the job's predecessor once every earlier rename is visible, because the job
    /// looks up its path next.
    fn reply_with_predecessor(self: &Arc<Self>, session: SessionId, fh: u64, reply: ReplyIoctl) {
        self.core.after_catching_up(self, move |this| {
            let tree = this.core.cluster.tree();
            let (predecessor, zxid) = (jobs::predecessor(&tree, session, fh), tree.zxid());
            drop(tree);
            let Ok(predecessor) = predecessor else { return reply.error(Errno::ENOLCK) };
            let mut json = serde_json::to_vec(&predecessor).unwrap_or_default();
            json.push(0);
            this.core.invalidation.watermark.after(zxid, Box::new(move || reply.ioctl(0, &json)));
        });
    }

    /// Removes the registration of a handle, if it has one. Call it before releasing the handle's
    /// ticket; otherwise the next job treats the ticket as forcibly removed and waits.
    pub(super) fn unregister(&self, fh: u64) {
        let Some(session) = self.registrations.0.lock().remove(&fh) else { return };
        let command = jobs::unregister(fh);
        self.core.pending.releases.release(session, (REGISTRY, fh), command, Box::new(|| ()));
    }

    /// Creates a job directory. It belongs to the owner of the mount's root, not to the first
    /// caller.
    fn create_job_directory(
        self: &Arc<Self>,
        caller: Caller,
        parent: Ino,
        name: &[u8],
        reply: ReplyIoctl,
    ) {
        let is_for_watchers = parent == Ino::ROOT && name == watchers::DIRECTORY.as_bytes();
        let is_allowed =
            parent == self.core.view.root && JOB_DIRECTORIES.contains(&name) || is_for_watchers;
        let root = self.core.cluster.tree().attributes(parent).filter(|_| is_allowed);
        let Some(root) = root else { return reply.error(Errno::EPERM) };
        if self.core.channel.device.get().is_some_and(|device| mountinfo::is_read_only(device)) {
            return reply.error(Errno::EROFS);
        }

        let command = if is_for_watchers {
            let step = watchers::setup_step(&self.core.cluster.tree());
            let Some(step) = step else { return reply.ioctl(0, &[]) };
            step
        } else {
            let mode = jobs::SHARED_DIRECTORY_MODE;
            let create = caller.new_entry(parent, name.into(), NewNode::Directory, mode);
            Command::Create(Create { uid: root.uid, gid: root.gid, ..create })
        };

        self.core.invalidation.indeterminate.begin_unrequested();
        self.core.submit(
            self,
            caller,
            self.core.cluster.session(),
            command,
            move |this, answer| {
                this.core.invalidation.indeterminate.end_unrequested();
                let answer = move || match answer {
                    Ok(_) => reply.ioctl(0, &[]),
                    Err(failure) => reply.error(errno::of_name_failure(failure)),
                };
                let zxid = this.core.cluster.tree().zxid();
                this.core.invalidation.watermark.after(zxid, Box::new(answer));
            },
        );
    }
}
