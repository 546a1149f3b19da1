//! `keepfs rm`: removes files and directories.

use super::each_path::EachPath;
use crate::cli::at;
use crate::client::Detail;
use crate::error::Error;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::ErrorKind;
use std::path::PathBuf;
use std::process::ExitCode;

/// Remove files and empty directories, also without a mount.
///
/// A symbolic link is removed, not followed. The root of the tree cannot be named. With
/// --recursive, a directory of up to 20,000 entries normally goes in one change.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs file rm --cluster web1:7411 -r /app/old")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Entries to remove.
    #[arg(required = true, value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// Remove directories with everything in them.
    #[arg(short, long, short_alias = 'R')]
    recursive: bool,
    /// Ignore paths that do not exist.
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    each: EachPath,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let detail = if args.recursive { Detail::Names } else { Detail::Entry };
    args.each.run(&args.paths, &[], detail, |files, path| {
        let style = ProgressStyle::with_template("{spinner} {pos} removed");
        let bar = ProgressBar::no_length().with_style(style.expect("the template is well-formed"));
        match files.remove(path, args.recursive, &|| bar.inc(1)) {
            Err(error) if args.force && error.kind() == ErrorKind::NotFound => {
                files.check_in_sight(path)
            }
            removed => removed.map_err(Error::file("remove", path)),
        }
    })
}
