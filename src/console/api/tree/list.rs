//! Lists one page of a directory, sorted by name.
//!
//! The tree keeps names in hash order. One pass over them selects the page, so a large directory is
//! neither sorted nor copied, and only the inodes on the page are read.

use super::entry::Entry;
use super::pattern::Pattern;
use super::view::{TreePath, View, row_limit};
use crate::console::reply::{self, Reply};
use crate::console::{call::Call, name::Name};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    path: TreePath,
    filter: Option<String>,
    from: Option<Name>,
    limit: Option<usize>,
}

#[derive(Serialize)]
struct Listing {
    entries: Vec<Entry>,
    total: usize,
    offset: usize,
    previous: Option<Name>,
    next: Option<Name>,
}

/// Counts the items that it is offered, and keeps the `limit` smallest.
struct Smallest<T> {
    kept: BinaryHeap<T>,
    limit: usize,
    count: usize,
}

impl<T: Ord> Smallest<T> {
    fn new(limit: usize) -> Smallest<T> {
        Smallest { kept: BinaryHeap::new(), limit, count: 0 }
    }

    fn offer(&mut self, item: T) {
        self.count += 1;
        if self.count <= self.limit {
            self.kept.push(item);
        } else if self.kept.peek().is_some_and(|largest| item < *largest) {
            self.kept.pop();
            self.kept.push(item);
        }
    }
}

/// Returns one page of a directory, sorted by the bytes of the names. Paging misses and repeats no
/// entry that exists throughout.
///
/// | Parameter | Meaning |
/// |---|---|
/// | `filter` | Only names that contain this text, ignoring case. At most 255 bytes. |
/// | `from`, `limit` | The name at which the page starts, and its length |
///
/// | Field | Meaning |
/// |---|---|
/// | `entries` | The entries |
/// | `total`, `offset` | The number of matching names, and how many come before the page |
/// | `previous`, `next` | The `from` of the neighboring pages, or null |
pub(super) fn list(call: &Call) -> Reply {
    let Query { path, filter, from, limit } = call.query()?;
    let limit = row_limit(limit)?;
    let mut filter = filter.as_deref().map(Pattern::new).transpose()?;
    let view = View::to_read(call, &path);
    let (tree, directory) = (&view.tree, view.open_directory(&path)?);
    let (mut before, mut after) = (Smallest::new(limit), Smallest::new(limit + 1));
    let names =
        tree.names(directory).filter(|name| filter.as_mut().is_none_or(|it| it.is_in(name)));
    names.for_each(|name| match &from {
        Some(Name(from)) if name < from.as_slice() => before.offer(Reverse(name)),
        _ => after.offer(name),
    });
    let names = after.kept.into_sorted_vec();
    let entries = names.iter().take(limit).filter_map(|name| {
        let inode = tree.attributes(tree.lookup(directory, name).ok()?)?;
        Some(Entry::new(&view, path.child(name), &inode))
    });
    let listing = Listing {
        entries: entries.collect(),
        total: before.count + after.count,
        offset: before.count,
        previous: before.kept.pop().map(|Reverse(name)| name.into()),
        next: names.get(limit).map(|name| Name::from(*name)),
    };

    drop(view);
    reply::json(&listing)
}
