//! Tests whether the kernel forgets that a name is absent, when it is told to.
//!
//! Linux 6.19 to 7.1 answer ENOENT instead, and keep the entry. Distributions carry both the fault
//! and its repair, so the version does not tell. No absence is cached until the test has passed.

use super::attach::PinnedMount;
use crate::mount::kernel::WasCached;
use crate::mount::{MountCore, control};
use crate::tree::CONTROL_NAME;
use crate::util::threads;
use crossbeam_channel::bounded;
use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A name that the control directory never has. Looking for it there needs no quorum.
const NAME: &str = "new-file";
/// After this long, the start goes on beside the test.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Lets the kernel cache absent names if it passes the test. The mount must be served.
pub(super) fn test_kernel(core: &Arc<MountCore>, pinned: PinnedMount) {
    let core = Arc::clone(core);
    let (done, ended) = bounded::<()>(0);

    let _ = threads::detach("mount-absences", move || {
        if forgets_absence(&core, pinned) {
            core.channel.forgets_absences.store(true, Ordering::Relaxed);
        } else {
            log::info!("{}: the kernel is not let cache absent names", core.mountpoint.display());
        }
        drop((core, done));
    });

    let _ = ended.recv_timeout(TIMEOUT);
}

fn forgets_absence(core: &MountCore, pinned: PinnedMount) -> bool {
    let path = pinned.root().join(OsStr::from_bytes(CONTROL_NAME)).join(NAME);
    if !path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return false;
    }

    let kernel = core.channel.kernel.get().expect("the mount is served");
    kernel.invalidate_entry(control::DIRECTORY, NAME.as_bytes()).ok() == Some(WasCached::Yes)
}
