//! What can be told of entries that a snapshot jumped over. The tree says of each inode when it was
//! made and last written; what was removed or renamed has left no trace but in its directory.

use super::event::{Event, Place, places};
use super::pending::Heard;
use crate::mount::Mount;
use crate::tree::{Attributes, Ino, Kind, Zxid};
use std::ops::RangeInclusive;

/// The tree is held for so many names of a directory at a time.
const NAMES_AT_ONCE: usize = 4096;

/// What became of all that the kernel holds, and of the names in it, in these entries.
pub fn missed(mount: &Mount, entries: RangeInclusive<Zxid>) -> Vec<Heard> {
    if !mount.replay.is_open() {
        return Vec::new();
    }
    let mut missed = Missed { mount, entries, events: Vec::new() };
    let root = mount.view.root;
    let held = mount.memory.inodes.all().into_iter().filter(|ino| *ino != root);
    held.chain([root]).for_each(|ino| missed.add_held(ino));
    missed.events.sort_by_key(|(zxid, _)| *zxid);
    missed.events.into_iter().map(|(_, event)| Heard::Foreign(event)).collect()
}

struct Missed<'a> {
    mount: &'a Mount,
    entries: RangeInclusive<Zxid>,
    events: Vec<(Zxid, Event)>,
}

impl Missed<'_> {
    fn add_held(&mut self, ino: Ino) {
        let mount = self.mount;
        let tree = mount.cluster.tree();
        let Some(held) = tree.attributes(ino).filter(|_| mount.view.has(ino, &tree)) else {
            return;
        };
        for at in places(ino, &tree) {
            if held.kind == Kind::Directory && self.entries.contains(&held.pzxid) {
                self.events.push((held.pzxid, Event::Touched { at, ino, kind: held.kind }));
            } else if !mount.memory.inodes.is_known(at.0) {
                self.add_name(at, &held);
            }
        }
        drop(tree);
        let mut next = (held.kind == Kind::Directory).then_some(0);
        while let Some(cookie) = next {
            next = self.add_names(ino, cookie);
        }
    }

    /// Some of a directory's names after `cookie`; where to go on, if there may be more.
    fn add_names(&mut self, directory: Ino, mut cookie: u64) -> Option<u64> {
        let tree = self.mount.cluster.tree();
        let mut left = NAMES_AT_ONCE;
        let listed = tree.list(directory, cookie, &mut |entry| {
            if let Some(named) = tree.attributes(entry.ino) {
                self.add_name((directory, entry.name.into()), &named);
            }
            (cookie, left) = (entry.cookie, left - 1);
            left > 0
        });
        (listed.is_ok() && left == 0).then_some(cookie)
    }

    fn add_name(&mut self, at: Place, named: &Attributes) {
        let Attributes { ino, kind, czxid, mzxid, .. } = *named;
        let is_new = self.entries.contains(&czxid);
        if is_new {
            self.events.push((czxid, Event::Made { at: at.clone(), ino, kind }));
        }
        if kind == Kind::File && self.entries.contains(&mzxid) && (!is_new || named.size > 0) {
            self.events.push((mzxid, Event::Written { at, ino, kind }));
        }
    }
}
