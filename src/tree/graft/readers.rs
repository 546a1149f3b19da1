//! Who may read an inode, and whether a change lets anybody else.

use super::caller::{READ, SEARCH};
use crate::tree::znodes::{AclList, Credentials, Permissions};
use crate::tree::{Attributes, Ino, Kind, Tree};
use bincode::{Decode, Encode};

/// All that decides who may read an inode, apart from the directories above it.
#[derive(Clone, Encode, Decode)]
pub(crate) struct Readers {
    pub kind: Kind,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// `None` unless it is a znode.
    pub acl: Option<AclList>,
}

impl From<Attributes> for Readers {
    fn from(Attributes { kind, mode, uid, gid, .. }: Attributes) -> Readers {
        Readers { kind, mode, uid, gid, acl: None }
    }
}

impl Readers {
    pub fn of(tree: &Tree, ino: Ino) -> Option<Readers> {
        let acl = tree.znodes().of(ino).map(|znode| znode.acl().clone());
        Some(Readers { acl, ..tree.attributes(ino)?.into() })
    }

    pub fn at(tree: &Tree, path: &[u8]) -> Option<Readers> {
        Readers::of(tree, tree.at_path(path)?)
    }

    /// Returns whether the mode and owners of `next` may let a user read or search who cannot now.
    /// Root, the owner and the `author` of the change are never new. Any user may be in any group.
    pub fn is_widened_by(&self, next: &Readers, author: u32) -> bool {
        let rights: &[u32] = match (self.kind, next.kind) {
            (Kind::Directory, Kind::Directory) => &[READ, SEARCH],
            (Kind::Directory | Kind::Symlink, _) | (_, Kind::Directory | Kind::Symlink) => &[],
            _ => &[READ],
        };

        let has_new_owner = ![0, self.uid, author].contains(&next.uid);
        let has_same_group = self.gid == next.gid;
        rights.iter().any(|right| {
            let shared = right << 3 | right;
            let kept = if has_same_group { self.mode } else { 0 };
            self.mode & shared != shared && (has_new_owner || next.mode & shared & !kept != 0)
        })
    }

    /// Returns whether the ACL of `next` lets a ZooKeeper client read that cannot now.
    pub fn is_acl_widened_by(&self, next: &Readers) -> bool {
        let Some((old, new)) = self.acl.as_ref().zip(next.acl.as_ref()) else { return false };

        new.entries().iter().any(|entry| {
            let identities = vec![entry.identity.clone()];
            let client = Credentials { identities, is_superuser: false };
            let reads = |permissions: Permissions| permissions.0 & Permissions::READ.0 != 0;
            let mut same = old.entries().iter().filter(|it| it.identity == entry.identity);

            reads(entry.permissions)
                && !same.any(|it| reads(it.permissions))
                && !old.allows(&client, Permissions::READ)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::znodes::{AclEntry, Identity, Scheme};

    const AUTHOR: u32 = 9;

    #[test]
    fn a_mode_or_an_owner_widens_only_for_a_new_reader() {
        use Kind::{Directory, File, Symlink};
        let readers =
            |kind, [mode, uid, gid]: [u32; 3]| Readers { kind, mode, uid, gid, acl: None };

        for (kind, old, new, expected) in [
            (File, [0o600, 1, 1], [0o644, 1, 1], true),
            (File, [0o600, 1, 1], [0o640, 1, 1], true),
            (File, [0o604, 1, 1], [0o644, 1, 1], true),
            (File, [0o600, 1, 1], [0o600, 2, 1], true),
            (File, [0o640, 1, 1], [0o640, 1, 2], true),
            (File, [0o604, 1, 1], [0o604, 1, 2], true),
            (Directory, [0o700, 1, 1], [0o711, 1, 1], true),
            (Directory, [0o711, 1, 1], [0o755, 1, 1], true),
            (File, [0o644, 1, 1], [0o777, 2, 2], false),
            (File, [0o644, 1, 1], [0o600, 1, 1], false),
            (File, [0o200, 1, 1], [0o711, 1, 1], false),
            (File, [0o640, 1, 1], [0o600, 1, 2], false),
            (File, [0o600, 1, 1], [0o600, 0, 0], false),
            (File, [0o600, 1, 1], [0o600, AUTHOR, 2], false),
            (Directory, [0o755, 1, 1], [0o777, 2, 2], false),
            (Symlink, [0o700, 1, 1], [0o777, 2, 2], false),
        ] {
            let widens = readers(kind, old).is_widened_by(&readers(kind, new), AUTHOR);
            assert_eq!(widens, expected, "{kind:?} {old:?} {new:?}");
        }
    }

    #[test]
    fn an_acl_widens_only_for_a_new_reader() {
        let entry = |scheme, id: &str, permissions| AclEntry {
            permissions,
            identity: Identity { scheme, id: id.into() },
        };
        let world = entry(Scheme::World, "anyone", Permissions::READ);
        let reader = entry(Scheme::Sasl, "ann", Permissions::READ);
        let writer = entry(Scheme::Sasl, "ann", Permissions::WRITE);
        let network = entry(Scheme::Ip, "10.0.0.0/8", Permissions::READ);
        let readers = |acl: &[&AclEntry]| {
            let acl = AclList::new(acl.iter().map(|it| (*it).clone()).collect());
            Readers { kind: Kind::File, mode: 0o600, uid: 0, gid: 0, acl: Some(acl) }
        };

        for (old, new, expected) in [
            (vec![&reader], vec![&world], true),
            (vec![&writer], vec![&reader], true),
            (vec![&reader], vec![&reader, &network], true),
            (vec![&world], vec![&reader], false),
            (vec![&network], vec![&network, &writer], false),
        ] {
            assert_eq!(
                readers(&old).is_acl_widened_by(&readers(&new)),
                expected,
                "{old:?} {new:?}"
            );
        }
    }
}
