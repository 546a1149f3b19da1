//! The commands of writers. The order of fields and variants is part of the disk format.

use crate::tree::inode::content::extents::Data;
use crate::tree::{Command, Create, Ino, Name, SetAttributes};
use bincode::{Decode, Encode};

#[derive(Encode, Decode)]
pub(crate) enum WriteCommand {
    /// Runs an ordinary command. If it succeeds, it also reports earlier closes, which then need no
    /// entry of their own. With `stays_open`, the session holds the file that it changes.
    InPlace {
        closed: Vec<Close>,
        stays_open: bool,
        command: Command,
    },
    Close(Vec<Close>),
    /// Creates an unnamed file. The reply is `Created`.
    Create(NewFile),
    /// The reply is `Written`. Its offset says by how many bytes the draft may grow further.
    Reserve(Reserve),
    /// The reply is `Created`, with the name that a `sequential` directory has given.
    Publish(Publish),
    /// Turns an unnamed file into an ordinary orphan.
    Unlink(Ino),
    /// Stores a part of a publication that will change this inode.
    Stage {
        top: Ino,
        part: Vec<u8>,
    },
}

/// What a session holds a file for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum Purpose {
    InPlace,
    /// The number is unique within the session.
    Draft(u64),
    /// A temporary file in `/zk`. It stays unnamed, and only its own host finds it.
    Scratch,
    /// A staged part of a publication.
    Part,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct Close {
    pub ino: Ino,
    pub purpose: Purpose,
    /// Unset if the host has another writer, for which the hold stays.
    pub is_last: bool,
}

#[derive(Clone, Encode, Decode)]
pub(crate) struct NewFile {
    pub create: Create,
    pub purpose: Purpose,
    pub if_taken: IfTaken,
}

#[derive(Clone, Copy, PartialEq, Encode, Decode)]
pub(crate) enum IfTaken {
    Fail,
    /// Shares an unnamed file that has reserved the name. Fails if the name exists.
    Share,
    /// The file will take the place of the one that has the name.
    Replace,
}

/// Checks that a draft could be published now, and reserves its space.
#[derive(Clone, Copy, Encode, Decode)]
pub(crate) struct Reserve {
    pub ino: Ino,
    pub purpose: Purpose,
    pub size: u64,
    /// The size without holes.
    pub stored: u64,
}

/// Gives a file its next version, and its name if it has none.
#[derive(Encode, Decode)]
pub(crate) struct Publish {
    pub ino: Ino,
    /// The hold that this ends. If it is gone, the command is `Stale`, so it can be repeated.
    pub hold: Option<Purpose>,
    pub contents: NewContents,
    pub clear_set_id: bool,
    /// What the writer has set meanwhile. It is dropped unless the file still has `owner`.
    pub set: SetAttributes,
    pub owner: u32,
    pub new_name: Option<NewName>,
    pub stays_open: bool,
    /// Whether the writer's own host needs events too, because its kernel will raise none.
    pub is_unseen: bool,
}

#[derive(Encode, Decode)]
pub(crate) enum NewContents {
    Unchanged,
    /// Removes what the file had at this version and size.
    Truncated {
        version: u64,
        size: u64,
    },
    Whole(Data),
}

/// The name that an unnamed file gets instead of its own, in the same directory.
#[derive(Encode, Decode)]
pub(crate) struct NewName {
    pub name: Name,
    pub replaces: bool,
}

/// What the change feed says about a file's writer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Notice {
    /// The file stays open after this entry.
    Open = 0,
    Closed = 1,
    /// Even the writer's kernel has not seen the new contents and name.
    Published = 2,
    /// See [`Publish::is_unseen`].
    Unseen = 3,
}

impl Close {
    pub fn last(ino: Ino, purpose: Purpose) -> Close {
        Close { ino, purpose, is_last: true }
    }
}

impl Publish {
    /// Returns the command that only gives an unnamed file its name.
    pub fn name_of(ino: Ino) -> Publish {
        Publish {
            ino,
            hold: None,
            contents: NewContents::Unchanged,
            clear_set_id: false,
            set: SetAttributes::default(),
            owner: 0,
            new_name: None,
            stays_open: false,
            is_unseen: false,
        }
    }
}
