//! Finds, signals and reaps all descendants of this process.
//!
//! The process becomes a subreaper, so orphaned descendants are reparented to it even if they have
//! daemonized. It therefore has no children exactly when the whole job has exited.

use super::cgroup::Cgroup;
use super::exit_code::code;
use crate::error::Error;
use crate::procfs::{self, Process, processes};
use nix::sys::signal::Signal;
use rustix::io::Errno;
use rustix::process::{Pid, WaitOptions, getpid, pidfd_send_signal, set_child_subreaper, wait};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// The descendants of this process.
pub struct Descendants {
    /// When each process was sent SIGTERM.
    terminated_at: BTreeMap<Process, Instant>,
    cgroup: Option<Cgroup>,
}

/// A callback that runs between the processes of a walk. It returns `true` to abort the walk.
pub type ShouldStop<'a> = &'a mut dyn FnMut() -> bool;

/// The result of [`Descendants::reap`].
pub enum Reaped {
    /// A child has exited, with this shell-style exit code. `killed` is whether a signal ended it.
    Child {
        pid: Pid,
        code: u8,
        killed: bool,
    },
    /// There are children, but none has exited.
    StillRunning,
    NoChildren,
}

impl Descendants {
    /// Makes this process a subreaper until the value is dropped.
    pub fn adopt(cgroup: Option<Cgroup>) -> Result<Descendants, Error> {
        let adopted = set_child_subreaper(Some(getpid()));
        adopted.map_err(|error| Error::Other(format!("cannot become a subreaper: {error}")))?;
        Ok(Descendants { terminated_at: BTreeMap::new(), cgroup })
    }

    /// Reaps one exited child, without blocking.
    pub fn reap(&self) -> Reaped {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let killed = status.terminating_signal().is_some();
                Reaped::Child { pid, code: code(status), killed }
            }
            Err(Errno::CHILD) => Reaped::NoChildren,
            Ok(None) | Err(_) => Reaped::StillRunning,
        }
    }

    /// Opens a pidfd of any child. The job cannot end before that one exits.
    pub fn any_child(&self) -> Option<OwnedFd> {
        let is_listed = procfs::lists_children() && procfs::is_of_this_namespace();
        let children = is_listed.then(|| procfs::children(std::process::id()))?;
        processes::pidfd(*children.first()?).ok()
    }

    /// Sends SIGTERM to each process that has not had one, and SIGCONT in case it is stopped.
    pub fn terminate(&mut self, stop: ShouldStop<'_>) {
        walk(stop, |process| {
            self.terminated_at.entry(process).or_insert_with(|| {
                send(process, Signal::SIGTERM);
                send(process, Signal::SIGCONT);
                Instant::now()
            });
        });
    }

    /// Sends a signal to all descendants. A process that starts meanwhile may miss it.
    pub fn signal(&mut self, signal: Signal, stop: ShouldStop<'_>) {
        walk(stop, |process| {
            send(process, signal);
            if signal == Signal::SIGTERM {
                self.terminated_at.insert(process, Instant::now());
            }
        });
    }

    /// Like [`Self::signal`], for the selected processes.
    pub fn signal_if(&self, signal: Signal, is_selected: impl Fn(u32) -> bool) {
        walk(&mut || false, |process| {
            if is_selected(process.id) {
                send(process, signal);
            }
        });
    }

    /// Returns the pids of the selected processes.
    pub fn find(&self, is_selected: impl Fn(u32) -> bool) -> Vec<u32> {
        let mut found = Vec::new();
        walk(&mut || false, |process| found.extend(Some(process.id).filter(|it| is_selected(*it))));
        found
    }

    /// Records the processes that have received SIGTERM from another sender.
    pub fn note_terminated(&mut self, has_received: impl Fn(u32) -> bool, stop: ShouldStop<'_>) {
        walk(stop, |process| {
            if has_received(process.id) {
                self.terminated_at.insert(process, Instant::now());
            }
        });
    }

    /// Forgets SIGTERMs older than `age`, so that [`Self::terminate`] sends those processes
    /// another.
    pub fn forget_older_than(&mut self, age: Duration) {
        self.terminated_at.retain(|_, at| at.elapsed() < age);
    }

    /// Sends SIGKILL to all descendants, starting with those that are known without a walk. Call it
    /// repeatedly until none is left.
    pub fn kill(&mut self) {
        self.cgroup.iter().for_each(Cgroup::kill);
        std::mem::take(&mut self.terminated_at)
            .into_keys()
            .for_each(|it| send(it, Signal::SIGKILL));
        walk(&mut || false, |process| send(process, Signal::SIGKILL));
    }
}

/// Visits the descendants, parents first.
///
/// With the kernel's lists of children, the cost depends only on the size of the job. Without them,
/// every process on the host is scanned.
fn walk(stop: ShouldStop<'_>, mut visit: impl FnMut(Process)) {
    let mut scanned: Option<BTreeMap<u32, Vec<u32>>> = None;
    if !procfs::lists_children() {
        let table = scanned.insert(BTreeMap::new());
        for process in procfs::all_processes().take_while(|_| !stop()) {
            if let Some(parent) = processes::with_ancestors(process.id).nth(1) {
                table.entry(parent).or_default().push(process.id);
            }
        }
    }
    let mut children = |pid: u32| match &mut scanned {
        Some(table) => table.remove(&pid).unwrap_or_default(),
        None => procfs::children(pid),
    };
    let mut next = children(std::process::id());
    while let Some(id) = next.pop().filter(|_| !stop()) {
        // List the children first: a signal may end the process, or make it start a cleanup process
        // that should not be signaled.
        next.extend(children(id));
        Process::of(id).into_iter().for_each(&mut visit);
    }
}

/// Clears the subreaper flag, so that an agent started between two jobs is not adopted.
impl Drop for Descendants {
    fn drop(&mut self) {
        let _ = set_child_subreaper(None);
    }
}

/// Signals a process if it is still a descendant, so that a reused pid is never hit. Processes that
/// have exited or changed user are skipped.
fn send(to: Process, signal: Signal) {
    let Ok(pidfd) = processes::pidfd(to.id) else { return };
    let Some(signal) = rustix::process::Signal::from_named_raw(signal as i32) else { return };
    let me = std::process::id();
    if processes::with_ancestors(to.id).skip(1).any(|ancestor| ancestor == me) {
        let _ = pidfd_send_signal(pidfd, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    #[test]
    fn walk_finds_grandchildren_and_can_be_aborted() {
        let mut shell = Command::new("sh");
        shell.args(["-c", "sh -c 'echo $$; read x'; true"]);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(shell.stdout.take().unwrap()).lines().next().unwrap();
        let grandchild: u32 = line.unwrap().parse().unwrap();
        // A list of children may skip an entry while other tests' children exit.
        let mut found = Vec::new();
        (0..3).for_each(|_| walk(&mut || false, |process| found.push(process.id)));
        assert!(found.contains(&grandchild) && !found.contains(&std::process::id()));
        walk(&mut || true, |process| panic!("{process:?} is visited after the deadline"));
        shell.wait().unwrap();
    }
}
