//! Determines on whose behalf a process creates or renames a file.
//!
//! In `touch reg/me` or `(echo 1 > reg/me)`, a child process acts for the script. A service that
//! the script started acts for itself. Both are children of a shell, so only their program names
//! and arguments distinguish them.

use super::processes::{group, is_being_killed, name, process_of, session, with_ancestors};

/// Commands that create or rename files on behalf of their caller, or that run such commands.
const FILE_UTILITIES: [&str; 21] = [
    "awk", "gawk", "mawk", "sed", "sponge", "cp", "dd", "find", "install", "ln", "mkdir", "mkfifo",
    "mknod", "mktemp", "mv", "rsync", "tee", "timeout", "touch", "truncate", "xargs",
];
const SHELLS: [&str; 10] =
    ["ash", "bash", "busybox", "dash", "fish", "ksh", "mksh", "sh", "tcsh", "zsh"];

/// Returns the process on whose behalf `thread` creates a file: its own, or the script that runs it
/// as a subshell or as one of `FILE_UTILITIES`.
///
/// Returns `None` if the thread has exited or is being killed, and so cannot report its result. May
/// block on process memory.
pub fn acting_process(thread: u32) -> Option<u32> {
    let mut actor = process_of(thread)?;
    while let Some(parent) = with_ancestors(actor).nth(1)
        && (is_file_utility(actor) || is_subshell(actor, parent))
        && !is_reparented(actor, parent)
    {
        actor = parent;
    }
    (!is_being_killed(thread)).then_some(actor)
}

/// Returns whether `process` is an orphan that was reparented to `parent`.
///
/// Comparing sessions is not enough, because a container's init shares its session with all other
/// processes. But only a shell puts a child into a third process's group.
fn is_reparented(process: u32, parent: u32) -> bool {
    let is_in_other_group = ![Some(process), group(parent)].contains(&group(process));
    session(process) != session(parent) || (is_in_other_group && !is_shell(parent))
}

fn is_file_utility(process: u32) -> bool {
    let is_file_command = || {
        let arguments = super::command_line_may_wait(process);
        let verb = arguments.split(|byte| *byte == 0).skip(1).find(|word| word != b"file");
        matches!(verb, Some(b"put" | b"create"))
    };
    name(process).is_some_and(|name| {
        FILE_UTILITIES.contains(&&*name) || name == "keepfs" && is_file_command()
    })
}

/// Returns whether a process is a shell or a shell script. May block on its memory.
pub fn is_shell(process: u32) -> bool {
    let arguments = super::command_line_may_wait(process);
    let program = arguments.split(|byte| *byte == 0).next().unwrap_or_default();
    let program = program.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let program = program.strip_prefix(b"-").unwrap_or(program);
    SHELLS.iter().any(|shell| shell.as_bytes() == program)
}

/// Like [`is_shell`], but never blocks. The thread must be as [`super::program_of_opener`] demands.
/// Its `name` counts too, but is that of the script if the shell runs one.
pub(crate) fn runs_shell_in_open(thread: u32, name: &str) -> bool {
    let is_shell_program = || {
        let program = super::program_of_opener(thread)?;
        let file = program.file_name()?.to_str()?;
        Some(SHELLS.contains(&file.trim_end_matches(" (deleted)")))
    };
    SHELLS.contains(&name) || is_shell_program() == Some(true)
}

/// Returns whether `process` is a forked copy of the shell `parent`, rather than another script.
fn is_subshell(process: u32, parent: u32) -> bool {
    is_shell(process)
        && super::command_line_may_wait(process) == super::command_line_may_wait(parent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::procfs::children;
    use crate::procfs::processes::{ThreadState, thread_state};
    use std::process::{Command, Stdio};
    use std::time::{Duration, Instant};

    /// Runs `script` in a shell until its process named `child` blocks on input. Returns that
    /// child's acting process, and the pids of the child and the shell.
    fn acting_process_of_child(script: &str, child: &str) -> (u32, [u32; 2]) {
        let mut shell = Command::new("sh");
        let mut shell = shell.args(["-c", script]).stdin(Stdio::piped()).spawn().unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        let below = loop {
            assert!(Instant::now() < deadline, "{script}");
            let mut below = children(shell.id()).into_iter();
            // Until it has executed its program, a child has the shell's name and arguments.
            let is_waiting = |id: &u32| thread_state(*id) == ThreadState::Asleep;
            match below.find(|id| is_waiting(id) && name(*id).is_some_and(|name| name == child)) {
                Some(below) => break below,
                None => std::thread::sleep(Duration::from_millis(10)),
            }
        };
        let found = acting_process(below).expect("the child is alive");
        drop(shell.stdin.take());
        let ids = [below, shell.id()];
        shell.wait().unwrap();
        (found, ids)
    }

    #[test]
    fn only_subshells_and_file_utilities_act_for_their_script() {
        for (script, child) in [("tee /dev/null; true", "tee"), ("(read x; true); true", "sh")] {
            let (author, [_, shell]) = acting_process_of_child(script, child);
            assert_eq!(author, shell, "{script}");
        }
        for (script, child) in
            [("cat >/dev/null; true", "cat"), ("sh -c 'read x; true'; true", "sh")]
        {
            let (author, [itself, _]) = acting_process_of_child(script, child);
            assert_eq!(author, itself, "{script}");
        }
        assert_eq!(acting_process(std::process::id()), Some(std::process::id()));
    }
}
