//! What a snapshot records about its source, above all what its walk left out.
//!
//! The [`Scope`] is stored as JSON in the `description` of the restic snapshot. Add fields, never
//! change them.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// What a snapshot's own file says about its source.
#[derive(Default)]
pub struct Origin {
    /// restic's `hostname`. keepfs writes the node's name there.
    pub(crate) hostname: String,
    /// `None` for streams, for snapshots of other programs and of releases up to 0.1.3, and if it
    /// was too large.
    pub(crate) scope: Option<Scope>,
}

/// The rules and boundaries of a walk. They tell a file that did not exist from one that was left
/// out. Bytes of a path that are not UTF-8 are replaced.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// None is below another.
    pub roots: Vec<Root>,
    /// The paths that the strategy names, with their wildcards expanded.
    pub named: Vec<PathBuf>,
    /// The patterns of the exclude files, and then those of `exclude`.
    pub patterns: Vec<String>,
    pub exclude_caches: bool,
    pub exclude_if_present: Vec<String>,
    /// What was left out with its contents for another reason than a pattern.
    pub left_out: Vec<PathBuf>,
    /// The mount points that were entered, and the named directories that were not empty. A
    /// filesystem that is mounted anywhere else was not saved.
    pub filesystems: Vec<PathBuf>,
    /// The mount points of the volumes that had saved files, also above the roots. Releases up to
    /// 0.1.4 do not record them.
    #[serde(default)]
    pub volumes: Vec<PathBuf>,
    /// Those of `left_out` that are on another filesystem. Releases up to 0.1.7 record neither them
    /// nor `emptied`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_filesystems: Vec<PathBuf>,
    /// The named directories that had entries, and in which the patterns exclude any name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emptied: Vec<PathBuf>,
    /// The mount points that were stored as empty directories, with metadata that is not their own.
    /// Releases up to 0.1.7 do not record them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub placeholders: Vec<PathBuf>,
}

impl Scope {
    /// Returns why nothing at or below `path` was saved, if its filesystem or an emptied path is
    /// the cause.
    pub fn omission(&self, path: &Path) -> Option<String> {
        for step in path.ancestors() {
            let is_among = |paths: &[PathBuf]| paths.iter().any(|it| it == step);
            if is_among(&self.emptied) {
                return Some(format!("the excludes left out everything in {}", step.display()));
            }
            if is_among(&self.named) {
                return None;
            }
            if is_among(&self.other_filesystems) {
                let step = step.display();
                return Some(format!("{step} was left out, because it is another filesystem"));
            }
        }
        None
    }

    /// Returns the file that was saved for `link`, one of the paths that the strategy has `asked`
    /// for. Returns `None` for any other path, and if wildcards hide which file it is.
    pub fn target_of(&self, asked: &[String], link: &Path) -> Option<&Path> {
        let position = asked.iter().position(|it| Path::new(it) == link)?;
        let target = self.named.get(position).filter(|_| self.named.len() == asked.len())?;
        (target != link).then_some(target.as_path())
    }

    /// Returns the root that has `path`, if a symbolic link led to that root, and where it led.
    pub fn linked_root(&self, path: &Path) -> Option<(&Path, &Path)> {
        let root = self.roots.iter().find(|root| path.starts_with(&root.path))?;
        Some((&root.path, root.real.as_deref()?))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Root {
    pub path: PathBuf,
    /// Where the symbolic links in `path` led, if it has any.
    pub real: Option<PathBuf>,
}
