//! Sees whether the script behind a command has gone on to write another file.

use super::ancestry::Member;
use super::processes::{field, is_in_background, is_newer};
use super::programs::Trait;
use super::shells::{is_shell, may_be_interactive};
use super::{Descriptor, fd_scan};
use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const LOOK_INTERVAL: Duration = Duration::from_millis(400);
const PROCESSES_MAX: usize = 256;
const DESCRIPTORS_MAX: usize = 64;

/// A script, as it was when one of its commands was seen.
pub(crate) struct Script {
    /// The command's process, and the scripts and wrappers that run it.
    processes: Vec<u32>,
    last_pid: u32,
    /// What they were writing already, such as a log.
    known: BTreeSet<PathBuf>,
    /// What else they were writing at the last look.
    seen: BTreeSet<Output>,
    looked_at: Instant,
    /// When two looks in a row last found the same output. Those of a polling loop are too brief.
    wrote_at: Option<Instant>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Output {
    process: u32,
    path: PathBuf,
}

impl Script {
    /// May block on processes.
    pub fn of(thread: u32) -> Script {
        let mut lineage: Vec<Member> = Vec::new();
        for member in Member::lineage(thread) {
            let is_caller =
                lineage.last().is_none_or(|it| it.group == member.group || it.is(Trait::Regrouper));
            if !is_caller || may_be_interactive(member.id) {
                break;
            }

            let has_caller = lineage.is_empty()
                || member.is(Trait::Wrapper)
                || member.is(Trait::FileUtility)
                || is_shell(member.id);
            lineage.push(member);
            if !has_caller {
                break;
            }
        }

        let processes = Vec::from_iter(lineage.iter().map(|it| it.id));
        Script {
            last_pid: super::last_pid(),
            known: outputs(processes.clone()).into_iter().map(|it| it.path).collect(),
            processes,
            seen: BTreeSet::new(),
            looked_at: Instant::now(),
            wrote_at: None,
        }
    }

    /// Returns whether it writes another file, or did so `within` this time. Call it regularly.
    pub fn writes_another_file(&mut self, within: Duration) -> bool {
        if self.looked_at.elapsed() >= LOOK_INTERVAL {
            let mut now = outputs(self.with_later_commands());
            now.retain(|it| !self.known.contains(&it.path));

            self.looked_at = Instant::now();
            if !now.is_disjoint(&self.seen) {
                self.wrote_at = Some(self.looked_at);
            }
            self.seen = now;
        }
        !self.seen.is_empty() || self.wrote_at.is_some_and(|at| at.elapsed() < within)
    }

    /// Returns its processes, and those that it has started since and waits for.
    fn with_later_commands(&self) -> Vec<u32> {
        let mut found = self.processes.clone();
        let mut visited = 0;

        while let Some(&parent) = found.get(visited).filter(|_| found.len() < PROCESSES_MAX) {
            let is_job = |it| is_in_background(it) && !is_in_background(parent);
            let children = super::children(parent).into_iter();
            found.extend(children.filter(|it| is_newer(*it, self.last_pid) && !is_job(*it)));
            visited += 1;
        }
        found
    }
}

/// Returns the files that these processes have open for writing, other than to append.
fn outputs(processes: Vec<u32>) -> BTreeSet<Output> {
    let of_process = |id| super::descriptors(id).into_iter().flatten().take(DESCRIPTORS_MAX);
    let descriptors = processes.into_iter().flat_map(of_process);
    fd_scan::all(Box::new(descriptors), output).into_iter().collect()
}

fn output(descriptor: Descriptor) -> Option<Output> {
    let flags = i32::from_str_radix(field(&descriptor.info()?, "flags:")?, 8).ok()?;
    if flags & libc::O_ACCMODE == libc::O_RDONLY || flags & libc::O_APPEND != 0 {
        return None;
    }

    let path = fs::read_link(super::descriptor_path(descriptor.process, descriptor.number)).ok()?;
    let is_device = path.starts_with("/dev") && !path.starts_with("/dev/shm");
    // A write to `commit` waits for the snapshot.
    (path.is_absolute() && !is_device && !path.ends_with("commit"))
        .then_some(Output { process: descriptor.process, path })
}
