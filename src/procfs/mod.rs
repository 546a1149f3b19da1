//! Access to process information in `/proc`, grouped by what each read can block on.
//!
//! A process that closes a keepfs file during `execve` holds its exec lock until the daemon
//! replies. Reading anything that this lock guards (`stat io maps environ wchan stack auxv`, and
//! the links `exe cwd root fd/N ns/*`) blocks unkillably until then. This module reads none of
//! these, except in [`stat_of_exiting`], `stat_may_wait`, `program_of_opener`,
//! `kernel_stack_may_wait` and [`system_call_may_wait`], which say when they are safe. A test
//! enforces that no other module reads `/proc`.
//!
//! Ids are in the daemon's pid namespace, as in FUSE requests. Any thread id can stand for its
//! process.
//!
//! `status cmdline comm statm cgroup limits mountinfo fdinfo`, and listing `fd`, do not take the
//! exec lock. An exiting process frees its memory before it closes its files, so its `status` has
//! no `Vm` lines. It holds no exec lock. A request therefore reads `status` first, and `stat`, for
//! the flags and exit code, only of an exiting process. It reads `exe` only of a thread that waits
//! in a CREATE or in an OPEN for writing, neither of which `execve` sends.
//!
//! The crate `procfs` is avoided, because it gives no control over which files it opens.

pub(crate) mod acting_process;
pub(crate) mod ancestry;
pub(crate) mod capabilities;
pub(crate) mod command_root;
pub(crate) mod copies;
mod exit_events;
pub(crate) mod exit_status;
pub mod exit_watch;
pub(crate) mod fd_scan;
pub(crate) mod freezer;
pub(crate) mod hidden;
pub(crate) mod last_close;
pub(crate) mod local_locks;
pub(crate) mod lock_fds;
pub mod mountinfo;
pub(crate) mod open_files;
pub(crate) mod own_arguments;
pub(crate) mod pause;
pub(crate) mod pidfd;
pub(crate) mod pipes;
pub mod processes;
pub(crate) mod producers;
pub(crate) mod programs;
pub(crate) mod shells;
pub(crate) mod sighting;
pub(crate) mod submounts;

use crate::util::threads::assert_not_driver;
use rustix::fs::{AtFlags, StatxFlags, statx};
use std::fs;
use std::io::{self, ErrorKind::NotFound, Read};
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::path::PathBuf;

/// Room for a typical `status` or `fdinfo`.
const TEXT_BYTES: usize = 2048;

/// Reads a short file, and replaces invalid UTF-8. Files in `/proc` report no size, so `fs::read`
/// would ask for it in vain and then start with reads of 32 bytes.
fn read_text(path: &str) -> io::Result<String> {
    let mut bytes = Vec::with_capacity(TEXT_BYTES);
    fs::File::open(path)?.take(u64::MAX).read_to_end(&mut bytes)?;

    Ok(String::from_utf8(bytes).unwrap_or_else(|it| String::from_utf8_lossy(it.as_bytes()).into()))
}

// These reads never block, so they are safe anywhere, even before replying to a request.

/// Returns the `status` file of a process or thread, or `None` if it no longer exists. Invalid
/// UTF-8 in the process name is replaced.
pub fn status(id: u32) -> Option<String> {
    read_text(&format!("/proc/{id}/status")).ok()
}

/// Returns the name of a thread, which is much cheaper than its [`status`].
pub(crate) fn name(id: u32) -> Option<String> {
    Some(read_text(&format!("/proc/{id}/comm")).ok()?.trim_end().to_owned())
}

/// Returns the `uid_map` of a process's user namespace.
pub fn user_map(id: u32) -> String {
    read_text(&format!("/proc/{id}/uid_map")).unwrap_or_default()
}

/// Returns the `mountinfo` of a process: the mounts visible from its root directory.
pub fn mount_table(id: u32) -> Vec<u8> {
    fs::read(format!("/proc/{id}/mountinfo")).unwrap_or_default()
}

/// Returns the start of a [`mount_table`], which is much cheaper. It has the id of a mount, and so
/// differs between namespaces.
pub(crate) fn mount_table_start(id: u32) -> Option<[u8; 16]> {
    let mut start = [0; 16];
    fs::File::open(format!("/proc/{id}/mountinfo")).ok()?.read_exact(&mut start).ok()?;
    Some(start)
}

/// Returns the [`mount_table`] of this process.
pub fn own_mount_table() -> Vec<u8> {
    fs::read("/proc/self/mountinfo").unwrap_or_default()
}

/// Opens a descriptor that reports `POLLPRI` after each mount or unmount.
pub fn own_mount_table_changes() -> io::Result<fs::File> {
    fs::File::open("/proc/self/mountinfo")
}

/// Returns the names of this boot and of this process's pid namespace. A pid means nothing outside
/// them.
pub(crate) fn pid_scope() -> Option<String> {
    let boot = read_text("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    Some(format!("{} {}", boot.trim(), namespace.display()))
}

fn lock_table() -> String {
    read_text("/proc/locks").unwrap_or_default()
}

/// Returns this process's cgroup v2 path.
pub fn own_cgroup() -> Option<PathBuf> {
    read_cgroup("/proc/self/cgroup")
}

/// Like [`own_cgroup`], for another process.
pub(crate) fn cgroup(id: u32) -> Option<PathBuf> {
    read_cgroup(&format!("/proc/{id}/cgroup"))
}

fn read_cgroup(file: &str) -> Option<PathBuf> {
    let lines = read_text(file).ok()?;
    lines.lines().find_map(|line| line.strip_prefix("0::")).map(PathBuf::from)
}

/// Returns the `fdinfo` of one of this process's descriptors.
pub fn own_descriptor(number: RawFd) -> Option<String> {
    read_text(&format!("/proc/self/fdinfo/{number}")).ok()
}

/// Returns the id of the mount that one of this process's descriptors is in. Sends no FUSE request.
pub(crate) fn mount_id(descriptor: BorrowedFd<'_>) -> Option<u32> {
    if let Some(info) = own_descriptor(descriptor.as_raw_fd()) {
        return info.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim().parse().ok();
    }

    // Before Linux 5.14, a process without root and core dumps cannot read its own `fdinfo`.
    // `statx` is the second choice, because it fails on another user's FUSE mount.
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    statx(descriptor, "", flags, StatxFlags::MNT_ID).ok()?.stx_mnt_id.try_into().ok()
}

/// Returns the `/proc` path of one of this process's descriptors. Following it never blocks on
/// another process.
pub fn own_descriptor_path(number: RawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{number}"))
}

/// Returns a path to one of this process's descriptors for another process to follow. This process
/// must wait for it and not call `execve` meanwhile.
pub fn lent_descriptor_path(number: RawFd) -> PathBuf {
    PathBuf::from(format!("/proc/{}/fd/{number}", std::process::id()))
}

/// Returns the file that stands for the mount namespace of a process. Following it may wait for
/// that process, so it is not for a daemon.
pub(crate) fn mount_namespace_path(id: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{id}/ns/mnt"))
}

/// Returns a path that leads to the working directory of a process.
pub(crate) fn working_directory_path(id: u32) -> PathBuf {
    PathBuf::from(format!("/proc/{id}/cwd"))
}

/// Returns the calling thread's id, or 0 if `/proc` does not provide it.
pub fn this_thread() -> u32 {
    let link = fs::read_link("/proc/thread-self").unwrap_or_default();
    link.file_name().and_then(|id| id.to_str()?.parse().ok()).unwrap_or(0)
}

/// Returns whether the ids in `/proc` are those of this process's pid namespace.
pub(crate) fn is_of_this_namespace() -> bool {
    fs::read_link("/proc/self").is_ok_and(|id| id.as_os_str() == &*std::process::id().to_string())
}

/// A process identity that is safe against pid reuse: the pid and the inode number of its `/proc`
/// directory.
///
/// Under memory pressure, the kernel may assign the same process a new inode number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    pub id: u32,
    proc_ino: u64,
}

impl Process {
    /// Returns the process or thread that currently has this id.
    pub fn of(id: u32) -> Option<Process> {
        use std::os::unix::fs::MetadataExt;
        Some(Process { id, proc_ino: fs::metadata(format!("/proc/{id}")).ok()?.ino() })
    }

    /// Keeps the number that identifies a process from changing, while the result is open.
    pub(crate) fn pin(id: u32) -> Option<fs::File> {
        fs::File::open(format!("/proc/{id}")).ok()
    }
}

/// Returns the id that the newest process or thread has got, or 0 if that is unknown.
pub(crate) fn last_pid() -> u32 {
    let read = |path| read_text(path).ok()?.split(' ').next_back()?.trim().parse().ok();
    read("/proc/sys/kernel/ns_last_pid").or_else(|| read("/proc/loadavg")).unwrap_or(0)
}

/// Returns all processes, in no particular order.
pub fn all_processes() -> impl Iterator<Item = Process> {
    use std::os::unix::fs::DirEntryExt;
    assert_not_driver("all processes");

    let entries = fs::read_dir("/proc").into_iter().flatten();
    entries.filter_map(|entry| {
        let entry = entry.ok()?;
        Some(Process { id: entry.file_name().to_str()?.parse().ok()?, proc_ino: entry.ino() })
    })
}

/// Returns the thread ids of a process, in no particular order.
pub fn threads(id: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{id}/task")).into_iter().flatten().flatten();
    threads.filter_map(|thread| thread.file_name().to_str()?.parse().ok()).collect()
}

/// Returns the children of a process that it has not waited for. Without `CONFIG_PROC_CHILDREN`
/// this reads the status of every process.
pub fn children(id: u32) -> Vec<u32> {
    if fs::File::open("/proc/thread-self/children").is_err_and(|it| it.kind() == NotFound) {
        let parent = format!("\nPPid:\t{id}\n");
        let is_child = |child: &u32| status(*child).is_some_and(|text| text.contains(&parent));
        return all_processes().map(|process| process.id).filter(is_child).collect();
    }
    let list = |thread| read_text(&format!("/proc/{id}/task/{thread}/children")).ok();
    let lists = threads(id).into_iter().filter_map(list);
    lists
        .flat_map(|list| list.split(' ').filter_map(|id| id.parse().ok()).collect::<Vec<_>>())
        .collect()
}

/// Sets the nice value of this process's session, where the kernel schedules sessions as groups.
pub(crate) fn set_session_priority(nice: i32) {
    let _ = fs::write("/proc/self/autogroup", nice.to_string());
}

/// Returns whether the kernel lists children directly (`CONFIG_PROC_CHILDREN`), so that
/// [`children`] need not scan all processes.
pub(crate) fn lists_children() -> bool {
    fs::exists("/proc/thread-self/children").unwrap_or(false)
}

// These reads take microseconds per descriptor, but can block on the filesystem of any descriptor.
// Use `any_descriptor` to avoid that.

/// A descriptor that a process had open when its descriptors were listed.
pub struct Descriptor {
    process: u32,
    pub number: RawFd,
}

impl Descriptor {
    /// Returns the descriptor's `fdinfo` (position, flags, mount id and inode number), or `None` if
    /// it cannot be read.
    pub fn info(&self) -> Option<String> {
        descriptor(self.process, self.number).ok()
    }
}

/// Returns the `fdinfo` of one descriptor. Fails with `NotFound` if the descriptor or the process
/// does not exist.
pub fn descriptor(id: u32, number: RawFd) -> io::Result<String> {
    read_text(&format!("/proc/{id}/fdinfo/{number}"))
}

/// Returns the link to a descriptor's file. Following it waits for the process's `execve`.
pub(crate) fn descriptor_path(id: u32, number: RawFd) -> PathBuf {
    format!("/proc/{id}/fd/{number}").into()
}

/// Lists the descriptors of a process in ascending order. Fails with `PermissionDenied` if the
/// daemon may not inspect it.
pub fn descriptors(id: u32) -> io::Result<impl Iterator<Item = Descriptor>> {
    assert_not_driver("the descriptors of a process");

    // The first read of `fs::read_dir` would list over 1,000 entries, however few are taken.
    let entries = rustix::fs::Dir::new(fs::File::open(format!("/proc/{id}/fdinfo"))?)?;
    Ok(entries.filter_map(move |entry| {
        Some(Descriptor {
            process: id,
            number: entry.ok()?.file_name().to_str().ok()?.parse().ok()?,
        })
    }))
}

/// Returns the TCP ports on which a process listens. Returns `None` if its descriptors are hidden,
/// or if none is the file with the inode `proof`: then `id` may be of another pid namespace.
pub(crate) fn listening_ports(id: u32, proof: u64) -> Option<Vec<u16>> {
    const LISTEN: &str = "0A";

    let inode =
        |descriptor: Descriptor| processes::field(&descriptor.info()?, "ino:")?.parse().ok();
    let inodes: Vec<u64> = descriptors(id).ok()?.filter_map(inode).collect();
    if !inodes.contains(&proof) {
        return None;
    }

    let port = |line: &str| match Vec::from_iter(line.split_whitespace())[..] {
        [_, local, _, LISTEN, _, _, _, _, _, inode, ..]
            if inodes.contains(&inode.parse().ok()?) =>
        {
            u16::from_str_radix(local.rsplit(':').next()?, 16).ok()
        }
        _ => None,
    };
    let ipv4 = read_text(&format!("/proc/{id}/net/tcp")).ok()?;
    let ipv6 = read_text(&format!("/proc/{id}/net/tcp6")).unwrap_or_default();
    Some(ipv4.lines().chain(ipv6.lines()).filter_map(port).collect())
}

// These reads can block on the process's memory: on a change of its mappings, or on a page fault
// served by any filesystem, including this one. Do not use them on a thread that serves requests.

fn own_stat() -> io::Result<String> {
    read_text("/proc/self/stat")
}

fn own_memory() -> io::Result<fs::File> {
    fs::File::options().read(true).write(true).open("/proc/self/mem")
}

/// Returns the NUL-terminated arguments of a process. Empty for a kernel thread or an exited
/// process.
pub fn command_line_may_wait(id: u32) -> Vec<u8> {
    fs::read(format!("/proc/{id}/cmdline")).unwrap_or_default()
}

/// Returns the `syscall` file of a thread: its system call and arguments, or `running`.
///
/// The thread must be waiting for a reply from the daemon, and not in `execve`. No other thread of
/// its process can then take the exec lock before this one has exited.
pub fn system_call_may_wait(id: u32) -> Option<String> {
    read_text(&format!("/proc/{id}/syscall")).ok()
}

/// Returns the kernel functions in which a thread sleeps. Only the host's root may see them.
///
/// The thread must be waiting for a reply from this process, and not to a FLUSH. From Linux 5.7
/// on, `execve` does not hold the exec lock while it resolves a path.
pub(crate) fn kernel_stack_may_wait(id: u32) -> Option<String> {
    read_text(&format!("/proc/{id}/stack")).ok()
}

/// Returns the path of a thread's executable.
///
/// The thread must be waiting for the reply to a CREATE, or to an OPEN for writing. `execve` sends
/// neither, and no other thread can take the exec lock before this one has exited.
pub(crate) fn program_of_opener(id: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{id}/exe")).ok()
}

/// Returns the `stat` file of a process, after any `execve` that it has begun.
///
/// Requests must be served meanwhile, and none may wait for the calling thread.
pub(crate) fn stat_may_wait(id: u32) -> Option<String> {
    read_text(&format!("/proc/{id}/stat")).ok()
}

/// Returns the `stat` file of an exiting thread.
///
/// The thread must be a zombie, or must have no memory in its `status` and be waiting for a reply
/// from the daemon. It can then no longer call `execve`, so its exec lock is not held while waiting
/// for the daemon.
pub fn stat_of_exiting(id: u32) -> Option<String> {
    let bytes = fs::read(format!("/proc/{id}/stat")).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
