//! `keepfs role --atomic` and `--no-atomic`.

use crate::admin::find_mount;
use crate::client::ATOMIC_XATTR;
use crate::error::Error;
use rustix::fs::{XattrFlags, removexattr, setxattr};
use std::path::Path;

#[derive(clap::Args, Default, PartialEq)]
#[group(skip)]
pub struct AtomicArgs {
    /// Make the directory atomic, with all below it: a file that is created or truncated there
    /// changes once, when its writer has finished. This sets user.keepfs.atomic to 1.
    #[arg(long)]
    atomic: bool,
    /// Let each write take effect at once, as is the case initially outside of /zk.
    #[arg(long, conflicts_with = "atomic")]
    no_atomic: bool,
}

impl AtomicArgs {
    pub fn apply(&self, directory: &Path) -> Result<(), Error> {
        let set = |value| setxattr(directory, ATOMIC_XATTR, value, XattrFlags::empty());
        if self.atomic {
            return set(b"1").map_err(|it| Error::file("set --atomic on", directory)(it.into()));
        }
        if !self.no_atomic || !find_mount::is_atomic(directory) {
            return Ok(());
        }

        // Only below an atomic directory does it need a value of its own.
        let ended = removexattr(directory, ATOMIC_XATTR)
            .and_then(|()| if find_mount::is_atomic(directory) { set(b"0") } else { Ok(()) });
        ended.map_err(|it| Error::file("set --no-atomic on", directory)(it.into()))
    }
}
