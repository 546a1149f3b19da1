//! Finds the inodes to which a change has altered a path.
//!
//! A mount that does not show such a change yet may not find those inodes, or may find them for
//! the wrong users. A later change to one of them is therefore not visible there either. Changes to
//! all other inodes are.

use crate::tree::{Change, Ino, Tree};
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

/// An inode, and the directory in which a path has found it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Step {
    parent: Ino,
    ino: Ino,
}

impl PathEffect {
    /// Returns the effect of the tree's last entry, by the names that it has given and the
    /// directories whose permissions it has changed.
    pub(crate) fn of(tree: &Tree, changes: &[Change]) -> PathEffect {
        let named = changes.iter().filter_map(|change| match *change {
            Change::Added { parent, ino, .. } | Change::Replaced { parent, new: ino, .. } => {
                Some(Step { parent, ino })
            }
            _ => None,
        });
        let guarded = tree.access_changes().iter().map(|&ino| Step { parent: ino, ino });

        PathEffect::behind(tree, named.chain(guarded).collect())
    }

    /// Returns the effect of a name for `ino` in `parent`.
    pub(crate) fn of_name(tree: &Tree, parent: Ino, ino: Ino) -> PathEffect {
        PathEffect::behind(tree, vec![Step { parent, ino }])
    }

    pub(crate) fn is_none(&self) -> bool {
        matches!(self, PathEffect::LeadsTo(inodes) if inodes.is_empty())
    }

    fn behind(tree: &Tree, mut pending: Vec<Step>) -> PathEffect {
        let mut inodes = BTreeSet::new();
        let mut followed = BTreeSet::new();
        let mut scanned = 0;

        while let Some(step @ Step { parent, ino }) = pending.pop() {
            inodes.insert(ino);
            let leads_on = tree.attributes(ino).is_some_and(|it| it.leads_to_others());
            if !leads_on || !followed.insert(step) {
                continue;
            }

            let before = pending.len();
            match tree.symlink_target(ino) {
                Ok(target) => match resolve(tree, parent, &target, &mut inodes) {
                    Target::At(step) => pending.push(step),
                    Target::Missing => {}
                    Target::Unknown => return PathEffect::Any,
                },
                Err(_) => {
                    let children = tree.entry_inodes(ino).take(SCAN_MAX + 1);
                    pending.extend(children.map(|child| Step { parent: ino, ino: child }));
                }
            }

            scanned += pending.len() - before;
            if scanned > SCAN_MAX {
                return PathEffect::Any;
            }
        }
        PathEffect::LeadsTo(inodes)
    }
}

enum Target {
    At(Step),
    Missing,
    /// The path may leave the tree, and each host mounts that where it likes.
    Unknown,
}

/// Follows the target of a symbolic link in `directory`. Adds the directories on the way to
/// `passed`, because a change to one of them can lead the link elsewhere.
fn resolve(tree: &Tree, directory: Ino, target: &[u8], passed: &mut BTreeSet<Ino>) -> Target {
    let names = || target.split(|byte| *byte == b'/').filter(|it| !matches!(*it, b"" | b"."));
    if target.starts_with(b"/") || names().any(|name| name == b"..") {
        return Target::Unknown;
    }

    let mut step = Step { parent: directory, ino: directory };
    for name in names() {
        if tree.symlink_target(step.ino).is_ok() {
            return Target::Unknown;
        }

        passed.insert(step.ino);
        match tree.lookup(step.ino, name) {
            Ok(ino) => step = Step { parent: step.ino, ino },
            Err(_) => return Target::Missing,
        }
    }
    Target::At(step)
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
        assert_eq!(run(vec![create("/a/d"), set_acl]), Some(4));
    }

    #[test]
    fn a_cycle_of_links_and_a_large_directory_end_the_search() {
        let mut it = Fixture::new();
        it.make("/d", NewNode::Directory, 0o755).unwrap();
        it.make("/d/up", NewNode::Symlink { target: b"."[..].into() }, 0o777).unwrap();
        assert_eq!(effect(&mut it, |it| _ = it.rename("/d", "/e")), Some(2));

        (0..SCAN_MAX).for_each(|name| _ = it.make(&format!("/e/{name}"), NewNode::File, 0o644));
        assert_eq!(effect(&mut it, |it| _ = it.rename("/e", "/d")), None);
    }
}
