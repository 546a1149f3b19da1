//! [`Powers`]: a request names a user and a group; further groups and capabilities are in `/proc`.

use super::processes::field;
use std::ops::Range;

// `include/uapi/linux/capability.h`
const CAP_FOWNER: u64 = 1 << 3;
const CAP_FSETID: u64 = 1 << 4;

const EVERYONE: Range<u32> = 0..u32::MAX;

/// What a thread may do with files, beyond what their modes say.
pub struct Powers {
    /// Whose files count as its own.
    pub users: Vec<Range<u32>>,
    pub groups: Vec<u32>,
    /// Set-id bits stay when it writes.
    pub keeps_set_id: bool,
}

impl Powers {
    /// Of whom no more is known: root may do everything.
    pub fn plain(uid: u32, gid: u32) -> Powers {
        let users = if uid == 0 { EVERYONE } else { uid..uid.saturating_add(1) };
        Powers { users: vec![users], groups: vec![gid], keeps_set_id: uid == 0 }
    }

    /// Of a thread that waits for an answer. One that acts as somebody else, as below an overlay,
    /// has nothing of its own.
    pub fn of(thread: u32, uid: u32, gid: u32) -> Powers {
        let status = super::status(thread).unwrap_or_default();
        let line = |name| field(&status, name).unwrap_or_default();
        if numbers(line("Uid:")).last() != Some(&uid) {
            return Powers::plain(uid, gid);
        }
        let capabilities = u64::from_str_radix(line("CapEff:"), 16).unwrap_or(0);
        let over = |capability| if capabilities & capability != 0 { reach(thread) } else { vec![] };
        let (mut users, mut groups) = (over(CAP_FOWNER), numbers(line("Groups:")));
        users.push(uid..uid.saturating_add(1));
        groups.push(gid);
        Powers { users, groups, keeps_set_id: over(CAP_FSETID).contains(&EVERYONE) }
    }
}

/// The users over whom a thread's capabilities hold: anybody has them all in a user namespace of
/// his own.
fn reach(thread: u32) -> Vec<Range<u32>> {
    let map = super::user_map(thread);
    if map == super::user_map(std::process::id()) {
        return vec![EVERYONE];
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
