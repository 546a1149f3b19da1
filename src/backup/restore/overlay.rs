//! Restores a `backup` directory from the deliveries of one night, as one tree.

use super::merged::MergedReader;
use super::search::{Skipped, Source};
use crate::backup::model::entry::StoredEntry;
use std::collections::{BTreeMap, BTreeSet};

/// One delivery's entry at a path.
struct Version<'a> {
    snapshot: &'a str,
    found: StoredEntry,
}

/// Adds the files of earlier deliveries to the directory of a later one.
pub(super) struct Overlay<'a> {
    reader: &'a mut MergedReader,
    /// The snapshots that contribute an entry.
    pub used: BTreeSet<String>,
    pub unreadable: Vec<Skipped>,
}

impl<'a> Overlay<'a> {
    /// Replaces the directory of `newest`. `earlier` is ordered newest first.
    pub fn apply(
        reader: &'a mut MergedReader,
        newest: &mut Source,
        earlier: &[Source],
    ) -> Overlay<'a> {
        let all = [&*newest].into_iter().chain(earlier);
        let versions = all.map(|it| Version { snapshot: &it.name, found: it.found.clone() });

        let mut overlay = Overlay { reader, used: BTreeSet::new(), unreadable: Vec::new() };
        newest.found = overlay.merge(versions.collect());
        overlay
    }

    /// The expansion of an archive limits the depth of this recursion.
    fn merge(&mut self, mut versions: Vec<Version<'_>>) -> StoredEntry {
        let newest = versions[0].found.clone();
        self.used.insert(versions[0].snapshot.to_owned());

        // A file replaces all that had its name before.
        let directories = versions.iter().take_while(|it| it.found.entry.is_directory()).count();
        versions.truncate(directories);
        versions.dedup_by(|one, other| one.found.pieces == other.found.pieces);
        if versions.len() <= 1 {
            return newest;
        }

        let mut by_name = BTreeMap::<Vec<u8>, Vec<Version<'_>>>::new();
        for Version { snapshot, found } in versions {
            let entries = self.reader.list_as_stored(&found).unwrap_or_else(|error| {
                self.unreadable.push(Skipped::unreadable(snapshot, &error));
                Vec::new()
            });
            for found in entries {
                by_name
                    .entry(found.entry.name.clone())
                    .or_default()
                    .push(Version { snapshot, found });
            }
        }

        let entries = by_name.into_values().map(|it| self.merge(it)).collect();
        self.reader.directory(newest, entries)
    }
}
