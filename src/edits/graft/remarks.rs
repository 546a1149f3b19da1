//! What a publication tells its user, beside its steps.

use super::shown;
use crate::tree::graft::{Caller, KeptFor, PublicationPlan, Shown, Source};
use crate::tree::{Ino, NewNode, Tree};
use crate::util::escape;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Why a publication or an undo leaves a file alone.
pub(crate) const WHY_LOCKED: &str = "its lock is held";
pub(crate) const WHY_JOB_RECORD: &str =
    "without its last run, the job of `keepfs once` would run again";

/// The most symbolic links that Linux follows in one path.
const LINKS_MAX: usize = 40;

/// The field names are keys of the JSON output.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Remarks {
    pub kept: Vec<Kept>,
    pub modes: Vec<ModeChange>,
    pub dead_links: Vec<DeadLink>,
}

/// An entry that `--delete` has spared.
#[derive(Serialize, Deserialize)]
pub(crate) struct Kept {
    path: String,
    reason: KeptFor,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ModeChange {
    pub path: String,
    pub from: u32,
    pub to: u32,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct DeadLink {
    pub path: String,
    pub target: String,
}

/// The part of a tree in which a user can look up names.
pub(super) struct Sight<'a> {
    pub tree: &'a Tree,
    pub caller: &'a Caller,
    pub shown: Shown<'a>,
    /// The root of the user's mount.
    pub root: Ino,
}

impl Remarks {
    /// Describes a plan for `tree`.
    pub(super) fn of(plan: &PublicationPlan, tree: &Tree) -> Remarks {
        let mut remarks = Remarks::default();
        for (path, reason) in &plan.kept {
            remarks.kept.push(Kept { path: shown(path), reason: *reason });
        }

        for edit in &plan.edits {
            if let Some(to) = edit.new_mode()
                && let Some(old) = tree.at_path(&edit.path).and_then(|ino| tree.attributes(ino))
                && (old.is_file() || old.is_directory())
                && old.mode & 0o777 != to
            {
                remarks.modes.push(ModeChange {
                    path: shown(&edit.path),
                    from: old.mode & 0o777,
                    to,
                });
            }
        }
        remarks
    }

    /// Adds the relative links of `source` that lead to nothing in the published tree.
    pub(super) fn add_dead_links(&mut self, directory: &[u8], source: &Source, sight: &Sight<'_>) {
        for (inside, entry) in source {
            let NewNode::Symlink { target } = &entry.node else { continue };
            let path = [directory, inside].concat();
            if is_dead(sight, &path) {
                self.dead_links.push(DeadLink { path: shown(&path), target: shown(target) });
            }
        }
    }
}

/// Returns whether a path leads to nothing, or above the root of the tree.
///
/// A path that leaves the user's sight is not judged, because the answer would tell which names
/// exist there. Nor is an absolute link, which leads into the filesystem of each host.
fn is_dead(sight: &Sight<'_>, path: &[u8]) -> bool {
    let Sight { tree, caller, shown, root } = *sight;
    let names = |path: &[u8]| Vec::from_iter(path.rsplit(|it| *it == b'/').map(<[u8]>::to_vec));
    let mut pending = names(path);
    let mut current = Ino::ROOT;
    let mut links = 0;

    while let Some(name) = pending.pop() {
        let directory = tree.attributes(current).filter(|it| it.is_directory());
        if directory.is_some_and(|it| !caller.may_search(&shown(it))) {
            return false;
        }

        let next = match &name[..] {
            b"" | b"." => continue,
            b".." if current == Ino::ROOT => None,
            b".." if current == root => return false,
            b".." => tree.parent(current),
            name => tree.lookup(current, name).ok(),
        };
        let Some(next) = next else { return true };

        match tree.symlink_target(next) {
            Err(_) => current = next,
            Ok(target) if target.starts_with(b"/") => return false,
            Ok(_) if links == LINKS_MAX => return true,
            Ok(target) => {
                links += 1;
                pending.extend(names(&target));
            }
        }
    }
    false
}

impl ModeChange {
    /// Returns whether it gives access to a group, or to other users, that could not read before.
    pub fn opens(&self) -> bool {
        let gained = self.to & !self.from;
        let opens_to = |class: u32| self.from & class & 0o444 == 0 && gained & class != 0;
        opens_to(0o070) || opens_to(0o007)
    }
}

impl fmt::Display for ModeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "chmod {}: mode {:04o} to {:04o}", escape::line(&self.path), self.from, self.to)
    }
}

impl fmt::Display for Kept {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            KeptFor::Locked => WHY_LOCKED,
            KeptFor::JobRecord => WHY_JOB_RECORD,
            KeptFor::Session => "it belongs to a session",
            KeptFor::Role => "it has a role",
            KeptFor::Managed => "keepfs manages it",
        };
        write!(f, "keep {}: {reason}", escape::line(&self.path))
    }
}
