//! Decides whether this host is the clone of another that uses the same certificate.
//!
//! A new machine id alone does not show that: a host with a read-only root gets one at each boot.
//! Such a host counts as a clone only while another mount has a session with its certificate.

use super::{Observer, state};
use crate::session::{is_of_observer, observer_name};
use std::time::Duration;

/// The bits that are zero in the number of a process without a mount. One host can run any number
/// of those beside its mount.
pub(super) const MOUNT_BITS: u64 = 0xffff << 48;
/// How long after its timeout a session may still exist.
const EXPIRY_MARGIN: Duration = Duration::from_secs(2);
/// The longest wait for the session of this host's previous boot.
const BOOT_WAIT_MAX: Duration = Duration::from_secs(30);

impl Observer {
    /// Makes this host count as a clone whenever another mount uses its certificate.
    pub(crate) fn yield_to_original(&self) {
        let shared = &self.running.shared;
        let instance = state::instance_id(&shared.config.data);
        let _ = shared
            .yielding_as
            .set(observer_name(shared.config.certificate.number(), Some(instance)));
    }

    pub(super) fn has_original(&self) -> bool {
        let shared = &self.running.shared;
        let Some(own) = shared.yielding_as.get() else { return false };

        let certificate = observer_name(shared.config.certificate.number(), None);
        let sessions = shared.tree.read().sessions();
        let mut clients = sessions.iter().map(|session| &session.client);
        clients.any(|it| it != own && is_of_observer(it, &certificate) && is_mount(it))
    }

    /// Waits up to `timeout`. Returns `false` while the other mount may be this host's own, whose
    /// session has outlasted a crash and a boot.
    pub(crate) fn outwait_previous_boot(&self, timeout: Duration) -> bool {
        let limit = (self.running.shared.config.session_timeout + EXPIRY_MARGIN).min(BOOT_WAIT_MAX);
        let is_over = self.running.started_at.elapsed() >= limit || !self.has_original();

        if !is_over {
            std::thread::sleep(timeout);
        }
        is_over
    }
}

/// Tells by the number that ends an observer's client name.
fn is_mount(client: &[u8]) -> bool {
    let digits = client.rsplit(|byte| *byte == b'.').next().and_then(|it| str::from_utf8(it).ok());
    digits.and_then(|it| u64::from_str_radix(it, 16).ok()).is_none_or(|it| it & MOUNT_BITS != 0)
}
