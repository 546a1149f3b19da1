//! `keepfs cat`: prints files of the tree, with or without a mount.

use crate::cli::access::TargetArgs;
use crate::cli::at;
use crate::client::Detail;
use crate::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

/// Print the contents of files.
///
/// Works like cat(1). Without --cluster, the paths must be in a keepfs mount.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs file cat --cluster keepfs-token-... /config/app.conf")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Files to print.
    #[arg(required = true)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let paths = args.paths.iter().map(|path| args.site.resolve(path));
    let paths = paths.collect::<Result<Vec<_>, _>>()?;

    let files = args.site.to_read(&paths, Detail::Whole)?;
    paths.iter().try_for_each(|path| files.print(path))?;
    Ok(ExitCode::SUCCESS)
}
