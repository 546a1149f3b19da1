//! The graft command in the log. The order of fields and variants is part of the disk format.

use super::caller::Caller;
use super::guard::Guard;
use super::state::{Counters, State};
use crate::tree::level::GRAFT_LEVEL;
use crate::tree::znodes::Lifetime;
use crate::tree::{Ino, Level, Refusal, Time, Tree};
use bincode::enc::write::SizeWriter;
use bincode::{Decode, Encode};

/// The edits of one log entry. They are applied in order, up to the first that is refused.
#[derive(Encode, Decode)]
pub(crate) struct EditBatch {
    pub caller: Caller,
    /// The zxid of the source tree, by which the history recognizes the entries of one graft.
    pub source: u64,
    pub edits: Vec<Edit>,
}

/// One change to one path.
#[derive(Clone, Encode, Decode)]
pub(crate) struct Edit {
    /// Each name follows a slash, so the root's path is empty.
    pub path: Vec<u8>,
    pub(super) operation: Operation,
}

#[derive(Clone, Encode, Decode)]
pub(super) enum Operation {
    /// Creates or updates an inode.
    Put(Box<Put>),
    /// Adds a hard link to the file at this path.
    Link(Vec<u8>),
    /// Removes a file or an empty directory.
    Remove,
    /// Sets what must wait until a directory has its entries: they would change its time, and an
    /// empty container znode would be deleted.
    Finish { mtime: Option<Time>, lifetime: Option<Lifetime> },
    /// Sets or removes a fence. Its lock need not exist.
    Fence(Option<Box<[u8]>>),
    /// Creates `/zk` as the root of the znodes.
    EnableZnodes,
    /// Changes nothing, but is refused unless the guard holds. Needs level 4.
    Expect(Guard),
}

#[derive(Clone, Encode, Decode)]
pub(super) struct Put {
    pub state: State,
    /// The lowest values that the counters may have afterward.
    pub counters: Counters,
    /// The modification time, if the inode is new.
    pub mtime: Time,
    /// The inode that the plan found at the path. No other is changed through a hard link.
    pub seen: Option<Ino>,
}

/// The reply to a batch that was not applied to its end.
#[derive(Encode, Decode)]
pub(crate) struct RefusedEdit {
    pub index: usize,
    pub refusal: Refusal,
}

impl EditBatch {
    pub const LEVEL: Level = GRAFT_LEVEL;
}

impl Edit {
    pub fn expect(path: &[u8], guard: Guard) -> Edit {
        Edit { path: path.to_vec(), operation: Operation::Expect(guard) }
    }

    pub fn remove(path: &[u8]) -> Edit {
        Edit { path: path.to_vec(), operation: Operation::Remove }
    }

    /// Returns whether the edit is meant to leave its path with another owner or group than `tree`
    /// shows. Only root can give files away.
    pub fn misses_owner(&self, tree: &Tree) -> bool {
        let Operation::Put(put) = &self.operation else { return false };
        let wanted = put.state.access;
        let found = tree.at_path(&self.path).and_then(|ino| tree.attributes(ino));
        found.is_some_and(|found| found.uid != wanted.uid || found.gid != wanted.gid)
    }

    /// Returns the existing file, if the edit adds a hard link.
    pub fn linked_path(&self) -> Option<&[u8]> {
        match &self.operation {
            Operation::Link(file) => Some(file),
            _ => None,
        }
    }

    /// Returns the bytes that the edit takes in the log.
    pub fn size(&self) -> usize {
        let mut counter = SizeWriter::default();
        bincode::encode_into_writer(self, &mut counter, bincode::config::standard())
            .expect("counting cannot fail");
        counter.bytes_written
    }
}
