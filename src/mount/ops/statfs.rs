//! STATFS. It is served from the local tree, so that `df` never hangs.

use crate::limits::NAME_BYTES_MAX;
use crate::mount::Mount;
use crate::tree::Ino;
use fuser::ReplyStatfs;

/// The block size in which space is reported.
const UNIT_BYTES: u32 = 4096;

impl Mount {
    #[doc(hidden)]
    pub fn statfs(&self, reply: ReplyStatfs) {
        self.statfs_at(self.core.view.root, reply);
    }

    /// Reports the limits of the tree, narrowed by the quotas above `ino`.
    pub(crate) fn statfs_at(&self, ino: Ino, reply: ReplyStatfs) {
        let room = self.core.cluster.tree().room_at(ino);
        let blocks = |bytes: u64| bytes / u64::from(UNIT_BYTES);

        reply.statfs(
            blocks(room.bytes.limit),
            blocks(room.bytes.free),
            blocks(room.user_bytes),
            room.inodes.limit,
            room.inodes.free,
            UNIT_BYTES,
            NAME_BYTES_MAX as u32,
            UNIT_BYTES,
        );
    }
}
