//! The settings that limit the walk of a task's paths, other than `exclude`.

use super::values::invalid;
use std::path::{Path, PathBuf};

/// The most values of `exclude_file`, and of `exclude_if_present`, in one task.
const VALUES_MAX: usize = 32;

/// The values of the strategy keys of the same names.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WalkSettings {
    pub one_file_system: bool,
    pub exclude_caches: bool,
    pub exclude_if_present: Vec<String>,
    pub exclude_file: Vec<PathBuf>,
    /// Whether `exclude_syntax` is `restic`.
    pub has_restic_syntax: bool,
}

impl WalkSettings {
    pub(super) fn add_exclude_file(&mut self, path: &str) -> Result<(), String> {
        const KEY: &str = "exclude_file";
        if !path.starts_with('/') {
            return Err(invalid(KEY, "an absolute path on the node's host", path));
        }
        push(KEY, &mut self.exclude_file, path.into())
    }

    pub(super) fn add_tag(&mut self, name: &str) -> Result<(), String> {
        const KEY: &str = "exclude_if_present";
        if Path::new(name).file_name() != Some(name.as_ref()) {
            return Err(invalid(KEY, "a file name such as .nobackup", name));
        }
        push(KEY, &mut self.exclude_if_present, name.to_owned())
    }
}

fn push<T>(key: &str, values: &mut Vec<T>, value: T) -> Result<(), String> {
    if values.len() == VALUES_MAX {
        return Err(format!("{key} is given more than {VALUES_MAX} times"));
    }

    values.push(value);
    Ok(())
}
