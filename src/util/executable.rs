//! The running binary, which an upgrade may have replaced on disk.

use std::path::Path;
use std::process::Command;

/// Returns the path of this process's binary, if another file has taken its place.
pub(crate) fn replacement() -> Option<String> {
    let running = std::fs::read_link("/proc/self/exe").ok()?;
    // The kernel appends this to the path of a file that was unlinked or renamed over.
    let path = running.to_str()?.strip_suffix(" (deleted)")?;
    Path::new(path).is_file().then(|| path.to_owned())
}

/// Returns a command that runs this process's binary, even after an upgrade has replaced it.
pub(crate) fn command() -> Command {
    // The real path is preferred, because it gives the child its name in `ps`.
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    Command::new(path.unwrap_or_else(|| "/proc/self/exe".into()))
}
