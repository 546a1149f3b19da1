//! Reads a caller's supplementary groups and capabilities from `/proc`. A FUSE request carries only
//! a uid and a gid.

use super::processes::field;
use std::ops::Range;

// From `include/uapi/linux/capability.h`.
const CAP_DAC_OVERRIDE: u64 = 1 << 1;
const CAP_DAC_READ_SEARCH: u64 = 1 << 2;
const CAP_FOWNER: u64 = 1 << 3;
const CAP_FSETID: u64 = 1 << 4;

const ALL_UIDS: Range<u32> = 0..u32::MAX;

/// The groups and capabilities of a thread that matter for file ownership checks.
pub struct Privileges {
    /// The uids whose files the thread may treat as its own (its uid, and `CAP_FOWNER`).
    pub users: Vec<Range<u32>>,
    pub groups: Vec<u32>,
    /// Whether set-id bits survive the thread's writes (`CAP_FSETID`).
    pub keeps_set_id: bool,
}

impl Privileges {
    /// Returns the privileges implied by the ids alone: all for root, and no extra ones for other
    /// users.
    pub fn plain(uid: u32, gid: u32) -> Privileges {
        let users = if uid == 0 { ALL_UIDS } else { uid..uid.saturating_add(1) };
        Privileges { users: vec![users], groups: vec![gid], keeps_set_id: uid == 0 }
    }

    /// Returns the privileges of a thread that is waiting for a reply. If the request uses
    /// overridden credentials, as under overlayfs, the thread's own groups and capabilities are
    /// ignored.
    pub fn of(thread: u32, uid: u32, gid: u32) -> Privileges {
        let Some(status) = Status::of(thread, uid) else { return Privileges::plain(uid, gid) };

        let mut users = status.uids_for(CAP_FOWNER);
        users.push(uid..uid.saturating_add(1));
        let keeps_set_id = status.uids_for(CAP_FSETID).contains(&ALL_UIDS);

        let mut groups = status.groups;
        groups.push(gid);
        Privileges { users, groups, keeps_set_id }
    }
}

/// What lets a thread open files beyond those of its uid and gid.
#[derive(Clone, bincode::Encode, bincode::Decode)]
pub(crate) struct FileRights {
    pub groups: Vec<u32>,
    /// The owners whose files it may read, whatever their mode.
    pub reads: Vec<Range<u32>>,
    /// The owners whose files it may also write.
    pub writes: Vec<Range<u32>>,
}

impl FileRights {
    /// Returns `None` if the thread is hidden, or acts with credentials other than its own.
    pub fn of(thread: u32, uid: u32) -> Option<FileRights> {
        let status = Status::of(thread, uid)?;
        let reads = status.uids_for(CAP_DAC_OVERRIDE | CAP_DAC_READ_SEARCH);
        let writes = status.uids_for(CAP_DAC_OVERRIDE);
        Some(FileRights { groups: status.groups, reads, writes })
    }
}

struct Status {
    thread: u32,
    groups: Vec<u32>,
    capabilities: u64,
}

impl Status {
    /// Returns `None` unless the thread has this filesystem uid.
    fn of(thread: u32, uid: u32) -> Option<Status> {
        let status = super::status(thread).unwrap_or_default();
        let line = |name| field(&status, name).unwrap_or_default();
        if numbers(line("Uid:")).last() != Some(&uid) {
            return None;
        }

        let capabilities = u64::from_str_radix(line("CapEff:"), 16).unwrap_or(0);
        Some(Status { thread, groups: numbers(line("Groups:")), capabilities })
    }

    /// Returns the uids over which the thread has any of these capabilities.
    fn uids_for(&self, capabilities: u64) -> Vec<Range<u32>> {
        if self.capabilities & capabilities != 0 { capability_scope(self.thread) } else { vec![] }
    }
}

/// Returns the uids to which a thread's capabilities apply. Any user can have all capabilities in a
/// new user namespace, but only over the uids mapped into it.
fn capability_scope(thread: u32) -> Vec<Range<u32>> {
    let map = super::user_map(thread);
    if map == super::user_map(std::process::id()) {
        return vec![ALL_UIDS];
    }
    let outside = |line| match numbers(line)[..] {
        [_, first, count] => Some(first..first.saturating_add(count)),
        _ => None,
    };
    map.lines().filter_map(outside).collect()
}

fn numbers(line: &str) -> Vec<u32> {
    line.split_ascii_whitespace().filter_map(|number| number.parse().ok()).collect()
}
