//! `root_squash`: root on a host without a vote is nobody, as on a client of NFS.
//!
//! Permissions are the kernel's to check, and that lets root do everything. So they are checked
//! here, twice: by the host, for nobody; and by the tree, which believes no such host who is
//! asking, for whichever user other than root it may claim to be.

use super::edit::Edit;
use super::{Attributes, Command, Ino, Refusal, Reply, SetAttributes, Tree};

/// User and group that root becomes.
const NOBODY: u32 = 65_534;
/// The setting, on the root of the tree: `1` or `0`.
pub const SQUASH_XATTR: &[u8] = b"user.keepfs.root_squash";
/// The clients of hosts without a vote are called so, and no others.
pub const OBSERVER_PREFIX: &[u8] = b"mount-";

const READ: u32 = 4;
const WRITE: u32 = 2;
const SEARCH: u32 = 1;

#[derive(Clone, Copy)]
enum Who {
    Nobody,
    AnyUser,
}

impl Who {
    /// Whether this may be his user, or one of his groups.
    fn is(self, id: u32) -> bool {
        match self {
            Who::Nobody => id == NOBODY,
            Who::AnyUser => id != 0,
        }
    }

    /// An owner may do anything: he could change the mode, or opened the file before he did.
    fn may(self, of: &Attributes, wanted: u32) -> bool {
        let group = if self.is(of.gid) { of.mode >> 3 } else { 0 };
        self.is(of.uid) || (group | of.mode) & wanted == wanted
    }
}

impl Edit<'_> {
    /// # Errors
    /// `Invalid` anywhere but on the root, and for other values than `0` and `1`.
    pub fn set_squash(&mut self, ino: Ino, value: &[u8]) -> Result<Reply, Refusal> {
        let (Ino::ROOT, b"0" | b"1") = (ino, value) else { return Err(Refusal::Invalid) };
        self.change_stored(ino, |inode| {
            inode.rare_mut(|rare| match value {
                b"1" => rare.xattrs.insert(SQUASH_XATTR.into(), value.into()),
                _ => rare.xattrs.remove(SQUASH_XATTR),
            })
        });
        self.touch_meaning(ino);
        Ok(Reply::Done)
    }

    /// # Errors
    /// `Squashed` if only root could do this, and its host has none.
    pub fn check_squash(&self, command: &Command) -> Result<(), Refusal> {
        let client = self.tree.squashes_root().then(|| self.tree.client_of(self.session)).flatten();
        match client {
            Some((_, name)) if name.starts_with(OBSERVER_PREFIX) => {
                self.tree.permit(Who::AnyUser, command)
            }
            _ => Ok(()),
        }
    }
}

impl Tree {
    /// Whether root is nobody on hosts without a vote.
    pub fn squashes_root(&self) -> bool {
        let rare = self.inodes.get(Ino::ROOT).and_then(|root| root.rare.as_ref());
        rare.is_some_and(|rare| rare.xattrs.contains_key(SQUASH_XATTR))
    }

    /// Makes a command of root's one of nobody's.
    ///
    /// # Errors
    /// `Squashed` if he may not do that.
    pub fn squash(&self, command: &mut Command) -> Result<(), Refusal> {
        if let Command::Create(create) = command {
            (create.uid, create.gid) = (NOBODY, NOBODY);
        }
        self.permit(Who::Nobody, command)
    }

    /// Whether the user nobody may open this file so.
    pub fn opens_for_nobody(&self, ino: Ino, reads: bool, writes: bool) -> bool {
        self.lets(Who::Nobody, ino, u32::from(reads) * READ + u32::from(writes) * WRITE)
    }

    /// Whether he gets there, and may do that with it. What is gone is refused by others.
    fn lets(&self, who: Who, ino: Ino, wanted: u32) -> bool {
        let may = |ino, wanted| self.attributes(ino).is_none_or(|it| who.may(&it, wanted));
        may(ino, wanted) && self.above(ino).all(|directory| may(directory, SEARCH))
    }

    fn permit(&self, who: Who, command: &Command) -> Result<(), Refusal> {
        let writes = |ino: &Ino| self.lets(who, *ino, WRITE);
        let owns = |ino: &Ino| self.attributes(*ino).is_none_or(|it| who.is(it.uid));
        let is_sticky =
            |ino: &Ino| self.attributes(*ino).is_some_and(|it| it.mode & libc::S_ISVTX != 0);
        let takes = |parent: &Ino, name: &[u8]| {
            let is_his = self.lookup(*parent, name).iter().all(owns);
            writes(parent) && (!is_sticky(parent) || owns(parent) || is_his)
        };
        let may = match command {
            Command::Create(create) => who.is(create.uid) && writes(&create.parent),
            Command::Link { ino, parent, .. } => writes(ino) && writes(parent),
            Command::Unlink { parent, name } | Command::RemoveDirectory { parent, name } => {
                takes(parent, name)
            }
            Command::Rename { from, name, to, new_name, .. } => {
                takes(from, name) && takes(to, new_name)
            }
            Command::Write(write) => writes(&write.ino),
            Command::Store(stored) => writes(&stored.ino),
            Command::Allocate { ino, .. } => writes(ino),
            Command::SetAttributes { ino, set: SetAttributes { mode, uid, gid, .. } } => {
                let stays_his = uid.iter().chain(gid).all(|id| who.is(*id));
                writes(ino) && stays_his && (mode.or(*uid).or(*gid).is_none() || owns(ino))
            }
            Command::SetXattr { ino, name, .. } | Command::RemoveXattr { ino, name } => {
                **name != *SQUASH_XATTR && writes(ino) && (!is_sticky(ino) || owns(ino))
            }
            // Sessions and locks are everybody's; the rest is no mount's.
            _ => true,
        };
        if may { Ok(()) } else { Err(Refusal::Squashed) }
    }
}
