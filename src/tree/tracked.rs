//! [`Tracked`]: the maps of inodes and znodes, which supply the before-images of the history.

use super::Ino;
use super::inode::{Body, Inode};
use crate::util::cow_map::CowMap;
use std::ops::Deref;
use std::sync::Arc;

/// A value of a [`Tracked`] map.
pub(super) trait BeforeImage: Clone {
    /// Returns the copy to keep before the value changes.
    fn before_image(&self) -> Self {
        self.clone()
    }
}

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

/// A map that can keep the earlier values of what changes, so that no command can forget to.
pub(super) struct Tracked<V> {
    map: CowMap<Ino, V, 64>,
    /// `None` while the tree does not record.
    before: Option<Vec<(Ino, Option<V>)>>,
}

impl<V: BeforeImage> Tracked<V> {
    pub fn start_tracking(&mut self) {
        self.before = Some(Vec::new());
    }

    pub fn get_mut(&mut self, ino: Ino) -> Option<&mut V> {
        let value = self.map.get_mut(ino)?;
        Self::note(&mut self.before, ino, Some(value));
        Some(value)
    }

    pub fn insert(&mut self, ino: Ino, value: V) -> Option<V> {
        let old = self.map.insert(ino, value);
        Self::note(&mut self.before, ino, old.as_ref());
        old
    }

    pub fn remove(&mut self, ino: Ino) -> Option<V> {
        self.map.remove(ino).inspect(|old| Self::note(&mut self.before, ino, Some(old)))
    }

    fn note(before: &mut Option<Vec<(Ino, Option<V>)>>, ino: Ino, value: Option<&V>) {
        // Most entries change up to four inodes repeatedly. `drain` drops any other duplicates.
        if let Some(before) = before
            && before.iter().rev().take(4).all(|(noted, _)| *noted != ino)
        {
            before.push((ino, value.map(V::before_image)));
        }
    }

    /// Calls `each` with the earlier value of what changed since the last call, and the map.
    pub fn drain(&mut self, mut each: impl FnMut(Ino, Option<V>, &CowMap<Ino, V, 64>)) {
        let Some(before) = &mut self.before else { return };
        before.sort_by_key(|(ino, _)| *ino);
        before.dedup_by_key(|(ino, _)| *ino);
        before.drain(..).for_each(|(ino, old)| each(ino, old, &self.map));
    }
}

impl<V> Deref for Tracked<V> {
    type Target = CowMap<Ino, V, 64>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl<V: Clone> Default for Tracked<V> {
    fn default() -> Self {
        Tracked { map: CowMap::new(), before: None }
    }
}

/// A clone does not record.
impl<V: Clone> Clone for Tracked<V> {
    fn clone(&self) -> Self {
        Tracked { map: self.map.clone(), before: None }
    }
}
