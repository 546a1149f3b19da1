//! STATFS. It is served from the local tree, so that `df` never hangs.

use crate::limits::NAME_BYTES_MAX;
use crate::mount::kernel::root_note::{Space, UNIT_BYTES};
use crate::mount::{Mount, MountCore};
use crate::tree::Ino;
use fuser::ReplyStatfs;

impl Mount {
    /// Reports the limits of the tree, narrowed by the quotas above `ino`.
    pub(crate) fn statfs(&self, ino: Ino, reply: ReplyStatfs) {
        if ino == self.core.view.root {
            self.core.note_root();
        }
        let space = self.core.space_at(ino);

        reply.statfs(
            space.blocks,
            space.free_blocks,
            space.user_blocks,
            space.inodes,
            space.free_inodes,
            UNIT_BYTES,
            NAME_BYTES_MAX as u32,
            UNIT_BYTES,
        );
    }
}

impl MountCore {
    /// Notes the root's attributes and space, with which a keeper answers once the daemon has left.
    pub(in crate::mount) fn note_root(&self) {
        self.note_root_attributes();
        self.cache.root_note.update_space(|| self.space_at(self.view.root));
    }

    pub(in crate::mount) fn note_root_attributes(&self) {
        self.cache.root_note.update_attributes(|| {
            let attributes = self.cluster.tree().attributes(self.view.root);
            attributes.map(|attributes| self.view.effective(attributes))
        });
    }

    fn space_at(&self, ino: Ino) -> Space {
        let room = self.cluster.tree().room_at(ino);
        let blocks = |bytes: u64| bytes / u64::from(UNIT_BYTES);

        Space {
            blocks: blocks(room.bytes.limit),
            free_blocks: blocks(room.bytes.free),
            user_blocks: blocks(room.user_bytes),
            inodes: room.inodes.limit,
            free_inodes: room.inodes.free,
        }
    }
}
