//! The types that queries on the tree return.

use super::{Ino, LockMode, LockOwner, Name, ReplicaId, SessionId, Stamp, Time, TreeLimits, Zxid};

/// The kind of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
#[non_exhaustive]
pub enum Kind {
    File,
    Directory,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
    /// The file `/backup/node/NAME/backup`, whose content is a backup stored outside the tree.
    Stream,
}

/// The role of a directory, which defines what creating an entry in it does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
#[non_exhaustive]
pub enum Role {
    /// An ordinary directory.
    #[default]
    Plain,
    /// Entries belong to the creator's session and are removed when it ends.
    Ephemeral,
    /// A ten-digit sequence number is appended to each new name.
    Sequential,
    /// Entries are tickets in a fair queue.
    Lock,
    /// New subdirectories get the role `lock`.
    Locks,
    /// Entries are the backup manifests of a node. Only the cluster can modify them.
    Snapshots,
    /// Entries are tickets that are granted together once enough of them have arrived.
    Barrier,
    /// An entry that is moved out is claimed by the mover's session, and returns if that session
    /// ends.
    Queue,
}

impl Role {
    /// The roles that users can assign.
    const ASSIGNABLE: [Role; 7] = [
        Role::Plain,
        Role::Ephemeral,
        Role::Sequential,
        Role::Lock,
        Role::Locks,
        Role::Barrier,
        Role::Queue,
    ];

    /// Returns the role's name, as used in the `user.keepfs.role` xattr.
    pub fn name(self) -> &'static str {
        match self {
            Role::Plain => "plain",
            Role::Ephemeral => "ephemeral",
            Role::Sequential => "sequential",
            Role::Lock => "lock",
            Role::Locks => "locks",
            Role::Snapshots => "snapshots",
            Role::Barrier => "barrier",
            Role::Queue => "queue",
        }
    }

    /// Returns whether the directory contains only tickets.
    pub fn has_tickets(self) -> bool {
        matches!(self, Role::Lock | Role::Barrier)
    }

    /// Parses the name of a role that users can assign.
    pub fn named(name: &[u8]) -> Option<Role> {
        Role::ASSIGNABLE.into_iter().find(|role| role.name().as_bytes() == name)
    }
}

/// The options that make entries of an `ephemeral` directory expire before their session ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, bincode::Encode, bincode::Decode)]
#[non_exhaustive]
pub struct EphemeralOptions {
    /// Whether an entry is removed when the process that created it exits.
    pub bound: bool,
    /// The seconds after its last change at which an entry expires; 0 for no expiry.
    pub lease: u32,
}

/// An inode's attributes: the fields of `stat` plus those of ZooKeeper's `Stat`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attributes {
    pub ino: Ino,
    pub kind: Kind,
    /// The permission, set-id and sticky bits, without the file type.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The link count; 0 for an orphan, which is unlinked but may still be open.
    pub links: u32,
    /// The size in bytes or, for a directory, the number of entries.
    pub size: u64,
    /// The size without holes.
    pub stored: u64,
    pub rdev: u32,
    pub atime: Time,
    pub mtime: Time,
    pub ctime: Time,
    /// The zxid that created the inode.
    pub czxid: Zxid,
    /// The zxid of the last data change.
    pub mzxid: Zxid,
    /// For a directory, the zxid of the last change to its entries.
    pub pzxid: Zxid,
    /// The number of data changes.
    pub version: u64,
    /// For a directory, the number of changes to its entries.
    pub cversion: u64,
    /// The number of changes to the mode, owner or xattrs.
    pub aversion: u64,
    /// The session that owns an ephemeral entry or ticket; otherwise [`SessionId::NONE`].
    pub owner: SessionId,
    pub role: Role,
    /// For a file of a `backup` directory, whose `size` is 0.
    pub(crate) marked_size: Option<MarkedSize>,
}

/// What `stat` needs of a file's [`super::DataMark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MarkedSize {
    Stored(u64),
    /// The last size that the tree was told. A spool has the present version.
    Outdated(u64),
}

impl MarkedSize {
    pub fn bytes(self) -> u64 {
        let (MarkedSize::Stored(bytes) | MarkedSize::Outdated(bytes)) = self;
        bytes
    }
}

impl Attributes {
    pub fn is_file(&self) -> bool {
        self.kind == Kind::File
    }

    /// Returns whether a path can go on from this inode.
    pub(crate) fn leads_to_others(&self) -> bool {
        self.kind == Kind::Symlink || self.is_directory() && self.size > 0
    }

    pub fn is_directory(&self) -> bool {
        self.kind == Kind::Directory
    }
}

/// One entry of a directory listing.
#[non_exhaustive]
pub struct DirectoryEntry<'a> {
    /// The value to pass to [`Tree::list`](super::Tree::list) to continue after this entry. It is
    /// stable for the lifetime of the entry, above 2 and below 2^62.
    pub cookie: u64,
    pub name: &'a [u8],
    pub ino: Ino,
    pub kind: Kind,
}

/// One holder or waiter of a lock, as reported by `.keepfs/locks`, `F_GETLK` and virtual xattrs.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct LockView {
    /// The locked file, or the `lock` directory.
    pub ino: Ino,
    /// The ticket's name and inode, for a `lock` directory.
    pub ticket: Option<(Name, Ino)>,
    pub session: SessionId,
    pub owner: LockOwner,
    pub start: u64,
    pub end: u64,
    pub mode: LockMode,
    pub pid: u32,
    pub uid: u32,
    pub command: Box<[u8]>,
    /// The time of the request.
    pub since: Stamp,
    /// The zxid of the entry that made the request.
    pub waiter: Zxid,
    /// The fencing token, or `None` while the request is queued.
    pub token: Option<Zxid>,
    /// 0 for a holder; otherwise the number of holders and waiters that it waits for.
    pub position: usize,
    /// A ticket's sequence number in its directory; 0 for a byte range.
    pub sequence: u64,
}

/// A live session.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct SessionView {
    pub session: SessionId,
    pub host: Name,
    /// The client's name on its host; empty for the host's own mount.
    pub client: Name,
    /// The replica through which the client proposes.
    pub replica: ReplicaId,
    pub opened: Stamp,
    pub timeout_ms: u32,
    /// The number of ephemeral entries and claims that the session owns.
    pub ephemerals: usize,
    /// The number of locks and tickets that the session holds or waits for.
    pub locks: usize,
}

/// The tree's size and limits, for `statfs` and metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    pub inodes: u64,
    /// The total size of data, names and xattrs.
    pub bytes: u64,
    pub orphans: u64,
    pub limits: TreeLimits,
}
