//! Applies the commands on files and directories, one file for each family of commands.
//!
//! # Memory layout
//!
//! Readers share the tree through a read-write lock. The driver takes the write lock for one batch.
//! A file of up to 4 KiB is one allocation. Larger files have chunks of 64 KiB. A chunk that was
//! never written, or was punched whole, is a hole: it uses no memory, and `SEEK_HOLE` finds it.
//!
//! Each inode stores its parent directory and the upper 20 bits of its entry's cookie, in eight
//! bytes (`tree/inode/parent_hint.rs`). Finding a path then takes one short search per directory. A
//! map of only the locked inodes would be smaller, but the kernel passes no name with `flock`.
//!
//! # Entries and inodes
//!
//! - A readdir cookie is a 62-bit SipHash-1-3 of the name, incremented on collision. The secret key
//!   is chosen at bootstrap and kept in the tree, so users cannot make names collide.
//! - A cookie lasts as long as its entry, so a listing can resume at any time, on any host. A
//!   rename assigns a new one. In a `lock` directory, the cookie is the ticket's sequence number.
//! - The byte limit counts data without holes, symlink targets, names and xattrs, including those
//!   of orphans. A command that frees space is never rejected for it.
//! - `ctime` and `mtime` are log timestamps. `atime` changes only when it is set.
//! - Built-in directories (`/lock`, `/backup` and its initial contents) cannot be removed, renamed
//!   or replaced (EBUSY), or get another role (EPERM). Their mode and owner can change.
//! - Files, directories and streams can have user xattrs. Under `user.keepfs.`, only the control
//!   attributes can be set (`tree/ops/roles.rs`).
//!
//! # Orphans
//!
//! A replica proposes its observers' watermark at most five times a second. An observer that keeps
//! an orphan open for over 1.5 s says so in an entry, and its watermark moves on. A slow observer
//! delays only the freeing. A session without a mount releases its orphans twice a second. Every
//! session proposes all releases that are due at once, so they keep up with any rate of deletion.
//!
//! An orphan can be read, written and locked, but not linked. A removed directory is an orphan too:
//! it answers `stat`, and rejects new names (ENOENT).
//!
//! # Space
//!
//! `tree/space/` decides whether a change fits. An entry is a user's if any user id in it is not 0,
//! or if it is a write-back or a ZooKeeper request. A tree without quotas does no work for them.
//!
//! A derived ledger has each quota's total and each inode's quotas (`tree/space/ledger.rs`).
//! Setting or removing a quota visits its subtree in one entry, and so does loading a snapshot.
//! ZooKeeper's quotas share the check, but have their own measures.
//!
//! # Roles
//!
//! - `ephemeral`: An *entry* belongs to the session that created, linked or renamed it in, which
//!   the znode shows as its owner. Renamed out, it has no owner. A directory ends with its
//!   contents.
//! - `sequential`: Only a create appends a number. The directory's counter never decreases, and
//!   skips existing names.
//! - `lock`: Only regular files can be created, and only in a session. Links and renames in, out or
//!   within fail (EPERM). The directory itself can be renamed. Its role changes only while it is
//!   empty.
//! - `locks`: A directory created in it is a `lock`.
//! - `barrier`: A `lock` whose tickets are granted in groups.
//! - `queue`: An entry renamed to any directory that is not a queue becomes a claim of that
//!   session.
//!
//! A claim's inode remembers where it came from, and returns there when the session ends. Any other
//! rename, or an exchange, ends the claim. If the queue is gone, or lies inside the claimed
//! directory, the claim stays where it is.
//!
//! Options belong to the directory. They are valid only for their role (EINVAL otherwise), and are
//! reset when the role changes.
//!
//! # Tickets
//!
//! - A ticket is an inode in a queue. Of several tickets with one name, the first has the directory
//!   entry. The others are hidden: they have a link but no entry. The log entry that removes one
//!   also gives its name to the next.
//! - The first `slots` tickets (1 to 1,000) hold the lock. There are never more holders than slots,
//!   except those that were granted before `slots` was lowered.
//! - A ticket whose session is ending is not granted, and keeps its place until it is removed. It
//!   does not count at a barrier. Nothing is granted to a ticket that ends with its session.
//! - All grants of one entry have the same fencing token.
//! - An outcome lists the name change before the grant. A new holder has thus already seen its
//!   predecessor's name disappear.
//!
//! # Byte ranges
//!
//! A file's queue holds 65,536 requests if each covers the whole file and is its owner's only one,
//! as with `flock`. The modes alone then decide, and a grant takes one step.
//!
//! Once ranges or owners must be compared, the queue holds 1,024. Beyond that, a request fails with
//! ENOLCK, and so does an unlock that would split a range.
//!
//! Deadlock detection is bounded. A cycle that it misses ends by an interrupt.
//!
//! # Backup records
//!
//! A directory created in `/backup/node` gets a file `host` in the same entry, with the name of the
//! creating session's host. `rmdir` treats it as empty if it contains only what the cluster wrote:
//! `host`, `run`, `status` and `.history`.
//!
//! A regular file created there as `backup` is a stream, whose bytes are stored outside the tree.
//! It cannot be renamed or linked, and no data file can be renamed or linked into its place.
//!
//! `RecordSnapshot` creates `snapshots/`, the manifest and `backup`, as far as they are missing, in
//! one entry. It sets the stream's size. A `backup` that is not a stream stays unchanged.
//!
//! # Grafts
//!
//! A graft copies a subtree of another tree into this one, for `tree restore` and `undo`
//! (`tree/graft/`, `edits/graft/`). The planner applies each edit to a private copy of the tree.
//! A dry run therefore meets the same refusals as a real one.
//!
//! Edits name paths, and up to 256 share a log entry. Each runs as ordinary commands, after a check
//! of the caller's permissions. Unlike other commands, a batch can take effect in part: if a
//! concurrent change makes an edit fail, the reply names that edit.
//!
//! # Compare-and-set
//!
//! The console's edit names a path, and the inode and `mzxid` that its user saw
//! (`tree/ops/replace.rs`). If the path still leads to those when the entry is applied, it runs as
//! an ordinary write. No kernel has requested it, so the proposer's own mount invalidates its
//! caches like any other.

mod attributes;
mod backup;
pub(crate) mod conditional_break;
pub(crate) mod create;
mod data;
pub(crate) mod ephemeral;
mod lock;
pub(crate) mod orphan;
mod remove;
pub(crate) mod rename;
pub(crate) mod replace;
pub(crate) mod roles;
pub(super) mod watermarks;
