//! Finds the inodes to which a change has altered a path.
//!
//! A mount that does not show such a change yet may not find those inodes, or may find them for
//! the wrong users. A later change to one of them is therefore not visible there either. Changes to
//! all other inodes are.
//!
//! A symbolic link can lead anywhere, and so can `..` in a directory that has moved, or that other
//! users may enter now.

use crate::tree::{Change, Ino, Kind, Tree};
use std::collections::BTreeSet;

/// The most entries of directories that are examined for one change.
const SCAN_MAX: usize = 1024;

/// What a change means for the paths to other inodes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PathEffect {
    /// It alters the paths to these inodes, if any.
    LeadsTo(BTreeSet<Ino>),
    /// It may alter the path to any inode.
    Any,
}

impl PathEffect {
    /// Returns the effect of the tree's last entry.
    pub(crate) fn of(tree: &Tree, changes: &[Change]) -> PathEffect {
        let is_file = |ino| tree.attributes(ino).is_some_and(|it| it.kind == Kind::File);
        let mut named = Vec::new();

        for change in changes {
            match *change {
                Change::Added { ino, .. } | Change::Replaced { new: ino, .. } => named.push(ino),
                Change::Moved { ino, .. } if !is_file(ino) => return PathEffect::Any,
                _ => {}
            }
        }

        if tree.access_changes().iter().any(|directory| !named.contains(directory)) {
            return PathEffect::Any;
        }
        PathEffect::behind(tree, named)
    }

    pub(crate) fn is_none(&self) -> bool {
        matches!(self, PathEffect::LeadsTo(inodes) if inodes.is_empty())
    }

    fn behind(tree: &Tree, mut pending: Vec<Ino>) -> PathEffect {
        let mut inodes = BTreeSet::new();
        let mut scanned = 0;

        while let Some(ino) = pending.pop() {
            let leads_on = tree.attributes(ino).is_some_and(|it| it.leads_to_others());
            if !inodes.insert(ino) || !leads_on {
                continue;
            }

            let before = pending.len();
            pending.extend(tree.entry_inodes(ino).take(SCAN_MAX + 1));
            scanned += pending.len() - before;

            if scanned > SCAN_MAX || tree.symlink_target(ino).is_ok() {
                return PathEffect::Any;
            }
        }
        PathEffect::LeadsTo(inodes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::znodes::tests::fixture::{Fixture, create, delete, set};
    use crate::tree::znodes::{AclList, Operation, Permissions};
    use crate::tree::{LEVEL, NewNode, entry};

    /// Returns the effect of the last entry that `change` makes, as the number of its inodes.
    fn effect(it: &mut Fixture, change: impl FnOnce(&mut Fixture)) -> Option<usize> {
        let mut tree = it.tree.clone();
        change(it);
        let (stamp, proposal) = entry::decode(it.log.last().unwrap(), LEVEL).unwrap();
        let outcome = tree.apply(tree.zxid() + 1, stamp, &proposal);

        match PathEffect::of(&tree, &outcome.changes) {
            PathEffect::LeadsTo(inodes) => Some(inodes.len()),
            PathEffect::Any => None,
        }
    }

    #[test]
    fn a_request_of_a_zookeeper_client_concerns_only_its_znodes() {
        let mut it = Fixture::new();
        let mut run =
            |operations: Vec<Operation>| effect(&mut it, |it| it.run(operations).unwrap());
        let set_acl = Operation::SetAcl {
            path: "/a".into(),
            acl: AclList::world(Permissions::READ),
            version: -1,
        };

        assert_eq!(run(vec![create("/a"), create("/b")]), Some(2));
        // The znode becomes a directory with a data file.
        assert_eq!(run(vec![create("/a/c")]), Some(3));
        assert_eq!(run(vec![set("/a", "x"), delete("/b")]), Some(0));
        assert_eq!(run(vec![create("/a/d"), set_acl]), None);
    }

    #[test]
    fn a_link_and_a_moved_directory_lead_anywhere() {
        let mut it = Fixture::new();
        it.make("/d", NewNode::Directory, 0o755).unwrap();
        it.make("/d/f", NewNode::File, 0o644).unwrap();
        let link = NewNode::Symlink { target: b"d"[..].into() };

        assert_eq!(effect(&mut it, |it| _ = it.make("/l", link, 0o777)), None);
        assert_eq!(effect(&mut it, |it| _ = it.rename("/d", "/e")), None);
        assert_eq!(effect(&mut it, |it| _ = it.rename("/e/f", "/f")), Some(1));
    }
}
