//! Says in words how a process has ended.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;

pub(crate) fn describe_failure(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("failed with exit code {code}"),
        (_, signal) => format!("was killed by signal {}", signal.unwrap_or_default()),
    }
}
