//! Runs the `--check` command of `put` and `publish`.

use crate::error::Error;
use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// Fails unless the shell command accepts what is at `path`. Its output goes to standard error.
pub(super) fn run(script: &OsStr, path: &Path, input: Stdio) -> Result<(), Error> {
    let mut shell = Command::new("/bin/sh");
    shell.arg("-c").arg(script).arg("check").arg(path).env("KEEPFS_PATH", path);

    let status = shell.stdin(input).stdout(io::stderr()).status();
    match status.map_err(Error::file("start", "/bin/sh"))? {
        status if status.success() => Ok(()),
        status => Err(Error::Other(format!("the check failed ({status}); nothing was changed"))),
    }
}
