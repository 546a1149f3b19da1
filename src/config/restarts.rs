//! What a restart of the daemon, or an outage, does to its mounts.

use super::schema::{Group, Setting, settings};
use crate::cluster::mount_host::LostLock;

settings! {
    /// The settings for restarts.
    pub(crate) struct RestartConfig;

    /// Keep the tree mounted when the daemon gets SIGTERM or crashes. Programs then pause during a
    /// restart, and keep their open files and locks. `keepfs stop` and Ctrl-C unmount.
    persistent_mount: bool = false;
    /// What happens to the processes that hold a whole-file lock or a ticket when this host loses
    /// contact with the cluster. With `stop`, they and their descendants are stopped before the
    /// lock can pass on. They continue if the host still has it, and are killed if not. With
    /// `ignore`, they run on beside the next holder.
    lost_lock: LostLock = LostLock::Ignore;
}

impl RestartConfig {
    /// Returns the names of the settings that differ in `other`.
    pub fn differences(&self, other: &RestartConfig) -> Vec<String> {
        self.changed_in(other)
    }
}
