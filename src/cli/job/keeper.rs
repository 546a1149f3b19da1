//! The keeper: has the lock, and is parent and subreaper of all that runs under it.

use super::cgroup::Cgroup;
use super::grant::{Grant, Loss, Watch, now};
use super::lockable::Lockable;
use super::offspring::{Offspring, Reaped};
use super::status::{NOT_FOUND, NOT_RUN, UNAVAILABLE};
use super::talk::{GO_ON, Word, heard};
use super::wanted::{Denied, Wanted};
use crate::cli::{complain, signals};
use crate::error::Error;
use crate::mount::proc::processes;
use nix::sys::signal::SigSet;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::process::{Pid, Signal, getpid, set_parent_process_death_signal, setpgid};
use std::ffi::OsString;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// How often it looks around, and how often when something is to end.
const LOOK_EVERY: Duration = Duration::from_millis(200);
const LOOK_AT_END_EVERY: Duration = Duration::from_millis(20);
/// To look at all processes takes a tenth of a core at most.
const RESTS: u32 = 9;

/// A command and how it is run.
pub struct Task {
    pub command: Vec<OsString>,
    /// Between SIGTERM and SIGKILL. Who loses the lock has less if the session ends sooner.
    pub grace: Duration,
    /// By the command's exit code.
    pub leftovers: fn(u8) -> Leftovers,
    /// Whether the command inherits the descriptor: then the lock is held even if the two that look
    /// after it are killed at the same moment.
    pub is_inherited: bool,
}

/// What becomes of that which a command leaves running.
pub enum Leftovers {
    KeepTheLock,
    GoOnWithout,
    /// Before the lock passes on.
    End,
}

/// What a verb does with the lock, beside running the command.
pub trait Errand: Send {
    /// With the lock of `file`, before the command; `Some`: nothing is to be run, and this is the
    /// exit code.
    fn begin(&mut self, file: &Lockable, token: u64) -> Result<Option<u8>, Error> {
        let _ = (file, token);
        Ok(None)
    }

    /// The command has ended with this exit code, and the lock is still held.
    fn end(&mut self, file: &Lockable, code: u8) -> Result<(), Error> {
        let _ = (file, code);
        Ok(())
    }

    /// The user has asked the command to end, whatever that makes of it. This alone is told in the
    /// process that the user has started.
    fn dismissed(&mut self) {}
}

/// The lock's errand and no other.
impl Errand for () {}

pub struct Keeper<'a> {
    pub wanted: &'a Wanted,
    pub of: &'a [Lockable],
    pub task: &'a Task,
    pub guard: &'a UnixStream,
    pub guard_id: Pid,
    /// The signals that the user's process had blocked.
    pub mask: SigSet,
    pub cgroup: Option<Cgroup>,
}

impl Keeper<'_> {
    /// The whole life of a keeper; its last word is for the guard.
    pub fn keep(&self, errand: &mut dyn Errand) -> Word {
        let word = self.run(errand);
        self.cgroup.iter().for_each(Cgroup::remove);
        word.unwrap_or_else(|error| {
            complain(error);
            Word::Failed(UNAVAILABLE)
        })
    }

    fn run(&self, errand: &mut dyn Errand) -> Result<Word, Error> {
        let started = |error| Error::Other(format!("cannot look after a command: {error}"));
        // While it waits for the lock it hears nothing.
        signals::end_with(self.guard_id, Signal::KILL).map_err(started)?;
        // One of another pid namespace has no number here: the command can only inherit it.
        let group = Pid::from_raw(nix::unistd::getpgrp().as_raw());
        if group.is_some() {
            setpgid(None, None).map_err(|error| started(error.into()))?;
        }
        let grant = match Grant::take(self.wanted, self.of, &|| Word::Queued.say(self.guard))? {
            Ok(Some(grant)) => grant,
            Ok(None) => return Ok(Word::LostBefore(Loss::Session)),
            Err(Denied::Busy) => return Ok(Word::Busy),
            Err(Denied::Failed(errno)) => return Err(explain(errno, self.of)),
        };
        let locked = &self.of[grant.index];
        if !locked.is_there() {
            return Ok(Word::Moved);
        }
        Word::Granted(grant.index as u8).say(self.guard);
        let mut answer = [GO_ON];
        let (mut guard, mut watch) = (self.guard, grant.watch(locked).map_err(started)?);
        if guard.read_exact(&mut answer).is_err() {
            return Ok(Word::Busy);
        }
        // Whoever ends the guard from now on is heard of by the end of the stream.
        set_parent_process_death_signal(None).map_err(|error| started(error.into()))?;
        // This process itself may have stood still since the grant.
        if let Some(loss) = watch.loss() {
            return Ok(Word::LostBefore(loss));
        }
        if let Some(code) = errand.begin(locked, grant.token)? {
            return Ok(Word::Idle(code));
        }
        // An errand may take its time.
        if let Some(loss) = watch.loss() {
            return Ok(Word::LostBefore(loss));
        }
        let offspring = Offspring::adopt(self.cgroup.clone())?;
        let command = match self.spawn(&grant, locked, group) {
            Ok(command) => command,
            Err(code) => {
                errand.end(locked, code)?;
                return Ok(Word::Failed(code));
            }
        };
        let _ = setpgid(None, None);
        let running = processes::pidfd(command.as_raw_nonzero().get() as u32).ok();
        let care = Care {
            task: self.task,
            locked,
            guard: self.guard,
            watch,
            offspring,
            command,
            running,
            ending: None,
            left: false,
            guard_is_gone: false,
            rest: LOOK_AT_END_EVERY,
        };
        Ok(care.go_on(errand))
    }

    /// Starts the command, in the process group it would have without us. Or its exit code.
    fn spawn(&self, grant: &Grant, locked: &Lockable, group: Option<Pid>) -> Result<Pid, u8> {
        let program = &self.task.command[0];
        let mut command = Command::new(program);
        command.args(&self.task.command[1..]).env("KEEPFS_LOCK", &locked.path);
        command.env("KEEPFS_TOKEN", grant.token.to_string());
        let (keeper, mask) = (getpid(), self.mask);
        let inherited = self.task.is_inherited.then(|| locked.as_fd().as_raw_fd());
        let cgroup = self.cgroup.as_ref().and_then(Cgroup::make);
        let arrange = move || {
            signals::end_with(keeper, Signal::KILL)?;
            if let Some(cgroup) = &cgroup {
                let _ = rustix::io::write(cgroup, b"0");
            }
            if let Some(file) = inherited {
                // SAFETY: the keeper has it open, and so has its child before `exec`.
                fcntl_setfd(unsafe { BorrowedFd::borrow_raw(file) }, FdFlags::empty())?;
            }
            Ok(mask.thread_set_mask()?)
        };
        if let Some(group) = group {
            command.process_group(group.as_raw_nonzero().get());
        }
        // SAFETY: `arrange` runs between fork and exec; it makes a few system calls, allocates
        // nothing and takes no lock.
        let started = unsafe { command.pre_exec(arrange) }.spawn();
        started.map(|child| Pid::from_child(&child)).map_err(|error| {
            let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_RUN };
            complain(Error::file("start", program)(error));
            code
        })
    }
}

fn explain(errno: Errno, of: &[Lockable]) -> Error {
    let path = of[0].path.display();
    Error::Other(match errno {
        Errno::ROFS => {
            format!("cannot lock {path}: the cluster has no quorum; {} says why", of[0].tells())
        }
        Errno::DEADLK => {
            format!("cannot lock {path}: its holder waits for a lock that this process has")
        }
        errno => format!("cannot lock {path}: {errno}"),
    })
}

/// The keeper's care for what runs.
struct Care<'a> {
    task: &'a Task,
    locked: &'a Lockable,
    guard: &'a UnixStream,
    watch: Watch,
    offspring: Offspring,
    command: Pid,
    /// Readable when the command has ended; `None`: that is known.
    running: Option<OwnedFd>,
    /// All has to end, and is killed at this moment.
    ending: Option<Duration>,
    /// The command has ended, and the guard too; this process cares for what is left.
    left: bool,
    guard_is_gone: bool,
    /// Between two looks at what is to end.
    rest: Duration,
}

impl Care<'_> {
    /// Until nothing runs any more; the last word for the guard.
    fn go_on(mut self, errand: &mut dyn Errand) -> Word {
        let (locked, mut errand) = (self.locked, Some(errand));
        // On a thread of its own: it waits for a daemon that stands still, and killing must not.
        let word = std::thread::scope(|scope| {
            self.look_after(&mut |code| {
                let Some(errand) = errand.take() else { return };
                let end = move || errand.end(locked, code).unwrap_or_else(complain);
                let thread = std::thread::Builder::new().name("errand".into());
                if let Err(error) = thread.spawn_scoped(scope, end) {
                    complain(format_args!("cannot note how the command has ended: {error}"));
                }
            })
        });
        self.watch.loss().map_or(word, Word::Lost)
    }

    /// `note` is told the command's exit code, unless the lock is lost by then.
    fn look_after(&mut self, note: &mut dyn FnMut(u8)) -> Word {
        let mut ended = None;
        loop {
            match self.offspring.reap() {
                Reaped::Child { pid, code, killed } if pid == self.command => {
                    self.running = None;
                    if self.watch.loss().is_none() {
                        note(code);
                    }
                    ended = Some(if killed { Word::Killed(code) } else { Word::Exited(code) });
                    continue;
                }
                Reaped::Child { .. } => continue,
                Reaped::AllGone => return ended.unwrap_or(Word::Lost(Loss::Session)),
                Reaped::Nobody => {}
            }
            match ended {
                Some(Word::Exited(code)) if !self.left && self.ending.is_none() => {
                    match (self.task.leftovers)(code) {
                        Leftovers::KeepTheLock => self.stay_behind(code),
                        Leftovers::GoOnWithout => return Word::Exited(code),
                        Leftovers::End => self.end_within(self.task.grace),
                    }
                }
                // What crashed, or was to end, has left nothing that anybody looks after.
                Some(Word::Killed(_)) => self.end_within(self.task.grace),
                _ => {}
            }
            if self.watch.loss().is_some() {
                self.end_within(self.task.grace);
                self.ending = self.ending.map(|at| at.min(self.watch.last_moment()));
            }
            self.listen();
            self.urge();
        }
    }

    fn end_within(&mut self, grace: Duration) {
        self.ending.get_or_insert(now() + grace);
    }

    /// The guard may go; whoever reads our output shall not wait for us.
    fn stay_behind(&mut self, code: u8) {
        if let Ok(null) = File::options().read(true).write(true).open("/dev/null") {
            let _ = rustix::stdio::dup2_stdin(&null);
            let _ = rustix::stdio::dup2_stdout(&null);
            let _ = rustix::stdio::dup2_stderr(&null);
        }
        Word::Left(code).say(self.guard);
        self.left = true;
    }

    /// Waits for a moment, or until something happens. Passes on what the guard was sent; if that
    /// has ended before its time, all has to.
    fn listen(&mut self) {
        let within = if self.ending.is_some() { self.rest } else { LOOK_EVERY };
        if self.left || self.guard_is_gone {
            return std::thread::sleep(within);
        }
        let mut from = vec![PollFd::new(self.guard, PollFlags::IN)];
        from.extend(self.running.as_ref().map(|running| PollFd::new(running, PollFlags::IN)));
        let _ = poll(&mut from, Timespec::try_from(within).ok().as_ref());
        match heard(self.guard) {
            Ok(Some(signal)) => {
                if let Some(signal) = Signal::from_named_raw(signal.into()) {
                    self.offspring.signal(signal);
                }
            }
            Ok(None) => {}
            Err(_) => {
                self.guard_is_gone = true;
                self.end_within(self.task.grace);
            }
        }
    }

    /// Ends what is to end.
    fn urge(&mut self) {
        let Some(at) = self.ending else { return };
        let began = now();
        match began >= at {
            true => self.offspring.signal(Signal::KILL),
            false => self.offspring.ask_to_end(),
        }
        self.rest = LOOK_AT_END_EVERY.max((now() - began) * RESTS);
    }
}
