//! The descriptors by which a thread that asks for a lock reads the same file. All of it may wait.

use super::Process;
use super::processes::{self, field};
use super::search::open_flags;
use std::io::ErrorKind;
use std::os::fd::RawFd;
use std::time::Duration;

/// So many of a process's descriptors are looked at, the lowest.
const DESCRIPTORS_MAX: usize = 256;
/// A thread that has sent a request is asleep after so many pauses, or is not asked.
const PAUSES: u32 = 200;
const PAUSE: Duration = Duration::from_micros(50);

/// The ids of a mount and of an inode in it.
type File = (u64, u64);

/// A descriptor for reading only.
pub struct Reader {
    thread: Process,
    number: RawFd,
    file: File,
}

impl Reader {
    /// Those of a thread that waits in `fcntl` for a lock of its process, of that file. `None`: it
    /// waits for another kind, or that cannot be told.
    pub fn all_of(id: u32) -> Option<Vec<Reader>> {
        let thread = Process::of(id)?;
        let file = file_of(&super::descriptor(id, locked_descriptor(id)?).ok()?)?;
        let all = super::descriptors(id).ok()?.take(DESCRIPTORS_MAX);
        let readers = all.filter(|it| it.info().is_some_and(|info| reads(&info, file)));
        Some(readers.map(|it| Reader { thread, number: it.number, file }).collect())
    }

    /// Whether that is certain. The other threads of one that has ended may have it still.
    pub fn is_closed(&self) -> bool {
        let id = self.thread.id;
        let is_gone = match super::descriptor(id, self.number) {
            Ok(info) => !reads(&info, self.file),
            Err(error) => error.kind() == ErrorKind::NotFound,
        };
        is_gone && !processes::is_dying(id) && Process::of(id) == Some(self.thread)
    }
}

fn locked_descriptor(thread: u32) -> Option<RawFd> {
    for _ in 0..PAUSES {
        match super::system_call_may_wait(thread)?.trim_end() {
            "running" => std::thread::sleep(PAUSE),
            call => return parse_lock(call),
        }
    }
    None
}

/// The first argument of a call that is `F_SETLK` or `F_SETLKW`.
fn parse_lock(call: &str) -> Option<RawFd> {
    let mut words = call.split(' ');
    let number: libc::c_long = words.next()?.parse().ok()?;
    let mut argument = || Some(u64::from_str_radix(words.next()?.get(2..)?, 16).ok()? as i32);
    let (descriptor, command) = (argument()?, argument()?);
    let locks = number == libc::SYS_fcntl && [libc::F_SETLK, libc::F_SETLKW].contains(&command);
    locks.then_some(descriptor)
}

fn file_of(info: &str) -> Option<File> {
    Some((field(info, "mnt_id:")?.parse().ok()?, field(info, "ino:")?.parse().ok()?))
}

/// To close one with `O_PATH` ends no lock.
fn reads(info: &str, file: File) -> bool {
    let only_reads = |flags| flags & (libc::O_ACCMODE | libc::O_PATH) == libc::O_RDONLY;
    file_of(info) == Some(file) && open_flags(info).is_some_and(only_reads)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lock_of_a_process_is_taken_for_one() {
        let call = |number, command| parse_lock(&format!("{number} 0x1a {command:#x} 0x7ffd 0x0"));
        assert_eq!(call(libc::SYS_fcntl, libc::F_SETLK), Some(26));
        assert_eq!(call(libc::SYS_fcntl, libc::F_SETLKW), Some(26));
        assert_eq!(call(libc::SYS_fcntl, libc::F_OFD_SETLK), None);
        assert_eq!(call(libc::SYS_flock, libc::LOCK_EX | libc::LOCK_NB), None);
        assert_eq!(parse_lock("-1 0x7ffd 0x7f00"), None);
    }
}
