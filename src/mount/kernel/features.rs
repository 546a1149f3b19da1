//! Run-time detection of the kernel features that a mount depends on.

use crate::procfs::{self, exit_status, hidden, processes};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat2};
use std::os::fd::AsRawFd;

/// A feature that this host lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MissingFeature {
    pub feature: &'static str,
    /// The consequence of its absence.
    pub effect: &'static str,
    pub remedy: &'static str,
}

pub const PIDFD: MissingFeature = MissingFeature {
    feature: "pidfd_open",
    effect: "nothing can be mounted, because the exit of a lock holder could not be detected",
    remedy: "use Linux 5.10 or later, and allow the system call in the seccomp profile",
};
const OPENAT2: MissingFeature = MissingFeature {
    feature: "openat2",
    effect: "inotify does not report the changes of other hosts",
    remedy: PIDFD.remedy,
};
const FDINFO_INODE: MissingFeature = MissingFeature {
    feature: "inode numbers in /proc/PID/fdinfo",
    effect: "backup streams cannot be written on this host",
    remedy: "use Linux 5.14 or later, a strategy with `command`, or a `backup` directory",
};
const EXIT_STATUS: MissingFeature = MissingFeature {
    feature: "exit statuses of other processes",
    effect: "backup streams cannot be written on this host, because a failed producer would go \
             unnoticed",
    remedy: "use Linux 6.15 or later, run as root outside a container, use a strategy with \
             `command`, or accept the risk with the mount option trust_producers",
};
const OTHER_USERS: MissingFeature = MissingFeature {
    feature: "other users' processes in /proc (hidepid)",
    effect: "a writable mount with allow_other is refused, because their locks, signals and \
             streams cannot be followed",
    remedy: "run keepfs as root or in the group that the gid= option of /proc names, or mount \
             with noallow_other or ro",
};

/// Features that cannot be probed without a mount or a running job, each with the first kernel
/// version that has it.
const BY_VERSION: [([u32; 2], MissingFeature); 5] = [
    (
        [5, 14],
        MissingFeature {
            feature: "cgroup.kill",
            effect: "the processes of a job are killed one by one",
            remedy: "use Linux 5.14 or later",
        },
    ),
    (
        [5, 16],
        MissingFeature {
            feature: "FOPEN_NOFLUSH",
            effect: "each close of a file costs a request",
            remedy: "use Linux 5.16 or later",
        },
    ),
    (
        [6, 6],
        MissingFeature {
            feature: "FUSE_DIRECT_IO_ALLOW_MMAP",
            effect: "O_TRUNC with O_RDWR empties a file at once, and direct_io forbids shared mappings",
            remedy: "use Linux 6.6 or later",
        },
    ),
    (
        [6, 9],
        MissingFeature {
            feature: "FUSE_NOTIFY_RESEND",
            effect: "calls that wait for a lock fail when the daemon of a persistent mount restarts",
            remedy: "use Linux 6.9 or later",
        },
    ),
    (
        [6, 16],
        MissingFeature {
            feature: "FUSE_NOTIFY_INC_EPOCH",
            effect: "hosts that change one directory at once may briefly see an outdated name",
            remedy: "use Linux 6.16 or later",
        },
    ),
];

impl std::fmt::Display for MissingFeature {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "this host lacks {}: {}; {}", self.feature, self.effect, self.remedy)
    }
}

/// Returns the kernel's release, such as `6.1.0-18-amd64`.
pub fn release() -> String {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    release.trim().to_owned()
}

/// Returns every feature that is not available to this process.
pub fn missing() -> Vec<MissingFeature> {
    let probed = [
        (has_pidfd(), PIDFD),
        (has_openat2(), OPENAT2),
        (has_fdinfo_inode(), FDINFO_INODE),
        (exit_status::are_reported(), EXIT_STATUS),
        (!hidden::hides_other_users(), OTHER_USERS),
    ];
    let probed = probed.into_iter().filter(|(is_present, _)| !is_present);
    probed.map(|(_, missing)| missing).chain(newer_than(&release())).collect()
}

/// Fails if a mount would be unsafe on this host. `is_shared` means that other users may write
/// through it.
pub fn check_mount(is_shared: bool) -> Result<(), MissingFeature> {
    if !has_pidfd() {
        return Err(PIDFD);
    }
    if is_shared && hidden::hides_other_users() {
        return Err(OTHER_USERS);
    }
    Ok(())
}

/// Fails if the end of a backup stream, or the failure of its producer, could not be detected.
pub fn check_streams(trusts_producers: bool) -> Result<(), MissingFeature> {
    if !has_fdinfo_inode() {
        return Err(FDINFO_INODE);
    }
    if !trusts_producers && !exit_status::are_reported() {
        return Err(EXIT_STATUS);
    }
    Ok(())
}

fn has_pidfd() -> bool {
    processes::pidfd(std::process::id()).is_ok()
}

fn has_openat2() -> bool {
    openat2(CWD, "/", OFlags::PATH | OFlags::CLOEXEC, Mode::empty(), ResolveFlags::empty()).is_ok()
}

/// Returns whether `fdinfo` shows inode numbers. `/proc/PID/fd` is no substitute: reading its links
/// may block while the process waits for this daemon.
pub(crate) fn has_fdinfo_inode() -> bool {
    let info = std::io::pipe().ok().and_then(|(end, _)| procfs::own_descriptor(end.as_raw_fd()));
    info.is_some_and(|info| processes::field(&info, "ino:").is_some())
}

/// Returns the features that are newer than kernel `release`, or none if it cannot be parsed.
fn newer_than(release: &str) -> Vec<MissingFeature> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
        return Vec::new();
    };
    let newer = BY_VERSION.into_iter().filter(|(first, _)| [major, minor] < *first);
    newer.map(|(_, missing)| missing).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        let count = |release| newer_than(release).len();
        let releases = ["5.10.0-28-amd64", "5.14.0", "6.8.0", "6.16", "10.1", ""];
        assert_eq!(releases.map(count), [5, 4, 2, 0, 0, 0]);
    }
}
