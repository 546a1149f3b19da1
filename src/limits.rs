//! The limits of keepfs, and the reasons for them.
//!
//! A constant that ends in `_DEFAULT` is the default of a setting in [`crate::config::Config`]. The
//! others are fixed, and scripts and peers may rely on them.
//!
//! # Queue bounds
//!
//! - Peer messages for the driver: Read on demand. A connection's first messages wait while the
//!   inbox has 4,096 jobs.
//! - Local requests: One per waiting caller; 4,096 in flight per session
//! - Log writes: 256 MiB uncommitted; 256 appends of 1 MiB in flight from a leader
//! - Messages for a peer: 4,096 or 128 MiB. The peer then counts as unreachable.
//! - Raft snapshots to write or install: One each
//! - Early votes, digest votes, clock readings: A few per member
//! - Undo records: 128 MiB more than the tree's size. The history then starts anew.
//! - History requests of a mount: 4 per user and 16 in all, and 16 for root (EBUSY); 32 lines of
//!   output each
//! - Messages about problems: One per problem. Ten leave in a minute, and 64 commands of strategies
//!   run at once. A replica carries 8 problems each of 32 observers.
//! - Lines for standard error: 1 MiB. Further lines are dropped and counted.
//! - Membership requests: 64 on the leader
//! - Entries whose visibility peers await: 65,536. The heartbeat reports those that were dropped.
//! - Entries for observers: 8 MiB for all. One that is further behind gets 256 KiB of the log at a
//!   time.
//! - Incomplete requests of observers: 256 MiB for all. The connection with the most is closed.
//! - Replies for an observer: 16,384. Its connection is then closed.
//! - An observer's requests behind a large one: 128 MiB. It then reconnects.
//! - The change feed: 524,288 changes. A slower mount invalidates its whole cache.
//! - Orphans to release, names to invalidate: The contents of the batches taken from the feed
//! - ZooKeeper's and HTTP's requests: See `docs/reference/zookeeper.md` and
//!   `docs/reference/api/README.md`
//! - inotify events: 65,536 watched ones plus four per inode, and as many whose watchers are not
//!   known yet. Beyond that, those of one file are merged, and then the oldest are dropped.
//! - Pending FUSE replies, stream steps, backup reads: One per open kernel request; 64 snapshot
//!   lookups at once
//! - Unfinished copies into `backup` directories: 64 per node and 1,024 per mount (EBUSY), which
//!   share 32 threads with the directories that stay for a script
//! - Backup reports, snapshot downloads: One refresh for each of 17 cached reports; 8 per replica
//! - Cached snapshot listings: 65,536 entries, or the one listing being read

/// The maximum length of an entry's name, in bytes. This is POSIX `NAME_MAX`; the kernel rejects
/// longer names itself.
pub const NAME_BYTES_MAX: usize = 255;
/// The maximum length of a symlink target, in bytes: `PATH_MAX` minus the terminating NUL.
pub const SYMLINK_BYTES_MAX: usize = 4095;
/// The default of `max_file_size`, in bytes. It is small because all file data is replicated
/// through the Raft log. Exceeding it fails with EFBIG.
pub const FILE_BYTES_DEFAULT: u64 = 1 << 20;
/// The smallest allowed `max_file_size`, in bytes: one page.
pub const FILE_BYTES_MIN: u64 = 4096;
/// The largest allowed `max_file_size`, in bytes. A log entry must stay well below
/// [`PEER_FRAME_BYTES_MAX`].
pub const FILE_BYTES_MAX: u64 = 16 << 20;
/// The default of `max_tree_size`: the total bytes of file data, names and xattrs. Exceeding it
/// fails with ENOSPC.
pub const TREE_BYTES_DEFAULT: u64 = 2 << 30;
/// The default of `max_inodes`. At 250 bytes each, this is 1 GiB of memory on every replica.
/// Exceeding it fails with ENOSPC.
pub const INODES_DEFAULT: u64 = 4 << 20;
/// The smallest allowed `max_inodes`, which leaves room for the entries that keepfs creates itself.
pub const INODES_MIN: u64 = 1000;
/// The maximum number of hard links to one inode, as in ext4. Exceeding it fails with EMLINK.
pub const LINKS_MAX: u32 = 65_000;
/// The maximum length of a user xattr's name, in bytes. This is Linux's `XATTR_NAME_MAX`.
pub const XATTR_NAME_BYTES_MAX: usize = 255;
/// The maximum size of a user xattr's value, in bytes.
pub const XATTR_VALUE_BYTES_MAX: usize = 4096;
/// The maximum total size of one inode's user xattrs, in bytes.
pub const XATTRS_BYTES_MAX: usize = 16 << 10;
/// The maximum number of tickets in a `lock` directory, or of holders and waiters of a file that
/// has only whole-file locks (`flock`). Exceeding it fails with ENOLCK.
pub const LOCK_QUEUE_MAX: usize = 65_536;
/// The maximum number of tickets that can hold a directory's lock at once. One log entry may have
/// to grant all of them.
pub const SLOTS_MAX: u32 = 1000;
/// The maximum number of held and awaited locks on a file, once any of them covers only part of the
/// file or an owner has several. One change may then compare every pair. Exceeding it fails with
/// ENOLCK.
pub const RANGES_MAX: usize = 1024;
/// The maximum number of removals, releases and grants that one log entry performs as side effects.
/// Further cleanup of an ended session or a removed directory is deferred to later entries. Each
/// takes a few microseconds, so no entry delays the others for long.
pub const WORK_IN_ONE_ENTRY_MAX: usize = 1000;

/// The most drafts that one host has of one file.
pub(crate) const DRAFTS_PER_FILE_MAX: usize = 1024;
/// The memory of one mount for drafts, and again for replaced versions that are still being read.
pub(crate) const DRAFT_BYTES_MAX: u64 = 256 << 20;

/// The most files, links and directories that one publication brings, and the most it removes.
pub(crate) const PUBLISHED_ENTRIES_MAX: usize = 20_000;
/// Each entry may be expected, removed and created.
pub(crate) const PUBLISHED_EDITS_MAX: usize = 4 * PUBLISHED_ENTRIES_MAX;
/// The size of a publication's files and their paths.
pub(crate) const PUBLISHED_BYTES_MAX: usize = 80 << 20;
/// What the publications of one host may have staged at once.
pub(crate) const STAGED_BYTES_MAX: usize = 256 << 20;
/// The maximum number of sessions, including ended ones that await cleanup. An unlinked file is
/// tracked for each session. Exceeding it fails with ENOSPC.
pub const SESSIONS_MAX: usize = 16_384;
/// The same below feature level 5.
pub(crate) const EARLY_SESSIONS_MAX: usize = 4096;
/// The maximum number of hosts that can enroll with one token, from feature level 5.
pub(crate) const HOSTS_PER_TOKEN_MAX: u32 = 8192;
/// The maximum number of ancestors of a directory that is moved, twice as many as a path can name.
/// Exceeding it fails with ENAMETOOLONG.
pub const DEPTH_MAX: usize = 4096;
/// The maximum number of unanswered proposals of one session, and the number of results kept for
/// deduplication.
pub const PROPOSALS_IN_FLIGHT_MAX: usize = 4096;
/// The maximum number of changes, about 150 MB, queued for a mount's invalidator, which can
/// block in the kernel. After an overflow, the mount invalidates its whole cache.
pub const PENDING_CHANGES_MAX: usize = 1 << 19;
/// The maximum size of a frame between replicas, in bytes. It fits the largest file and its
/// envelope, with a margin.
pub const PEER_FRAME_BYTES_MAX: usize = 64 << 20;
/// The maximum number of replicas in a cluster. More would slow commits for little gain in fault
/// tolerance.
pub const REPLICAS_MAX: usize = 7;

/// The limits on bytes, inodes and locks, divided by this, are reserved for root: 5%, as in ext4.
pub(crate) const TREE_RESERVE_SHARE: u64 = 20;

/// A tree holds one ticket or range for this many of `max_inodes`, and for this many bytes of
/// `max_tree_size`, whichever allows fewer. Exceeding it fails with ENOLCK.
pub(crate) const INODES_PER_LOCK: u64 = 4;
pub(crate) const TREE_BYTES_PER_LOCK: u64 = 2048;

/// The number of locks that the smallest tree holds. One host can still fill one file with ranges.
pub(crate) const LOCKS_MIN: u64 = HOST_LOCK_SHARE * RANGES_MAX as u64;

/// One host can have the tree's limit on locks, divided by this.
pub(crate) const HOST_LOCK_SHARE: u64 = 4;

/// A change that exceeds a quota waits at most this long for removed files to be freed.
pub(crate) const FREE_DELAY_MAX: std::time::Duration = std::time::Duration::from_secs(5);

/// The hosts of one scoped token can have this share of the sessions, the locks and the jobs.
pub(crate) const TOKEN_SHARE_PERCENT: usize = 75;

/// The maximum size of the command line or job record that is kept with a lock, in bytes.
pub(crate) const LOCK_COMMAND_BYTES_MAX: usize = 1024;

/// The maximum length of a znode's path, in bytes. Every event carries one.
pub(crate) const ZNODE_PATH_BYTES_MAX: usize = 16 << 10;

/// The maximum length of a quota's limits, in bytes. Each checked write reads them, and longer ones
/// are ignored.
pub(crate) const QUOTA_LIMITS_BYTES_MAX: u64 = 1 << 10;

/// The maximum number of names in a znode's path.
pub(crate) const ZNODE_DEPTH_MAX: usize = 1024;

/// The maximum size of a znode's ACL: the bytes of its ids, plus 8 for each entry.
pub(crate) const ACL_BYTES_MAX: usize = 16 << 10;

/// The maximum size of the names and data in one reply to a ZooKeeper client, in bytes.
pub(crate) const ZOOKEEPER_RESPONSE_BYTES_MAX: usize = 32 << 20;

/// The maximum number of ZooKeeper sessions in a cluster.
pub(crate) const ZOOKEEPER_SESSIONS_MAX: usize = 65_536;

/// The maximum number of ephemeral znodes of one ZooKeeper session. Below feature level 4, one log
/// entry deletes them all.
pub(crate) const EPHEMERALS_MAX: usize = 65_536;

/// The bytes of recent znode events that a host retains in any case.
pub(crate) const ZNODE_EVENT_BYTES_MAX: usize = 8 << 20;

/// The bytes of znode events that a host retains while a client has yet to get them, not counting
/// the entry with the most. A client that falls further behind is disconnected, and sets its
/// watches again.
pub(crate) const UNSENT_EVENT_BYTES_MAX: usize = 256 << 20;

/// The maximum size of one record in ZooKeeper's files, in bytes. It bounds what a damaged length
/// makes an import read into memory.
pub(crate) const IMPORTED_RECORD_BYTES_MAX: usize = 64 << 20;

/// The maximum size of the snapshot that a followed ZooKeeper sends, in bytes.
pub(crate) const FOLLOWED_SNAPSHOT_BYTES_MAX: u64 = 16 << 30;

/// The bytes of a followed ZooKeeper's transactions that may wait for the log. Beyond it, keepfs
/// drops the connection, and connects again when it has applied them.
pub(crate) const FOLLOWED_BACKLOG_BYTES_MAX: usize = 256 << 20;

/// The maximum number of changes of a followed `multi` that one log entry takes. A larger one is
/// caught up with by a snapshot.
pub(crate) const FOLLOWED_CHANGES_MAX: usize = 65_536;

/// The maximum number of servers of a followed ensemble. ZooKeeper's ids end at 255.
pub(crate) const FOLLOWED_MEMBERS_MAX: usize = 256;

/// The most bytes of transactions that a cut-over takes from ZooKeeper's leader, and from a log.
pub(crate) const CUT_OVER_BYTES_MAX: usize = 256 << 20;

/// The highest ZooKeeper epoch that can be imported. The Raft log continues ZooKeeper's zxids, and
/// replicas reject indexes above 2^60.
pub(crate) const IMPORTED_EPOCH_MAX: u64 = 1 << 27;

/// The maximum size of the settings file, in bytes.
pub(crate) const SETTINGS_BYTES_MAX: u64 = 1 << 20;
/// The maximum size of a strategy file or a node's `strategy`, in bytes. It is parsed on every
/// write.
pub(crate) const STRATEGY_BYTES_MAX: usize = 1 << 20;
/// The maximum number of strategies of one node. The scheduler parses each whenever it checks the
/// node.
pub(crate) const TASKS_MAX: usize = 1000;
/// The maximum size of a write to a node's control file, such as `run` or `restore`, in bytes. It
/// fits two paths and a snapshot name.
pub(crate) const CONTROL_WRITE_BYTES_MAX: usize = 16 << 10;

/// The most files of one backup node that have outgrown the tree, on one host. Exceeding it fails
/// with EFBIG.
pub(crate) const SPILLED_PER_NODE_MAX: usize = 64;
/// The same for all nodes together.
pub(crate) const SPILLED_PER_HOST_MAX: usize = 1024;
/// The most such files that a host's status names.
pub(crate) const SPILLED_LISTED_MAX: usize = 16;
/// The most `backup` directories of one node that a host has unfinished copies into. All but one
/// have been removed. Exceeding it fails with EBUSY.
pub(crate) const SPOOLED_PER_NODE_MAX: usize = 64;
/// The same for all nodes together.
pub(crate) const SPOOLED_PER_HOST_MAX: usize = 1024;
/// The most threads that watch and store those directories. Further directories take turns.
pub(crate) const SPOOL_THREADS_MAX: usize = 32;
/// The most background jobs of a failed `keepfs backup store` whose later files are suspect.
pub(crate) const STORE_LEFTOVERS_MAX: usize = 16;
/// The most names in and below one `backup` directory. Exceeding it fails with ENOSPC.
pub(crate) const DIRECTORY_NAMES_MAX: usize = 200_000;
/// The most bytes of names, link targets and xattrs that a replica takes for their snapshot.
pub(crate) const DIRECTORY_LISTING_BYTES_MAX: usize = 512 << 20;
/// The most open failures of a `backup` directory that a manifest records, and the most names of
/// each. The oldest failure gives way.
pub(crate) const OPEN_FAILURES_MAX: usize = 8;
pub(crate) const FAILED_NAMES_MAX: usize = 64;
/// The most files of a `backup` directory that release 0.1.9 lists in a manifest.
pub(crate) const DELIVERY_NAMES_MAX: usize = 256;
/// That list is within this many bytes from the start of the archive.
pub(crate) const DELIVERY_LIST_BYTES_MAX: usize = 32 << 10;
/// The most snapshots of a node that the status searches for facts of its `backup` directory.
pub(crate) const DIRECTORY_SNAPSHOTS_READ_MAX: usize = 500;

/// The size of a pack in a backup repository, in bytes. It is fixed because several packs are in
/// memory while a stream is written; restic's default grows with the repository.
pub const BACKUP_PACK_BYTES: u64 = 16 << 20;
/// The read-ahead window for reading a backup, in bytes. Three windows are in memory at once.
pub const BACKUP_WINDOW_BYTES: u64 = 4 << 20;
/// The disk space that backups and received Raft snapshots leave free, in bytes. A replica stops if
/// its log cannot grow.
pub const RESERVE_BYTES: u64 = 1 << 30;
/// On a small disk, the reserve is the disk's size divided by this, if that is less than
/// [`RESERVE_BYTES`].
pub const RESERVE_SHARE: u64 = 20;
