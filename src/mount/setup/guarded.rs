//! Starts and ends the guard of a mount.

use super::MountHandle;
use crate::cluster::mount_host::LostLock;
use crate::mount::guard::Guard;
use crate::mount::holdings::HoldingsFile;
use crate::mount::{Mount, MountConfig};
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Relieves the previous daemon's guard, and starts one if `lost_lock` asks for it.
pub(super) fn start(
    mount: &Mount,
    config: &MountConfig,
    lost_lock: LostLock,
    point: &Path,
) -> io::Result<Option<Guard>> {
    if lost_lock == LostLock::Stop && mount.core.holdings_file().is_none() {
        mount.continue_holdings(&Arc::new(HoldingsFile::create()?));
    }
    let Some(holdings) = mount.core.holdings_file() else { return Ok(None) };

    holdings.update_header(|header| {
        header.daemon = std::process::id();
        header.keeps_waits = mount.core.keeps_waits();
    });
    if lost_lock == LostLock::Ignore {
        return Ok(None);
    }

    let registry = config.roll.clone().expect("a daemon's mount has a job registry");
    let unlisted = || io::Error::other("it is not in the mount table");
    let device = mount.core.channel.device.get().ok_or_else(unlisted)?;
    Guard::start(point, device, holdings, registry).map(Some)
}

impl MountHandle {
    /// Ends the holders of a guarded mount. Call it before the session is closed.
    pub(super) fn end_holders(&mut self) {
        if let Some(guard) = self.guard.take() {
            // The process that has the descriptor may exit before its children do.
            self.mount.core.pending.releases.leave_to_session_end();
            guard.end_holders();
            self.mount.core.log_signals();
        }
    }
}
