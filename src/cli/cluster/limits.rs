//! `keepfs limits`: shows and changes the limits of the tree, or the quota of a directory.

use crate::admin::Verb;
use crate::admin::find_mount::{PARTLY_IN_SIGHT, subtrees_below};
use crate::cli::at::AtArgs;
use crate::cluster::mounted_inode::MountedInode;
use crate::cluster::mounted_quota::{MountedQuota, ZooKeeperQuota};
use crate::config::Size;
use crate::error::Error;
use serde_json::{Value, json};
use std::fmt::Write;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Show or change the tree's limits, or a directory's quota.
///
/// Limits can be changed while the cluster is in use, and apply on every host once the command
/// returns. Existing data is kept even if it exceeds a new limit.
///
/// A quota limits a directory with everything below it. A change beyond it fails with EDQUOT, also
/// for root. Only root can set one, on a host that has no scope and does not squash root.
///
/// A quota that ZooKeeper's `setquota` has given DIR is shown too, as `znodes` and `znode bytes`.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs limits
  keepfs limits --file-size 4MiB --inodes 8000000
  keepfs limits /keep/home/ann --size 100MiB --inodes 10000")]
pub struct Args {
    /// Show or change the quota of this directory.
    #[arg(value_name = "DIR", conflicts_with_all = ["file_size", "tree_size"])]
    directory: Option<PathBuf>,
    /// Set the quota of DIR on data, names and attributes.
    #[arg(long, value_name = "SIZE", requires = "directory")]
    size: Option<Size>,
    /// Remove the quota of DIR.
    #[arg(long, requires = "directory", conflicts_with_all = ["size", "inodes"])]
    no_quota: bool,
    /// Set the maximum file size, from 4KiB to 16MiB. A write beyond it fails with EFBIG.
    #[arg(long, value_name = "SIZE")]
    file_size: Option<Size>,
    /// Set the maximum total size of data, names and attributes. A change beyond it fails with
    /// ENOSPC. Every replica holds the whole tree in memory.
    #[arg(long, value_name = "SIZE")]
    tree_size: Option<Size>,
    /// Set the maximum number of files, directories and links, in the tree or in DIR.
    /// Each takes about 250 bytes of memory on every replica.
    #[arg(long, value_name = "N")]
    inodes: Option<u64>,
    #[command(flatten)]
    at: AtArgs,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let limits = match &args.directory {
        Some(directory) => json!(quota(args, &args.at.resolve(directory)?)?),
        None => tree_limits(args)?,
    };

    let text = match args.json {
        true => format!("{limits:#}\n"),
        false => limits.as_object().into_iter().flatten().fold(String::new(), |mut text, limit| {
            let value = if limit.1.is_null() { "-".into() } else { limit.1.to_string() };
            let _ = writeln!(text, "{:20} {value}", limit.0.replace('_', " "));
            text
        }),
    };
    crate::cli::print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

fn tree_limits(args: &Args) -> Result<Value, Error> {
    let file = args.file_size.map(|size| size.0);
    let tree = args.tree_size.map(|size| size.0);

    let arguments = json!({ "file_bytes": file, "tree_bytes": tree, "inodes": args.inodes });
    match args.at.daemon().and_then(|daemon| daemon.request(Verb::Limits, arguments)) {
        Err(error) if file.or(tree).or(args.inodes).is_none() => {
            serde_json::from_slice(&args.at.listing_or("limits.json", error)?)
                .map_err(|error| Error::Other(format!("cannot parse the limits: {error}")))
        }
        answer => answer,
    }
}

/// Makes the requested change to a directory's quota, and returns the result.
fn quota(args: &Args, directory: &Path) -> Result<MountedQuota, Error> {
    let metadata = directory.metadata().map_err(Error::file("find", directory))?;
    // A znode is a file until it gets a child.
    let has_quota = || matches!(ZooKeeperQuota::read(directory), Ok(Some(_)));
    if !(metadata.is_dir() || has_quota()) || MountedInode::at(directory).is_none() {
        let shown = directory.display();
        return Err(Error::Other(format!("{shown} is not a directory in a keepfs mount")));
    }

    let bytes = args.size.map(|size| size.0);
    let changed = match bytes.or(args.inodes) {
        Some(_) => MountedQuota::set(directory, bytes, args.inodes),
        None if args.no_quota => MountedQuota::remove(directory),
        None => Ok(()),
    };
    changed.map_err(|error| explain(error, directory))?;

    if subtrees_below(directory).is_some() {
        return Err(Error::file("read the quota of", directory)(io::Error::other(PARTLY_IN_SIGHT)));
    }
    if !args.json {
        name_quotas_above(directory);
    }
    MountedQuota::read(directory).map_err(Error::file("read the quota of", directory))
}

/// Points to the quotas of a directory's ancestors, which limit it too.
fn name_quotas_above(directory: &Path) {
    let Ok(directory) = directory.canonicalize() else { return };
    let ancestors = directory.ancestors().skip(1).take_while(|it| MountedInode::at(it).is_some());

    for ancestor in ancestors {
        if MountedQuota::read(ancestor).is_ok_and(|it| it.bytes.or(it.inodes).is_some()) {
            crate::cli::print_error(format_args!(
                "the quota of {} applies too",
                ancestor.display()
            ));
        }
    }
}

fn explain(error: io::Error, directory: &Path) -> Error {
    let remedy = match error.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => {
            "only root can, on a host that has no scope and does not squash root"
        }
        _ => return Error::file("change the quota of", directory)(error),
    };
    Error::Other(format!("cannot change the quota of {}: {remedy}", directory.display()))
}
