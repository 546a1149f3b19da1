//! Finds the read-only descriptors that a locking thread has on the locked file, and detects when
//! they are closed.
//!
//! Closing any descriptor of a file releases the process's POSIX locks on it. The functions here
//! may block.

use super::Process;
use super::fd_scan::{self, open_flags};
use super::open_files::are_distinct;
use super::processes::{self, field};
use bincode::{Decode, Encode};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::os::fd::RawFd;
use std::time::Duration;

/// Maximum number of descriptors examined per process, lowest first.
const DESCRIPTORS_MAX: usize = 256;
/// Number of waits for a thread to block after it has sent its request. That can take a while on a
/// busy host, so the delay doubles each time, to about 6 s in total.
const BACKOFF_ROUNDS: u32 = 17;
const INITIAL_BACKOFF: Duration = Duration::from_micros(50);
/// Maximum number of times that a process's threads are listed while new ones keep appearing.
const THREAD_SCANS_MAX: u32 = 8;

/// A mount id and an inode number.
type MountAndInode = (u64, u64);

/// A read-only descriptor of another process.
#[derive(Clone, Copy)]
pub struct ReadOnlyFd {
    process: Process,
    number: RawFd,
    file: MountAndInode,
}

/// A [`ReadOnlyFd`] as it passes to the next daemon.
#[derive(Encode, Decode)]
pub(crate) struct SavedFd {
    id: u32,
    proc_ino: u64,
    number: RawFd,
    file: MountAndInode,
}

impl SavedFd {
    pub fn of(&ReadOnlyFd { process, number, file }: &ReadOnlyFd) -> SavedFd {
        SavedFd { id: process.id, proc_ino: process.proc_ino, number, file }
    }

    pub fn restore(self) -> ReadOnlyFd {
        let SavedFd { id, proc_ino, number, file } = self;
        ReadOnlyFd { process: Process { id, proc_ino }, number, file }
    }
}

impl ReadOnlyFd {
    /// Returns the read-only descriptors that `thread` has on the same file as its descriptor
    /// `locked`. If that `is_only_reader` of the file, the others can only be copies of it, which
    /// the kernel tells far sooner than it renders an `fdinfo`.
    pub fn all_of(thread: u32, locked: RawFd, is_only_reader: bool) -> Vec<ReadOnlyFd> {
        let process = processes::process_of(thread).and_then(Process::of);
        let (Some(process), Ok(all)) = (process, super::descriptors(thread)) else {
            return Vec::new();
        };
        let numbers = all.take(DESCRIPTORS_MAX).map(|it| it.number).filter(move |it| *it != locked);
        let original = is_only_reader.then_some((thread, locked));
        let items = Box::new(numbers.chain([locked]).map(move |number| (thread, number, original)));
        let infos = fd_scan::all(items, |(id, at, original)| {
            if original.is_some_and(|original| are_distinct(original, (id, at))) {
                return None;
            }
            Some((at, fd_scan::try_fdinfo(id, at).ok()?))
        });

        let file = infos.iter().find(|it| it.0 == locked).and_then(|(_, info)| file_of(info));
        let Some(file) = file else { return Vec::new() };
        let readers = infos.iter().filter(|(_, info)| is_read_only_on(info, file));
        readers.map(|(number, _)| ReadOnlyFd { process, number: *number, file }).collect()
    }

    /// Returns the keys of the descriptors that are certainly closed. Uses one thread for all
    /// checks.
    pub fn closed<Key: Send + 'static>(readers: Vec<(Key, ReadOnlyFd)>) -> Vec<Key> {
        fd_scan::all(Box::new(readers.into_iter()), |(key, reader)| {
            reader.is_closed().then_some(key)
        })
    }

    /// Returns whether the descriptor is certainly closed.
    ///
    /// A lock belongs to a descriptor table, which the locking thread may have left by exiting or
    /// by `unshare`. So every thread must lack the descriptor, including any started during the
    /// check.
    fn is_closed(&self) -> bool {
        let id = self.process.id;
        let mut seen = BTreeSet::new();
        let mut has_live_thread = false;
        for _ in 0..THREAD_SCANS_MAX {
            let mut threads = super::threads(id);
            threads.retain(|thread| seen.insert(*thread));
            if threads.is_empty() {
                return has_live_thread && Process::of(id) == Some(self.process);
            }
            for thread in threads {
                let lacks_descriptor = match fd_scan::try_fdinfo(thread, self.number) {
                    Ok(info) if is_read_only_on(&info, self.file) => return false,
                    Ok(_) => true,
                    Err(error) => error.kind() == ErrorKind::NotFound,
                };
                let is_running = !processes::is_dying(thread) && processes::is_alive(thread);
                if is_running && !lacks_descriptor {
                    return false;
                }
                has_live_thread |= is_running;
            }
        }
        false
    }
}

/// Returns the descriptor on which a blocked thread is requesting a process-associated (POSIX)
/// lock, or `None` if it requests another kind of lock or its system call cannot be read.
pub fn locked_descriptor(thread: u32) -> Option<RawFd> {
    for round in 0..BACKOFF_ROUNDS {
        match super::system_call_may_wait(thread)?.trim_end() {
            "running" => std::thread::sleep(INITIAL_BACKOFF * (1 << round)),
            call => return parse_lock(call),
        }
    }
    None
}

/// Returns the descriptor argument if `call` is an `fcntl` with `F_SETLK` or `F_SETLKW`.
fn parse_lock(call: &str) -> Option<RawFd> {
    let mut words = call.split(' ');
    let number: libc::c_long = words.next()?.parse().ok()?;
    let mut argument = || Some(u64::from_str_radix(words.next()?.get(2..)?, 16).ok()? as i32);
    let (descriptor, command) = (argument()?, argument()?);
    let locks = number == libc::SYS_fcntl && [libc::F_SETLK, libc::F_SETLKW].contains(&command);
    locks.then_some(descriptor)
}

fn file_of(info: &str) -> Option<MountAndInode> {
    Some((field(info, "mnt_id:")?.parse().ok()?, field(info, "ino:")?.parse().ok()?))
}

/// Returns whether the `fdinfo` describes a read-only descriptor of `file`. `O_PATH` descriptors do
/// not count, because closing one releases no lock.
fn is_read_only_on(info: &str, file: MountAndInode) -> bool {
    let only_reads = |flags| flags & (libc::O_ACCMODE | libc::O_PATH) == libc::O_RDONLY;
    file_of(info) == Some(file) && open_flags(info).is_some_and(only_reads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_posix_lock_calls_are_recognized() {
        let call = |number, command| parse_lock(&format!("{number} 0x1a {command:#x} 0x7ffd 0x0"));
        assert_eq!(call(libc::SYS_fcntl, libc::F_SETLK), Some(26));
        assert_eq!(call(libc::SYS_fcntl, libc::F_SETLKW), Some(26));
        assert_eq!(call(libc::SYS_fcntl, libc::F_OFD_SETLK), None);
        assert_eq!(call(libc::SYS_flock, libc::LOCK_EX | libc::LOCK_NB), None);
        assert_eq!(parse_lock("-1 0x7ffd 0x7f00"), None);
    }
}
