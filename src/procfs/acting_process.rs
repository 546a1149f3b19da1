//! Determines on whose behalf a process creates or renames a file.
//!
//! In `touch reg/me` or `(echo 1 > reg/me)`, a child process acts for the script. A service that
//! the script started acts for itself. Both are children of a shell, so only their program names
//! and arguments distinguish them.

use super::ancestry::Member;
use super::command_line_may_wait;
use super::processes::{is_being_killed, process_of};
use super::programs::Trait;
use super::shells::{is_shell, runs_one_command};

/// Returns the process on whose behalf `thread` creates a file: its own, or the script that runs it
/// as a subshell or as a file utility, also through `sudo` and its like.
///
/// Returns `None` if the thread has exited or is being killed, and so cannot report its result. May
/// block on process memory.
pub fn acting_process(thread: u32) -> Option<u32> {
    climb(thread, is_subshell)
}

/// Like [`acting_process`], but a subshell acts for itself.
pub(crate) fn calling_process(thread: u32) -> Option<u32> {
    climb(thread, |_, _| false)
}

/// Returns the nearest process that does not work for its parent. `is_part_of` names more that do.
fn climb(thread: u32, is_part_of: fn(&Member, &Member) -> bool) -> Option<u32> {
    let mut lineage = Member::lineage(thread);
    let Some(mut actor) = lineage.next() else { return process_of(thread) };

    for (depth, parent) in lineage.enumerate() {
        // `flock FILE service` creates FILE for itself.
        let works_for_parent = is_file_utility(&actor)
            || depth > 0 && actor.is(Trait::Wrapper)
            || parent.is(Trait::Wrapper) && runs_one_command(actor.id)
            || is_part_of(&actor, &parent);
        if !works_for_parent || is_reparented(&actor, &parent) {
            break;
        }
        actor = parent;
    }
    (!is_being_killed(thread)).then_some(actor.id)
}

/// Returns whether `process` is an orphan that was reparented to `parent`.
///
/// Comparing sessions is not enough, because a container's init shares its session with all other
/// processes. But only a shell puts a child into a third process's group.
fn is_reparented(process: &Member, parent: &Member) -> bool {
    if parent.is(Trait::Wrapper) && parent.id != 1 {
        return false;
    }

    let is_in_other_group = ![process.id, parent.group].contains(&process.group);
    process.session != parent.session || is_in_other_group && !is_shell(parent.id)
}

fn is_file_utility(process: &Member) -> bool {
    let is_file_command = || {
        let arguments = command_line_may_wait(process.id);
        let verb = arguments.split(|byte| *byte == 0).skip(1).find(|word| word != b"file");
        matches!(verb, Some(b"put" | b"create"))
    };
    process.is(Trait::FileUtility) || process.is(Trait::Keepfs) && is_file_command()
}

/// Returns whether `process` is a forked copy of the shell `parent`, rather than another script.
fn is_subshell(process: &Member, parent: &Member) -> bool {
    is_shell(process.id) && command_line_may_wait(process.id) == command_line_may_wait(parent.id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::procfs::children;
    use crate::procfs::processes::{ThreadState, name, thread_state};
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
