//! Tells the kinds of snapshots of a `backup` directory apart.

use super::manifest::Manifest;
use crate::backup::file_id::FileId;

impl Manifest {
    /// Returns whether a release up to 0.1.9 has made it of a `backup` directory. It is then only a
    /// part of a night.
    pub(crate) fn is_part(&self) -> bool {
        self.directory && self.whole_directory.is_none()
    }

    /// See [`super::whole_directory::WholeDirectory::extends`].
    pub(crate) fn extends(&self) -> Option<FileId> {
        self.whole_directory.as_ref()?.extends
    }

    /// Returns whether a run of `keepfs backup store` has made it from an empty directory.
    pub(crate) fn has_emptied(&self) -> bool {
        self.whole_directory.as_ref().is_some_and(|it| it.has_emptied)
    }

    /// Returns why a node fails whose directory may be older than this snapshot. Only an operator
    /// can know which files are wanted.
    pub(crate) fn recovery_complaint(&self) -> String {
        let caution = match self.is_whole() {
            true => "",
            false => ", which is suspect and can have half-written files",
        };
        format!(
            "since the recovery, `backup` may be older than `snapshots/{}/files`{caution}: bring \
             the directory up to date, write to `commit`, and then run `keepfs backup accept`",
            self.directory_name()
        )
    }

    /// Returns the time that counts for `alarm`.
    pub(crate) fn last_written(&self) -> &str {
        let earlier = self.whole_directory.as_ref().and_then(|it| it.last_written.as_ref());
        earlier.unwrap_or(&self.finished)
    }

    /// Returns whether it is a part from outside `keepfs backup store`, whose script may count on
    /// an empty directory, and no operator has confirmed that it does not.
    pub(crate) fn awaits_review(&self) -> bool {
        let command = self.delivery.as_ref().and_then(|it| it.files.command);
        self.is_part() && command.is_none() && !self.reviewed && !self.is_forgotten()
    }
}
