//! The replicated state machine: a filesystem tree with sessions and locks.
//!
//! Every replica holds a [`Tree`] and applies the same Raft log to it. The tree is deterministic:
//! it uses no threads, files, clocks or random numbers. Two trees that applied the same entries are
//! therefore equal, which [`Tree::digest`] lets replicas verify. A tree also works on its own,
//! without a cluster, as `cargo run --example tree` shows.
//!
//! # Changing the tree
//!
//! Wrap a [`Command`] in a [`Proposal`] and pass it to [`Tree::apply`], together with the entry's
//! log index ([`Zxid`]) and the leader's timestamp ([`Stamp`]). The resulting [`Outcome`] has two
//! parts:
//!
//! * The result for the caller: a [`Reply`], or a [`Refusal`] that maps to an errno. A rejected
//!   command has no effect.
//! * A list of [`Change`]s, which drives cache invalidation, watches and lock notifications.
//!
//! # Sessions
//!
//! A client opens a session with [`Command::OpenSession`] and numbers its proposals. The session
//! caches each result, so a retried proposal is applied exactly once. Locks, tickets and ephemeral
//! entries belong to a session and are released when it ends. An unlinked inode remains as an
//! *orphan* until every session has released it with [`Command::LetGo`].
//!
//! # Directory roles and locks
//!
//! A directory's [`Role`] defines what creating an entry in it does. The entry may be ephemeral,
//! get a sequence number, or be a *ticket*: a place in the queue of a lock or barrier. Files also
//! support `flock` and `fcntl` locks. See [`locks`] for queueing and fencing tokens.
//!
//! # Reading
//!
//! Resolve names with [`Tree::lookup`] or [`Tree::at_path`], then call [`Tree::attributes`],
//! [`Tree::read`] or [`Tree::list`]. The state lives in copy-on-write maps, so a clone is a cheap,
//! consistent view for long reads.
//!
//! # Persistence and upgrades
//!
//! [`entry`] encodes log entries. [`Tree::write_snapshot`] and [`Tree::read_snapshot`] save and
//! restore the whole state. Each command has a feature [`Level`] and is rejected until the cluster
//! has reached that level.
//!
//! # Bounded work
//!
//! Large cleanups, such as the end of a session with many locks, are spread over several entries.
//! While [`Tree::has_work`] returns `true`, the leader proposes [`Command::Work`].

mod access;
#[cfg(test)]
mod access_tests;
mod apply;
mod codec;
mod data_mark;
mod deferred;
mod digest;
pub mod entry;
pub(crate) mod graft;
pub(crate) mod history;
pub(crate) mod import;
mod inode;
mod invariants;
pub(crate) mod jobs;
mod lasting;
mod level;
pub mod locks;
mod meta;
mod ops;
pub(crate) mod projection;
mod queries;
mod recovery;
mod snapshot;
mod space;
mod tracked;
mod txn;
mod types;
mod vacancies;
mod view;
pub(crate) mod watchers;
mod writers;
pub(crate) mod znodes;

pub use access::OBSERVER_PREFIX;
pub(crate) use access::ObserverId;
pub(crate) use access::backup_nodes::{RUNS_CLIENT, TRUST_XATTR, TrustedHosts, is_tree_node_name};
pub use access::fence::FENCE_XATTR;
pub(crate) use access::fence::{FENCE_COUNT_XATTR, LOCKED_XATTR, STORED_XATTR};
pub(crate) use access::own_strategy::{Binding, ENROLL_AGAIN, UNREVIEWED};
pub(crate) use access::permission::Permission;
pub(crate) use access::reserved::SNAPSHOTS_NAME;
pub use access::root_squash::{NOBODY, SQUASH_XATTR};
#[cfg(test)]
pub(crate) use access_tests::backup_nodes as backup_node_tests;
pub use data_mark::StoredData;
pub(crate) use data_mark::{DATA_XATTR, DataMark, FileVersion, LABEL_XATTR, SPILLED_XATTR};
pub(crate) use inode::content::Content;
pub(crate) use inode::content::extents::Data;
pub use inode::set_id::{SET_ID, set_id_lost};
pub(crate) use lasting::{HELD, PAUSED, Xattr};
pub(crate) use level::{BASE_LEVEL, READ_SCOPE_LEVEL, WATERMARK_LEVEL, WRITERS_LEVEL};
pub use level::{FIRST_LEVEL, LEVEL, Level, Newer, Program};
pub(crate) use meta::scope::{Reach, Scope, Subtrees};
pub(crate) use meta::tokens::{ReadToken, ScopedToken};
pub use meta::tokens::{TOKEN_LIFE_MAX, TOKEN_USES_MAX, TOKENS_MAX, TokenView};
pub(crate) use ops::conditional_break::ConditionalBreak;
pub use ops::ephemeral::{CLAIMED, Leased};
pub(crate) use ops::replace::{Replace, Revision};
pub(crate) use ops::roles::{ATOMIC_XATTR, REREGISTER_XATTR};
pub use ops::roles::{BIND_XATTR, LEASE_XATTR, ROLE_XATTR, SLOTS_XATTR};
pub(crate) use ops::watermarks::{OrphanCommand, ReplicaWatermark};
pub(crate) use recovery::{BackupOrigin, LOST_HISTORY, LOST_TREE, SkipZxids, TREE_NODE, zxid_at};
pub(crate) use space::{Capacity, QUOTA_XATTR, QuotaLimits, USAGE_XATTR};
pub use types::arguments::*;
pub use types::cookie_key::NameKey;
pub use types::ids::*;
pub use types::member::{Member, check_address, check_location, check_name};
pub use types::outcome::*;
pub use types::proposal::Proposal;
pub use types::time::Time;
pub(crate) use vacancies::Vacancies;
pub(crate) use view::MarkedSize;
pub use view::*;
pub(crate) use writers::{
    Close, ELF_MAGIC, FuturePlace, IfTaken, NewContents, NewFile, NewName, Notice, Publish,
    Purpose, Reserve, WriteCommand,
};

/// The name of the virtual control directory in the root of each mount. It is not part of the tree.
pub const CONTROL_NAME: &[u8] = b".keepfs";

use crate::limits::{
    FILE_BYTES_DEFAULT, INODES_DEFAULT, TREE_BYTES_DEFAULT, WORK_IN_ONE_ENTRY_MAX,
};
use crate::util::cow_map::CowMap;
use codec::Payload;
use inode::directory::Directory;
use inode::parent_hint::ParentHint;
use inode::{Body, Inode};
use locks::LockTable;
use meta::session::Session;
use meta::tokens;
use ops::orphan::Orphan;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The complete replicated state. Cloning is cheap: clones share chunks until they are modified.
#[derive(Clone)]
pub struct Tree {
    /// The index of the last applied entry.
    zxid: Zxid,
    /// The timestamp of the last applied proposal.
    stamp: Stamp,
    /// The running hash over all applied entries.
    digest: u64,
    inodes: tracked::Tracked<Inode>,
    next_ino: u64,
    /// Unlinked inodes that cannot be freed yet.
    orphans: tracked::Tracked<Orphan>,
    /// For each session, the orphans that it has not released yet.
    open_orphans: CowMap<(SessionId, Ino), (), 64>,
    watermarks: ops::watermarks::Watermarks,
    writers: writers::WriterTable,
    /// The inodes that have a fence. Derived from `inodes`.
    fenced: CowMap<Ino, (), 64>,
    /// Removed directories whose entries still await deferred deletion.
    dirs_to_empty: CowMap<Ino, (), 64>,
    sessions: CowMap<SessionId, Arc<Session>, 32>,
    /// Ended sessions whose cleanup is not finished.
    ended_sessions: CowMap<SessionId, Arc<Session>, 32>,
    locks: LockTable,
    members: Vec<Member>,
    /// The build that each member has declared.
    programs: BTreeMap<ReplicaId, Program>,
    level: Level,
    cluster: Option<u128>,
    limits: TreeLimits,
    /// The hash key that maps names to readdir cookies.
    name_key: NameKey,
    tokens: tokens::Tokens,
    znodes: znodes::ZnodeTable,
    /// The total size of file data, names and xattrs, including those of orphans.
    bytes: u64,
    /// The usage of directory quotas. Derived from `inodes`.
    ledger: space::Ledger,
    /// The units of deferred work per entry: [`WORK_IN_ONE_ENTRY_MAX`], except in tests.
    work_budget: usize,
    journal: history::Journal,
    /// The directories whose mode, owner or xattrs the last entry has changed. Not in a snapshot.
    access_changes: Vec<Ino>,
    /// In a [`projection`], the token of the host that it is for.
    projected_for: Option<u64>,
    /// In a projection, the jobs of its host. No snapshot has them.
    own_jobs: Arc<[jobs::JobState]>,
}

/// An operation on the tree.
///
/// The variants from [`Command::Znodes`] on have private arguments. Only keepfs builds them.
// Level, permission, fences and dispatch are exhaustive matches, so the compiler lists the
// decisions that a new variant needs. `tree/codec.rs` gives each variant its bytes.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
#[allow(private_interfaces, reason = "other crates only pass the payloads on")]
pub enum Command {
    /// Opens a session, and ends any live session with the same `host` and `client`. A retry with
    /// the same `nonce` returns the same session. Proposed without a session.
    ///
    /// `seen` is the last entry that the caller had applied. The command is rejected if the live
    /// session was opened after it, because the command may then be a delayed request from an
    /// earlier client with that name.
    OpenSession {
        host: Name,
        /// The client's name on its host; empty for the host's own mount.
        client: Name,
        replica: ReplicaId,
        nonce: u64,
        timeout_ms: u32,
        seen: Zxid,
    },
    /// Moves a session to another replica. `nonce` must match the session's. `moves` counts the
    /// session's moves, so that a delayed earlier move is rejected. Proposed without a session.
    MoveSession { session: SessionId, nonce: u64, moves: u64, replica: ReplicaId },
    /// Ends the proposing session and releases its locks, tickets and ephemeral entries.
    CloseSession,
    /// Ends sessions that have timed out at the leader. Proposed without a session.
    ExpireSessions { sessions: Vec<SessionId> },

    /// Creates an inode. The effect depends on the role of the parent directory.
    Create(Create),
    /// Adds a hard link to `ino`.
    Link { ino: Ino, parent: Ino, name: Name },
    /// Removes a file's name. In a `lock` directory, this releases or withdraws the ticket.
    Unlink { parent: Ino, name: Name },
    /// Removes an empty directory.
    RemoveDirectory { parent: Ino, name: Name },
    /// Moves the entry `name` in `from` to `new_name` in `to`.
    Rename { from: Ino, name: Name, to: Ino, new_name: Name, how: RenameMode },

    /// Writes to a regular file.
    Write(Write),
    /// Changes an inode's mode, owner, size or times.
    SetAttributes { ino: Ino, set: SetAttributes },
    /// Extends a file, punches a hole or zeroes a range, like `fallocate`.
    Allocate { ino: Ino, offset: u64, length: u64, how: AllocateMode },
    /// Writes back bytes that were modified through a shared mapping. It never extends the file:
    /// bytes past the current end are discarded.
    Store(Stored),
    /// Sets an extended attribute.
    SetXattr { ino: Ino, name: Name, value: Box<[u8]>, how: XattrMode },
    /// Removes an extended attribute.
    RemoveXattr { ino: Ino, name: Name },
    /// Declares that the proposing session does not have these unlinked inodes open.
    LetGo { inodes: Vec<Ino> },

    /// Acquires a byte-range lock (`flock` or `fcntl`), or queues for it.
    Lock(Lock),
    /// Releases the owner's locks in `start..=end`. Releasing a range that is not held is not an
    /// error.
    Unlock { ino: Ino, owner: LockOwner, start: u64, end: u64 },
    /// Cancels a lock request after an interrupt or timeout, and releases the lock if it was
    /// granted in the meantime. `waiter` comes from [`Reply::Queued`].
    CancelWait { ino: Ino, waiter: u64 },
    /// Queues another ticket under an existing ticket's name. The new ticket becomes the directory
    /// entry once the earlier tickets of that name are removed. The reply is `Granted` or `Queued`;
    /// without `wait`, it fails with `WouldBlock` instead of queueing.
    JoinQueue { directory: Ino, name: Name, ticket: TicketInfo, create: Box<Create>, wait: bool },
    /// Removes a ticket whose process has exited. It is identified by inode, not by name.
    DropTicket { directory: Ino, ticket: Ino },

    /// Records a backup snapshot: adds the manifest `snapshots/NAME` to the backup node `host`. A
    /// snapshot of a stream has a `size`, and becomes the content of the node's `backup` file.
    RecordSnapshot { host: Ino, name: Name, size: Option<u64>, manifest: Box<[u8]> },

    /// Bootstraps the cluster. Proposed by the first leader; repetitions are ignored.
    Found {
        cluster: u128,
        members: Vec<Member>,
        limits: TreeLimits,
        /// The cluster's secret key for readdir cookies.
        name_key: NameKey,
    },
    /// Replaces the member list. It is attached to each Raft configuration change.
    SetMembers { members: Vec<Member> },
    /// Performs the next batch of deferred work; see [`Tree::has_work`]. Proposed without a
    /// session.
    Work,
    /// Records a new join token.
    IssueToken { token: u64, terms: TokenTerms },
    /// Uses a join token to enroll under `name`. `joiner` identifies the joining host, so that a
    /// retry does not count as another use.
    RedeemToken { token: u64, name: String, joiner: u64 },
    /// Revokes a join token, and the access of the mounts that enrolled with it.
    RevokeToken { token: u64 },
    /// Records the version and feature level that a member runs. Proposed without a session.
    DeclareProgram { replica: ReplicaId, program: Program },
    /// Raises the cluster's feature level, if every member has declared support for it. Proposed by
    /// the leader without a session.
    RaiseLevel { to: Level },
    /// A no-op of the given feature level. It is used to test future levels and to detect lost
    /// proposals.
    Probe { level: Level },
    /// Stores an encrypted secret with a backup directory, if the current value equals `old`.
    /// `/backup` holds the key of all backups; a backup node holds its repository's credentials.
    KeepSealed { ino: Ino, old: Option<Box<[u8]>>, new: Box<[u8]> },
    /// Replaces a backup snapshot's manifest, if its `mzxid` still equals `seen`. If the node's
    /// `backup` file refers to this snapshot, `shows` gives the name and size of the snapshot that
    /// it refers to instead.
    AmendSnapshot {
        host: Ino,
        name: Name,
        seen: Zxid,
        manifest: Box<[u8]>,
        shows: Option<(Name, u64)>,
    },
    /// Removes a backup snapshot's manifest, if its `mzxid` still equals `seen` and the node's
    /// `backup` file does not refer to it.
    ForgetSnapshot { host: Ino, name: Name, seen: Zxid },
    /// Changes the tree's limits. `None` leaves a limit unchanged.
    SetLimits { file_bytes: Option<u64>, tree_bytes: Option<u64>, inodes: Option<u64> },
    /// Forcibly releases all holders of a locked file or `lock` directory, for an operator.
    BreakLock { ino: Ino },
    /// Removes an ephemeral entry of the proposing session because its process has exited or, if
    /// `unrenewed`, its lease has expired. A claimed entry returns to its queue.
    EndEphemeral { ino: Ino, unrenewed: bool },
    /// Runs `deed` if the caller has the ownership that it requires when the entry is applied.
    /// `users` are the ranges of user ids whose files the caller may treat as its own.
    AsOwner { users: Vec<Range<u32>>, deed: OwnerCommand },
    /// Clears the given set-id bits of a file, without overwriting concurrent mode changes.
    DropSetId { ino: Ino, bits: u32 },
    /// Like [`Command::CancelWait`] for a byte range, but keeps the lock if it was already granted.
    LeaveQueue { ino: Ino, waiter: u64 },
    /// Like [`Command::EndEphemeral`] after a process exit, but for one specific name of `ino`. It
    /// applies only if the name still refers to `ino`.
    EndEntry { parent: Ino, name: Name, ino: Ino },

    /// Changes znodes or ZooKeeper sessions.
    Znodes(Payload<znodes::ZnodeCommand>),
    /// Applies a batch of edits of a restore or an undo.
    Graft(Payload<graft::EditBatch>),
    /// Runs a command, and records the process that issued it.
    Authored(Payload<history::Authored>),
    /// Erases the history at and below a path.
    Erase(Payload<history::Erase>),
    /// Replaces a file's content, if it is still the one that the caller saw.
    Replace(Payload<Replace>),
    /// Like [`Command::BreakLock`], unless the lock was granted again since the caller saw it.
    ConditionalBreak(Payload<ConditionalBreak>),
    /// Runs a command, and records its origin.
    Attributed(Payload<history::Attributed>),
    /// Makes the log continue at a higher index.
    SkipZxids(Payload<SkipZxids>),
    /// Like [`Command::IssueToken`], for hosts with restricted writes.
    IssueScopedToken(Payload<ScopedToken>),
    /// Loads or follows a ZooKeeper ensemble.
    Follow(Payload<znodes::FollowCommand>),
    /// Reports which orphans an observer has released or keeps.
    Orphans(Payload<OrphanCommand>),
    /// Releases orphans for all observers of a replica.
    Watermark(Payload<ReplicaWatermark>),
    /// Like [`Command::IssueToken`], for hosts that read only parts of the tree.
    IssueReadToken(Payload<ReadToken>),
    /// Writes, closes or publishes a file that a writer has open.
    Writer(Payload<WriteCommand>),
    /// Publishes changes to several files in one step.
    Publication(Payload<graft::Publication>),
}

/// The built-in directories, as (inode, parent, name, mode, role).
const BUILT_IN: [(Ino, Ino, &str, u32, Role); 6] = [
    (Ino::LOCK, Ino::ROOT, "lock", 0o1777, Role::Locks),
    (Ino::BACKUP, Ino::ROOT, "backup", 0o755, Role::Plain),
    (Ino::BACKUP_LOCK, Ino::BACKUP, "lock", 0o1777, Role::Lock),
    (Ino::BACKUP_NODE, Ino::BACKUP, "node", 0o755, Role::Plain),
    (Ino::BACKUP_STRATEGY, Ino::BACKUP, "strategy", 0o755, Role::Plain),
    (Ino::BACKUP_ORDERS, Ino::BACKUP, ".orders", 0o700, Role::Ephemeral),
];

/// The built-in backup strategies, as (inode, name, content).
const STRATEGIES: [(Ino, &str, &[u8]); 2] = [
    (Ino::BACKUP_STRATEGY_FULL, "full", b"kind = full\n"),
    (Ino::BACKUP_STRATEGY_INCREMENT, "increment", b"kind = increment\n"),
];

impl Tree {
    /// Returns the tree before the first log entry: the built-in directories, two backup strategies
    /// and no sessions.
    pub fn new() -> Tree {
        let mut tree = Tree {
            next_ino: Ino::FIRST_FREE.0,
            limits: TreeLimits {
                file_bytes: FILE_BYTES_DEFAULT,
                tree_bytes: TREE_BYTES_DEFAULT,
                inodes: INODES_DEFAULT,
            },
            ..Tree::blank()
        };
        tree.put_directory(Ino::ROOT, Ino::ROOT, 0o755, Role::Plain);
        for (ino, parent, name, mode, role) in BUILT_IN {
            tree.put_directory(ino, parent, mode, role);
            if let Some(parent) = tree.inodes.get_mut(parent) {
                parent.links += 1;
            }
            tree.put_name(parent, name.as_bytes(), ino);
        }
        for (ino, name, text) in STRATEGIES {
            let mut content = Content::empty();
            content.write(0, text);
            let inode = Inode::new(Body::File(content), 0o644, 0, 0, 0, Time::of(0));
            tree.bytes += inode.stored();
            tree.inodes.insert(ino, inode);
            tree.put_name(Ino::BACKUP_STRATEGY, name.as_bytes(), ino);
        }
        tree
    }

    /// Returns a tree without any inode, not even the root, to be filled from a snapshot.
    fn blank() -> Tree {
        Tree {
            zxid: 0,
            stamp: 0,
            digest: 0,
            inodes: tracked::Tracked::default(),
            next_ino: Ino::FIRST_FREE.0,
            orphans: tracked::Tracked::default(),
            open_orphans: CowMap::new(),
            watermarks: Default::default(),
            writers: Default::default(),
            fenced: CowMap::new(),
            dirs_to_empty: CowMap::new(),
            sessions: CowMap::new(),
            ended_sessions: CowMap::new(),
            locks: LockTable::default(),
            members: Vec::new(),
            programs: BTreeMap::new(),
            level: FIRST_LEVEL,
            cluster: None,
            limits: TreeLimits { file_bytes: 0, tree_bytes: 0, inodes: 0 },
            name_key: NameKey::default(),
            tokens: tokens::Tokens::default(),
            znodes: znodes::ZnodeTable::default(),
            bytes: 0,
            ledger: space::Ledger::default(),
            work_budget: WORK_IN_ONE_ENTRY_MAX,
            access_changes: Vec::new(),
            journal: history::Journal::default(),
            projected_for: None,
            own_jobs: Arc::default(),
        }
    }

    fn put_directory(&mut self, ino: Ino, parent: Ino, mode: u32, role: Role) {
        let body = Body::Directory(Arc::new(Directory::new(parent, role, 0, self.name_key)));
        self.inodes.insert(ino, Inode::new(body, mode, 0, 0, 0, Time::of(0)));
    }

    fn put_name(&mut self, parent: Ino, name: &[u8], ino: Ino) {
        if let Some(directory) = self.directory_mut(parent) {
            let cookie = directory.entries.add(name, ino);
            self.add_parent_hint(ino, ParentHint::new(parent, cookie));
        }
        self.bytes += name.len() as u64;
    }

    /// Advances the tree to `zxid` for an entry without a proposal, such as a new leader's empty
    /// entry or a membership change.
    pub fn skip(&mut self, zxid: Zxid) {
        self.zxid = zxid;
    }

    /// Records that `ino` has a directory entry at `hint`.
    fn add_parent_hint(&mut self, ino: Ino, hint: ParentHint) {
        if let Some(inode) = self.inodes.get_mut(ino) {
            inode.add_parent_hint(hint);
        }
    }

    fn directory_mut(&mut self, ino: Ino) -> Option<&mut Directory> {
        self.inodes.get_mut(ino)?.directory_mut()
    }
}

impl Default for Tree {
    fn default() -> Self {
        Tree::new()
    }
}
