//! What keeps the save of a znode to one `setData`: its ACL stays, and temporary files stay hidden.

use crate::mount::kernel::errno;
use crate::mount::{Caller, Mount, reply_empty};
use crate::procfs::acting_process::acting_process;
use crate::procfs::programs::Trait;
use crate::tree::{Create, Ino, NewName, Publish, Purpose, Tree, WriteCommand};
use fuser::ReplyEmpty;
use std::sync::Arc;

/// Returns the file that has the name, if it holds the data of a znode with a client's ACL.
fn znode_of_client(tree: &Tree, parent: Ino, name: &[u8]) -> Option<Ino> {
    let ino = tree.lookup(parent, name).ok()?;
    tree.znodes().holding(ino)?.has_acl_of_client().then_some(ino)
}

impl Mount {
    /// Returns whether a `chmod` or `chown` is only part of copying data into a client's znode.
    pub(in crate::mount) fn keeps_access(&self, caller: Caller, ino: Ino) -> bool {
        let tree = self.core.cluster.tree();
        let future = tree.future_place(ino).map(|place| (place.parent, &*place.name));
        let is_kept = future.or_else(|| tree.place(ino)).is_some_and(|(parent, name)| {
            znode_of_client(&tree, parent, name).is_some() && tree.is_atomic(parent)
        });
        drop(tree);

        is_kept
            && (self.core.drafts.seen_by(caller.pid, ino, None).is_some()
                || Trait::Copier.applies_to_thread(caller.pid))
    }

    /// Gives a file that is to replace a client's znode the mode and, for root, the owner of that.
    pub(super) fn inherit_access(&self, create: &mut Create) {
        let tree = self.core.cluster.tree();
        let old = znode_of_client(&tree, create.parent, &create.name);
        let Some(old) = old.and_then(|ino| tree.attributes(ino)) else { return };

        create.mode = old.mode & 0o777;
        if create.uid == 0 {
            create.uid = old.uid;
            create.gid = old.gid;
        }
    }

    /// Renames a temporary file, which only now becomes a znode or the data of one.
    pub(in crate::mount) fn rename_scratch(
        self: &Arc<Self>,
        caller: Caller,
        ino: Ino,
        new_name: NewName,
        reply: ReplyEmpty,
        dir_lock: impl Send + 'static,
    ) {
        let hold = Some(Purpose::Scratch);
        let publish = Publish { hold, new_name: Some(new_name), ..Publish::name_of(ino) };
        let command = WriteCommand::Publish(publish).to_command();

        self.core.submit(
            self,
            caller,
            self.core.cluster.session(),
            command,
            move |mount, answer| {
                let this = Arc::clone(mount);
                mount.core.pending.pool.run(move || {
                    if answer.is_ok() {
                        this.ephemerals.watch_named(ino, acting_process(caller.pid));
                    }
                    reply_empty(reply, answer.map_err(errno::of_name_failure));
                    drop(dir_lock);
                });
            },
        );
    }
}
