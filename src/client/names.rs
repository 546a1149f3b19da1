//! Removes, creates and moves directory entries, like `rm`, `mkdir` and `mv`.

use super::{Files, ResolvedPath, failed, refused, resolve};
use crate::cluster::Failure;
use crate::tree::{CONTROL_NAME, Command, Ino, Kind, Name, NewNode, Refusal, RenameMode, Role};
use crate::util::oneshot;
use std::io;
use std::path::{Path, PathBuf};

/// The most removals that are proposed at once.
const REMOVALS_IN_FLIGHT: usize = 256;

impl Files {
    /// Removes a file, a link or an empty directory; with `recursive`, also what is in it. Calls
    /// `progress` after each entry, unless all go in one change.
    pub(crate) fn remove(
        &self,
        path: &Path,
        recursive: bool,
        progress: &dyn Fn(),
    ) -> io::Result<()> {
        let ResolvedPath { parent, name, .. } = self.resolve_entry(path)?;
        let top = self.look(path, false)?;
        if top.ino.is_built_in() {
            return Err(refused(Refusal::Busy));
        }
        if recursive && top.is_directory() && self.remove_whole(top.ino)? {
            return Ok(());
        }

        let tree = self.cluster.frozen();
        let mut levels = vec![vec![removal(parent, name, top.kind)]];
        let mut directories = Vec::from_iter((recursive && top.is_directory()).then_some(top.ino));
        while !directories.is_empty() {
            let mut level = Vec::new();
            for parent in std::mem::take(&mut directories) {
                let listed = tree.list(parent, 0, &mut |entry| {
                    directories.extend((entry.kind == Kind::Directory).then_some(entry.ino));
                    level.push(removal(parent, entry.name.into(), entry.kind));
                    true
                });
                listed.map_err(refused)?;
            }
            levels.push(level);
        }
        drop(tree);
        // The entries of one level do not depend on each other.
        let mut batches = levels[1..].iter().rev().flat_map(|it| it.chunks(REMOVALS_IN_FLIGHT));
        batches.try_for_each(|batch| self.remove_together(batch, progress))?;
        self.execute(levels[0][0].clone()).map(|_| progress())
    }

    /// Proposes all removals at once. An entry that is already gone is no error.
    fn remove_together(&self, removals: &[Command], progress: &dyn Fn()) -> io::Result<()> {
        let session = self.cluster.wait_for_session().map_err(failed)?;
        let submit = |removal: &Command| {
            let command = self.prepare(removal.clone())?;
            Ok(oneshot::call(|done| self.cluster.submit(session, command, done)))
        };
        for answer in removals.iter().map(submit).collect::<io::Result<Vec<_>>>()? {
            match answer.recv().unwrap_or(Err(Failure::Stopping)) {
                Ok(_) | Err(Failure::Refused(Refusal::NotFound | Refusal::Stale)) => progress(),
                Err(failure) => return Err(failed(failure)),
            }
        }
        Ok(())
    }

    /// Creates a directory. With `parents`, creates the missing ones above it, and accepts an
    /// existing directory.
    pub(crate) fn create_directory(&self, path: &Path, parents: bool) -> io::Result<()> {
        if parents {
            let is_there = |path: &Path| self.look(path, true).is_ok_and(|it| it.is_directory());
            let mut prefix = PathBuf::new();
            for name in path {
                prefix.push(name);
                if !is_there(&prefix) {
                    let created = self.create_directory(&prefix, false);
                    created.or_else(|error| is_there(&prefix).then_some(()).ok_or(error))?;
                }
            }
            return Ok(());
        }
        let ResolvedPath { parent, name, .. } = self.resolve_entry(path)?;
        self.check_outlasts_session(None, parent)?;
        self.create_node(parent, name, NewNode::Directory, 0o777 & !self.owner.umask).map(drop)
    }

    /// Renames an entry atomically.
    pub(crate) fn rename(&self, old: &Path, new: &Path, replaces: bool) -> io::Result<()> {
        let how = if replaces { RenameMode::Replace } else { RenameMode::NoReplace };
        let ResolvedPath { parent: from, name, .. } = self.resolve_entry(old)?;
        let ResolvedPath { parent: to, name: new_name, .. } = self.resolve_entry(new)?;
        self.check_outlasts_session(Some(from), to)?;
        self.execute(Command::Rename { from, name, to, new_name, how }).map(drop)
    }

    /// Resolves a path that ends in a name, without following a link there.
    fn resolve_entry(&self, path: &Path) -> io::Result<ResolvedPath> {
        path.file_name().ok_or_else(|| refused(Refusal::Invalid))?;
        let resolved = resolve(&self.cluster.tree(), path, false)?;
        match (resolved.parent, &*resolved.name) {
            (Ino::ROOT, CONTROL_NAME) => Err(refused(Refusal::NotPermitted)),
            _ => Ok(resolved),
        }
    }

    /// Fails if a new entry in `to` would end with this client's session.
    fn check_outlasts_session(&self, from: Option<Ino>, to: Ino) -> io::Result<()> {
        let tree = self.cluster.tree();
        let is_ephemeral = tree.attributes(to).is_some_and(|it| it.role == Role::Ephemeral);
        if is_ephemeral || tree.terms_of_new(from, to).bound {
            return Err(io::Error::other("an ephemeral entry or a claim needs a mount"));
        }
        Ok(())
    }
}

fn removal(parent: Ino, name: Name, kind: Kind) -> Command {
    match kind {
        Kind::Directory => Command::RemoveDirectory { parent, name },
        _ => Command::Unlink { parent, name },
    }
}
