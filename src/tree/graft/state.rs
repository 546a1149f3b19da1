//! The inode state that a graft copies. The order of fields is part of the disk format.

use super::caller::Caller;
use crate::tree::inode::Body;
use crate::tree::inode::content::extents::Data;
use crate::tree::inode::set_id::SET_GID;
use crate::tree::txn::Txn;
use crate::tree::types::version::Version;
use crate::tree::znodes::{ZnodeCounters, ZnodeState};
use crate::tree::{Attributes, Ino, NewNode, Refusal, SET_ID, Tree, Xattr};
use bincode::{Decode, Encode};

/// The highest value to which a graft raises a counter that must not overflow.
const COUNTER_MAX: u64 = 1 << 48;

/// An inode without its identity, times, counters, entries and fence.
#[derive(Clone, PartialEq, Encode, Decode)]
pub(super) struct State {
    pub node: NewNode,
    pub access: Access,
    pub data: Data,
    pub xattrs: Vec<Xattr>,
    pub znode: Option<ZnodeState>,
}

#[derive(Clone, Copy, PartialEq, Encode, Decode)]
pub(super) struct Access {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
}

/// The numbers of an inode that never decrease.
#[derive(Clone, Copy, Default, Encode, Decode)]
pub(super) struct Counters {
    version: u64,
    aversion: u32,
    cversion: u64,
    next_sequence: u64,
    last_ticket: u64,
    znode: ZnodeCounters,
}

impl State {
    /// Describes an inode. Fails for a backup stream, whose data is not in the tree.
    pub fn of(tree: &Tree, ino: Ino) -> Result<State, Refusal> {
        let inode = tree.inodes.get(ino).ok_or(Refusal::Stale)?;
        let mut data = Data::default();
        let node = match &inode.body {
            Body::File(content) => {
                data = Data::of(content);
                NewNode::File
            }
            Body::Directory(_) => NewNode::Directory,
            Body::Symlink(target) => NewNode::Symlink { target: target[..].into() },
            Body::Fifo => NewNode::Fifo,
            Body::Socket => NewNode::Socket,
            Body::CharDevice { rdev } => NewNode::CharDevice { rdev: *rdev },
            Body::BlockDevice { rdev } => NewNode::BlockDevice { rdev: *rdev },
            Body::Stream(_) => return Err(Refusal::NotPermitted),
        };
        let access = Access { mode: inode.mode(), uid: inode.uid, gid: inode.gid };
        let (xattrs, znode) = (tree.portable_xattrs(ino), ZnodeState::of(tree, ino));
        Ok(State { node, access, data, xattrs, znode })
    }

    /// Returns whether an inode in the state `current` needs no change, apart from its [`Access`].
    pub fn is_met_by(&self, current: &State) -> bool {
        let znodes = self.znode.as_ref().zip(current.znode.as_ref());
        (&self.node, &self.data, &self.xattrs) == (&current.node, &current.data, &current.xattrs)
            && znodes.is_none_or(|(wanted, current)| wanted == current)
    }
}

impl Access {
    /// Returns as much of this as `caller` can give to `inode`. Rights that were meant for another
    /// user or group are dropped.
    pub fn limited_to(self, caller: &Caller, inode: &Attributes) -> Access {
        if caller.is_root() {
            return self;
        }
        let Attributes { uid, gid, .. } = *inode;
        if !caller.owns(inode) {
            return Access { uid, gid, ..self };
        }
        let (mut mode, gid) = (self.mode, if caller.is_in(self.gid) { self.gid } else { gid });
        if gid != self.gid {
            mode = mode & !(SET_GID | 0o070) | (mode & 0o007) << 3;
        }
        if !inode.is_directory() && (uid != self.uid || !caller.is_in(gid)) {
            mode &= !SET_ID;
        }
        Access { mode, uid, gid }
    }
}

impl Counters {
    pub fn of(tree: &Tree, ino: Ino) -> Counters {
        let Some(inode) = tree.inodes.get(ino) else { return Counters::default() };
        let directory = inode.directory().map(|directory| &directory.state);
        Counters {
            version: inode.version.get(),
            aversion: inode.aversion,
            cversion: directory.map_or(0, |state| state.cversion),
            next_sequence: directory.map_or(0, |state| state.counter),
            last_ticket: tree.locks.last_ticket(ino),
            znode: ZnodeCounters::of(tree, ino),
        }
    }

    pub fn max(self, other: Counters) -> Counters {
        Counters {
            version: self.version.max(other.version),
            aversion: self.aversion.max(other.aversion),
            cversion: self.cversion.max(other.cversion),
            next_sequence: self.next_sequence.max(other.next_sequence),
            last_ticket: self.last_ticket.max(other.last_ticket),
            znode: self.znode.max(other.znode),
        }
    }

    /// Advances the data versions, so that no client mistakes a new inode for one it has read.
    pub fn next(self) -> Counters {
        Counters { version: self.version + 1, znode: self.znode.next(), ..self }
    }

    /// Returns whether `ino` would hand out a sequential name that these counters have used.
    pub fn is_ahead_of(self, tree: &Tree, ino: Ino) -> bool {
        self.next_sequence > Counters::of(tree, ino).next_sequence
            || self.znode.is_ahead_of(tree, ino)
    }
}

impl Txn<'_> {
    pub(super) fn raise_counters(&mut self, ino: Ino, floor: Counters) {
        let current = Counters::of(self.tree, ino);
        let raised = current.max(Counters {
            cversion: floor.cversion.min(COUNTER_MAX),
            last_ticket: floor.last_ticket.min(COUNTER_MAX),
            ..floor
        });
        let inode = self.inode_mut(ino);
        (inode.version, inode.aversion) = (Version::saturating(raised.version), raised.aversion);
        if let Some(directory) = inode.directory_mut() {
            directory.state.cversion = raised.cversion;
            directory.state.counter = raised.next_sequence;
            let is_idle = self.tree.locks.tickets_after(ino, 0).next().is_none();
            if raised.last_ticket > current.last_ticket && is_idle {
                self.tree.locks.resume_queue(ino, raised.last_ticket);
            }
        }
        raised.znode.store(self.tree, ino);
    }
}
