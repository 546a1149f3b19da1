//! Mounts of a directory to which their path in the tree no longer leads.

use crate::util::escape;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::Path;

/// A mount of this host that has kept its directory after that was renamed or removed. It has no
/// path in the tree, because the users of the host's other mounts read the status too.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplacedSubtree {
    /// The mount point.
    pub path: String,
    /// Whether the mounted path leads to another directory, and so can be mounted again.
    pub has_successor: bool,
}

impl fmt::Display for ReplacedSubtree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (fate, target) = match self.has_successor {
            true => ("replaced", "another"),
            false => ("renamed or removed", "no"),
        };

        write!(f, "the directory mounted at {} was {fate}: ", self.path)?;
        write!(f, "its path in the tree leads to {target} directory")
    }
}

impl ReplacedSubtree {
    pub fn remedy(&self) -> String {
        let point = escape::argument(Path::new(&self.path));
        let remount = format!(
            "stop the programs that use the mount, run `umount {point}` and mount it again (if a \
             daemon's settings name it, restart that daemon)"
        );

        match self.has_successor {
            true => format!("{remount}; `keepfs file publish` deploys without replacing it"),
            false => format!("rename the directory back; or create another, {remount}"),
        }
    }
}
