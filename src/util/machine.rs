//! What the operating system calls this machine.

use std::fs;

/// Returns the host name as the kernel has it, with or without a domain.
pub(crate) fn full_name() -> String {
    let text = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    text.trim().to_owned()
}
