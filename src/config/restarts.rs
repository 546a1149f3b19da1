//! What a restart of the daemon does to its mounts.

use super::schema::{Group, Setting, settings};

settings! {
    /// The settings for restarts.
    pub(crate) struct RestartConfig;

    /// Keep the tree mounted when the daemon gets SIGTERM or crashes. Programs then pause during a
    /// restart, and keep their open files and locks. `keepfs stop` and Ctrl-C unmount.
    persistent_mount: bool = false;
}

impl RestartConfig {
    /// Returns the names of the settings that differ in `other`.
    pub fn differences(&self, other: &RestartConfig) -> Vec<String> {
        self.changed_in(other)
    }
}
