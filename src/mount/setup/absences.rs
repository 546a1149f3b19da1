//! Tests whether the kernel forgets that a name is absent, when it is told to.
//!
//! Linux 6.19 to 7.1 answer ENOENT instead, and keep the entry. Distributions carry both the fault
//! and its repair, so the version does not tell. No absence is cached until the test has passed.

use crate::mount::kernel::WasCached;
use crate::mount::{MountCore, control};
use crate::tree::CONTROL_NAME;
use crossbeam_channel::bounded;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// A name that the control directory never has. Looking for it there needs no quorum.
const NAME: &str = "new-file";
/// After this long, the start goes on beside the test.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Lets the kernel cache absent names if it passes the test. The mount must be served.
pub(super) fn test_kernel(core: &Arc<MountCore>, mountpoint: PathBuf) {
    let threads = &core.threads;
    let core = Arc::clone(core);
    let (done, ended) = bounded::<()>(0);

    let _ = threads.spawn_blocking("mount-absences", move || {
        let point = mountpoint.display();
        match forgets_absence(&core, &mountpoint) {
            Ok(true) => core.channel.forgets_absences.store(true, Ordering::Relaxed),
            Ok(false) => log::info!("{point}: this kernel will cache no missing names"),
            Err(error) => log::info!("{point}: the kernel will cache no missing names: {error}"),
        }
        drop((core, done));
    });

    let _ = ended.recv_timeout(TIMEOUT);
}

fn forgets_absence(core: &MountCore, mountpoint: &Path) -> io::Result<bool> {
    let path = mountpoint.join(OsStr::from_bytes(CONTROL_NAME)).join(NAME);

    // A thread that waited for its own mount would keep a killed daemon from ending.
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", r#"test -e "$0""#]).arg(path).env_clear().current_dir("/");
    shell.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status()?;

    let kernel = core.channel.kernel.get().expect("the mount is served");
    Ok(kernel.invalidate_entry(control::DIRECTORY, NAME.as_bytes())? == WasCached::Yes)
}
