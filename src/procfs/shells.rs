//! Recognizes a shell, and what it runs: a script, one command, or what a user types.

use super::programs::Trait;
use super::{fd_scan, processes};
use std::fs::{self, File};
use std::io::IsTerminal;
use std::os::unix::fs::OpenOptionsExt;

/// Returns whether a process is a shell or a shell script. May block on its memory.
pub fn is_shell(process: u32) -> bool {
    let arguments = super::command_line_may_wait(process);
    let program = arguments.split(|byte| *byte == 0).next().unwrap_or_default();
    let program = program.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let program = program.strip_prefix(b"-").unwrap_or(program);
    Trait::Shell.applies_to(&String::from_utf8_lossy(program))
}

/// Like [`is_shell`], but never blocks. The thread must be as [`super::program_of_opener`] demands.
/// Its `name` counts too, but is that of the script if the shell runs one.
pub(crate) fn runs_shell_in_open(thread: u32, name: &str) -> bool {
    let is_shell_program = || {
        let program = super::program_of_opener(thread)?;
        let file = program.file_name()?.to_str()?;
        Some(Trait::Shell.applies_to(file.trim_end_matches(" (deleted)")))
    };
    Trait::Shell.applies_to(name) || is_shell_program() == Some(true)
}

/// Returns whether a process is `sh -c` with a single command or pipeline, as `su -c` starts it.
/// May block on its memory.
pub(super) fn runs_one_command(process: u32) -> bool {
    let line = super::command_line_may_wait(process);
    let script = line.split(|byte| *byte == 0).skip_while(|word| word != b"-c").nth(1);

    let is_list = |script: &[u8]| script.iter().any(|byte| b";&\n".contains(byte));
    let reads_file = |script: &[u8]| script.starts_with(b". ") || script.starts_with(b"source ");
    script.is_some_and(|it| !is_list(it) && !reads_file(it)) && is_shell(process)
}

/// Opens the terminal of an interactive shell. Returns `None` for any other process, and for one
/// that is slow to inspect.
pub(crate) fn terminal(process: u32) -> Option<File> {
    let shell = may_be_interactive(process).then_some([process])?;
    fd_scan::all(Box::new(shell.into_iter()), terminal_may_wait).pop()
}

/// Returns whether a process is a shell that protects itself from the signals of job control.
pub(crate) fn may_be_interactive(process: u32) -> bool {
    Trait::Shell.applies_to_thread(process)
        && [libc::SIGTSTP, libc::SIGTTOU].into_iter().all(|it| processes::handles(process, it))
}

/// Opens the terminal of a shell that [`may_be_interactive`], unless it has a script. This waits
/// for its `execve`.
fn terminal_may_wait(process: u32) -> Option<File> {
    if runs_script_may_wait(process) {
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
