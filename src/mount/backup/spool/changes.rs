//! Attaches the commands that change a `backup` directory to its backup. Nothing here blocks.

use super::claims::{Claim, Claimant};
use super::local::Holds;
use super::state::{BusyGuard, SpooledBackup};
use super::{SpooledBackups, backup_directory_of, is_empty, path_below, spill};
use crate::backup_api::delivered_files::NameHash;
use crate::limits::{DIRECTORY_NAMES_MAX, XATTRS_BYTES_MAX};
use crate::mount::backup::{is_backup_name, is_loose_name};
use crate::mount::{Caller, MountCore};
use crate::tree::{
    Command, DATA_XATTR, FENCE_XATTR, Ino, NewNode, Refusal, RenameMode, Reply, Time, TimeOrStamp,
    Tree,
};
use std::sync::Arc;

/// The room that the xattrs of a file must leave for its mark.
const MARK_BYTES_MAX: usize = 256;

/// An in-flight command in a `backup` directory.
pub struct SpoolOperation {
    guard: BusyGuard,
    effect: Effect,
}

/// What a command does if it succeeds.
#[derive(Default)]
struct Effect {
    /// Whether it gives a name, which needs the writer's claim.
    adds: bool,
    creates_file: bool,
    /// Whether the name is not that of a new directory.
    adds_file: bool,
    /// The change in the number of names.
    names: isize,
    /// The inode that loses a name, with that name and the inode's time.
    unlinked: Option<(Ino, NameHash, Time)>,
    /// The inode whose attributes change, and whether it gets a time of the caller's choice.
    changed: Option<(Ino, bool)>,
}

impl SpooledBackups {
    /// Attaches a command to the backup of the directory that it changes, if any.
    ///
    /// # Errors
    /// `CrossDevice` for a link or rename across the `backup` directory's boundary, so that `mv`
    /// copies. `WouldBlock` if the local tree shows that another mount is writing there. `Busy` if
    /// too many backups are unfinished, and `NoSpace` for one name too many.
    pub(crate) fn begin_operation(
        self: &Arc<Self>,
        caller: Caller,
        command: &Command,
    ) -> Result<Option<SpoolOperation>, Refusal> {
        let target = match command {
            Command::Create(create) => create.parent,
            Command::Link { parent, .. }
            | Command::Rename { to: parent, .. }
            | Command::Unlink { parent, .. }
            | Command::RemoveDirectory { parent, .. } => *parent,
            Command::SetAttributes { ino, .. }
            | Command::SetXattr { ino, .. }
            | Command::RemoveXattr { ino, .. } => *ino,
            _ => return Ok(None),
        };

        let tree = self.core.cluster.tree();
        let directory = backup_directory_of(&tree, target);
        check(&tree, command, directory)?;
        let Some(directory) = directory else { return Ok(None) };

        // No snapshot has the directory's own attributes. What the tree will refuse must keep no
        // other host out.
        let effect = Effect::of(&tree, command, directory);
        if effect.changed.is_some_and(|(ino, _)| ino == directory)
            || !self.may_change(&tree, target)
        {
            return Ok(None);
        }
        let is_claimed = self.claimant(&tree, directory, Claim::Writer) == Claimant::Other;
        drop(tree);

        if !effect.adds {
            return Ok(self.join(directory).ok().map(|guard| SpoolOperation { guard, effect }));
        }
        if is_claimed {
            return Err(Refusal::WouldBlock);
        }

        let guard = self.join(directory)?;
        let mut state = guard.0.state.lock();
        if effect.names > 0 && state.names >= DIRECTORY_NAMES_MAX {
            log::warn!("a `backup` directory has {DIRECTORY_NAMES_MAX} names, and takes no more");
            return Err(Refusal::NoSpace);
        }
        state.changes.needs_claim = true;
        drop(state);

        self.ask_for_writers_claim(&guard.0);
        self.update_label(directory);
        let (this, tracking) = (Arc::clone(self), guard.renew());
        self.core.pending.pool.run(move || this.add_writer(&tracking.0, caller.pid, None));
        Ok(Some(SpoolOperation { guard, effect }))
    }

    fn may_change(&self, tree: &Tree, ino: Ino) -> bool {
        self.core.cluster.session().is_none_or(|session| {
            tree.session_may_write(session, ino) && tree.backups_admit_opening(session, ino)
        })
    }

    /// Has the backup wait for a thread's process, and check its exit status. May block on
    /// processes.
    pub(super) fn add_writer(&self, backup: &SpooledBackup, thread: u32, file: Option<Ino>) {
        let lineage = backup.writers.lock().add(thread, backup.directory, file);
        let Some(lineage) = lineage else { return };

        // If this fails, so does the first write.
        let _ = backup.note_unstored(&lineage);
    }
}

fn check(tree: &Tree, command: &Command, directory: Option<Ino>) -> Result<(), Refusal> {
    let crosses_boundary = match command {
        Command::Link { ino, .. } => {
            backup_directory_of(tree, *ino) != directory || spill::is_marked(tree, *ino)
        }
        Command::Rename { from, name, to, new_name, .. } => {
            crosses_spool_boundary(tree, [(*from, name), (*to, new_name)])
        }
        // This removes a fence, which a directory can have brought along.
        Command::SetXattr { name, value, .. } if **name == *FENCE_XATTR && value.is_empty() => {
            false
        }
        // No snapshot could hold tickets, fences and similar entries. A fence would also refuse the
        // marks, which are set after the writer has ended.
        Command::SetXattr { name, .. }
            if directory.is_some() && name.starts_with(b"user.keepfs.") =>
        {
            return Err(Refusal::NotPermitted);
        }
        Command::SetXattr { ino, name, value, .. } if directory.is_some() => {
            let others =
                tree.xattr_entries(*ino).filter(|(it, _)| *it != &**name && *it != DATA_XATTR);
            let bytes: usize = others.map(|(name, value)| name.len() + value.len()).sum();
            let fits = bytes + name.len() + value.len() + MARK_BYTES_MAX <= XATTRS_BYTES_MAX;
            return if fits { Ok(()) } else { Err(Refusal::NoSpace) };
        }
        _ => false,
    };
    if crosses_boundary { Err(Refusal::CrossDevice) } else { Ok(()) }
}

/// Returns whether a rename would move files into or out of a `backup` directory, or a spilled
/// file out of the nodes. Either would separate files from their data.
fn crosses_spool_boundary(tree: &Tree, ends: [(Ino, &[u8]); 2]) -> bool {
    let is_backup = |(parent, name): &(Ino, &[u8])| is_backup_name(tree, *parent, name);
    let has_files = |(parent, name): &(Ino, &[u8])| {
        tree.lookup(*parent, name).is_ok_and(|it| tree.parent(it).is_some() && !is_empty(tree, it))
    };
    let is_spilled = |(parent, name): &(Ino, &[u8])| {
        tree.lookup(*parent, name).is_ok_and(|it| spill::is_marked(tree, it))
    };
    let is_loose = |(parent, name): &(Ino, &[u8])| is_loose_name(tree, *parent, name);

    ends.iter().any(is_spilled) && !ends.iter().all(is_loose)
        || backup_directory_of(tree, ends[0].0) != backup_directory_of(tree, ends[1].0)
        || ends.iter().any(is_backup) && ends.iter().any(has_files)
}

impl Effect {
    fn of(tree: &Tree, command: &Command, directory: Ino) -> Effect {
        let unlinked = |parent: &Ino, name: &[u8]| {
            let entry = tree.attributes(tree.lookup(*parent, name).ok()?)?;
            let path = path_below(tree, directory, entry.ino)?;
            Some((entry.ino, NameHash::of(&path), entry.mtime))
        };
        let adding = Effect { adds: true, adds_file: true, names: 1, ..Effect::default() };

        match command {
            Command::Create(create) => Effect {
                creates_file: create.node == NewNode::File,
                adds_file: create.node != NewNode::Directory,
                ..adding
            },
            Command::Link { ino, .. } => Effect { changed: Some((*ino, false)), ..adding },
            Command::Rename { to, new_name, how, .. } => {
                let unlinked = unlinked(to, new_name).filter(|_| *how != RenameMode::Exchange);
                Effect { names: -isize::from(unlinked.is_some()), unlinked, ..adding }
            }
            Command::Unlink { parent, name } | Command::RemoveDirectory { parent, name } => {
                Effect { names: -1, unlinked: unlinked(parent, name), ..Effect::default() }
            }
            Command::SetAttributes { ino, set } => {
                let has_own_time = matches!(set.mtime, Some(TimeOrStamp::Time(_)));
                Effect { changed: Some((*ino, has_own_time)), ..Effect::default() }
            }
            Command::SetXattr { ino, .. } | Command::RemoveXattr { ino, .. } => {
                Effect { changed: Some((*ino, false)), ..Effect::default() }
            }
            _ => Effect::default(),
        }
    }
}

impl SpoolOperation {
    /// Updates the spool after the command has been applied.
    pub fn done(self, core: &MountCore, reply: &Reply) {
        let SpoolOperation { guard: BusyGuard(backup), effect } = &self;
        let spooled = &core.view.spooled;
        if let (true, Reply::Created { ino, .. }) = (effect.creates_file, reply) {
            spooled.add(*ino, &backup.spool, Holds::Unstored);
        }

        if let Some((ino, has_own_time)) = effect.changed
            && let Some(file) = spooled.get(ino)
        {
            let mut shown = file.shown.lock();
            shown.ctime = None;
            shown.stamped.take_if(|_| has_own_time);
        }

        let is_gone = |ino| core.cluster.tree().attributes(ino).is_none_or(|it| it.links == 0);
        let removed = effect.unlinked.filter(|(ino, ..)| is_gone(*ino));
        spooled.mark_unlinked(removed.map(|(ino, ..)| ino));

        let mut state = backup.state.lock();
        state.names = state.names.saturating_add_signed(effect.names);
        let changes = &mut state.changes;
        changes.has_any = true;
        changes.has_file |= effect.adds_file;

        changes.removed.extend(removed.map(|(ino, name, mtime)| (ino, (name, mtime))));
        if let Some((ino, true)) = effect.changed {
            changes.opened.entry(ino).and_modify(|it| it.has_own_time = true);
        }
    }
}
