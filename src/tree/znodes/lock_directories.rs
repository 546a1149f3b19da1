//! Lock directories that mounts and ZooKeeper clients share.
//!
//! Every child is a ticket in the directory's queue, and is numbered from the directory's count of
//! created children. A mount waits for its ticket to be granted. A client's lock recipe waits until
//! no child has a lower number. Both therefore follow one order.

use super::acl::{AclList, Permissions};
use super::path;
use super::request::Lifetime;
use super::table::Origin;
use super::view::ZnodeView;
use crate::limits::LOCK_QUEUE_MAX;
use crate::tree::txn::Txn;
use crate::tree::{Ino, Name, Role, SessionId, TicketInfo};

/// The number of digits in a sequence suffix.
const SUFFIX_DIGITS: usize = 10;

impl Txn<'_> {
    /// Shows a mount's new ticket to clients. All of them can read it, because a recipe reads its
    /// predecessor in order to watch it.
    pub fn track_ticket(&mut self, directory: Ino, name: &[u8], ticket: Ino) {
        let Some(parent) = self.tree.znodes.nodes.get(directory) else { return };
        let alias = path::ticket_alias(&String::from_utf8_lossy(name), parent.children_created);
        let mut znode = self.new_znode(Origin::Mount, AclList::world(Permissions::READ));
        znode.update_ext(|ext| (ext.name, ext.alias) = (Some(alias.clone()), Some(alias)));
        self.tree.put_znode(ticket, znode);
        self.record_creation(directory, ticket, None);
    }

    /// Returns whether a directory is a znode whose children allow a change to or from a role with
    /// tickets: it has none, or they are the contenders of a lock recipe and `role` is `lock`.
    pub fn can_adopt_children(&self, directory: Ino, role: Role) -> bool {
        self.tree.znodes().of(directory).is_some_and(|view| {
            view.child_count() == 0 || role == Role::Lock && contenders(view).is_some()
        })
    }

    /// Prepares a znode for its new role: it becomes persistent, and with the role `lock` its
    /// children become tickets. Call it before the role changes.
    pub fn track_role(&mut self, directory: Ino, role: Role) {
        let Some(view) = self.tree.znodes().of(directory) else { return };
        let adopted = (role == Role::Lock).then_some(view).and_then(contenders);
        self.tree.edit_znode(directory, |znode| {
            znode.update_ext(|ext| ext.lifetime = Lifetime::Persistent);
        });
        for Contender { number, ino } in adopted.unwrap_or_default() {
            self.enqueue_client_ticket(ino, number);
        }
    }

    /// Makes a client's ephemeral znode ticket `number` of its directory, whose queue has room.
    pub(super) fn enqueue_client_ticket(&mut self, ino: Ino, number: i32) {
        let Some((view, (directory, name))) = self.tree.znodes().of(ino).zip(self.tree.place(ino))
        else {
            return;
        };
        let alias = path::ticket_alias(&String::from_utf8_lossy(name), number);
        let who =
            TicketInfo { pid: 0, uid: view.inode.uid, command: b"ZooKeeper client"[..].into() };
        let (name, owner, zxid, stamp) =
            (Name::from(name), view.owner(), self.zxid(), self.stamp());
        let queued =
            self.tree.locks.enqueue_ticket(directory, ino, name, owner, zxid, stamp, &who, true);
        self.emit_grants(queued.into_iter().flat_map(|(_, others)| others));
        self.inode_mut(ino).set_owner(owner);
        self.tree.edit_znode(ino, |znode| znode.update_ext(|ext| ext.alias = Some(alias)));
    }
}

/// A client's ephemeral, sequential znode.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Contender {
    number: i32,
    ino: Ino,
}

/// Returns the children in the order of their numbers, or `None` unless all are contenders and fit
/// into a queue.
fn contenders(directory: ZnodeView<'_>) -> Option<Vec<Contender>> {
    if directory.child_count() > LOCK_QUEUE_MAX {
        return None;
    }
    let children = directory.child_entries().map(|(name, child)| {
        let number = str::from_utf8(name.last_chunk::<SUFFIX_DIGITS>()?).ok()?.parse().ok()?;
        let is_contender = child.znode.owner().is_some()
            && child.inode.owner() == SessionId::NONE
            && (0..directory.znode.children_created).contains(&number);
        is_contender.then_some(Contender { number, ino: child.ino })
    });
    let mut contenders: Vec<Contender> = children.collect::<Option<_>>()?;
    contenders.sort();
    Some(contenders)
}
