//! Tells the kinds of snapshots of a `backup` directory apart.

use super::manifest::Manifest;
use crate::backup::file_id::FileId;
use crate::backup_api::delivered_files::CommandHash;

impl Manifest {
    /// Returns whether a release up to 0.1.9 has made it of a `backup` directory. It is then only a
    /// part of a night.
    pub(crate) fn is_part(&self) -> bool {
        self.directory && self.whole_directory.is_none()
    }

    /// Returns the command line that has made it under `keepfs backup store`.
    pub(crate) fn store_command(&self) -> Option<CommandHash> {
        match &self.whole_directory {
            Some(facts) => facts.command,
            None => self.delivery.as_ref()?.files.command,
        }
    }

    /// See [`super::whole_directory::WholeDirectory::extends`].
    pub(crate) fn extends(&self) -> Option<FileId> {
        self.whole_directory.as_ref()?.extends
    }

    /// Returns whether a run of `keepfs backup store` has made it from an empty directory.
    pub(crate) fn has_emptied(&self) -> bool {
        self.whole_directory.as_ref().is_some_and(|it| it.has_emptied)
    }

    /// Returns the time that counts for `alarm`.
    pub(crate) fn last_written(&self) -> &str {
        let earlier = self.whole_directory.as_ref().and_then(|it| it.last_written.as_ref());
        earlier.unwrap_or(&self.finished)
    }
}
