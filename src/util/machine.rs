//! What the operating system calls this machine.

use std::fs;
use xxhash_rust::xxh3::xxh3_64;

/// Returns the host name as the kernel has it, with or without a domain.
pub(crate) fn full_name() -> String {
    let text = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    text.trim().to_owned()
}

/// Returns a hash of `/etc/machine-id`, or `None` if there is none, as in many containers.
pub(crate) fn id() -> Option<u64> {
    let text = fs::read("/etc/machine-id").ok()?;
    let id = hex::decode(text.trim_ascii()).ok()?;
    (!id.is_empty()).then(|| xxh3_64(&id))
}
