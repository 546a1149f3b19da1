//! Undo records: what each log entry replaced, and how to put it back.
//!
//! A tree that records ([`journal`]) yields a [`Record`] for each entry that changes a file. A
//! [`Past`] starts as a copy of the tree and reverts records, newest first. Comparing it before and
//! after a record tells what the entry did ([`effects`]), so records need no paths. A
//! reader with a [`Focus`] reverts only the records that an index lists under its [`keys`].
//!
//! Recording is local to a host. It affects neither outcomes, snapshots nor the state hash.
//!
//! 1. The maps of inodes and znodes keep a before-image of what an entry changes
//!    (`tree/tracked.rs`).
//! 2. These become a record, with the changed names. File data is reduced to a patch
//!    (`tree/history/journal.rs`).
//! 3. The record is encoded at once. File data over 4 KiB stays shared until it is written
//!    (`tree/history/buffer.rs`).
//! 4. The driver queues blocks of 128 KiB. The `history` thread appends them to segments, and
//!    indexes them (`node/history/`, `disk/history/`).
//! 5. A reader clones the tree and reverts records, newest first (`tree/history/past.rs`,
//!    `cluster/history/rewinder.rs`).
//! 6. A mount keeps up to four whole trees and eight for single paths, and frees one after 30 idle
//!    seconds (`mount/history/`, `mount/ops/history.rs`).
//!
//! # Reading one path
//!
//! Each segment has an index from keys to records (`tree/history/keys.rs`). The `history` thread
//! derives it from the stored blocks, so it costs the driver nothing, and a missing one is built
//! again.
//!
//! | Key | Lists the records that change |
//! |---|---|
//! | Name | One entry of a directory |
//! | Entries | Any entry of a directory |
//! | Inode | An inode or one of its names, except for a directory's or znode's times and counters |
//! | Counters | Those times and counters: only the first record in each block |
//!
//! A before-image does not show whether its entry changed more than a directory's times. The
//! indexer compares it with the directory's next before-image. The last one in a segment counts as
//! a change, so a busy directory above the path costs up to two records per segment.
//!
//! A reader with a *focus* works in two steps:
//!
//! 1. It finds the *watched* part (`tree/history/focus.rs`): the names along and below the path,
//!    every inode that had one of them, and every directory that was ever above such an inode. It
//!    queries the index until no new key appears, usually twice.
//! 2. It reads the records with those keys, and reverts only their steps for the watched part. The
//!    rest of its tree is not valid.
//!
//! A walk that may stop early does this for the last 1,024 entries, and then for 16 times more each
//! time. A reader reverts the whole tree if the part is too large or the replica has no index.
//!
//! # Continuity
//!
//! A past is right only if no record is missing. Each block states the positions that it connects,
//! and a reader stops at a gap. The writer drops everything before a gap.
//!
//! A block ends at each Raft snapshot, whose writer waits up to five seconds for the history's
//! sync. A starting replica cuts the history back to the block with its snapshot's zxid and state
//! hash. Replaying the log records the rest again. The history may therefore be ahead of the log
//! after a crash.
//!
//! The driver never waits for the history's disk. If the queue overflows, the history starts anew.
//!
//! # Fetching
//!
//! A replica that installs a Raft snapshot drops its history, which may lack an erasure. The
//! `history-fetch` thread then reads each peer's blocks from there backward
//! (`node/history/fetcher.rs`). The writer stores them as new oldest segments, so an interrupted
//! fetch keeps what it has. It cuts the first block at the snapshot, where a restart needs a block
//! to end.
//!
//! Three rules keep erased files out:
//!
//! - The replica reads from its latest erasure on, and a peer answers only after it has stored that
//!   entry.
//! - The writer refuses blocks that were requested before its latest erasure.
//! - The peer's search for the erased files went further back, and may have found more. The writer
//!   erases those from its own blocks first.
//!
//! # Authors
//!
//! From level 4 on, a mount or client wraps each change with its *origin*: the uid, the program's
//! name and the id of the user's command (`tree/history/origin.rs`). The id holds a zxid from
//! before the command's first entry. A reader therefore knows where to stop, and whether the
//! history has all of the command.
//!
//! A mount finds a thread's command in `status` of the thread and its ancestors
//! (`procfs/command_root.rs`), and caches it (`mount/commands.rs`). A writable handle keeps the
//! command that opened it, so writes read nothing from `/proc`, except for the first one by each
//! thread through a redirection.
//!
//! At level 3, and for a process that `/proc` hides, the wrapper has only a uid and a pid
//! (`tree/history/commands.rs`). Root's commands then stay unwrapped, except for removals.
//!
//! # Undo
//!
//! An undo plans against one copy of the tree (`edits/history/undo/`). Each log entry of its
//! graft starts with *guards*, which name the state in which the plan found each path
//! (`tree/graft/guard.rs`). If a path has changed or is locked, the state machine applies nothing
//! of the entry. The undo drops that path and proposes the rest again. At level 3 the host checks
//! the guards itself, just before it proposes.
//!
//! # Erasure
//!
//! An erasure is a log entry. Each writer reverts its whole history to find the inodes that were
//! ever at the path, rewrites the segments that have them, and only then appends the entry's block.
//! Readers wait for that block. After a crash, either the log repeats the erasure or the history is
//! dropped.

mod buffer;
mod commands;
mod effects;
mod erased;
mod focus;
mod journal;
mod keys;
mod origin;
mod past;
mod record;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use buffer::RecordBuffer;
pub(crate) use commands::{Attributed, Author, Authored, Erase};
pub(crate) use effects::{Effect, Operation};
pub(crate) use erased::ErasedFiles;
pub(crate) use focus::{Focus, Need, Search, Watched};
pub(crate) use journal::Erasure;
pub(super) use journal::Journal;
pub(crate) use keys::{Bound, Key, KeyFinder, Keys, Posting, Selection};
pub(crate) use origin::{CommandId, Extent, Origin};
pub(crate) use past::{Past, depth_below};
pub(crate) use record::{Actor, Block, Position, Record, User};
