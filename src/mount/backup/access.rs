//! Permission checks for what the daemon reads or stores for a caller, which the kernel omits.

use super::is_loose_file;
use crate::backup_api::readers::{Reader, is_operator, named_readers};
use crate::mount::options::{gid_of, uid_of};
use crate::mount::{Caller, MountCore};
use crate::procfs::capabilities::FileRights;
use crate::tree::{Attributes, Ino, Kind, NOBODY};
use std::ops::Range;

/// One bit of a mode.
#[derive(Clone, Copy, PartialEq)]
pub(in crate::mount) enum Access {
    Read = 0o4,
    Write = 0o2,
    Search = 0o1,
}

impl MountCore {
    /// Returns whether the caller may read the streams of the node whose `backup` is `file`. The
    /// mode admits nobody. May block to look up names.
    pub(in crate::mount) fn may_read_streams(&self, caller: Caller, file: &Attributes) -> bool {
        let is_squashed = self.cluster.squashes(caller.uid);
        let uid = if is_squashed { NOBODY } else { caller.uid };
        let owner = self.view.effective(*file).uid;
        let overrides = |rights: FileRights| rights.reads.iter().any(|it| it.contains(&owner));
        if is_operator(uid)
            || uid == owner
            || !is_squashed && FileRights::of(caller.pid, uid).is_some_and(overrides)
        {
            return true;
        }

        let tree = self.cluster.tree();
        let readers = tree.directory_of(file.ino).map(|node| named_readers(&tree, node));
        drop(tree);

        let groups = self.credentials(caller).groups;
        readers.unwrap_or_default().iter().any(|reader| match reader {
            Reader::Everyone => true,
            Reader::User(name) => uid_of(name) == Ok(uid),
            Reader::Group(name) => gid_of(name).is_ok_and(|gid| groups.contains(&gid)),
        })
    }

    /// Returns whether the caller has this access to an inode, as the mount shows it. An owner has:
    /// it could change the mode. Call it while the caller waits, and without holding the tree.
    pub(in crate::mount) fn grants(&self, caller: Caller, file: &Attributes, to: Access) -> bool {
        let writes = to == Access::Write;
        if self.cluster.squashes(caller.uid) {
            return self.cluster.tree().opens_for_nobody(file.ino, to == Access::Read, writes);
        }

        // Root may replace a file without a capability, but needs one to read another user's.
        let shown = self.view.effective(*file);
        if caller.uid == shown.uid || writes && caller.uid == 0 {
            return true;
        }

        let privileges = self.credentials(caller);
        let granted = match privileges.groups.contains(&shown.gid) {
            true => shown.mode >> 3,
            // The groups of a process outside the daemon's pid namespace are unknown.
            false if caller.pid == 0 => shown.mode >> 3 & shown.mode,
            false => shown.mode,
        };

        let has_owner = |users: &[Range<u32>]| users.iter().any(|it| it.contains(&shown.uid));
        let overrides = |it: FileRights| has_owner(if writes { &it.writes } else { &it.reads });
        granted & to as u32 != 0
            || has_owner(&privileges.users)
            || FileRights::of(caller.pid, caller.uid).is_some_and(overrides)
    }

    /// Returns the node of a loose file, if the caller may write or create that node's `backup`.
    /// Such a user can store any amount already, so the file may outgrow the tree and its quotas.
    pub(in crate::mount) fn node_to_spill_in(&self, caller: Caller, ino: Ino) -> Option<Ino> {
        let tree = self.cluster.tree();
        let node = is_loose_file(&tree, ino).then(|| tree.directory_of(ino)).flatten()?;
        let backup = tree.lookup(node, b"backup").ok().and_then(|it| tree.attributes(it));
        let backup = backup.filter(|it| matches!(it.kind, Kind::Stream | Kind::Directory));
        let deciding = backup.or_else(|| tree.attributes(node))?;
        drop(tree);

        self.grants(caller, &deciding, Access::Write).then_some(node)
    }
}
