//! `keepfs unlock`: breaks a lock on an operator's request.

use crate::admin::{Daemon, Verb, find_mount};
use crate::cli::at;
use crate::cli::target::TargetArgs;
use crate::error::Error;
use crate::observer::ObserverKind;
use crate::util::escape;
use serde_json::json;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Break a lock, so that the next waiter gets it.
///
/// A lock is released automatically when its holder exits or loses contact with the cluster. Use
/// this command for a holder that is still running but stuck. It takes the lock from all holders
/// without their consent.
///
/// Once a holder's host learns of it, writes through the locked descriptor fail with EIO and
/// `keepfs lock` terminates its command. The next holder may start before that happens.
///
/// Requires root or the daemon's user. The daemon logs who broke the lock.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs locks /keep/jobs/nightly.lck              show the holder
  keepfs unlock --break /keep/jobs/nightly.lck
  keepfs unlock --break /keep/lock/deploy          remove all tickets that hold a slot")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Locked file or lock directory.
    path: PathBuf,
    /// Confirm that the lock is to be taken from its holders. Required.
    #[arg(long = "break", required = true)]
    breaks: bool,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let path = &args.site.resolve(&args.path)?;
    debug_assert!(args.breaks);
    let (daemon, ino) = match args.site.remote_at(&[path])? {
        Some(remote) => {
            let config = args.site.observer_config(ObserverKind::Reader)?;
            let lookup = remote.files.look(path, true);
            (Daemon::Remote(config.replicas, config.certificate), lookup.map(|it| it.ino.0))
        }
        None => {
            let canonical = path.canonicalize().map_err(Error::file("find", path))?;
            (daemon_for(&canonical)?, canonical.metadata().map(|it| it.ino()))
        }
    };
    let ino = ino.map_err(Error::file("find", path))?;
    let host = match &daemon {
        Daemon::Local(_) => None,
        Daemon::Remote(_, certificate) => Some(certificate.subject().name.clone()),
    };
    let holders = daemon.request(Verb::LockBreak, json!({ "ino": ino, "host": host }));
    let holders: Vec<String> = holders.map_err(|error| daemon.refusal_or(error))?;
    if holders.is_empty() {
        return Err(Error::Other(format!(
            "{} is not locked; for a ticket, name its directory; for a ZooKeeper client's lock in \
             a directory without the role `lock`, remove the holder's znode",
            path.display()
        )));
    }
    holders.iter().map(escape::line).for_each(|holder| {
        crate::cli::print_line(format_args!("{holder} no longer holds the lock"))
    });
    Ok(ExitCode::SUCCESS)
}

/// Returns the daemon to ask about `path`: the local replica that serves its mount or, on an
/// observer, any replica. The latter uses the mount's certificate, which only the mount's user can
/// read.
fn daemon_for(path: &Path) -> Result<Daemon, Error> {
    let refused = |location| Error::Other(format!("{} is {location}", path.display()));
    let containing =
        find_mount::containing(path).ok_or_else(|| refused("not in a keepfs mount"))?;
    let mount = find_mount::root_mount(&containing)
        .ok_or_else(|| refused("in a volume: run this where the whole tree is mounted"))?;
    let status = find_mount::status(&mount)?;
    if !status.is_of_observer() {
        return Daemon::find(Some(&mount));
    }
    Daemon::of_observer(status)
}
