//! `root_squash`: root on a host without a vote is nobody, as on a client of NFS.
//!
//! Permissions are the kernel's to check, and that lets root do everything. So they are checked
//! here, twice: by the host, for nobody; and by the tree, which believes no such host who is
//! asking, for whichever user other than root it may claim to be.
//!
//! Whatever the setting, such a host changes no strategy: replicas run what that says, and so a
//! token would be as good as the key.

use super::edit::Edit;
use super::set_id::SET_GID;
use super::{
    Attributes, Command, Create, Ino, Kind, Refusal, Reply, SetAttributes, TimeOrStamp, Tree, Write,
};

/// User and group that root becomes.
pub const NOBODY: u32 = 65_534;
/// The setting, on the root of the tree: `1` or `0`.
pub const SQUASH_XATTR: &[u8] = b"user.keepfs.root_squash";
/// The clients of hosts without a vote are called so, and no others.
pub const OBSERVER_PREFIX: &[u8] = b"mount-";

/// The files of a registered host that say what runs, and where.
const OF_A_NODE: [&[u8]; 2] = [b"strategy", b"host"];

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
    /// `Squashed` if this is asked by a host without a vote, and is not for such a one to do.
    pub fn check_guest(&self, command: &Command) -> Result<(), Refusal> {
        let client = self.tree.client_of(self.session);
        if client.is_none_or(|(_, name)| !name.starts_with(OBSERVER_PREFIX)) {
            return Ok(());
        }
        if self.tree.changes_strategy(command) {
            return Err(Refusal::Squashed);
        }
        if self.tree.squashes_root() { self.tree.permit(Who::AnyUser, command) } else { Ok(()) }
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
        match command {
            Command::Create(create) => (create.uid, create.gid) = (NOBODY, NOBODY),
            Command::JoinQueue { create, .. } => (create.uid, create.gid) = (NOBODY, NOBODY),
            Command::Write(write) => write.clear_set_id = true,
            Command::SetAttributes { set, .. } => set.clear_set_id |= set.size.is_some(),
            _ => {}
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

    /// Whether a command changes what replicas run, or which of them does.
    fn changes_strategy(&self, command: &Command) -> bool {
        let is_place = |parent: Ino, name: &[u8]| {
            parent == Ino::BACKUP_STRATEGY
                || OF_A_NODE.contains(&name) && self.parent(parent) == Some(Ino::BACKUP_NODE)
        };
        let is_one = |ino: &Ino| {
            let has_it = |parent: Ino, name: &[u8]| {
                is_place(parent, name) && self.lookup(parent, name) == Ok(*ino)
            };
            self.parents(*ino).chain([*ino]).any(|it| {
                it == Ino::BACKUP_STRATEGY || OF_A_NODE.iter().any(|name| has_it(it, name))
            })
        };
        match command {
            Command::Create(create) => is_place(create.parent, &create.name),
            Command::JoinQueue { directory, name, create, .. } => {
                is_place(*directory, name) || is_place(create.parent, &create.name)
            }
            Command::Link { ino, parent, name } => is_one(ino) || is_place(*parent, name),
            Command::Unlink { parent, name } => is_place(*parent, name),
            Command::Rename { from, name, to, new_name, .. } => {
                is_place(*from, name) || is_place(*to, new_name)
            }
            Command::Write(Write { ino, .. }) | Command::DropSetId { ino, .. } => is_one(ino),
            Command::Store(stored) => is_one(&stored.ino),
            Command::Allocate { ino, .. } | Command::SetAttributes { ino, .. } => is_one(ino),
            _ => false,
        }
    }

    /// Whether a user other than root could open this file, for reading or for writing.
    pub fn opens_for_users(&self, ino: Ino, writes: bool) -> bool {
        self.lets(Who::AnyUser, ino, if writes { WRITE } else { READ })
    }

    /// The group that an inode is given, and whether it is given the set-group-id bit. From level 2
    /// on, an owner may name the group that it has, and a directory's bit: `cp -a` does.
    fn changes_of_group(&self, ino: Ino, set: &SetAttributes) -> (Option<u32>, bool) {
        let has_bit = |mode: u32| mode & SET_GID != 0;
        let now = self.attributes(ino).filter(|_| self.level >= 2);
        let keeps_bit = now.is_some_and(|it| it.kind == Kind::Directory && has_bit(it.mode));
        let gid = set.gid.filter(|gid| now.is_none_or(|it| it.gid != *gid));
        (gid, set.mode.is_some_and(has_bit) && !keeps_bit)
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
        let is_his_group = |ino: &Ino| self.attributes(*ino).is_none_or(|it| who.is(it.gid));
        let makes = |it: &Create| {
            let is_plain = it.mode & SET_GID == 0 || who.is(it.gid) && is_his_group(&it.parent);
            who.is(it.uid) && writes(&it.parent) && is_plain
        };
        let may = match command {
            Command::Create(create) => makes(create),
            Command::JoinQueue { directory, create, .. } => writes(directory) && makes(create),
            Command::DropTicket { directory, ticket } => {
                owns(ticket) || writes(directory) && !is_sticky(directory)
            }
            Command::Lock(lock) => writes(&lock.ino) || self.lets(who, lock.ino, READ),
            Command::Link { ino, parent, .. } => writes(ino) && writes(parent),
            Command::Unlink { parent, name } | Command::RemoveDirectory { parent, name } => {
                takes(parent, name)
            }
            Command::Rename { from, name, to, new_name, .. } => {
                let moved = self.lookup(*from, name).ok().filter(|it| self.parent(*it).is_some());
                takes(from, name) && takes(to, new_name) && (from == to || moved.iter().all(writes))
            }
            Command::Write(write) => writes(&write.ino),
            Command::Store(stored) => writes(&stored.ino),
            Command::Allocate { ino, .. } | Command::DropSetId { ino, .. } => writes(ino),
            Command::SetAttributes { ino, set } => {
                let (set_gid, sets_group_id) = self.changes_of_group(*ino, set);
                let stays_his = set.uid.iter().chain(&set_gid).all(|id| who.is(*id));
                let dates = [set.atime, set.mtime]
                    .iter()
                    .any(|it| matches!(it, Some(TimeOrStamp::Time(_))));
                let is_owners = dates || set.mode.or(set.uid).or(set.gid).is_some();
                writes(ino)
                    && stays_his
                    && (!is_owners || owns(ino))
                    && (!sets_group_id || is_his_group(ino))
            }
            Command::SetXattr { ino, name, .. } | Command::RemoveXattr { ino, name } => {
                **name != *SQUASH_XATTR && writes(ino) && (!is_sticky(ino) || owns(ino))
            }
            // The rest gives back what is its session's, or is no mount's.
            _ => true,
        };
        if may { Ok(()) } else { Err(Refusal::Squashed) }
    }
}
