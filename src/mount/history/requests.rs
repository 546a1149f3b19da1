//! How `keepfs history`, `undo`, `publish` and `rm -r` reach a mount, which knows its callers and
//! serves all users, on replicas and observers alike.
//!
//! The command opens `.keepfs/history/.request`, passes a [`Request`] with an ioctl, and reads one
//! JSON [`Output`] per line. A request that changes anything needs a writable descriptor, which a
//! read-only mount refuses. Closing the descriptor cancels the request. A [`PublishRequest`] is too
//! large for an ioctl, so it is written to the descriptor first.

use crate::cluster::issuer::Issuer;
use crate::edits::graft::publish::{PublishRequest, Publisher};
use crate::edits::graft::remarks::Remarks;
use crate::edits::graft::removal::Removal;
use crate::edits::graft::{Action, Caller, Step, explain, shown};
use crate::edits::history::{Output, Request, Viewer, normalize};
use crate::limits::PUBLISHED_BYTES_MAX;
use crate::mount::MountCore;
use crate::mount::kernel::write_reply::WriteReply;
use crate::tree::Ino;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};
use fuser::Errno;
use parking_lot::Mutex;
use rustix::ioctl::{NoArg, Opcode, Setter, ioctl, opcode};
use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::{File, Metadata};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

pub(in crate::mount) const FILE_NAME: &str = ".request";
/// The size of the ioctl's argument, which has room for the longest path.
const REQUEST_BYTES: usize = 4200;
const START: Opcode = opcode::write::<[u8; REQUEST_BYTES]>(b'k', 0x48);
const PUBLISH: Opcode = opcode::none(b'k', 0x50);
/// Its argument is the inode number of a directory.
const REMOVE: Opcode = opcode::write::<u64>(b'k', 0x51);
/// The size of an encoded [`PublishRequest`], with room for the targets of links.
const UPLOAD_BYTES_MAX: usize = PUBLISHED_BYTES_MAX + (16 << 20);
/// The number of concurrent requests of one user, and of all users but root.
const PER_USER_MAX: usize = 4;
const REQUESTS_MAX: usize = 16;
/// The number of lines that wait for a reader.
const LINES_MAX: usize = 32;
/// After this time a read returns an empty line, so that its caller can take a signal.
const KEEP_ALIVE: Duration = Duration::from_millis(250);

type Emit<'a> = &'a dyn Fn(Output) -> io::Result<()>;

/// Runs a request on the mount at `mount`, and passes what it reports to `emit`.
pub(crate) fn send(
    mount: &Path,
    request: &Request,
    allows_new_readers: bool,
    emit: Emit<'_>,
) -> io::Result<()> {
    // The flag is in the padding, which a command of 0.1.9 leaves zero and its daemon ignores.
    let mut encoded = [0; REQUEST_BYTES];
    bincode::encode_into_slice(
        (request, allows_new_readers),
        &mut encoded,
        bincode::config::standard(),
    )
    .map_err(|_| rustix::io::Errno::NAMETOOLONG)?;
    let file = open(mount, !request.action.is_read_only())?;

    // SAFETY: the opcode has the size of the argument, which the kernel only reads.
    let started = unsafe { ioctl(&file, Setter::<START, _>::new(encoded)) };
    started.map_err(|errno| match errno {
        rustix::io::Errno::INVAL => io::Error::other("the daemon lacks this option: upgrade it"),
        errno => errno.into(),
    })?;
    receive(file, emit).map(drop)
}

/// Like [`send`], for a publication.
pub(crate) fn publish(
    mount: &Path,
    request: &PublishRequest,
    emit: Emit<'_>,
) -> io::Result<Remarks> {
    let encoded = bincode::encode_to_vec(request, bincode::config::standard());
    let mut file = open(mount, true)?;
    file.write_all(&encoded.map_err(io::Error::other)?).map_err(|error| {
        match error.raw_os_error() {
            Some(libc::EBADF) => io::Error::other("the daemon lacks this command: upgrade it"),
            _ => error,
        }
    })?;

    // SAFETY: the opcode takes no argument.
    unsafe { ioctl(&file, NoArg::<PUBLISH>::new()) }?;
    receive(file, emit)
}

/// Asks the mount to remove a directory with all that is below it. Returns `false` if it does not
/// report that done, and fails with `EIO` if that may still happen.
pub(crate) fn remove(mount: &Path, directory: &Metadata) -> io::Result<bool> {
    let is_on_same_mount =
        |file: &File| file.metadata().is_ok_and(|it| it.dev() == directory.dev());
    let Some(file) = open(mount, true).ok().filter(is_on_same_mount) else { return Ok(false) };

    // SAFETY: the opcode has the size of the argument, which the kernel only reads.
    if unsafe { ioctl(&file, Setter::<REMOVE, _>::new(directory.ino())) }.is_err() {
        return Ok(false);
    }

    let is_removed = Cell::new(false);
    let received = receive(file, &|output| {
        is_removed.set(is_removed.get() || matches!(output, Output::Step(_)));
        Ok(())
    });
    match received {
        // Only the daemon's own report has this kind.
        Err(error) if error.kind() == ErrorKind::Other => Err(rustix::io::Errno::IO.into()),
        _ => Ok(is_removed.get()),
    }
}

fn open(mount: &Path, writes: bool) -> io::Result<File> {
    let path = mount.join(".keepfs/history").join(FILE_NAME);
    File::options().read(true).write(writes).open(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => io::Error::other("this mount has no history: upgrade its daemon"),
        _ => error,
    })
}

fn receive(file: File, emit: Emit<'_>) -> io::Result<Remarks> {
    for line in
        BufReader::new(file).lines().filter(|line| !line.as_ref().is_ok_and(String::is_empty))
    {
        match serde_json::from_str(&line?)? {
            Output::End { error: Some(error), .. } => return Err(io::Error::other(error)),
            Output::End { error: None, remarks } => return Ok(*remarks),
            output => emit(output)?,
        }
    }
    Err(ErrorKind::UnexpectedEof.into())
}

/// The requests of one mount.
#[derive(Default)]
pub(in crate::mount) struct Requests {
    by_handle: Mutex<BTreeMap<u64, Arc<Mutex<Lines>>>>,
    uploads: Mutex<BTreeMap<u64, Upload>>,
    /// The user of each request whose thread runs or whose descriptor is open.
    users: Mutex<Vec<Weak<u32>>>,
}

/// What has been written to a descriptor.
struct Upload {
    bytes: Vec<u8>,
    _user: Arc<u32>,
}

enum Job {
    History {
        request: Request,
        allows_new_readers: bool,
    },
    /// An encoded [`PublishRequest`].
    Publish(Vec<u8>),
    Remove {
        directory: Ino,
        /// The caller's command, which may remove more in other ways.
        issuer: Issuer,
    },
}

/// The output of one request.
struct Lines {
    receiver: Receiver<Vec<u8>>,
    unread: VecDeque<u8>,
    _user: Arc<u32>,
}

impl Requests {
    /// Handles an ioctl on the request file: starts the request on a thread of its own.
    pub fn start(
        &self,
        core: &Arc<MountCore>,
        caller: Caller,
        thread: u32,
        fh: u64,
        (command, data): (u32, &[u8]),
    ) -> Result<(), Errno> {
        let job = match command as Opcode {
            START => {
                let config = bincode::config::standard().with_limit::<REQUEST_BYTES>();
                let decoded = bincode::decode_from_slice::<(Request, bool), _>(data, config);
                let (request, allows_new_readers) = decoded.or(Err(Errno::EINVAL))?.0;
                Job::History { request, allows_new_readers }
            }
            PUBLISH => Job::Publish(self.uploads.lock().remove(&fh).ok_or(Errno::EINVAL)?.bytes),
            // The tree knows only the stored owners and modes.
            REMOVE if !core.view.has_overrides() => Job::Remove {
                directory: Ino(u64::from_ne_bytes(data.try_into().or(Err(Errno::EINVAL))?)),
                issuer: core.commands.of(thread).ok_or(Errno::ESRCH)?,
            },
            _ => return Err(Errno::ENOTTY),
        };
        let only_reads =
            matches!(&job, Job::History { request, .. } if request.action.is_read_only());
        core.handles.get(fh).filter(|it| it.is_writable() || only_reads).ok_or(Errno::EBADF)?;

        let user = self.admit(caller.uid).ok_or(Errno::EBUSY)?;
        let (sender, receiver) = crossbeam_channel::bounded(LINES_MAX);
        let lines = Lines { receiver, unread: VecDeque::new(), _user: Arc::clone(&user) };
        self.by_handle.lock().insert(fh, Arc::new(Mutex::new(lines)));
        let threads = &core.threads;
        let core = Arc::clone(core);
        let started = threads.spawn_blocking("history-request", move || {
            run(&core, caller, job, &sender);
            drop(user);
        });
        started.or(Err(Errno::EAGAIN))
    }

    /// Handles a WRITE to the request file.
    pub fn upload(&self, uid: u32, fh: u64, data: &[u8], reply: WriteReply) {
        let mut uploads = self.uploads.lock();
        let begin = || Some(Upload { bytes: Vec::new(), _user: self.admit(uid)? });
        let Some(mut upload) = uploads.remove(&fh).or_else(begin) else {
            return reply.error(Errno::EBUSY);
        };
        if upload.bytes.len() + data.len() > UPLOAD_BYTES_MAX {
            return reply.error(Errno::EFBIG);
        }

        upload.bytes.extend_from_slice(data);
        uploads.insert(fh, upload);
        reply.written(data.len() as u32);
    }

    fn admit(&self, uid: u32) -> Option<Arc<u32>> {
        let mut users = self.users.lock();
        users.retain(|user| user.strong_count() > 0);
        let own = users.iter().filter_map(Weak::upgrade).filter(|user| **user == uid).count();
        let has_room = match uid {
            0 => own < REQUESTS_MAX,
            _ => own < PER_USER_MAX && users.len() < REQUESTS_MAX,
        };
        has_room.then(|| Arc::new(uid)).inspect(|user| users.push(Arc::downgrade(user)))
    }

    /// Returns up to `size` further bytes of output, or none at its end. Blocks briefly.
    pub fn read(&self, fh: u64, size: usize) -> Result<Vec<u8>, Errno> {
        let Some(lines) = self.by_handle.lock().get(&fh).cloned() else { return Ok(Vec::new()) };
        let mut lines = lines.try_lock().ok_or(Errno::EBUSY)?;
        let Lines { receiver, unread, .. } = &mut *lines;
        if unread.is_empty() {
            match receiver.recv_timeout(KEEP_ALIVE) {
                Ok(line) => unread.extend(line),
                Err(RecvTimeoutError::Timeout) => unread.push_back(b'\n'),
                Err(RecvTimeoutError::Disconnected) => {}
            }
            receiver.try_iter().take(LINES_MAX).for_each(|line| unread.extend(line));
        }
        Ok(unread.drain(..size.min(unread.len())).collect())
    }

    pub fn close(&self, fh: u64) {
        self.by_handle.lock().remove(&fh);
        self.uploads.lock().remove(&fh);
    }
}

fn run(core: &MountCore, caller: Caller, job: Job, lines: &Sender<Vec<u8>>) {
    let emit = |output: Output| {
        let mut line = serde_json::to_vec(&output)?;
        line.push(b'\n');
        lines.send(line).map_err(|_| ErrorKind::BrokenPipe.into())
    };
    let viewer = Viewer { caller, root: core.view.root, effective: &|it| core.view.effective(it) };
    let outcome = match job {
        Job::History { request, allows_new_readers } => request
            .run(&*core.cluster, &viewer, allows_new_readers, &emit)
            .map(|()| Remarks::default()),
        Job::Publish(encoded) => run_publication(core, &viewer, encoded, &emit),
        Job::Remove { directory, issuer } => {
            run_removal(core, viewer.caller, directory, &issuer, &emit).map(|()| Remarks::default())
        }
    };

    let error = outcome.as_ref().err().map(ToString::to_string);
    let _ = emit(Output::End { error, remarks: outcome.unwrap_or_default().into() });
}

/// Emits a step if the directory is removed.
fn run_removal(
    core: &MountCore,
    caller: Caller,
    directory: Ino,
    issuer: &Issuer,
    emit: Emit<'_>,
) -> io::Result<()> {
    let tree = core.cluster.tree();
    let path = tree.path(directory).and_then(|path| core.view.to_mount_path(path, &tree));
    let Some(path) = path.filter(|_| directory != core.view.root) else { return Ok(()) };
    let origin = issuer.origin(caller.uid, tree.zxid());
    drop(tree);

    let publisher = Publisher { uid: caller.uid, gid: caller.gid, caller };
    let progress = &|| emit(Output::Progress(0));
    match (Removal { cluster: &*core.cluster, publisher, origin, progress }).run(directory) {
        Ok(true) => emit(Output::Step(Step { action: Action::Remove, path: shown(&path) })),
        Ok(false) => Ok(()),
        Err(failure) => Err(io::Error::other(explain(failure))),
    }
}

fn run_publication(
    core: &MountCore,
    viewer: &Viewer<'_>,
    mut encoded: Vec<u8>,
    emit: Emit<'_>,
) -> io::Result<Remarks> {
    // This is `allows_new_readers` if a command of 0.1.9 has sent the request.
    encoded.push(0);

    let config = bincode::config::standard().with_limit::<UPLOAD_BYTES_MAX>();
    let decoded = bincode::decode_from_slice(&encoded, config).map_err(io::Error::other);
    let mut request: PublishRequest = decoded?.0;
    drop(encoded);

    let directory = core.view.to_tree_path(&normalize(&request.directory)?, &core.cluster.tree());
    request.directory = directory.ok_or(ErrorKind::NotFound)?;

    let caller = viewer.caller.clone();
    let publisher = Publisher { uid: caller.uid, gid: caller.gid, caller };
    let shown = viewer.shown_in(&core.cluster.tree());
    let overrides = core.view.has_overrides().then_some(&*shown);
    let progress = &|| emit(Output::Progress(0));
    let published = request.run(&*core.cluster, publisher, viewer.root, overrides, progress)?;

    published.steps.into_iter().try_for_each(|step| emit(Output::Step(step)))?;
    Ok(published.remarks)
}
