//! The handlers of FUSE requests, as methods of `Mount` grouped by topic. Those for the files
//! under `/backup` are methods of the parts that serve these files.
//!
//! A handler never blocks. It either replies from the local tree, or passes the reply to a callback
//! that runs when a command is committed or a pool job is done.
//!
//! Handlers follow three rules:
//!
//! * Read the session once, and submit in that session, so that a write validated under a lock
//!   cannot commit after the lock is lost.
//! * Hold `MountCore::lock_replies` from reading the tree until a cacheable reply is sent.
//! * Record what the kernel will cache before replying, so that the invalidator sees it.
//!
//! # Waiting requests
//!
//! A waiting lock request keeps its reply in a table and occupies no thread. It is answered when
//! the grant is visible and the session lease is valid. While requests wait, a thread polls
//! `/proc/TID/status` of each waiter, normally every 25 ms (`mount/pending/interrupts.rs`). If the
//! thread is gone, or has a pending signal that is neither blocked nor ignored, the mount cancels
//! the wait and answers EINTR. `flock -w` depends on this. Polling uses at most an eleventh of one
//! core. A grant that races with the interrupt is released.
//!
//! If a caller is killed while its command is in flight, the kernel's cached state counts as
//! indeterminate until the outcome is known. Before the kernel's request timeout, a SETLK gets
//! ETIME, because the kernel would pass EINTR on as ERESTARTSYS.
//!
//! # Truncation
//!
//! Other hosts keep writing while a truncation is deferred, so its entry carries the version and
//! size seen at `open`. A file counts how many of its latest changes were appends. The tree can
//! thus remove the old bytes from under those appends, without a rejection and a retry
//! (`tree/ops/data.rs`).
//!
//! # Ephemeral entries
//!
//! The mount opens a pidfd before it answers, and proposes the entry's end when the process exits
//! (`mount/ephemeral/mod.rs`). If a reply was lost, it checks the outcome after a later command has
//! committed. To take over another session's entry, it renames the entry to `.takeover-INODE` and
//! back.
//!
//! With `--reregister`, the mount copies an entry at each change, because the end of a session may
//! free it at once. A removal that follows the session's end in the log keeps the copy; any other
//! drops it. The thread `mount-registry` stores the copies and creates the entries again, with
//! ordinary commands.
//!
//! A pid is stored with a time at which it was running. The next daemon compares that with the
//! start time in `stat`, on that thread and while requests are served (`procfs/sighting.rs`).

mod atomic;
mod attributes;
mod backup;
mod control;
mod create;
mod data;
mod dir_reply;
mod history;
mod lookup;
mod permissions;
mod readdir;
mod remove;
mod statfs;
mod xattr;

pub use attributes::SetattrArgs;
pub(crate) use backup::store_ioctl::{abort_stream, attach_to_run, begin_run, end_run, plan_run};
pub(crate) use backup::{BackupControls, Streams};
pub(super) use data::copy::CopyArgs;
pub use data::read::ReadArgs;
pub use data::write::WriteArgs;
