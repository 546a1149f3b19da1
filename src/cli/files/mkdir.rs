//! `keepfs mkdir`: creates directories.

use super::each_path::EachPath;
use crate::cli::at;
use crate::client::Detail;
use crate::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

/// Create directories, also without a mount.
///
/// Without --parents, the command fails if the name exists, so exactly one of several competing
/// hosts succeeds.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs file mkdir --cluster web1:7411 -p /app/conf")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Directories to create.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Create missing parents, and accept a directory that exists.
    #[arg(short, long)]
    parents: bool,
    #[command(flatten)]
    each: EachPath,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    args.each.run(&args.paths, &[], Detail::Entry, |files, path| {
        files.create_directory(path, args.parents).map_err(Error::file("create", path))
    })
}
