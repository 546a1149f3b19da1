//! Extended attributes. `user.*` is stored in the tree, `user.keepfs.*` is computed, and other
//! namespaces are not supported, except for the few `system.keepfs.*` that `keepfs put` reads.

use super::atomic::Occasion;
use crate::backup_api::snapshots::SnapshotEntry;
use crate::cluster::Failure;
use crate::cluster::mounted_inode::MountedInode;
use crate::edits::history::Viewer;
use crate::mount::backup::snapshots::{is_snapshot_inode, part};
use crate::mount::backup::spool::is_hidden_xattr;
use crate::mount::control::{ControlFile, Reader, Text};
use crate::mount::history::PastInode;
use crate::mount::is_virtual;
use crate::mount::kernel::errno;
use crate::mount::kernel::unlinked_attrs::UnlinkedAttrs;
use crate::mount::{Caller, Mount, reply_empty};
use crate::tree::znodes::ZnodeCommand;
use crate::tree::{
    ATOMIC_XATTR, Attributes, BIND_XATTR, Command, FENCE_COUNT_XATTR, FENCE_XATTR, Ino, Kind,
    LEASE_XATTR, LOCKED_XATTR, Name, QUOTA_XATTR, ROLE_XATTR, Refusal, Role, SLOTS_XATTR,
    SQUASH_XATTR, STORED_XATTR, SessionId, Tree, XattrMode,
};
use fuser::{Errno, ReplyEmpty, ReplyXattr};
use std::sync::Arc;

/// The prefix of the virtual attributes. They are read-only except for [`SETTABLE`]. Apart from the
/// role and `atomic` they are not listed, so `cp -a` and `rsync -X` do not copy them.
const VIRTUAL: &[u8] = b"user.keepfs.";
const CREATED_XATTR: &[u8] = b"user.keepfs.created";
const SETTABLE: [&[u8]; 8] = [
    ROLE_XATTR,
    SQUASH_XATTR,
    FENCE_XATTR,
    SLOTS_XATTR,
    BIND_XATTR,
    LEASE_XATTR,
    QUOTA_XATTR,
    ATOMIC_XATTR,
];

impl Mount {
    pub(in crate::mount) fn setxattr(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        flags: i32,
        reply: ReplyEmpty,
    ) {
        if let Err(errno) = check_writable(ino, name) {
            return reply.error(errno);
        }
        let how = match flags {
            0 => XattrMode::Set,
            libc::XATTR_CREATE => XattrMode::Create,
            libc::XATTR_REPLACE => XattrMode::Replace,
            _ => return reply.error(Errno::EINVAL),
        };
        let session = self.core.cluster.session();
        if self.locks.is_unprotected(caller, ino, None, session) {
            return reply.error(Errno::EIO);
        }
        if name == FENCE_XATTR
            && !value.is_empty()
            && self.core.cluster.tree().holds_node_reports(ino)
        {
            return reply.error(Errno::EPERM);
        }
        let value = match (name, value) {
            (FENCE_XATTR, [b'/', ..]) => {
                self.core.view.to_tree_path(value, &self.core.cluster.tree())
            }
            _ => Some(value.to_vec()),
        };
        let Some(value) = value else { return reply.error(Errno::ENOENT) };
        let name = Name::from(name);
        let is_znode_file =
            || self.core.cluster.tree().znodes().of(ino).is_some_and(|znode| !znode.is_directory());
        let command = if *name == *ROLE_XATTR && is_znode_file() {
            ZnodeCommand::Promote { ino, role: value[..].into() }.to_command()
        } else {
            Command::SetXattr { ino, name: name.clone(), value: value[..].into(), how }
        };
        let fallback = move |saved: &mut UnlinkedAttrs| saved.set_xattr(name, value, how);
        self.change_xattr(caller, session, (ino, command), fallback, reply);
    }

    pub(in crate::mount) fn removexattr(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        name: &[u8],
        reply: ReplyEmpty,
    ) {
        if let Err(errno) = check_writable(ino, name) {
            return reply.error(errno);
        }
        let session = self.core.cluster.session();
        if self.locks.is_unprotected(caller, ino, None, session) {
            return reply.error(Errno::EIO);
        }
        let name = Name::from(name);
        let command = Command::RemoveXattr { ino, name: name.clone() };
        self.change_xattr(
            caller,
            session,
            (ino, command),
            move |saved| saved.remove_xattr(&name),
            reply,
        );
    }

    /// Submits an xattr command. If the tree no longer has the inode, applies `fallback` to its
    /// saved metadata instead.
    fn change_xattr(
        self: &Arc<Self>,
        caller: Caller,
        session: Option<SessionId>,
        (ino, command): (Ino, Command),
        fallback: impl FnOnce(&mut UnlinkedAttrs) -> Result<(), Refusal> + Send + 'static,
        reply: ReplyEmpty,
    ) {
        let is_too_big = matches!(&command, Command::SetXattr { name, value, .. }
            if !self.core.cluster.tree().xattr_fits(ino, name, value));

        self.core.submit(self, caller, session, command, move |mount, answer| match answer {
            Err(Failure::Refused(Refusal::XattrTooBig)) if is_too_big => reply.error(Errno::ENOSPC),
            Err(Failure::Refused(Refusal::Stale)) => {
                reply_empty(reply, mount.or_unlinked(ino, Err(Refusal::Stale), fallback));
            }
            answer => reply_empty(reply, answer.map_err(errno::of_failure)),
        });
    }

    /// Returns `result`, or applies `fallback` to the saved metadata if the tree no longer has the
    /// inode.
    fn or_unlinked<T>(
        &self,
        ino: Ino,
        result: Result<T, Refusal>,
        fallback: impl FnOnce(&mut UnlinkedAttrs) -> Result<T, Refusal>,
    ) -> Result<T, Errno> {
        let answer = match result {
            Err(Refusal::Stale) => {
                self.core.cache.unlinked.with_attrs(ino, fallback).unwrap_or(result)
            }
            _ => result,
        };
        answer.map_err(errno::of_refusal)
    }

    pub(in crate::mount) fn getxattr(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        name: &[u8],
        size: u32,
        reply: ReplyXattr,
    ) {
        if is_below_files(ino) {
            let name = name.to_vec();
            return self.snapshots.with_entry(caller, ino, move |_, entry| {
                reply_xattr(entry.and_then(|entry| snapshot_xattr(entry, &name)), size, reply);
            });
        }
        if let Some(at) = PastInode::of(ino).filter(|_| name.starts_with(b"user.")) {
            let name = name.to_vec();
            return self.with_past(caller, (at, Some(Viewer::READ)), move |_, past| {
                reply_xattr(
                    past.and_then(|past| past_xattr(&past.tree, at.ino, &name)),
                    size,
                    reply,
                );
            });
        }
        if let Some(file @ (ControlFile::Locks | ControlFile::LocksJson)) =
            name.strip_prefix(VIRTUAL).and_then(ControlFile::named)
        {
            let rights = self.acting_user(caller);
            let reader = Reader { uid: rights.uid, rights };
            let on_text = Box::new(move |text: Option<Text>| {
                reply_xattr(text.map(|text| text.to_vec()).ok_or(Errno::EMFILE), size, reply);
            });
            return self.core.after_catching_up(self, move |mount| {
                mount.listings.ask(Some(ino), file, reader, on_text)
            });
        }
        if matches!(name.strip_prefix(VIRTUAL), Some(b"holder" | b"token")) || name == LOCKED_XATTR
        {
            let name = name.to_vec();
            return self.core.after_catching_up(self, move |mount| {
                reply_xattr(mount.xattr_value(ino, &name), size, reply)
            });
        }
        // A file gets its number with its first version.
        if name == CREATED_XATTR {
            return self.after_own_drafts(caller, ino, Occasion::Signal, move |mount, it| {
                reply_xattr(it.and_then(|()| mount.xattr_value(ino, CREATED_XATTR)), size, reply);
            });
        }
        reply_xattr(self.xattr_value(ino, name), size, reply);
    }

    pub(in crate::mount) fn listxattr(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        size: u32,
        reply: ReplyXattr,
    ) {
        if is_below_files(ino) {
            return self.snapshots.with_entry(caller, ino, move |_, entry| {
                reply_xattr(entry.map(snapshot_xattr_names), size, reply);
            });
        }
        if let Some(at) = PastInode::of(ino) {
            return self.with_past(caller, (at, Some(0)), move |_, past| {
                let names = |tree: &Tree| {
                    listed_names(tree, at.ino, &tree.xattrs(at.ino).unwrap_or_default())
                };
                reply_xattr(past.map(|past| names(&past.tree)), size, reply);
            });
        }
        if is_virtual(ino) {
            return reply_xattr(Ok(Vec::new()), size, reply);
        }
        let tree = self.core.cluster.tree();
        let saved_names = |saved: &mut UnlinkedAttrs| Ok(saved.xattrs.keys().cloned().collect());
        let names = self.or_unlinked(ino, tree.xattrs(ino), saved_names);
        let list = names.map(|names| listed_names(&tree, ino, &names));
        drop(tree);
        reply_xattr(list, size, reply);
    }

    fn xattr_value(&self, ino: Ino, name: &[u8]) -> Result<Vec<u8>, Errno> {
        if name == FENCE_COUNT_XATTR {
            return Ok(self.core.cluster.tree().fence_count(ino).to_string().into_bytes());
        }
        if name == LOCKED_XATTR {
            let is_locked = self.core.cluster.tree().lock_holder(ino).is_some();
            return Ok(u8::from(is_locked).to_string().into_bytes());
        }
        if name == STORED_XATTR {
            let file = self.core.cluster.tree().attributes(ino).ok_or(Errno::ENODATA)?;
            return Ok(format!("{} {} {}", file.mode, file.uid, file.gid).into_bytes());
        }
        if !name.starts_with(b"user.") {
            // The kernel queries `security.capability` by itself and expects ENODATA if it is
            // unset.
            let capability = name == b"security.capability";
            return Err(if capability { Errno::ENODATA } else { Errno::ENOTSUP });
        }
        if is_virtual(ino) {
            return Err(Errno::ENODATA);
        }
        // A token can squash root although the tree does not.
        if name == SQUASH_XATTR && self.core.cluster.squashes(0) {
            return Ok(b"1".to_vec());
        }
        if name == b"user.keepfs.writing" {
            return Ok(u8::from(self.core.is_being_written(ino)).to_string().into_bytes());
        }
        #[cfg(feature = "testing")]
        if name == b"user.keepfs.test.open" {
            return Ok(self.open_counts().into_bytes());
        }
        let tree = self.core.cluster.tree();
        let Some(virtual_name) = name.strip_prefix(VIRTUAL) else {
            return self.or_unlinked(ino, tree.xattr(ino, name), |saved| saved.xattr(name));
        };
        let attributes = tree.attributes(ino).ok_or(Refusal::Stale);
        let attributes = self.or_unlinked(ino, attributes, |saved| Ok(saved.attributes))?;
        let value = match virtual_name {
            b"fence" => {
                let path = tree.fence(ino).ok_or(Errno::ENODATA)?;
                return self.core.view.to_mount_path(path.to_vec(), &tree).ok_or(Errno::EXDEV);
            }
            b"subtrees" => tree.subtrees_below(ino).map(|paths| paths.join(&0).into()),
            b"options" => return Ok(self.core.view.options.clone().into_bytes()),
            b"created" => self.core.handles.created_name(ino).or_else(|| tree.last_created(ino)),
            _ => virtual_value(&tree, &attributes, virtual_name)
                .map(|value| value.into_bytes().into()),
        };
        value.map(Vec::from).ok_or(Errno::ENODATA)
    }

    /// Returns how many handles, drafts and holds this mount has, as JSON, so tests can find leaks.
    #[cfg(feature = "testing")]
    fn open_counts(&self) -> String {
        let handles = self.core.handles.all().len();
        let drafts = self.core.drafts.all().len();
        let session = self.core.last_session();
        let holds = session.map_or(0, |it| self.core.cluster.tree().holds_of(it).count());

        format!(r#"{{"handles":{handles},"drafts":{drafts},"holds":{holds}}}"#)
    }
}

/// Returns the reply to `listxattr`: the stored `names`, and the role unless it is plain.
fn listed_names(tree: &Tree, ino: Ino, names: &[Name]) -> Vec<u8> {
    let has_role = tree.attributes(ino).is_some_and(|inode| inode.role != Role::Plain);
    let is_listed = |name: &&[u8]| !name.starts_with(VIRTUAL) || *name == ATOMIC_XATTR;
    let names =
        names.iter().map(|name| &name[..]).filter(is_listed).filter(|it| !is_hidden_xattr(it));
    names
        .chain(has_role.then_some(ROLE_XATTR))
        .flat_map(|name| name.iter().chain(&[0]))
        .copied()
        .collect()
}

/// Returns an xattr of an inode in a past tree, which does not know who held locks.
fn past_xattr(tree: &Tree, ino: Ino, name: &[u8]) -> Result<Vec<u8>, Errno> {
    let value = match name.strip_prefix(VIRTUAL) {
        None => tree.xattr(ino, name).ok(),
        Some(b"holder" | b"token" | b"sequence") => None,
        Some(name) => {
            tree.attributes(ino).and_then(|inode| virtual_value(tree, &inode, name)).map(Vec::from)
        }
    };
    value.ok_or(Errno::ENODATA)
}

/// Returns whether the inode is below a snapshot's `files/`. Such a file keeps its xattrs of every
/// namespace.
fn is_below_files(ino: Ino) -> bool {
    is_snapshot_inode(ino) && part(ino).is_none()
}

fn snapshot_xattr(entry: &SnapshotEntry, name: &[u8]) -> Result<Vec<u8>, Errno> {
    let found = entry.attributes.iter().find(|(known, _)| known.as_bytes() == name);
    found.map(|(_, value)| value.clone()).ok_or(Errno::ENODATA)
}

/// Returns the entry's xattr names, each terminated by NUL, as `listxattr` expects.
fn snapshot_xattr_names(entry: &SnapshotEntry) -> Vec<u8> {
    let mut list = Vec::new();
    for (name, _) in &entry.attributes {
        list.extend_from_slice(name.as_bytes());
        list.push(0);
    }
    list
}

/// Returns the value of `user.keepfs.NAME`, or `None` if it does not apply to the inode.
fn virtual_value(tree: &Tree, attributes: &Attributes, name: &[u8]) -> Option<String> {
    if let Some(value) = znode_value(tree, attributes.ino, name) {
        return Some(value);
    }
    let directory = attributes.kind == Kind::Directory;
    let zookeeper_limits = || tree.znodes().own_quota_limits(attributes.ino);
    Some(match name {
        b"zxid" => tree.zxid().to_string(),
        b"inode" => MountedInode::xattr_value(tree, attributes.ino)?,
        b"root_squash" => u8::from(tree.squashes_root()).to_string(),
        b"czxid" => attributes.czxid.to_string(),
        b"mzxid" => attributes.mzxid.to_string(),
        b"pzxid" if directory => attributes.pzxid.to_string(),
        b"version" => attributes.version.to_string(),
        b"cversion" if directory => attributes.cversion.to_string(),
        b"aversion" => attributes.aversion.to_string(),
        b"owner" => attributes.owner.to_string(),
        b"role" if directory => attributes.role.name().to_owned(),
        b"atomic" => u8::from(tree.is_atomic(attributes.ino)).to_string(),
        b"slots" => tree.slots(attributes.ino)?.to_string(),
        b"bind" => if tree.terms(attributes.ino)?.bound { "process" } else { "host" }.to_owned(),
        b"quota" => tree.quota_limits(attributes.ino)?.to_string(),
        b"usage" => tree.quota(attributes.ino)?.used.xattr_value(),
        b"zookeeper_quota" => zookeeper_limits()?.hard.if_any()?.to_string(),
        b"zookeeper_soft_quota" => zookeeper_limits()?.soft.if_any()?.to_string(),
        b"zookeeper_usage" => tree.znodes().own_quota_usage(attributes.ino)?.xattr_value(),
        b"lease" => tree.terms(attributes.ino)?.lease.to_string(),
        b"sequence" => tree.ticket(attributes.ino)?.sequence.to_string(),
        b"token" => match tree.ticket(attributes.ino) {
            Some(ticket) => ticket.token?.to_string(),
            None => tree.lock_holder(attributes.ino)?.token?.to_string(),
        },
        b"holder" => holder(tree, attributes.ino)?,
        _ => return None,
    })
}

/// Returns a field of the Stat that ZooKeeper clients see, or `None` if the inode is not a znode
/// or `name` is no such field.
fn znode_value(tree: &Tree, ino: Ino, name: &[u8]) -> Option<String> {
    let stat = tree.znodes().of(ino).filter(|_| ino != Ino::BACKUP_LOCK)?.stat();
    Some(match name {
        b"czxid" => stat.czxid.to_string(),
        b"mzxid" => stat.mzxid.to_string(),
        b"pzxid" => stat.pzxid.to_string(),
        b"version" => stat.version.to_string(),
        b"cversion" => stat.cversion.to_string(),
        b"aversion" => stat.aversion.to_string(),
        b"owner" => SessionId(stat.ephemeral_owner).to_string(),
        _ => return None,
    })
}

/// Returns the lock holder: the ticket's name for a `lock` directory, `HOST:PID` for a file.
fn holder(tree: &Tree, ino: Ino) -> Option<String> {
    let lock = tree.lock_holder(ino)?;
    if let Some((name, _)) = lock.ticket {
        return Some(String::from_utf8_lossy(&name).into_owned());
    }
    let host = tree.locking_session(lock.session)?.host;
    Some(format!("{}:{}", String::from_utf8_lossy(&host), lock.pid))
}

fn check_writable(ino: Ino, name: &[u8]) -> Result<(), Errno> {
    if !name.starts_with(b"user.") {
        return Err(Errno::ENOTSUP);
    }
    let is_computed = name.starts_with(VIRTUAL) && !SETTABLE.contains(&name);
    if is_virtual(ino) || is_computed || is_hidden_xattr(name) {
        return Err(Errno::EPERM);
    }
    Ok(())
}

/// Replies with the value's length if `buffer_size` is 0, and otherwise with the value.
fn reply_xattr(value: Result<Vec<u8>, Errno>, buffer_size: u32, reply: ReplyXattr) {
    match value {
        Err(errno) => reply.error(errno),
        Ok(value) if buffer_size == 0 => reply.size(value.len() as u32),
        Ok(value) if value.len() > buffer_size as usize => reply.error(Errno::ERANGE),
        Ok(value) => reply.data(&value),
    }
}
