//! Lists a directory on a disk depth-first, sorted by name.
//!
//! The crates for this open a directory before they ask whether it is wanted. A share that hangs
//! would then stop a run that leaves it out.

use super::filter::{Filter, Treatment};
use std::path::{Path, PathBuf};
use std::{fs, io};

pub(crate) enum Visited {
    Entry(PathBuf),
    /// The mount point of a filesystem that must not be touched.
    MountPoint(PathBuf),
    /// A directory that cannot be listed. It follows its own entry.
    Unlisted(PathBuf, io::Error),
}

enum Step {
    Judge { path: PathBuf, is_directory: bool },
    Visit { path: PathBuf, is_directory: bool },
    List(PathBuf),
}

pub(crate) struct DiskWalk {
    filter: Filter,
    /// The next step is the last.
    steps: Vec<Step>,
}

impl DiskWalk {
    pub fn new(root: &Path, filter: Filter) -> DiskWalk {
        // A trailing slash makes the kernel follow a link to a directory.
        let is_directory = root.is_dir();
        let path = if is_directory && root.is_symlink() { root.join("") } else { root.to_owned() };
        DiskWalk { filter, steps: vec![Step::Visit { path, is_directory }] }
    }

    fn list(&mut self, directory: &Path) -> io::Result<()> {
        let mut entries = fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(fs::DirEntry::file_name);

        for entry in entries.into_iter().rev() {
            // If its type is unknown, the attempt to list it reports the reason.
            let is_directory = entry.file_type().map_or(true, |kind| kind.is_dir());
            self.steps.push(Step::Judge { path: entry.path(), is_directory });
        }
        Ok(())
    }
}

impl Iterator for DiskWalk {
    type Item = Visited;

    fn next(&mut self) -> Option<Visited> {
        loop {
            match self.steps.pop()? {
                Step::Judge { path, is_directory } => {
                    match self.filter.judge(&path, is_directory) {
                        Treatment::Stored => self.steps.push(Step::Visit { path, is_directory }),
                        Treatment::Untouched => return Some(Visited::MountPoint(path)),
                        Treatment::Skipped => {}
                    }
                }
                Step::Visit { path, is_directory } => {
                    self.steps.extend(is_directory.then(|| Step::List(path.clone())));
                    return Some(Visited::Entry(path));
                }
                Step::List(path) => {
                    if let Err(error) = self.list(&path) {
                        return Some(Visited::Unlisted(path, error));
                    }
                }
            }
        }
    }
}
