//! `keepfs unlock`: breaks a lock on an operator's request.

use crate::admin::{Daemon, Verb};
use crate::cli::access::{ServedInode, TargetArgs};
use crate::cli::at;
use crate::error::Error;
use crate::util::escape;
use serde_json::json;
use std::path::PathBuf;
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
/// Requires root, the daemon's user, or with --cluster a token that may write there. The daemon
/// logs who broke the lock.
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
    let ServedInode { daemon, ino } = args.site.tree().find_inode(path)?;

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
