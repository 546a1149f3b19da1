//! `keepfs stop`: stops a mount's daemon and unmounts, even if the mount is persistent.

use crate::admin::find_mount;
use crate::error::Error;
use crate::mount::clear_dead;
use crate::mount::guard::RunningGuard;
use crate::mount::keeper::{self, Contact};
use crate::mount::seal::{self, SealDefect};
use crate::procfs::mountinfo::{self, MountInfo};
use crate::procfs::{self, processes};
use crate::util::escape;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, pidfd_send_signal};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Stop the daemon of a mount, and unmount for good.
///
/// The host's jobs are stopped and its locks are released. Programs that still use one of the
/// daemon's mounts get errors. This also removes a persistent mount whose daemon has already
/// exited; its locks then end with `session_timeout`. Run it as the daemon's user.
///
/// It names the processes that hold locks. They get SIGTERM, and SIGKILL two seconds later. A shell
/// script that waits for a lock is killed too. With `lost_lock = "ignore"`, they all run on.
///
/// To restart a daemon under running programs, send it SIGTERM instead (see --persistent-mount).
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs stop /keep
  systemctl disable keepfs && keepfs stop     also do not start at the next boot")]
pub struct Args {
    /// Mount point [default: the only keepfs mount on this host].
    dir: Option<PathBuf>,
}

const EXIT_TIMEOUT: Timespec = Timespec { tv_sec: 60, tv_nsec: 0 };

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let mount = find(args.dir.as_deref())?;
    let point = &mount.point;
    let failed = |error| Error::file("stop the daemon of", point)(error);
    let is_mounted = || mountinfo::at(point).is_some_and(|now| now.device == mount.device);
    name_holders(&mount);

    let kept = keepers().map(|keeper| keeper.greeting).find(|it| it.mount.device == mount.device);
    if let Some(kept) = kept {
        if kept.patience_left.is_none() {
            interrupt(kept.daemon).map_err(failed)?;
        }

        // A daemon that was already stopping has left its keepers too.
        let mut left = Vec::from_iter(keepers().filter(|it| it.greeting.daemon == kept.daemon));
        left.sort_by_key(|keeper| keeper.greeting.mount.point.clone());
        left.into_iter().try_for_each(Contact::unmount).map_err(failed)?;
    } else {
        clear_dead(point, Some(&mount.device));
        if is_mounted() {
            interrupt(daemon_of(point)?).map_err(failed)?;
        }
    }

    if is_mounted() {
        let point = escape::argument(point);
        return Err(Error::Other(format!("{point} is still mounted; run `umount -l {point}`")));
    }
    crate::cli::print_line(format_args!("{} is unmounted", point.display()));
    for left in
        mountinfo::all().iter().filter(|it| it.device == mount.device && it.kind == mount.kind)
    {
        crate::cli::print_line(format_args!(
            "{} is a dead bind mount of it; remove it with umount",
            left.point.display()
        ));
    }
    if matches!(seal::inspect(point), Ok(None | Some(SealDefect::HasFiles))) {
        crate::cli::print_line("The bare directory stays immutable; `chattr -i` undoes that.");
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints the processes that hold or await locks in any guarded mount of the same daemon.
fn name_holders(mount: &MountInfo) {
    let Some(RunningGuard { daemon, .. }) = RunningGuard::of(&mount.device) else { return };
    let guards = RunningGuard::all().filter(|guard| guard.daemon == daemon);

    for pid in guards.flat_map(|guard| guard.dependents()) {
        let command = escape::line(String::from_utf8_lossy(&processes::command_line(pid)));
        crate::cli::print_line(format_args!("Ending process {pid}, which uses a lock: {command}"));
    }
}

/// Finds the mount without a call on it, which might block.
fn find(dir: Option<&Path>) -> Result<MountInfo, Error> {
    let mut mounts = mountinfo::all();
    mounts.retain(|mount| mount.kind == mountinfo::TYPE);
    mounts.retain(|mount| dir.is_some() || mount.root == Path::new("/"));
    let points = Vec::from_iter(mounts.iter().map(|it| it.point.display().to_string())).join(", ");

    let problem = match dir {
        _ if mounts.is_empty() => "no keepfs is mounted on this host".to_owned(),
        None if mounts.len() == 1 => return Ok(mounts.remove(0)),
        None => format!("name one of the mounts: {points}"),
        Some(dir) => {
            let point = find_mount::resolved(dir)?;
            match mounts.into_iter().rfind(|mount| mount.point == point) {
                Some(mount) if mount.root == Path::new("/") => return Ok(mount),
                Some(_) => format!("{} is a bind mount; remove it with umount", dir.display()),
                None => {
                    format!("{} is not a keepfs mount point; these are: {points}", dir.display())
                }
            }
        }
    };
    Err(Error::Other(problem))
}

/// Contacts this user's keepers. Each has its socket as its last argument.
fn keepers() -> impl Iterator<Item = Contact> {
    let is_keeper = |id: &u32| processes::name(*id).as_deref() == Some(keeper::NAME);

    procfs::all_processes().map(|process| process.id).filter(is_keeper).filter_map(|id| {
        let arguments = procfs::command_line_may_wait(id);
        let socket = arguments.rsplit(|byte| *byte == 0).nth(1)?;
        Contact::open(Path::new(OsStr::from_bytes(socket))).ok()
    })
}

/// Returns the daemon of a mount without a keeper.
fn daemon_of(point: &Path) -> Result<u32, Error> {
    // A daemon in a container reports a pid of its own namespace.
    let pid = find_mount::status(point)?.pid;
    if !processes::name(pid).is_some_and(|name| name.contains("keepfs")) {
        let point = point.display();
        return Err(Error::Other(format!("cannot find the daemon of {point}; send it SIGINT")));
    }
    Ok(pid)
}

/// Sends SIGINT, and waits for the process to exit.
fn interrupt(daemon: u32) -> io::Result<()> {
    let process = processes::pidfd(daemon)?;
    pidfd_send_signal(&process, Signal::INT)?;
    let _ = pidfd_send_signal(&process, Signal::CONT);

    match poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&EXIT_TIMEOUT))? {
        0 => Err(io::Error::other(format!("process {daemon} has not exited after a minute"))),
        _ => Ok(()),
    }
}
