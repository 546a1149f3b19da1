//! What the helper is shown instead of the tree.

use crate::mount::control;
use crate::tree::{Ino, Kind, Name, Tree};

/// The names in question as they were before the change; everything else is as in the tree.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Scene {
    /// `None`: the name means nothing.
    pub names: Vec<((Ino, Name), Option<Shown>)>,
    /// Directories of those names that have no path any more: see [`detour`].
    pub gone: Vec<Ino>,
    /// It holds only as long as nothing is mounted or unmounted.
    pub minds_mounts: bool,
    /// What the helper makes.
    pub made: Option<Shown>,
    /// What names meant in the tree when it was decided to tell of them.
    pub names_now: Vec<((Ino, Name), Option<Ino>)>,
    /// The names that the kernel has asked for since.
    pub asked: Vec<(Ino, Name)>,
    /// The kernel was told that the removal or the move is done.
    pub is_done: bool,
}

/// An inode, which may be no more.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Shown {
    pub ino: Ino,
    pub kind: Kind,
    /// The name is gone: the inode had one link more than it has.
    pub is_removed: bool,
}

/// Below the first inode that is made, and none of those that are there from the start.
const STAND_IN: Ino = Ino(Ino::FIRST_FREE.0 - 1);

impl Scene {
    /// The same names, of an inode that there never is: the kernel leaves the true one where it is.
    pub fn with_stand_in(mut self) -> Scene {
        let named = self.names.iter_mut().filter_map(|(_, shown)| shown.as_mut());
        named.chain(&mut self.made).for_each(|shown| shown.ino = STAND_IN);
        self
    }

    /// To be asked while the kernel lets nobody of this host change these names.
    pub fn is_current(&self, tree: &Tree) -> bool {
        self.names_now.iter().all(|(at, ino)| tree.lookup(at.0, &at.1).ok() == *ino)
    }

    /// Whether the kernel was shown each name that means something else by now. Else it goes by one
    /// that it remembers, and would take what lives for removed. Of a move it has to be shown
    /// both: what it remembers under one name, it would remember as long under the other.
    pub fn was_seen(&self, tree: &Tree) -> bool {
        let is_move = self.names.len() > 1;
        self.names.iter().all(|(at, shown)| {
            let is_true = || tree.lookup(at.0, &at.1).ok() == shown.map(|it| it.ino);
            self.asked.contains(at) || (!is_move && is_true())
        })
    }

    /// Whether the kernel goes by what it remembers of the first name of a move, and that is what
    /// the second one is shown as: it would take both for one file, and do nothing.
    pub fn is_mistaken(&self, tree: &Tree) -> bool {
        let [(from, _), (to, Some(other))] = &self.names[..] else { return false };
        !self.asked.contains(from)
            && self.asked.contains(to)
            && tree.lookup(from.0, &from.1) == Ok(other.ino)
    }

    pub fn moves_directory(&self) -> bool {
        let [(_, one), (_, other)] = &self.names[..] else { return false };
        one.iter().chain(other).any(|it| it.kind == Kind::Directory)
    }

    /// The two directories between which a directory moves.
    pub fn crossing(&self) -> Option<[Ino; 2]> {
        let [(from, _), (to, _)] = &self.names[..] else { return None };
        (self.moves_directory() && from.0 != to.0).then_some([from.0, to.0])
    }

    /// What `name` in `parent` means here; `None`: the tree knows.
    pub fn lookup(&mut self, parent: Ino, name: &[u8]) -> Option<Option<Shown>> {
        let is_detour = |gone: &Shown| parent == control::DIRECTORY && *detour(gone.ino) == *name;
        if let Some(gone) = self.gone().find(is_detour) {
            return Some(Some(gone));
        }
        let is_it = |(at, _): &&((Ino, Name), _)| at.0 == parent && *at.1 == *name;
        let (at, shown) = self.names.iter().find(is_it)?;
        self.asked.push(at.clone());
        Some(*shown)
    }

    /// How an inode is shown, if it is.
    pub fn shown(&self, ino: Ino) -> Option<Shown> {
        let named = self.names.iter().filter_map(|(_, shown)| *shown);
        self.gone().chain(named).find(|shown| shown.ino == ino)
    }

    fn gone(&self) -> impl Iterator<Item = Shown> {
        self.gone.iter().map(|ino| Shown { ino: *ino, kind: Kind::Directory, is_removed: true })
    }
}

/// The name in `.keepfs` by which the helper, and nobody else, comes to what was removed.
/// Watchers hold inodes, so any way there will do.
pub fn detour(ino: Ino) -> Name {
    format!("removed-{}", ino.0).as_bytes().into()
}
