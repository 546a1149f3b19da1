//! [`Needs`]: what a command with `--cluster` asks its replica for.

use crate::client::{Detail, WANTED_PATHS_MAX};
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

/// Some paths, and how much is needed of each.
#[derive(Clone, Default, PartialEq)]
pub(super) struct Needs(BTreeMap<PathBuf, Detail>);

impl Needs {
    pub fn of(paths: impl IntoIterator<Item = impl AsRef<Path>>, detail: Detail) -> Needs {
        Needs::default().and(paths, detail)
    }

    pub fn whole_tree() -> Needs {
        Needs::of(["/"], Detail::Whole)
    }

    pub fn and(
        mut self,
        paths: impl IntoIterator<Item = impl AsRef<Path>>,
        detail: Detail,
    ) -> Needs {
        for path in paths {
            let known = self.0.entry(path.as_ref().to_owned()).or_insert(detail);
            *known = detail.max(*known);
        }
        self
    }

    pub fn names(&self, path: &Path) -> bool {
        self.0.contains_key(path)
    }

    /// Returns whether a replica would send the whole tree instead.
    pub fn are_too_many(&self) -> bool {
        self.0.len() > WANTED_PATHS_MAX
    }

    /// Returns the paths as a replica takes them, or `None` if the whole tree is needed.
    pub fn requests(&self) -> Option<Vec<String>> {
        let request = |(path, detail): (&PathBuf, &Detail)| {
            let names = path.components().filter_map(|component| match component {
                Component::Normal(name) => Some(name.to_str().map(|name| format!("/{name}"))),
                Component::ParentDir => Some(None),
                _ => None,
            });
            Some(detail.request(&names.collect::<Option<String>>()?)).filter(|it| !it.is_empty())
        };
        self.0.iter().map(request).collect()
    }
}
