//! Recognizes a shell at which a user types.

use super::processes;
use std::fs::{self, File};
use std::io::IsTerminal;
use std::os::unix::fs::OpenOptionsExt;

const SHELLS: [&str; 11] =
    ["ash", "bash", "csh", "dash", "fish", "ksh", "ksh93", "mksh", "sh", "tcsh", "zsh"];

/// Opens the terminal of an interactive shell. Returns `None` for any other process.
///
/// Such a shell protects itself from the signals of job control, and has no script. This waits for
/// its `execve`.
pub(crate) fn terminal_may_wait(process: u32) -> Option<File> {
    let is_shell = SHELLS.contains(&&*super::name(process)?);
    let has_job_control =
        || [libc::SIGTSTP, libc::SIGTTOU].map(|it| processes::handles(process, it));
    if !is_shell || has_job_control().contains(&false) || runs_script_may_wait(process) {
        return None;
    }

    [libc::STDERR_FILENO, libc::STDIN_FILENO].into_iter().find_map(|number| {
        let path = super::descriptor_path(process, number);
        fs::read_link(&path).ok().filter(|target| target.starts_with("/dev"))?;

        let flags = libc::O_NOCTTY | libc::O_NONBLOCK;
        File::options().write(true).custom_flags(flags).open(path).ok().filter(File::is_terminal)
    })
}

/// Returns whether a shell's first argument is a script, or `-c`. A later one may be the value of
/// an option.
fn runs_script_may_wait(shell: u32) -> bool {
    let line = super::command_line_may_wait(shell);
    let first = line.split(|byte| *byte == 0).nth(1).unwrap_or_default();

    first == b"-c" || first.first().is_some_and(|byte| !b"-+".contains(byte))
}
