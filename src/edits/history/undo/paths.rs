//! The paths that a command has changed. In a path, each name follows a slash.

use super::grouping::Group;
use crate::edits::graft::ancestors;
use crate::edits::history::changes::Change;
use crate::tree::Zxid;
use std::collections::BTreeMap;

pub(super) fn is_at_or_below(path: &[u8], top: &[u8]) -> bool {
    path.strip_prefix(top).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}

#[derive(Default)]
pub(super) struct ChangedPaths(BTreeMap<Vec<u8>, FirstChanges>);

struct FirstChanges {
    any: Zxid,
    /// The first change of what the name leads to, which affects all paths below it too.
    of_name: Option<Zxid>,
}

impl ChangedPaths {
    pub fn of(group: &Group) -> ChangedPaths {
        let mut paths = ChangedPaths::default();
        for entry in &group.entries {
            for change in &entry.changes {
                paths.add(&change.path, entry.zxid, change.operation.changes_name());
            }
        }
        paths
    }

    pub fn add(&mut self, path: &[u8], zxid: Zxid, changes_name: bool) {
        let first = FirstChanges { any: zxid, of_name: None };
        let first = self.0.entry(path.to_vec()).or_insert(first);

        first.any = first.any.min(zxid);
        if changes_name {
            first.of_name = Some(first.of_name.map_or(zxid, |it| it.min(zxid)));
        }
    }

    /// Returns the paths that are not below another one.
    pub fn topmost(&self) -> impl Iterator<Item = &[u8]> {
        let paths = self.0.keys().map(Vec::as_slice);
        paths.filter(|path| !ancestors(path).any(|above| self.0.contains_key(above)))
    }

    /// Returns the command's first entry that changed the path, or a name above it.
    pub fn first_change(&self, path: &[u8]) -> Option<Zxid> {
        let names_above = ancestors(path).filter_map(|above| self.0.get(above)?.of_name);
        names_above.chain(self.0.get(path).map(|first| first.any)).min()
    }

    /// Returns the command's first entry that changed something which `other` changes too.
    pub fn first_overlap(&self, other: &Change) -> Option<Zxid> {
        let prefix = [&other.path[..], b"/"].concat();
        let below = self.0.range(prefix.clone()..).take_while(|(it, _)| it.starts_with(&prefix));
        let below = other.operation.changes_name().then_some(below).into_iter().flatten();

        below.map(|(_, first)| first.any).chain(self.first_change(&other.path)).min()
    }
}
