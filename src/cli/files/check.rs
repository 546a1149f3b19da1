//! Runs the `--check` command of `put` and `publish`.

use crate::error::Error;
use crate::util::random;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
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

/// Like [`run`], for a private temporary file. It has the real name, because checkers go by that.
pub(super) fn run_on_copy(script: &OsStr, name: &OsStr, content: &[u8]) -> Result<(), Error> {
    let suffix = random::suffix().map_err(|error| Error::Other(error.to_string()))?;
    let directory = std::env::temp_dir().join(format!("keepfs-check-{suffix}"));
    DirBuilder::new().mode(0o700).create(&directory).map_err(Error::file("create", &directory))?;

    let path = directory.join(name);
    let copy = fs::write(&path, content).and_then(|()| File::open(&path));
    let verdict =
        copy.map_err(Error::file("write", &path)).and_then(|it| run(script, &path, it.into()));

    let _ = fs::remove_dir_all(&directory);
    verdict
}
