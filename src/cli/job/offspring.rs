//! All that this process has started, its children's children included: they become its own when
//! their parent ends, wherever they have gone, for it is their subreaper. So it has no children
//! left exactly when everything has ended.

use super::cgroup::Cgroup;
use super::status::code;
use crate::error::Error;
use crate::mount::proc::{Process, processes};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, getpid, pidfd_send_signal, set_child_subreaper, wait,
};
use std::collections::BTreeSet;

/// The processes below this one.
pub struct Offspring {
    /// Have been sent SIGTERM.
    told: BTreeSet<Process>,
    cgroup: Option<Cgroup>,
}

/// What [`Offspring::reap`] has found.
pub enum Reaped {
    /// A child has ended; its exit code as shells have it, and whether a signal ended it.
    Child { pid: Pid, code: u8, killed: bool },
    /// There are children, and none has ended.
    Nobody,
    /// There are no children.
    AllGone,
}

impl Offspring {
    /// From now on whoever is below this process stays below it.
    pub fn adopt(cgroup: Option<Cgroup>) -> Result<Offspring, Error> {
        let adopted = set_child_subreaper(Some(getpid()));
        adopted.map_err(|error| Error::Other(format!("cannot keep hold of processes: {error}")))?;
        Ok(Offspring { told: BTreeSet::new(), cgroup })
    }

    /// Takes note of one that has ended, if there is one.
    pub fn reap(&self) -> Reaped {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => {
                let killed = status.terminating_signal().is_some();
                Reaped::Child { pid, code: code(status), killed }
            }
            Err(Errno::CHILD) => Reaped::AllGone,
            Ok(None) | Err(_) => Reaped::Nobody,
        }
    }

    /// SIGTERM to each that has not had one, also if it is stopped.
    pub fn ask_to_end(&mut self) {
        for process in self.all() {
            if self.told.insert(process) {
                send(process, Signal::TERM);
                send(process, Signal::CONT);
            }
        }
    }

    /// A signal for all. What they start while it is sent may not get it.
    pub fn signal(&self, signal: Signal) {
        self.cgroup.iter().filter(|_| signal == Signal::KILL).for_each(Cgroup::kill);
        self.all().into_iter().for_each(|process| send(process, signal));
    }

    fn all(&self) -> Vec<Process> {
        processes::descendants(std::process::id())
    }
}

/// An agent that is started between two jobs is nobody's child.
impl Drop for Offspring {
    fn drop(&mut self) {
        let _ = set_child_subreaper(None);
    }
}

/// One that has ended meanwhile, or runs as another user, is left alone: so is whoever has its
/// number by now.
fn send(to: Process, signal: Signal) {
    let Ok(pidfd) = processes::pidfd(to.id) else { return };
    let me = std::process::id();
    if processes::with_ancestors(to.id).skip(1).any(|ancestor| ancestor == me) {
        let _ = pidfd_send_signal(pidfd, signal);
    }
}
