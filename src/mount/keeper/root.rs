//! Answers for the mount's root while there is no daemon.
//!
//! systemd asks about it in its main process, as for `AssertPathIsMountPoint=`. While it waits for
//! the reply, it cannot start the daemon.
//!
//! The root's attributes also guard the names and the listing that the kernel has cached for it.
//! They are therefore given out only once the listing is dropped and the names have expired.
//!
//! A path through the root asks for the same attributes. It had better wait there than in the
//! LOOKUP that follows: that holds the directory's lock, for which other callers wait unkillably,
//! and it can only fail with EINTR. The requests are alike, but the caller's kernel stack differs.
//! A keeper that may not read stacks answers only the service manager.
//!
//! `opendir` and `cd` wait too, because a program that gets in may take a failed listing for an
//! empty one. Other ways to open the root do not, such as those of `df` and `install -d`.

use crate::cluster::READ_LEASE;
use crate::mount::kernel::root_note::RootReplies;
use crate::procfs::{self, processes};
use crossbeam_channel::{Receiver, TryRecvError};
use std::time::{Duration, Instant};

/// The kernel's function that checks the directories on a path.
const PATH_WALK: &str = "link_path_walk";
/// A part of the names of `chdir` and `fchdir`.
const CHDIR: &str = "chdir";
/// The flags that `opendir` passes to `open`, in glibc and in musl.
const OPENDIR_FLAGS: i32 = libc::O_DIRECTORY | libc::O_CLOEXEC;

pub(super) struct Root {
    pub replies: RootReplies,
    names_expire_at: Instant,
    /// Disconnects when the kernel's caches are invalidated.
    invalidated: Receiver<()>,
}

/// Why a thread asks for the root's attributes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    /// The thread is not asleep yet, or was not examined.
    Undecided,
    /// It enters the root, lists it or resolves a path through it, or may do so.
    PassesThrough,
    UsesRoot,
}

impl Root {
    /// Call it once the daemon has left.
    pub fn new(replies: RootReplies, invalidated: Receiver<()>) -> Root {
        let names_expire_at = Instant::now() + Duration::from_nanos(READ_LEASE);
        Root { replies, names_expire_at, invalidated }
    }

    /// Returns whether the attributes lead to nothing that is cached.
    pub fn guards_nothing(&self) -> bool {
        Instant::now() >= self.names_expire_at
            && self.invalidated.try_recv() == Err(TryRecvError::Disconnected)
    }
}

impl Purpose {
    /// Examines a thread whose GETATTR this process has read and not answered.
    pub fn of(thread: u32) -> Purpose {
        match procfs::kernel_stack_may_wait(thread) {
            Some(stack) if stack.contains(PATH_WALK) => Purpose::PassesThrough,
            Some(stack) if !stack.contains("fuse") => Purpose::Undecided,
            _ if is_service_manager(thread) => Purpose::UsesRoot,
            Some(stack) if !stack.contains(CHDIR) && !is_in_opendir(thread) => Purpose::UsesRoot,
            _ => Purpose::PassesThrough,
        }
    }
}

fn is_in_opendir(thread: u32) -> bool {
    processes::flags_of_open(thread).is_some_and(|flags| flags & OPENDIR_FLAGS == OPENDIR_FLAGS)
}

/// The daemon's exit has made this process a child of process 1, or of a user's manager.
fn is_service_manager(thread: u32) -> bool {
    thread != 0 && thread == std::os::unix::process::parent_id()
}
