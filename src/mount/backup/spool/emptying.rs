//! Decides whether a run of `keepfs backup store` starts in an empty directory.
//!
//! While the directory holds only what one command line has written, it has a *label* with the hash
//! of that line. The label is corrected before each addition, so it also holds after a crash.

use super::state::SpooledBackup;
use super::{SpooledBackups, count_names, node_of};
use crate::backup_api::delivered_files::CommandHash;
use crate::cluster::Failure;
use crate::limits::WORK_IN_ONE_ENTRY_MAX;
use crate::mount::{Caller, MountCore};
use crate::tree::{Command, Ino, LABEL_XATTR, Tree, XattrMode};
use crate::util::oneshot;
use serde::{Deserialize, Serialize};

/// The flag of `keepfs backup store`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum StoreFlag {
    Add,
    Replace,
}

/// What a run does with the files that it finds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Start {
    Empty,
    Keep,
    /// They are not its own, and no flag says what is wanted.
    KeepAndWarn,
}

impl Start {
    pub(super) fn of(flag: Option<StoreFlag>, has_only_own_files: bool) -> Start {
        match (flag, has_only_own_files) {
            (Some(StoreFlag::Add), _) => Start::Keep,
            (Some(StoreFlag::Replace), _) | (None, true) => Start::Empty,
            (None, false) => Start::KeepAndWarn,
        }
    }
}

/// Returns whether a directory holds nothing but what `command` has left.
pub(super) fn holds_only_files_of(tree: &Tree, directory: Ino, command: CommandHash) -> bool {
    let is_labeled = tree.xattr(directory, LABEL_XATTR).is_ok_and(|it| it == label_of(command));
    let mut pending = vec![directory];

    // What was written without a mount has not removed the label.
    while let Some(next) = pending.pop() {
        let Some(entry) = tree.attributes(next) else { continue };
        if !is_labeled && next != directory || entry.is_file() && entry.size > 0 {
            return false;
        }
        pending.extend(tree.entry_inodes(next));
    }
    true
}

fn label_of(command: CommandHash) -> Vec<u8> {
    serde_json::to_vec(&command).expect("a hash is plain data")
}

impl SpooledBackups {
    /// Returns whether no sticky bit, on `top` or below it, keeps an entry from `caller`.
    pub(super) fn passes_sticky_bits(&self, tree: &Tree, caller: Caller, top: Ino) -> bool {
        let attributes = |ino| tree.attributes(ino).map(|it| self.core.view.effective(it));
        let owns = |ino| caller.uid == 0 || attributes(ino).is_some_and(|it| it.uid == caller.uid);
        let is_sticky = |ino| attributes(ino).is_some_and(|it| it.mode & libc::S_ISVTX != 0);

        let mut pending = vec![top];
        while let Some(next) = pending.pop() {
            if is_sticky(next) && !owns(next) && !tree.entry_inodes(next).all(owns) {
                return false;
            }
            pending.extend(tree.entry_inodes(next));
        }
        true
    }

    /// Empties a directory if it holds only what `command` has left. That needs no permission for
    /// each file, because the line may have run as another user. Blocks on the cluster.
    pub(super) fn remove_files_of(
        &self,
        backup: &SpooledBackup,
        command: CommandHash,
    ) -> Result<(), Failure> {
        let tree = self.core.cluster.frozen();
        if !holds_only_files_of(&tree, backup.directory, command) {
            return Ok(());
        }

        let mut pending = vec![backup.directory];
        let mut commands = Vec::new();
        while let Some(parent) = pending.pop() {
            for (name, ino) in tree.entries(parent) {
                let is_directory = tree.attributes(ino).is_some_and(|it| it.is_directory());
                pending.extend(is_directory.then_some(ino));
                commands.push(match is_directory {
                    true => Command::RemoveDirectory { parent, name: name.into() },
                    false => Command::Unlink { parent, name: name.into() },
                });
            }
        }
        drop(tree);

        let removed = self.submit_all_unrequested(commands.into_iter().rev());
        self.clean_cache(false);

        let names = count_names(&self.core.cluster.tree(), backup.directory);
        backup.state.lock().names = names;
        removed
    }

    /// Makes changes of which the kernel knows nothing, and waits until it shows them.
    fn submit_all_unrequested(
        &self,
        mut commands: impl Iterator<Item = Command>,
    ) -> Result<(), Failure> {
        let MountCore { cluster, invalidation, .. } = &*self.core;
        let session = cluster.wait_for_session()?;
        let submit = |command| oneshot::call(|done| cluster.submit(session, command, done));
        let mut failure = None;

        invalidation.indeterminate.begin_unrequested();
        while failure.is_none()
            && let answers =
                Vec::from_iter(commands.by_ref().take(WORK_IN_ONE_ENTRY_MAX).map(submit))
            && !answers.is_empty()
        {
            let answers = answers.iter().map(|it| it.recv().unwrap_or(Err(Failure::Stopping)));
            failure = answers.fold(None, |first, answer| first.or(answer.err()));
        }

        let zxid = cluster.tree().zxid();
        let _ =
            oneshot::call(|done| invalidation.watermark.after(zxid, Box::new(|| done(())))).recv();
        invalidation.indeterminate.end_unrequested();
        failure.map_or(Ok(()), Err)
    }

    /// Corrects the label ahead of the session's next command, which adds or writes. Never blocks.
    pub(super) fn update_label(&self, directory: Ino) {
        let tree = self.core.cluster.tree();
        let node = node_of(&tree, directory);
        let label = tree.xattr(directory, LABEL_XATTR).ok();
        drop(tree);

        let wanted = node.and_then(|it| self.command_that_has_emptied(it)).map(label_of);
        let Some(session) = self.core.cluster.session().filter(|_| wanted != label) else { return };

        let (ino, name) = (directory, LABEL_XATTR.into());
        let command = match wanted {
            Some(it) => Command::SetXattr { ino, name, value: it.into(), how: XattrMode::Set },
            None => Command::RemoveXattr { ino, name },
        };
        self.core.cluster.submit(session, command, Box::new(drop));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// B63
    #[test]
    fn a_run_without_a_flag_removes_only_its_own_files() {
        for (flag, has_only_own_files, expected) in [
            (None, true, Start::Empty),
            (None, false, Start::KeepAndWarn),
            (Some(StoreFlag::Add), true, Start::Keep),
            (Some(StoreFlag::Replace), false, Start::Empty),
        ] {
            assert_eq!(Start::of(flag, has_only_own_files), expected, "{flag:?}");
        }
    }
}
