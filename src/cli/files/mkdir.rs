//! `keepfs mkdir`: creates directories.

use super::each_path::EachPath;
use crate::cli::at;
use crate::error::Error;
use std::fs::DirBuilder;
use std::path::PathBuf;
use std::process::ExitCode;

/// Create directories, also without a mount.
///
/// Without --parents, the command fails if the name exists, so exactly one of several competing
/// hosts succeeds.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs mkdir --cluster web1:7411 -p /app/conf")]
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
    let any_ancestor = args.parents.then_some(std::path::Path::new("/"));
    args.each.run(&args.paths, any_ancestor, |files, path| {
        let created = match files {
            Some(files) => files.create_directory(path, args.parents),
            None => DirBuilder::new().recursive(args.parents).create(path),
        };
        created.map_err(Error::file("create", path))
    })
}
