//! Makes liblockfile's lock files (`dotlockfile -p`) safe across hosts.
//!
//! liblockfile writes the holder's pid to a file `.lkPID...` and links it to the lock's name. If
//! that name exists, it reads the pid and removes the lock unless the process exists. A pid from
//! another host or container would therefore look stale.
//!
//! Only the mount through which a lock was taken can know that its holder has exited. In all other
//! cases a contender reads pid 1, which exists everywhere.

use super::Locks;
use crate::procfs::exit_status::TrackedProcess;
use crate::procfs::processes;
use crate::tree::{Ino, Name};
use bincode::{Decode, Encode};
use std::collections::BTreeMap;

/// The content that a contender reads in place of a pid that may be alive.
pub const ALIVE: &[u8] = b"1\n";
/// Number of bytes that liblockfile reads from a lock file.
const PID_BYTES_MAX: usize = 16;
/// Maximum number of tracked contenders. Each uses one of the daemon's descriptors.
const CONTENDERS_MAX: usize = 512;

/// The dotlock contenders and holders on this mount.
#[derive(Default)]
pub struct Dotlocks {
    /// Contenders by thread id.
    contenders: BTreeMap<u32, Contender>,
    /// The holder of each lock taken through this mount, as a pid in the daemon's namespace.
    holders: BTreeMap<Ino, u32>,
}

/// A process that contends for a dotlock, for as long as it is alive and its `.lk` file exists.
struct Contender {
    process: TrackedProcess,
    directory: Ino,
    name: Name,
}

/// The [`Dotlocks`] at a handover.
#[derive(Encode, Decode)]
pub(super) struct SavedDotlocks {
    contenders: Vec<SavedContender>,
    holders: BTreeMap<Ino, u32>,
}

#[derive(Encode, Decode)]
struct SavedContender {
    thread: u32,
    directory: Ino,
    name: Name,
}

impl Locks {
    pub(super) fn save_dotlocks(&self) -> SavedDotlocks {
        let dotlocks = self.dotlocks.lock();
        let alive = dotlocks.contenders.iter().filter(|(_, contender)| contender.process.lives());
        let contenders = alive.map(|(&thread, contender)| SavedContender {
            thread,
            directory: contender.directory,
            name: contender.name.clone(),
        });
        SavedDotlocks { contenders: contenders.collect(), holders: dotlocks.holders.clone() }
    }

    pub(super) fn restore_dotlocks(&self, saved: SavedDotlocks) {
        self.dotlocks.lock().holders = saved.holders;
        for SavedContender { thread, directory, name } in saved.contenders {
            self.admit_contender(thread, directory, &name);
        }
    }

    /// Registers the caller of a CREATE as a contender if `name` is a liblockfile temporary file.
    /// Returns `false` if there are too many contenders.
    pub(crate) fn admit_contender(&self, thread: u32, directory: Ino, name: &[u8]) -> bool {
        let pid = name.strip_prefix(b".lk").and_then(|rest| rest.get(..5));
        if pid.is_some_and(|pid| pid.iter().all(u8::is_ascii_digit))
            && let Some(Ok(process)) = processes::process_of(thread).map(TrackedProcess::of)
        {
            let contenders = &mut self.dotlocks.lock().contenders;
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

    /// Records the holder on LINK, which may turn a contender's file into the lock.
    pub(crate) fn record_dotlock_holder(&self, thread: u32, ino: Ino) {
        let named = self.pid_for_contender(thread, ino);
        if let Some(holder) = named.and_then(|pid| processes::translate_pid(thread, pid)) {
            let holders = &mut self.dotlocks.lock().holders;
            holders.retain(|lock, _| self.core.cluster.tree().attributes(*lock).is_some());
            holders.insert(ino, holder);
        }
    }

    /// Returns whether an OPEN targets a lock that the thread contends for and whose holder may be
    /// alive.
    pub(crate) fn is_living_dotlock(&self, thread: u32, ino: Ino) -> bool {
        let holder = || self.dotlocks.lock().holders.get(&ino).copied();
        self.pid_for_contender(thread, ino).is_some() && holder().is_none_or(processes::is_alive)
    }

    /// Returns the pid stored in `ino`, if the thread is a contender in that file's directory.
    fn pid_for_contender(&self, thread: u32, ino: Ino) -> Option<u32> {
        let dotlocks = self.dotlocks.lock();
        let contender = dotlocks.contenders.get(&thread).filter(|it| it.process.lives())?;
        let tree = self.core.cluster.tree();
        tree.lookup(contender.directory, &contender.name).ok()?;
        tree.above(ino).next().filter(|directory| *directory == contender.directory)?;
        let content = tree.read(ino, 0, PID_BYTES_MAX).ok()?;
        str::from_utf8(&content).ok()?.trim().parse().ok().filter(|pid| *pid > 0)
    }
}
