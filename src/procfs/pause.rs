//! Pauses a set of processes: with the freezer, or else with SIGSTOP.
//!
//! SIGSTOP is job control. Others can undo it, so it is repeated. Parents see it, and `su` and
//! `sudo` then stop themselves, so they are continued too.

use super::freezer::FrozenGroup;
use super::mountinfo::CgroupMounts;
use super::pidfd::has_exited;
use super::processes::{self, is_stopped};
use bincode::{Decode, Encode};
use rustix::io::Errno;
use rustix::process::{Signal, pidfd_send_signal};
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// A parent that has seen its child stopped may still stop itself for this long after a pause.
const LATE_STOPS_WITHIN: Duration = Duration::from_secs(2);
/// How long a member that has got SIGTERM waits for the pause to end, before it is killed.
const TERMINATION_GRACE: Duration = Duration::from_secs(10);
/// How long [`Pause::finish`] waits for killed processes to leave their cgroups.
const FINISH_TIMEOUT: Duration = Duration::from_millis(300);
const FINISH_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How a process is paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) enum Method {
    #[default]
    Signals,
    Freezer,
    /// This process may neither freeze nor signal it.
    Refused,
}

/// Some paused processes, and what is left to do once they are released.
pub(crate) struct Pause {
    /// The name of its frozen groups.
    name: String,
    mounts: CgroupMounts,
    groups: BTreeSet<FrozenGroup>,
    members: BTreeMap<u32, Member>,
    /// The members with signals, and their ancestors, unless somebody else has stopped them.
    to_continue: BTreeMap<u32, OwnedFd>,
    released_at: Option<Instant>,
}

struct Member {
    pidfd: OwnedFd,
    method: Method,
    /// Set once SIGTERM is pending.
    kill_at: Option<Instant>,
}

impl Pause {
    pub fn new(name: String) -> Pause {
        Pause {
            name,
            mounts: CgroupMounts::find(),
            groups: BTreeSet::new(),
            members: BTreeMap::new(),
            to_continue: BTreeMap::new(),
            released_at: None,
        }
    }

    /// Pauses a process, or does so again. Returns `None` if it has exited.
    ///
    /// It can then start no running child, so list its children afterward.
    pub fn add(&mut self, pid: u32) -> Option<Method> {
        self.released_at = None;
        let known = self.members.remove(&pid);
        let earlier = known.as_ref().map(|member| member.method);
        let kill_at = known.as_ref().and_then(|member| member.kill_at);
        let pidfd = known.map(|member| member.pidfd).or_else(|| processes::pidfd(pid).ok());
        let pidfd = pidfd.filter(|pidfd| !has_exited(pidfd))?;

        let may_freeze = earlier.is_none_or(|method| method == Method::Freezer);
        let method = match may_freeze && self.freeze(pid) {
            true => Method::Freezer,
            false => self.stop(pid, &pidfd),
        };
        self.members.insert(pid, Member { pidfd, method, kill_at });
        Some(method)
    }

    /// Takes over a group whose owner has crashed.
    pub fn adopt_group(&mut self, group: FrozenGroup) {
        self.groups.insert(group);
    }

    /// Takes over the duty to continue a stopped process and its ancestors.
    pub fn adopt_stopped(&mut self, pid: u32) {
        processes::with_ancestors(pid).for_each(|process| self.continue_later(process));
    }

    fn freeze(&mut self, pid: u32) -> bool {
        // While one guard relieves another, the other may remove the group in between.
        let enclose = || FrozenGroup::enclose(&self.mounts, &self.name, pid);
        enclose().or_else(|_| enclose()).map(|group| self.groups.insert(group)).is_ok()
    }

    fn stop(&mut self, pid: u32, pidfd: &OwnedFd) -> Method {
        for process in processes::with_ancestors(pid) {
            if self.to_continue.contains_key(&process) || is_stopped(process) {
                break;
            }
            self.continue_later(process);
        }

        if pidfd_send_signal(pidfd, Signal::STOP) == Err(Errno::PERM) {
            return Method::Refused;
        }

        // The thread that gets the process's signal may wait in a mount, while the others run on.
        for thread in super::threads(pid).into_iter().filter(|thread| *thread != pid) {
            // SAFETY: the arguments are integers.
            unsafe { libc::syscall(libc::SYS_tgkill, pid, thread, libc::SIGSTOP) };
        }
        Method::Signals
    }

    fn continue_later(&mut self, pid: u32) {
        self.to_continue.extend(processes::pidfd(pid).map(|pidfd| (pid, pidfd)));
    }

    /// Sends SIGTERM, and lets the members run. They stay members, and their new children stay in
    /// their groups.
    pub fn terminate(&mut self) {
        self.signal(Signal::TERM);
        self.groups.iter().for_each(FrozenGroup::thaw);
        self.continue_members();
        self.continue_stopped();
    }

    /// Returns the members that have not exited, and the children that were born in their groups.
    pub fn living(&self) -> Vec<u32> {
        let members = self.members.iter().filter(|(_, member)| !has_exited(&member.pidfd));
        let in_groups = self.groups.iter().flat_map(FrozenGroup::members);
        members.map(|(pid, _)| *pid).chain(in_groups).collect()
    }

    /// Kills the members, without letting any of them run.
    pub fn kill(&mut self) {
        if self.released_at.is_none() {
            self.groups.iter().for_each(FrozenGroup::kill);
        }
        self.signal(Signal::KILL);
        self.resume();
    }

    /// Lets the members run. Repeat it until [`Pause::is_over`].
    pub fn resume(&mut self) {
        self.continue_members();
        self.members.clear();
        self.groups.retain(|group| !group.dissolve());

        self.continue_stopped();
        if self.released_at.get_or_insert_with(Instant::now).elapsed() >= LATE_STOPS_WITHIN {
            self.to_continue.clear();
        }
    }

    /// Pauses the members again, because `fg` or a move to another cgroup may have released one.
    /// Returns those that it has killed because they were told to stop.
    pub fn hold(&mut self) -> Vec<u32> {
        for pid in Vec::from_iter(self.members.keys().copied()) {
            self.add(pid);
        }

        // A paused process cannot handle SIGTERM, and would hold up a shutdown.
        let mut killed = Vec::new();
        for (pid, member) in &mut self.members {
            let kill_at = member.kill_at.unwrap_or_else(|| Instant::now() + TERMINATION_GRACE);
            member.kill_at = processes::has_pending_sigterm(*pid).then_some(kill_at);
            if member.kill_at.is_some_and(|at| at <= Instant::now())
                && pidfd_send_signal(&member.pidfd, Signal::KILL).is_ok()
            {
                killed.push(*pid);
            }
        }
        killed
    }

    pub fn is_over(&self) -> bool {
        self.members.is_empty() && self.groups.is_empty() && self.to_continue.is_empty()
    }

    /// Resumes, and cleans up for a moment, because this process is about to exit.
    pub fn finish(&mut self) {
        let deadline = Instant::now() + FINISH_TIMEOUT;
        self.resume();

        while !self.is_over() && Instant::now() < deadline {
            std::thread::sleep(FINISH_POLL_INTERVAL);
            self.resume();
        }
    }

    fn signal(&self, signal: Signal) {
        self.members.values().for_each(|member| _ = pidfd_send_signal(&member.pidfd, signal));
    }

    /// Also discards the stop of a member that is still in a system call. Children usually have
    /// the higher pids, and go first so that their parents find them running.
    fn continue_members(&self) {
        let stopped = self.members.keys().rev().filter_map(|pid| self.to_continue.get(pid));
        stopped.for_each(|pidfd| _ = pidfd_send_signal(pidfd, Signal::CONT));
    }

    fn continue_stopped(&self) {
        let stopped = self.to_continue.iter().rev().filter(|(pid, _)| is_stopped(**pid));
        stopped.for_each(|(_, pidfd)| _ = pidfd_send_signal(pidfd, Signal::CONT));
    }
}
