//! Path-based access to the tree without a mount, for hosts that have no FUSE.
//!
//! # Using a client
//!
//! Create [`Files`] from any [`Cluster`], such as a [`Node`](crate::node::Node) or an observer.
//! Then:
//!
//! * Read with [`Files::read`], [`Files::list`] and [`Files::look`]. Reads use the local copy of
//!   the tree, which may be stale; call [`Files::catch_up`] first to see everything committed so
//!   far.
//! * Write with [`Files::put`], [`Files::create`] and [`Files::make_directory`]. These block until
//!   the change is committed.
//! * Watch with [`Files::changes`] and [`Files::next_changes`].
//! * Lock with [`Files::target`] and [`Locks`]. Locks exclude those taken through mounts, and are
//!   lost when the client's session ends.
//!
//! # Paths and errors
//!
//! Paths are relative to the root of the tree. Relative symbolic links are followed. Absolute ones
//! fail with `EXDEV`, because they point into a host's own filesystem. Errors carry the errno that
//! a mount would return.
//!
//! # Permissions
//!
//! File modes are not checked. A client that the cluster admits can do whatever root can do on a
//! host that mounts the tree, subject to root squashing.

mod changes;
mod locks;
mod names;
mod whole;

pub(crate) use crate::tree::projection::{Detail, WANTED_PATHS_MAX};
pub(crate) use crate::tree::{
    ATOMIC_XATTR, ELF_MAGIC, FENCE_COUNT_XATTR, LOCKED_XATTR, REREGISTER_XATTR, SQUASH_XATTR,
    STORED_XATTR, TRUST_XATTR,
};
pub use crate::tree::{BIND_XATTR, FENCE_XATTR, LEASE_XATTR, ROLE_XATTR, Role, SLOTS_XATTR};
pub use changes::{ChangedPaths, Changes};
pub use locks::{LockRequest, Locks, Target};

use crate::cluster::issuer::Issuer;
use crate::cluster::operation::OperationLimit;
use crate::cluster::pending_frees::submit_with_room;
use crate::cluster::{Answer, Cluster, Failure};
use crate::tree::history::{Extent, Origin};
use crate::tree::{
    Attributes, CONTROL_NAME, Command, Create, IfTaken, Ino, Kind, Name, NewNode, Refusal,
    RenameMode, Reply, SessionId, SetAttributes, TimeOrStamp, Tree, Write, WritePosition,
    XattrMode, Zxid,
};
use crate::util::oneshot;
use crate::util::random;
use std::collections::VecDeque;
use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

/// The largest write that a mount commits as one log entry, in bytes.
pub(crate) const WRITE_BYTES_MAX: usize = (1 << 20) - 4096;
/// The most symbolic links followed in one path, as in Linux.
const LINKS_MAX: usize = 40;
/// The length to which the kernel cuts the name of a program.
const PROGRAM_BYTES_MAX: usize = 15;

/// A client that reads and writes the tree by path. Cheap to clone.
#[derive(Clone)]
pub struct Files {
    cluster: Arc<dyn Cluster>,
    owner: Owner,
    /// The command to which the history attributes the changes.
    issuer: Issuer,
    /// Takes the place of `issuer`.
    origin: Option<Origin>,
}

/// The owner and umask of the files that a client creates.
#[derive(Clone, Copy, Debug)]
pub struct Owner {
    pub uid: u32,
    pub gid: u32,
    /// The permission bits to clear on new files.
    pub umask: u32,
}

/// A directory entry, as returned by [`Files::list`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Entry {
    pub name: Vec<u8>,
    pub attributes: Attributes,
}

/// A resolved path: its parent directory, its last name, and its inode if it exists.
struct ResolvedPath {
    parent: Ino,
    name: Name,
    ino: Option<Ino>,
}

/// Returns the uid that created a file owned by `uid`. Under root squashing, maps `nobody` to root.
pub fn unsquashed(uid: u32, squashes_root: bool) -> u32 {
    if squashes_root && uid == crate::tree::NOBODY { 0 } else { uid }
}

/// Converts the tree's rejection to its errno.
pub(crate) fn refused(refusal: Refusal) -> io::Error {
    io::Error::from_raw_os_error(refusal.errno())
}

/// Converts a failed request to its errno.
pub(crate) fn failed(failure: Failure) -> io::Error {
    io::Error::from_raw_os_error(failure.errno_with_quotas())
}

impl Files {
    /// Creates a client whose new files belong to `owner`.
    pub fn new(cluster: Arc<dyn Cluster>, owner: Owner) -> Files {
        let program = std::env::current_exe().unwrap_or_default();
        let program = program.file_name().unwrap_or_default().to_string_lossy();
        let end = (0..=PROGRAM_BYTES_MAX).rfind(|end| program.is_char_boundary(*end));
        let program = &program[..end.unwrap_or_default()];
        Files { cluster, owner, issuer: Issuer::new(program, Extent::Burst), origin: None }
    }

    pub(crate) fn with_origin(self, origin: Origin) -> Files {
        Files { origin: Some(origin), ..self }
    }

    /// Returns the underlying cluster interface.
    pub fn cluster(&self) -> &Arc<dyn Cluster> {
        &self.cluster
    }

    /// Waits until the local tree contains every change committed before this call.
    ///
    /// # Errors
    /// Returns `EROFS` if there is no quorum.
    pub fn catch_up(&self) -> io::Result<()> {
        let answer = oneshot::call(|done| self.cluster.barrier(done));
        answer.recv().unwrap_or(Err(Failure::Stopping)).map(drop).map_err(failed)
    }

    /// Returns a path's attributes, like `stat` if `follow` is set and like `lstat` otherwise.
    pub fn look(&self, path: &Path, follow: bool) -> io::Result<Attributes> {
        let tree = self.cluster.tree();
        let ino = resolve_existing(&tree, path, follow)?;
        tree.attributes(ino).ok_or_else(|| refused(Refusal::NotFound))
    }

    /// Returns the canonical path within the tree, with all symbolic links resolved.
    pub fn place(&self, path: &Path) -> io::Result<PathBuf> {
        let tree = self.cluster.tree();
        let canonical = tree
            .path(resolve_existing(&tree, path, true)?)
            .ok_or_else(|| refused(Refusal::NotFound));
        Ok(PathBuf::from(OsString::from_vec(canonical?)))
    }

    /// Returns a file's content. Fails for a backup stream, whose data is not in the tree.
    pub fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let is_squashed = self.cluster.squashes(self.owner.uid);
        let tree = self.cluster.tree();
        let ino = resolve_existing(&tree, path, true)?;
        if is_squashed && !tree.opens_for_nobody(ino, true, false) {
            return Err(refused(Refusal::Squashed));
        }
        if tree.stream_latest(ino).is_some() {
            return Err(io::Error::other(
                "it is a backup stream; print it with `keepfs backup restore NODE -`",
            ));
        }
        if tree.attributes(ino).is_some_and(|it| it.marked_size.is_some()) {
            return Err(io::Error::other(
                "it is in a `backup` directory; print it with `keepfs backup restore NODE:/PATH -`",
            ));
        }
        if tree.is_spilled(ino) {
            return Err(io::Error::other("it is a large file; read it on the host that wrote it"));
        }
        tree.read(ino, 0, usize::MAX).map_err(refused)
    }

    /// Returns a directory's entries, sorted by name, or in queue order for a lock directory.
    pub fn list(&self, path: &Path) -> io::Result<Vec<Entry>> {
        let tree = self.cluster.tree();
        let directory = resolve_existing(&tree, path, true)?;
        let mut entries = Vec::new();
        let listed = tree.list(directory, 0, &mut |entry| {
            if let Some(mut attributes) = tree.attributes(entry.ino) {
                attributes.size = tree.outlined_entries(entry.ino).unwrap_or(attributes.size);
                entries.push(Entry { name: entry.name.to_vec(), attributes });
            }
            true
        });
        listed.map_err(refused)?;
        if tree.attributes(directory).is_some_and(|inode| inode.role != Role::Lock) {
            entries.sort_by(|one, other| one.name.cmp(&other.name));
        }
        Ok(entries)
    }

    /// Creates a file or replaces its content, in one change.
    ///
    /// An existing file keeps its inode, with its owner, mode, attributes, links and locks. If
    /// `new` is set, an existing file fails with `EEXIST`.
    pub fn put(&self, path: &Path, data: &[u8], new: bool) -> io::Result<()> {
        let (resolved, existing, role) = self.resolve_for_write(path)?;
        match existing {
            Some(_) if new => return Err(refused(Refusal::AlreadyExists)),
            Some(existing) if existing.kind == Kind::Directory => {
                return Err(refused(Refusal::IsADirectory));
            }
            Some(existing) if existing.kind != Kind::File => return Err(refused(Refusal::Invalid)),
            Some(existing) => {
                return self.write(existing.ino, WritePosition::Replace(0), data);
            }
            None => {}
        }

        // In a directory with a role, the temporary file would have a special meaning or be
        // ephemeral.
        if role != Role::Plain {
            return Err(refused(Refusal::NotPermitted));
        }

        if self.creates_whole(resolved.parent) {
            let if_taken = if new { IfTaken::Fail } else { IfTaken::Replace };
            return self.create_whole(resolved.parent, resolved.name, data, if_taken).map(drop);
        }

        let suffix = random::suffix().map_err(io::Error::other)?;
        let temp_name: Name = format!(".put-{suffix}").into_bytes().into();
        let mode = 0o666 & !self.owner.umask;
        let (ino, _) = self.create_node(resolved.parent, temp_name.clone(), NewNode::File, mode)?;
        let result = self.fill(ino, data).and_then(|()| {
            let how = if new { RenameMode::NoReplace } else { RenameMode::Replace };
            let (from, to, new_name) = (resolved.parent, resolved.parent, resolved.name);
            self.execute(Command::Rename { from, name: temp_name.clone(), to, new_name, how })
        });
        if result.is_err() {
            let _ = self.execute(Command::Unlink { parent: resolved.parent, name: temp_name });
        }
        result.map(drop)
    }

    /// Writes `data` to a new file.
    fn fill(&self, ino: Ino, data: &[u8]) -> io::Result<()> {
        for (index, piece) in data.chunks(WRITE_BYTES_MAX).enumerate() {
            self.write(ino, WritePosition::At((index * WRITE_BYTES_MAX) as u64), piece)?;
        }
        Ok(())
    }

    /// Creates a new file and returns its path. A `sequential` directory appends a number to the
    /// name.
    ///
    /// Outside of atomic directories, the file is visible, empty, before `data` is written.
    pub fn create(&self, path: &Path, data: &[u8]) -> io::Result<PathBuf> {
        let (resolved, existing, role) = self.resolve_for_write(path)?;
        if existing.is_some() && role != Role::Sequential {
            return Err(refused(Refusal::AlreadyExists));
        }
        if !matches!(role, Role::Plain | Role::Sequential) {
            return Err(refused(Refusal::NotPermitted));
        }

        let ResolvedPath { parent, name, .. } = resolved;
        let assigned_name = if self.creates_whole(parent) {
            self.create_whole(parent, name, data, IfTaken::Fail)?
        } else {
            let mode = 0o666 & !self.owner.umask;
            let (ino, assigned_name) = self.create_node(parent, name, NewNode::File, mode)?;
            if !data.is_empty() {
                self.write(ino, WritePosition::At(0), data)?;
            }
            assigned_name
        };

        let name =
            assigned_name.map(|name| path.with_file_name(std::ffi::OsStr::from_bytes(&name)));
        Ok(name.unwrap_or_else(|| path.to_owned()))
    }

    /// Appends `data` in one write, and creates the file if it is missing.
    pub(crate) fn append(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        match self.resolve_for_write(path)?.1 {
            Some(file) => self.write(file.ino, WritePosition::End, data),
            None => self.create(path, data).map(drop),
        }
    }

    /// Creates a directory. Succeeds without a change if the name exists, whatever its type.
    pub fn make_directory(&self, path: &Path, mode: u32) -> io::Result<()> {
        let (resolved, existing, _) = self.resolve_for_write(path)?;
        if existing.is_some() {
            return Ok(());
        }
        match self.create_node(resolved.parent, resolved.name, NewNode::Directory, mode) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            result => result.map(drop),
        }
    }

    /// Creates a lock directory with `slots` slots. Sets only the attributes that differ, because
    /// an existing directory may belong to another user.
    pub fn make_lock(&self, path: &Path, slots: u32) -> io::Result<()> {
        self.make_directory(path, 0o777 & !self.owner.umask)?;
        let Attributes { ino, role, .. } = self.look(path, true)?;
        if role != Role::Lock {
            self.set_xattr(ino, ROLE_XATTR, Role::Lock.name())?;
        }
        if self.cluster.tree().slots(ino) != Some(slots) {
            self.set_xattr(ino, SLOTS_XATTR, &slots.to_string())?;
        }
        Ok(())
    }

    /// Sets a file's modification time to the cluster's time and returns its new attributes.
    pub fn touch(&self, path: &Path) -> io::Result<Attributes> {
        let ino = self.look(path, true)?.ino;
        let set = SetAttributes { mtime: Some(TimeOrStamp::Stamp), ..SetAttributes::default() };
        self.execute(Command::SetAttributes { ino, set })?;
        self.look(path, true)
    }

    pub(crate) fn set_mode(&self, path: &Path, mode: u32) -> io::Result<()> {
        let ino = self.look(path, true)?.ino;
        let set = SetAttributes { mode: Some(mode), ..SetAttributes::default() };
        self.execute(Command::SetAttributes { ino, set }).map(drop)
    }

    pub(crate) fn set_xattr(&self, ino: Ino, name: &[u8], value: &str) -> io::Result<()> {
        let name = name.into();
        let value = value.as_bytes().into();
        self.execute(Command::SetXattr { ino, name, value, how: XattrMode::Set }).map(drop)
    }

    /// Returns the host name and process id of a holder of the file's lock, or `None` if it is
    /// free.
    pub fn holder(&self, path: &Path) -> io::Result<Option<(String, u32)>> {
        let tree = self.cluster.tree();
        let lock = tree.lock_holder(resolve_existing(&tree, path, true)?);
        Ok(lock.and_then(|lock| {
            let host = tree.host_or_address(lock.session)?;
            Some((String::from_utf8_lossy(host).into_owned(), lock.pid))
        }))
    }

    /// Revokes the lock on a file or lock directory from all holders.
    ///
    /// Returns its path, and the former holders as `HOST:PID`.
    pub fn break_lock(&self, ino: u64) -> io::Result<(PathBuf, Vec<String>)> {
        self.catch_up()?;
        let (ino, tree) = (Ino(ino), self.cluster.tree());
        let path = OsString::from_vec(tree.path(ino).unwrap_or_default());
        let ino = crate::cluster::jobs::displaced_queue(&tree, ino).unwrap_or(ino);
        let held = tree.locks_of(ino).into_iter().filter(|lock| lock.token.is_some());
        let named = held.filter_map(|lock| {
            Some(format!(
                "{}:{}",
                String::from_utf8_lossy(tree.host_or_address(lock.session)?),
                lock.pid
            ))
        });
        let mut holders: Vec<String> = named.collect();
        holders.dedup();
        drop(tree);
        if !holders.is_empty() {
            self.execute(Command::BreakLock { ino })?;
        }
        Ok((path.into(), holders))
    }

    fn write(&self, ino: Ino, place: WritePosition, data: &[u8]) -> io::Result<()> {
        let clear_set_id = self.owner.uid != 0 || self.cluster.squashes(0);
        let write = Write { ino, place, data: data.into(), clear_set_id };
        self.execute(Command::Write(write)).map(drop)
    }

    /// Creates an inode. Returns its number, and its name if the directory assigned one.
    fn create_node(
        &self,
        parent: Ino,
        name: Name,
        node: NewNode,
        mode: u32,
    ) -> io::Result<(Ino, Option<Name>)> {
        match self.execute(Command::Create(self.create_command(parent, name, node, mode)))? {
            Reply::Created { ino, name } => Ok((ino, name)),
            _ => Err(refused(Refusal::Invalid)),
        }
    }

    fn create_command(&self, parent: Ino, name: Name, node: NewNode, mode: u32) -> Create {
        let Owner { uid, gid, .. } = self.owner;
        Create { parent, name, node, mode, uid, gid, ticket: None, wait: false }
    }

    /// Applies root squashing to a command, if it applies to this user.
    fn apply_root_squash(&self, mut command: Command) -> io::Result<Command> {
        if self.cluster.squashes(self.owner.uid) {
            self.cluster.tree().squash(&mut command).map_err(refused)?;
        }
        Ok(command)
    }

    /// Applies root squashing to a command, and adds its author for the history.
    fn prepare(&self, command: Command) -> io::Result<Command> {
        let command = self.apply_root_squash(command)?;
        let tree = self.cluster.tree();
        Ok(tree.with_origin(command, self.origin(tree.zxid())))
    }

    /// `applied` is the zxid of the local tree.
    fn origin(&self, applied: Zxid) -> Origin {
        self.origin.clone().unwrap_or_else(|| self.issuer.origin(self.owner.uid, applied))
    }

    /// Submits a command in the client's session and waits for the reply.
    fn execute(&self, command: Command) -> io::Result<Reply> {
        let limit = OperationLimit::begin(&*self.cluster);
        let session = self.cluster.wait_for_session().map_err(failed)?;
        let command = self.prepare(command)?;
        submit_with_room(&*self.cluster, || self.submit(limit, session, command.clone()))
            .map_err(failed)
    }

    /// Submits a command and waits for the result. The outcome is unknown if `limit` passes first.
    fn submit(
        &self,
        limit: Option<OperationLimit>,
        session: SessionId,
        command: Command,
    ) -> Answer {
        let Some(limit) = limit else {
            return self.cluster.submit_and_wait(session, command);
        };
        let answer = oneshot::call(|done| self.cluster.submit(session, command, done));
        while let Some(left) = limit.left(&*self.cluster) {
            match answer.recv_timeout(left) {
                Err(error) if error.is_timeout() => {}
                received => return received.unwrap_or(Err(Failure::Unknown)),
            }
        }
        answer.try_recv().unwrap_or(Err(Failure::Unknown))
    }

    /// Resolves a path for writing. Also returns its attributes, if it exists, and its parent's
    /// role.
    fn resolve_for_write(
        &self,
        path: &Path,
    ) -> io::Result<(ResolvedPath, Option<Attributes>, Role)> {
        let tree = self.cluster.tree();
        let resolved = resolve(&tree, path, true)?;
        if (resolved.parent, &*resolved.name) == (Ino::ROOT, CONTROL_NAME) {
            return Err(refused(Refusal::NotPermitted));
        }
        let existing = resolved.ino.and_then(|ino| tree.attributes(ino));
        let role = tree.attributes(resolved.parent).map_or(Role::Plain, |parent| parent.role);
        Ok((resolved, existing, role))
    }
}

fn resolve_existing(tree: &Tree, path: &Path, follow: bool) -> io::Result<Ino> {
    resolve(tree, path, follow)?.ino.ok_or_else(|| refused(Refusal::NotFound))
}

fn names(path: &Path) -> impl DoubleEndedIterator<Item = Name> {
    path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(name.as_bytes().into()),
        Component::ParentDir => Some(b".."[..].into()),
        _ => None,
    })
}

/// Resolves a path. Only its last component may be missing; `follow` applies to that component.
fn resolve(tree: &Tree, path: &Path, follow: bool) -> io::Result<ResolvedPath> {
    let (mut rest, mut links) = (names(path).collect::<VecDeque<Name>>(), 0);
    let mut current =
        ResolvedPath { parent: Ino::ROOT, name: b""[..].into(), ino: Some(Ino::ROOT) };
    while let Some(name) = rest.pop_front() {
        let directory = current.ino.ok_or_else(|| refused(Refusal::NotFound))?;
        if &*name == b".." {
            let parent = tree.parent(directory).ok_or_else(|| refused(Refusal::NotADirectory))?;
            current.ino = Some(parent);
            continue;
        }
        let found = match tree.lookup(directory, &name) {
            Ok(ino) => Some(ino),
            Err(Refusal::NotFound) => None,
            Err(refusal) => return Err(refused(refusal)),
        };
        let target = found.and_then(|ino| tree.symlink_target(ino).ok());
        if let Some(target) = target.filter(|_| follow || !rest.is_empty()) {
            links += 1;
            let target = Path::new(std::ffi::OsStr::from_bytes(&target));
            if links > LINKS_MAX {
                return Err(io::Error::from_raw_os_error(libc::ELOOP));
            }
            if target.is_absolute() {
                // An absolute target refers to a host's filesystem, not to the tree.
                return Err(io::Error::from_raw_os_error(libc::EXDEV));
            }
            names(target).rev().for_each(|name| rest.push_front(name));
            current.ino = Some(directory);
            continue;
        }
        current = ResolvedPath { parent: directory, name, ino: found };
    }
    Ok(current)
}
