//! Exit codes of the subcommands that run a job.

use rustix::process::WaitStatus;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

/// Another process holds the lock. This is `EX_TEMPFAIL` of sysexits.h.
pub const BUSY: u8 = 75;
/// The lock was lost, so the command was terminated or never started.
pub const LOST: u8 = 76;
/// The lock is unavailable: no mount, no daemon, no quorum or no permission.
pub const UNAVAILABLE: u8 = 77;
/// The command cannot be executed. Shells use the same code.
pub const NOT_RUN: u8 = 126;
/// The command was not found. Shells use the same code.
pub const NOT_FOUND: u8 = 127;

/// Returns the exit code as a shell would: 128 plus the signal number if the command was killed.
pub fn code(status: WaitStatus) -> u8 {
    as_in_shell(status.exit_status(), status.terminating_signal())
}

/// Like [`code`], for a child of [`std::process::Command`].
pub fn code_of_child(status: ExitStatus) -> u8 {
    as_in_shell(status.code(), status.signal())
}

fn as_in_shell(code: Option<i32>, signal: Option<i32>) -> u8 {
    let signalled = signal.map(|signal| 128 + signal);
    code.or(signalled).and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}
