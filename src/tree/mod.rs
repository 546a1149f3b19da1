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
mod deferred;
mod digest;
#[doc(hidden)]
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
mod writers;
pub(crate) mod znodes;

#[doc(hidden)]
pub use crate::compat::tree::*;

pub use access::OBSERVER_PREFIX;
pub(crate) use access::ObserverId;
pub(crate) use access::backup_nodes::{RUNS_CLIENT, TRUST_XATTR, TrustedHosts, is_tree_node_name};
pub(crate) use access::fence::FENCE_COUNT_XATTR;
pub use access::fence::FENCE_XATTR;
pub(crate) use access::own_strategy::{Binding, ENROLL_AGAIN, OBSERVER_BACKUPS_LEVEL, UNREVIEWED};
pub(crate) use access::permission::Permission;
pub use access::root_squash::{NOBODY, SQUASH_XATTR};
#[cfg(test)]
pub(crate) use access_tests::backup_nodes as backup_node_tests;
pub(crate) use inode::content::Content;
pub(crate) use inode::content::extents::Data;
pub use inode::set_id::{SET_ID, set_id_lost};
pub(crate) use lasting::{HELD, PAUSED, Xattr};
pub(crate) use level::{
    DIRECTORY_QUOTA_LEVEL, MANY_HOSTS_LEVEL, READ_SCOPE_LEVEL, SCOPE_LEVEL, WATERMARK_LEVEL,
    WRITERS_LEVEL,
};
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
pub use types::command::*;
pub use types::cookie_key::NameKey;
pub use types::ids::*;
pub use types::member::{Member, check_address, check_location, check_name};
pub use types::outcome::*;
pub use types::time::Time;
pub(crate) use vacancies::Vacancies;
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

/// A command as the core sees it. Its level, permission, fences and dispatch are exhaustive matches
/// on this type, so the compiler lists the decisions that a new variant needs.
///
/// [`Command::op`] borrows it from the released form, which documents the variants of the same
/// name. That copies nothing. A [`Payload`] is decoded once, when the command runs.
// A variant that the codec does not produce is an error.
#[deny(dead_code)]
#[rustfmt::skip]
pub(crate) enum Op<'a> {
    OpenSession {
        host: &'a Name,
        client: &'a Name,
        replica: ReplicaId,
        nonce: u64,
        timeout_ms: u32,
        seen: Zxid,
    },
    MoveSession { session: SessionId, nonce: u64, moves: u64, replica: ReplicaId },
    CloseSession,
    ExpireSessions { sessions: &'a [SessionId] },
    Create(&'a Create),
    Link { ino: Ino, parent: Ino, name: &'a Name },
    Unlink { parent: Ino, name: &'a Name },
    RemoveDirectory { parent: Ino, name: &'a Name },
    Rename { from: Ino, name: &'a Name, to: Ino, new_name: &'a Name, how: RenameMode },
    Write(&'a Write),
    SetAttributes { ino: Ino, set: &'a SetAttributes },
    Allocate { ino: Ino, offset: u64, length: u64, how: AllocateMode },
    Store(&'a Stored),
    SetXattr { ino: Ino, name: &'a Name, value: &'a [u8], how: XattrMode },
    RemoveXattr { ino: Ino, name: &'a Name },
    LetGo { inodes: &'a [Ino] },
    Lock(&'a Lock),
    Unlock { ino: Ino, owner: LockOwner, start: u64, end: u64 },
    CancelWait { ino: Ino, waiter: u64 },
    JoinQueue {
        directory: Ino,
        name: &'a Name,
        ticket: &'a TicketInfo,
        create: &'a Create,
        wait: bool,
    },
    DropTicket { directory: Ino, ticket: Ino },
    RecordSnapshot { host: Ino, name: &'a Name, size: Option<u64>, manifest: &'a [u8] },
    Found { cluster: u128, members: &'a [Member], limits: TreeLimits, name_key: NameKey },
    SetMembers { members: &'a [Member] },
    Work,
    IssueToken { token: u64, terms: &'a TokenTerms },
    RedeemToken { token: u64, name: &'a str, joiner: u64 },
    RevokeToken { token: u64 },
    DeclareProgram { replica: ReplicaId, program: &'a Program },
    RaiseLevel { to: Level },
    Probe { level: Level },
    KeepSealed { ino: Ino, old: &'a Option<Box<[u8]>>, new: &'a [u8] },
    AmendSnapshot {
        host: Ino,
        name: &'a Name,
        seen: Zxid,
        manifest: &'a [u8],
        shows: &'a Option<(Name, u64)>,
    },
    ForgetSnapshot { host: Ino, name: &'a Name, seen: Zxid },
    SetLimits { file_bytes: Option<u64>, tree_bytes: Option<u64>, inodes: Option<u64> },
    BreakLock { ino: Ino },
    EndEphemeral { ino: Ino, unrenewed: bool },
    AsOwner { users: &'a [Range<u32>], deed: &'a OwnerCommand },
    DropSetId { ino: Ino, bits: u32 },
    LeaveQueue { ino: Ino, waiter: u64 },
    EndEntry { parent: Ino, name: &'a Name, ino: Ino },
    Znodes(Payload<'a, znodes::ZnodeCommand>),
    Graft(Payload<'a, graft::EditBatch>),
    Authored(Payload<'a, history::Authored>),
    Erase(Payload<'a, history::Erase>),
    Replace(Payload<'a, Replace>),
    ConditionalBreak(Payload<'a, ConditionalBreak>),
    Attributed(Payload<'a, history::Attributed>),
    SkipZxids(Payload<'a, SkipZxids>),
    IssueScopedToken(Payload<'a, ScopedToken>),
    Follow(Payload<'a, znodes::FollowCommand>),
    Orphans(Payload<'a, OrphanCommand>),
    Watermark(Payload<'a, ReplicaWatermark>),
    IssueReadToken(Payload<'a, ReadToken>),
    Writer(Payload<'a, WriteCommand>),
    Publication(Payload<'a, graft::Publication>),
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
