//! What a guard can do on this host, for the daemon's log and `keepfs doctor`.

use crate::mount::kernel::features;
use crate::procfs::freezer;
use std::fmt;

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(crate) enum Protection {
    Freezer,
    /// The daemon is not root, and may use only a part of the cgroups.
    DelegatedFreezer,
    Signals,
    /// The kernel does not show who has a locked file open.
    TicketsOnly,
}

impl Protection {
    pub(super) fn probe() -> Protection {
        match () {
            () if !features::has_fdinfo_inode() => Protection::TicketsOnly,
            () if !freezer::is_available() => Protection::Signals,
            () if rustix::process::geteuid().is_root() => Protection::Freezer,
            () => Protection::DelegatedFreezer,
        }
    }

    /// Returns how to get the full protection, or `None` if this is it.
    pub fn remedy(self) -> Option<&'static str> {
        match self {
            Protection::Freezer => None,
            Protection::DelegatedFreezer | Protection::Signals => {
                Some("run the daemon as root, with cgroup version 2 mounted for writing")
            }
            Protection::TicketsOnly => Some("use Linux 5.14 or later, or `keepfs lock`"),
        }
    }
}

impl fmt::Display for Protection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Protection::Freezer => "the cgroup freezer pauses a holder before its lock passes on",
            Protection::DelegatedFreezer => {
                "the cgroup freezer pauses a holder of a lock only in the cgroups of the daemon's \
                 user; that user's other processes get SIGSTOP"
            }
            Protection::Signals => {
                "a holder gets SIGSTOP before its lock passes on, if the daemon may signal it; a \
                 prompt then runs its next command, and tmux undoes the stop"
            }
            Protection::TicketsOnly => {
                "a command under `flock` runs on after its lock has passed on, because this kernel \
                 does not show who holds it"
            }
        })
    }
}
