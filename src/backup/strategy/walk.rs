//! The settings that limit the walk of a task's paths, other than `exclude`.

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
    pub(super) const KEYS: [&str; 5] = [
        "one_file_system",
        "exclude_caches",
        "exclude_if_present",
        "exclude_file",
        "exclude_syntax",
    ];

    /// Applies one setting, and ignores keys that are not in [`Self::KEYS`].
    pub(super) fn set(&mut self, key: &str, value: &str) -> Result<(), String> {
        let invalid = |expected: &str| format!("{key} is {expected}, not {}", value.escape_debug());
        let switch = || match value.to_lowercase().as_str() {
            "yes" | "true" | "on" | "1" => Ok(true),
            "no" | "false" | "off" | "0" => Ok(false),
            _ => Err(invalid("yes or no")),
        };
        match key {
            "one_file_system" => self.one_file_system = switch()?,
            "exclude_caches" => self.exclude_caches = switch()?,
            "exclude_if_present" if Path::new(value).file_name() != Some(value.as_ref()) => {
                return Err(invalid("a file name such as .nobackup"));
            }
            "exclude_if_present" => self.exclude_if_present.push(value.to_owned()),
            "exclude_file" if value.starts_with('/') => self.exclude_file.push(value.into()),
            "exclude_file" => return Err(invalid("an absolute path on the node's host")),
            "exclude_syntax" => match value.to_lowercase().as_str() {
                "keepfs" => self.has_restic_syntax = false,
                "restic" => self.has_restic_syntax = true,
                _ => return Err(invalid("keepfs or restic")),
            },
            _ => {}
        }
        match self.exclude_file.len().max(self.exclude_if_present.len()) > VALUES_MAX {
            true => Err(format!("{key} is given more than {VALUES_MAX} times")),
            false => Ok(()),
        }
    }
}
