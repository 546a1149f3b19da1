//! The contents of a `backup` directory at the moment of a snapshot.

use super::SpooledBackups;
use super::files::SpoolFile;
use super::frozen::FrozenFile;
use super::local::{Holds, Whereabouts};
use crate::tree::{Attributes, DataMark, FileVersion, Ino, Kind, StoredData, Tree};
use foldhash::{HashMap, HashSet};
use std::sync::Arc;

/// One name in or below the directory.
pub(super) struct Item<'a> {
    pub depth: u32,
    pub name: &'a [u8],
    /// The position of its directory among the items.
    parent: Option<usize>,
    /// The position of the next hard link to the same file.
    next_link: Option<usize>,
    pub attributes: Attributes,
    /// Set for the first name of a regular file.
    pub file: Option<Box<FileItem>>,
    /// The stand-in of this name alone, if it is one of several hard links that cannot share one.
    pub stand_in: Option<Box<FileVersion>>,
}

pub(super) struct FileItem {
    pub in_tree: DataMark,
    /// The mark that it is to have after the snapshot, but for the name of new data.
    pub mark: DataMark,
    pub source: Source,
    /// The local copy, if it is current, and the count of its changes.
    pub local: Option<(Arc<SpoolFile>, u64)>,
    /// Set if the local copy is to be sent.
    pub frozen: Option<FrozenFile>,
}

/// Where the present data of a file is.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Source {
    Spool,
    Snapshot(StoredData),
    /// It was written without a mount, as by `keepfs file put --cluster`.
    Tree,
    /// Its writer has gone away.
    Nowhere,
}

impl SpooledBackups {
    /// Lists a directory recursively. Each directory is followed by its entries, sorted by name.
    /// The local copies of unstored and of `lacking` data are frozen.
    pub(super) fn items<'a>(
        &self,
        tree: &'a Tree,
        directory: Ino,
        lacking: &HashSet<StoredData>,
    ) -> Vec<Item<'a>> {
        let list = |directory: Ino, depth: u32, parent: Option<usize>| {
            let mut entries = Vec::from_iter(tree.entries(directory));
            entries.sort_unstable_by(|one, other| other.cmp(one));
            entries.into_iter().map(move |(name, ino)| (name, ino, depth, parent))
        };
        let mut pending = Vec::from_iter(list(directory, 0, None));
        let mut items: Vec<Item<'a>> = Vec::with_capacity(pending.len());
        let mut last_links = HashMap::default();

        while let Some((name, ino, depth, parent)) = pending.pop() {
            let attributes = tree.attributes(ino).filter(|it| it.kind != Kind::Socket);
            let Some(attributes) = attributes else { continue };
            if attributes.is_directory() {
                pending.extend(list(ino, depth + 1, Some(items.len())));
            }

            let is_linked = attributes.is_file() && attributes.links > 1;
            let previous = is_linked.then(|| last_links.insert(ino, items.len())).flatten();
            if let Some(previous) = previous {
                items[previous].next_link = Some(items.len());
            }

            let is_first = attributes.is_file() && previous.is_none();
            let file = is_first.then(|| Box::new(self.file_item(tree, &attributes, lacking)));
            items.push(Item {
                depth,
                name,
                parent,
                next_link: None,
                attributes,
                file,
                stand_in: None,
            });
        }
        items
    }

    fn file_item(&self, tree: &Tree, file: &Attributes, lacking: &HashSet<StoredData>) -> FileItem {
        let in_tree = tree.data_mark(file.ino);
        let spooled = self.core.view.spooled.get(file.ino);
        let mut local = spooled.as_ref().map(|it| it.local.lock());
        let holds = local.as_ref().map_or(Holds::Nothing, |it| it.holds);

        let (source, has_copy) = match holds.whereabouts(in_tree, self.id) {
            _ if file.size > 0 => (Source::Tree, false),
            Whereabouts::Here => (Source::Spool, true),
            Whereabouts::Cached(data) if lacking.contains(&data) => (Source::Spool, true),
            Whereabouts::Cached(data) => (Source::Snapshot(data), true),
            Whereabouts::InSnapshot(data) => (Source::Snapshot(data), false),
            Whereabouts::Elsewhere => (Source::Nowhere, false),
        };

        // Another host has taken the file over, so the local copy must never get a mark again.
        if let Some((spooled, local)) = spooled.as_ref().zip(local.as_mut()).filter(|_| !has_copy) {
            spooled.outdate(local);
        }

        let copy = spooled.as_ref().zip(local.as_deref_mut()).filter(|_| has_copy);
        let (local, frozen) = copy.map_or((None, None), |(spooled, local)| {
            let frozen = (source == Source::Spool).then(|| FrozenFile::new(spooled, local));
            (Some((Arc::clone(spooled), local.changes)), frozen)
        });
        FileItem { in_tree, mark: holds.mark(in_tree, self.id), source, local, frozen }
    }
}

/// Returns the path of the item at `position`, from `backup` down.
pub(super) fn path_of(items: &[Item<'_>], position: usize) -> Vec<u8> {
    Vec::from_iter(lineage(items, position).map(|it| it.name)).join(&b'/')
}

/// Returns the attributes of the directories above that item, from the top down.
pub(super) fn directories_above(items: &[Item<'_>], position: usize) -> Vec<Attributes> {
    let depth = items[position].depth as usize;
    lineage(items, position).take(depth).map(|it| it.attributes).collect()
}

fn lineage<'a, 't>(items: &'a [Item<'t>], position: usize) -> impl Iterator<Item = &'a Item<'t>> {
    let upward = std::iter::successors(Some(&items[position]), |it| Some(&items[it.parent?]));
    Vec::from_iter(upward).into_iter().rev()
}

/// Returns the positions of all names of the file whose first name is at `position`.
pub(super) fn names_of(items: &[Item<'_>], position: usize) -> impl Iterator<Item = usize> {
    std::iter::successors(Some(position), |it| items[*it].next_link)
}

/// Returns the paths of those names.
pub(super) fn paths_of(items: &[Item<'_>], position: usize) -> impl Iterator<Item = Vec<u8>> {
    names_of(items, position).map(|it| path_of(items, it))
}
