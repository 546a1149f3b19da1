//! [`Tracked`]: the maps that supply before-images, for the history and for projections.

use super::Ino;
use super::inode::{Body, Inode};
use crate::util::cow_map::{CowMap, Key};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

/// A value of a [`Tracked`] map.
pub(super) trait BeforeImage: Clone {
    /// Returns the copy to keep before the value changes.
    fn before_image(&self) -> Self {
        self.clone()
    }
}

impl<T> BeforeImage for Arc<T> {}

impl BeforeImage for Inode {
    /// Leaves out a directory's entries. If they were shared, the change would have to copy them.
    fn before_image(&self) -> Inode {
        let mut image = self.clone();
        if let Some(directory) = self.directory() {
            image.body = Body::Directory(Arc::new(directory.without_entries()));
        }
        image
    }
}

/// The earlier values of what has changed; `None` for a new key.
pub(super) type Earlier<V, K = Ino> = BTreeMap<K, Option<V>>;

/// Before-images in the order of the changes, or `None` while nobody reads them.
type Log<V, K> = Option<Vec<(K, Option<V>)>>;

/// A map that can keep the earlier values of what changes, so that no command can forget to.
pub(super) struct Tracked<V, K = Ino> {
    map: CowMap<K, V, 64>,
    /// The history's log, and that of the projections.
    logs: [Log<V, K>; 2],
}

const HISTORY: usize = 0;
const PROJECTIONS: usize = 1;

impl<V: BeforeImage, K: Key> Tracked<V, K> {
    pub fn start_tracking(&mut self) {
        self.logs[HISTORY] = Some(Vec::new());
    }

    pub fn is_watched(&self) -> bool {
        self.logs[PROJECTIONS].is_some()
    }

    /// Starts or stops keeping values for [`Tracked::take_watched`].
    pub fn set_watched(&mut self, is_watched: bool) {
        self.logs[PROJECTIONS] = is_watched.then(Vec::new);
    }

    pub fn get_mut(&mut self, key: K) -> Option<&mut V> {
        let value = self.map.get_mut(key)?;
        Self::note(&mut self.logs, key, Some(value));
        Some(value)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.map.insert(key, value);
        Self::note(&mut self.logs, key, old.as_ref());
        old
    }

    pub fn remove(&mut self, key: K) -> Option<V> {
        self.map.remove(key).inspect(|old| Self::note(&mut self.logs, key, Some(old)))
    }

    fn note(logs: &mut [Log<V, K>; 2], key: K, value: Option<&V>) {
        for log in logs.iter_mut().flatten() {
            // Most entries change up to four inodes repeatedly. Readers drop any other duplicates.
            if log.iter().rev().take(4).all(|(noted, _)| *noted != key) {
                log.push((key, value.map(V::before_image)));
            }
        }
    }

    /// Calls `each` with the earlier value of what changed since the last call, and the map.
    pub fn drain(&mut self, mut each: impl FnMut(K, Option<V>, &CowMap<K, V, 64>)) {
        let Some(before) = &mut self.logs[HISTORY] else { return };
        before.sort_by_key(|(key, _)| *key);
        before.dedup_by_key(|(key, _)| *key);
        before.drain(..).for_each(|(key, old)| each(key, old, &self.map));
    }

    /// Like [`Tracked::drain`], for the projections.
    pub fn take_watched(&mut self) -> Earlier<V, K> {
        let mut earlier = Earlier::new();
        for (key, old) in self.logs[PROJECTIONS].iter_mut().flat_map(|log| log.drain(..)) {
            earlier.entry(key).or_insert(old);
        }
        earlier
    }
}

impl<V, K> Deref for Tracked<V, K> {
    type Target = CowMap<K, V, 64>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<V, K> From<CowMap<K, V, 64>> for Tracked<V, K> {
    fn from(map: CowMap<K, V, 64>) -> Self {
        Tracked { map, logs: [None, None] }
    }
}

impl<V: Clone, K: Key> Default for Tracked<V, K> {
    fn default() -> Self {
        CowMap::new().into()
    }
}

/// A clone does not record.
impl<V: Clone, K: Key> Clone for Tracked<V, K> {
    fn clone(&self) -> Self {
        self.map.clone().into()
    }
}

impl<V: Clone + PartialEq, K: Key> PartialEq for Tracked<V, K> {
    fn eq(&self, other: &Self) -> bool {
        self.map == other.map
    }
}

impl<V: Clone + fmt::Debug, K: Key + fmt::Debug> fmt::Debug for Tracked<V, K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.map.fmt(f)
    }
}
