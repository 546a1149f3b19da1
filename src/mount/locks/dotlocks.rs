//! Lock files of liblockfile (`dotlockfile -p`). It makes a file `.lkPID...` with its holder's pid,
//! and links that to the lock's name. If the name is taken it reads the pid there, and removes the
//! lock if it knows no such process: as it never does one of another host or container.
//!
//! Only the mount through which a lock was taken can know that its holder has ended. Unless it does
//! know, who contends for the lock reads the pid that is alive everywhere.

use crate::mount::Mount;
use crate::mount::proc::exits::Tracked;
use crate::mount::proc::processes;
use crate::tree::{Ino, Name};
use std::collections::HashMap;

/// What is read in the stead of a pid that may be alive.
pub const ALIVE: &[u8] = b"1\n";
/// As much as liblockfile reads of a lock, bytes.
const PID_BYTES_MAX: usize = 16;
/// Each takes a descriptor of the daemon.
const CONTENDERS_MAX: usize = 512;

#[derive(Default)]
pub struct Dotlocks {
    /// By their threads.
    contenders: HashMap<u32, Contender>,
    /// Of locks that were taken here, as the daemon calls them.
    holders: HashMap<Ino, u32>,
}

/// Contends as long as it lives and its file has this name.
struct Contender {
    process: Tracked,
    directory: Ino,
    name: Name,
}

impl Mount {
    /// CREATE: by this name it may begin to contend. False: too many do already.
    pub fn admits_contender(&self, thread: u32, directory: Ino, name: &[u8]) -> bool {
        let pid = name.strip_prefix(b".lk").and_then(|rest| rest.get(..5));
        if pid.is_some_and(|pid| pid.iter().all(u8::is_ascii_digit))
            && let Some(Ok(process)) = processes::process_of(thread).map(Tracked::of)
        {
            let contenders = &mut self.locks.dotlocks.lock().contenders;
            contenders.retain(|_, contender| contender.process.lives());
            if contenders.len() >= CONTENDERS_MAX {
                contenders.retain(|thread, _| processes::is_alive(*thread));
            }
            if contenders.len() >= CONTENDERS_MAX {
                return false;
            }
            contenders.insert(thread, Contender { process, directory, name: name.into() });
        }
        true
    }

    /// LINK: a contender's file may become the lock.
    pub fn note_holder(&self, thread: u32, ino: Ino) {
        let named = self.pid_for_contender(thread, ino);
        if let Some(holder) = named.and_then(|pid| processes::process_named_by(thread, pid)) {
            let holders = &mut self.locks.dotlocks.lock().holders;
            holders.retain(|lock, _| self.cluster.tree().attributes(*lock).is_some());
            holders.insert(ino, holder);
        }
    }

    /// OPEN: whether this is a lock that the thread contends for, and its holder may be alive.
    pub fn is_living_dotlock(&self, thread: u32, ino: Ino) -> bool {
        let holder = || self.locks.dotlocks.lock().holders.get(&ino).copied();
        self.pid_for_contender(thread, ino).is_some() && holder().is_none_or(processes::is_alive)
    }

    /// The pid in a file, if the thread is contending.
    fn pid_for_contender(&self, thread: u32, ino: Ino) -> Option<u32> {
        let dotlocks = self.locks.dotlocks.lock();
        let contender = dotlocks.contenders.get(&thread).filter(|it| it.process.lives())?;
        let tree = self.cluster.tree();
        tree.lookup(contender.directory, &contender.name).ok()?;
        tree.above(ino).next().filter(|directory| *directory == contender.directory)?;
        let content = tree.read(ino, 0, PID_BYTES_MAX).ok()?;
        str::from_utf8(&content).ok()?.trim().parse().ok().filter(|pid| *pid > 0)
    }
}
