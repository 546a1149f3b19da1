//! Finds the process at the top of the command that a thread works for.
//!
//! A process is a command of its own, unless it runs below a program that spreads one job over
//! several processes. Any other parent, such as a shell or a script in any language, runs separate
//! commands. Only names tell the two kinds apart.
//!
//! Nothing here reads more than `status`, which never blocks.

use super::ancestry::Member;
use super::processes::with_ancestors;
use super::programs::Trait;
use std::sync::LazyLock;

/// Whatever started this daemon runs more than one command.
static OWN_ANCESTORS: LazyLock<Vec<u32>> =
    LazyLock::new(|| with_ancestors(std::process::id()).collect());

/// Returns the top process of the thread's command, or `None` if the thread is hidden or gone.
pub(crate) fn command_root(thread: u32) -> Option<Member> {
    let mut lineage = Member::lineage(thread);
    let process = lineage.next()?;
    Some(outermost_spreader(process, lineage.take_while(|it| !OWN_ANCESTORS.contains(&it.id))))
}

/// Returns the outermost spreader above `process`, or else the process. The search ends with the
/// process group, because an interactive shell and a service each start their own.
fn outermost_spreader(process: Member, ancestors: impl Iterator<Item = Member>) -> Member {
    let mut root = process.clone();
    let mut child = process;

    for parent in ancestors {
        if parent.group != child.group && !child.is(Trait::Regrouper) && !parent.is(Trait::Wrapper)
        {
            break;
        }
        if parent.is(Trait::Spreader) {
            root = parent.clone();
        }
        child = parent;
    }
    root
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_ends_at_its_outermost_spreader_within_the_job() {
        // Each chain starts with the process. A bar separates process groups.
        for (chain, root) in [
            ("rm bash", 0),
            ("rm python3 bash", 0),
            ("sed sh find | bash", 2),
            ("rsync rsync rsync bash", 2),
            ("chmod xargs sh find bash", 3),
            ("rm | sudo | sudo xargs | bash", 3),
            ("rm sh | runuser flock xargs | bash", 4),
            ("rm timeout | find", 2),
            ("python3 sh sh ansible-playboo | ansible-playboo | bash", 4),
            ("rm | bash | vim git", 0),
            ("nginx nginx | sh ansible", 0),
        ] {
            let mut members = Vec::new();
            for (group, names) in (0..).zip(chain.split('|')) {
                for name in names.split_whitespace() {
                    let id = members.len() as u32;
                    members.push(Member {
                        id,
                        name: name.into(),
                        parent: id + 1,
                        group,
                        session: 0,
                    });
                }
            }

            let process = members.remove(0);
            assert_eq!(outermost_spreader(process, members.into_iter()).id, root, "{chain}");
        }
    }
}
