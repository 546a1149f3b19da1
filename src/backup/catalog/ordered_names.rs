//! Remembers the order of long lists of snapshots. One backup asks for it dozens of times.

use crate::backup_api::snapshots::in_order;
use crate::tree::{Ino, Tree, Zxid};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// A shorter list is sorted each time.
const NAMES_MIN: usize = 32;
const LISTS_MAX: usize = 16;

#[derive(Default)]
pub(super) struct OrderedNames(Mutex<VecDeque<List>>);

struct List {
    directory: Ino,
    /// The last change to the directory's entries.
    changed: Option<Zxid>,
    names: Arc<[String]>,
}

impl OrderedNames {
    /// Returns the names in a node's `snapshots/`, oldest first.
    pub fn of(&self, tree: &Tree, directory: Ino) -> Arc<[String]> {
        let changed = tree.attributes(directory).map(|found| found.pzxid);
        let is_current = |list: &&List| list.directory == directory && list.changed == changed;
        if let Some(list) = self.0.lock().iter().find(is_current) {
            return Arc::clone(&list.names);
        }

        let names: Arc<[_]> = in_order(tree, directory).into_iter().map(|(_, name)| name).collect();
        if names.len() >= NAMES_MIN {
            let mut lists = self.0.lock();
            lists.retain(|list| list.directory != directory);
            lists.push_front(List { directory, changed, names: Arc::clone(&names) });
            lists.truncate(LISTS_MAX);
        }
        names
    }
}
