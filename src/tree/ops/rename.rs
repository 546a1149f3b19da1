//! Rename, including `RENAME_NOREPLACE` and `RENAME_EXCHANGE`, with Linux semantics.

use crate::limits::DEPTH_MAX;
use crate::tree::inode::{Body, Inode};
use crate::tree::space::NameCharge;
use crate::tree::txn::{INODE_EXISTS, Txn};
use crate::tree::types::cookie_key::Cookie;
use crate::tree::types::name::{check_name, check_new_name};
use crate::tree::{Change, Ino, Name, Refusal, RenameMode, Reply, Role};

/// The source or destination of a rename.
#[derive(Clone)]
pub(crate) struct EntryPath {
    pub parent: Ino,
    pub name: Name,
}

/// An existing directory entry.
#[derive(Clone, Copy)]
pub(crate) struct ResolvedEntry {
    pub cookie: Cookie,
    pub ino: Ino,
    pub is_directory: bool,
}

impl Txn<'_> {
    pub fn rename(
        &mut self,
        from: Ino,
        name: &Name,
        to: Ino,
        new_name: &Name,
        mode: RenameMode,
    ) -> Result<Reply, Refusal> {
        check_name(name)?;
        check_new_name(to, new_name)?;
        let from = EntryPath { parent: from, name: name.clone() };
        let to = EntryPath { parent: to, name: new_name.clone() };
        self.check_directories(&from, &to)?;
        let moved = self.resolve_entry(&from)?.ok_or(Refusal::NotFound)?;
        if matches!(mode, RenameMode::Claim(expected) if expected != moved.ino) {
            return Err(Refusal::NotFound);
        }
        let target = self.resolve_entry(&to)?;
        self.check_moved(&from, moved, &to)?;
        if mode == RenameMode::Exchange {
            let other = target.ok_or(Refusal::NotFound)?;
            self.check_moved(&to, other, &from)?;
            self.exchange(&from, moved, &to, other);
            return Ok(Reply::Done);
        }
        if mode.takes_nothing() {
            self.check_name_is_free(to.parent, &to.name)?;
        }
        if let Some(target) = target {
            if target.ino == moved.ino {
                return Ok(Reply::Done);
            }
            self.check_replaced(moved, target)?;
            self.check_may_remove_name(to.parent, target.ino)?;
        } else {
            let growth = to.name.len().saturating_sub(from.name.len());
            let old_name = Some(NameCharge::new(from.parent, &from.name));
            self.check_arrival(moved.ino, old_name, NameCharge::new(to.parent, &to.name))?;
            self.check_tree_space(0, growth as u64)?;
        }
        self.check_znode_move(moved.ino, &from, &to)?;
        self.move_entry(&from, moved, &to, target);
        self.claim(&from, &to, moved.ino);
        Ok(Reply::Done)
    }

    /// Checks that both directories allow a rename. Nothing moves into or out of a lock queue, and
    /// `ephemeral` and `queue` directories require a live session.
    fn check_directories(&self, from: &EntryPath, to: &EntryPath) -> Result<(), Refusal> {
        let source = self.directory(from.parent)?;
        let target = self.linked_directory(to.parent)?;
        let roles = [source.state.role, target.state.role];
        if roles.into_iter().any(Role::has_tickets) {
            return Err(Refusal::NotPermitted);
        }
        if roles.into_iter().any(|role| matches!(role, Role::Ephemeral | Role::Queue)) {
            self.live_session()?;
        }
        Ok(())
    }

    fn resolve_entry(&self, path: &EntryPath) -> Result<Option<ResolvedEntry>, Refusal> {
        let found = self.directory(path.parent)?.entries.find(&path.name);
        found
            .map(|(cookie, ino)| {
                Ok(ResolvedEntry { cookie, ino, is_directory: self.inode(ino)?.is_directory() })
            })
            .transpose()
    }

    /// Checks that `moved` may be renamed to `to`.
    fn check_moved(
        &self,
        from: &EntryPath,
        moved: ResolvedEntry,
        to: &EntryPath,
    ) -> Result<(), Refusal> {
        if moved.ino.is_built_in() {
            return Err(Refusal::Busy);
        }
        if moved.is_directory {
            if self.is_within(to.parent, moved.ino)? {
                return Err(Refusal::Invalid);
            }
            self.check_directory_move(moved.ino, to.parent)?;
        }
        self.check_not_reserved(moved.ino)?;
        self.check_single_claim(moved.ino, Some((from.parent, moved.cookie)), to.parent)?;
        let inode = self.inode(moved.ino)?;
        if matches!(inode.body, Body::Stream(_)) {
            return Err(Refusal::NotPermitted);
        }
        self.check_destination(inode, to.parent, &to.name)?;
        self.check_crossing(moved.ino, from.parent, to.parent)
    }

    /// Checks that `moved` may replace `target`.
    fn check_replaced(&self, moved: ResolvedEntry, target: ResolvedEntry) -> Result<(), Refusal> {
        match (moved.is_directory, target.is_directory) {
            _ if target.ino.is_built_in() => Err(Refusal::Busy),
            (true, false) => Err(Refusal::NotADirectory),
            (false, true) => Err(Refusal::IsADirectory),
            (true, true) if !self.directory(target.ino)?.entries.is_empty() => {
                Err(Refusal::NotEmpty)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether `directory` is `ancestor` or one of its descendants.
    ///
    /// # Errors
    /// `NameTooLong` if it is nested more than [`DEPTH_MAX`] levels deep.
    pub fn is_within(&self, mut directory: Ino, ancestor: Ino) -> Result<bool, Refusal> {
        for _ in 0..DEPTH_MAX {
            if directory == ancestor {
                return Ok(true);
            }
            match self.tree.parent(directory) {
                Some(parent) if parent != directory => directory = parent,
                _ => return Ok(false),
            }
        }
        Err(Refusal::NameTooLong)
    }

    /// Moves an entry, replacing `target` if given. The caller must have validated the move.
    pub fn move_entry(
        &mut self,
        from: &EntryPath,
        moved: ResolvedEntry,
        to: &EntryPath,
        target: Option<ResolvedEntry>,
    ) {
        self.remove_entry(from.parent, moved.cookie);
        match target {
            Some(target) => self.replace_entry(to.parent, target.cookie, moved.ino),
            None => self.add_entry(to.parent, &to.name, moved.ino),
        }
        self.reparent(moved.ino, to.parent);
        self.emit_moved(from, to, moved.ino);
        let moved_directories = i32::from(moved.is_directory);
        let replaced = i32::from(target.is_some_and(|target| target.is_directory));
        if from.parent == to.parent {
            self.touch_listing(from.parent, -replaced);
        } else {
            self.touch_listing(from.parent, -moved_directories);
            self.touch_listing(to.parent, moved_directories - replaced);
        }
        if let Some(target) = target {
            self.release_name(target.ino);
        }
    }

    fn exchange(
        &mut self,
        from: &EntryPath,
        moved: ResolvedEntry,
        to: &EntryPath,
        other: ResolvedEntry,
    ) {
        if moved.ino == other.ino {
            return;
        }
        self.replace_entry(from.parent, moved.cookie, other.ino);
        self.replace_entry(to.parent, other.cookie, moved.ino);
        self.reparent(moved.ino, to.parent);
        self.reparent(other.ino, from.parent);
        self.emit_moved(from, to, moved.ino);
        self.emit_moved(to, from, other.ino);
        let gain = i32::from(other.is_directory) - i32::from(moved.is_directory);
        if from.parent == to.parent {
            self.touch_listing(from.parent, 0);
        } else {
            self.touch_listing(from.parent, gain);
            self.touch_listing(to.parent, -gain);
        }
    }

    /// Updates the `ctime` and the quotas of a moved inode and, for a directory, its parent.
    fn reparent(&mut self, ino: Ino, parent: Ino) {
        self.settle_quotas(ino);
        let now = self.now();
        let inode = self.tree.inodes.get_mut(ino).expect(INODE_EXISTS);
        inode.ctime = now;
        if let Some(directory) = Inode::directory_mut(inode) {
            directory.state.parent = parent;
        }
        self.emit(Change::Attributes { ino });
    }

    fn emit_moved(&mut self, from: &EntryPath, to: &EntryPath, ino: Ino) {
        self.emit(Change::Moved {
            from: from.parent,
            name: from.name.clone(),
            to: to.parent,
            new_name: to.name.clone(),
            ino,
        });
    }
}
