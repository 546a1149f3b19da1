//! `keepfs put`: replaces a file's contents atomically.

use crate::cli::at;
use crate::cli::target::TargetArgs;
use crate::error::Error;
use crate::limits::FILE_BYTES_MAX;
use crate::util::input;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

/// Replace a file atomically with standard input.
///
/// The contents change in one step on every host. A missing file is created. An existing one keeps
/// its owner, group, mode, extended attributes, fence, hard links and locks. The input is limited
/// to 16 MiB. Without --cluster, the path must be in a keepfs mount.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs put --cluster keepfs-token-... /config/app.conf < app.conf
  hostname | keepfs put --new /keep/leader || echo another host was first")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// File to write.
    path: PathBuf,
    /// Fail if the file exists, so that exactly one of several competing hosts succeeds.
    #[arg(long)]
    new: bool,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let path = &args.site.resolve(&args.path)?;
    // Check the mount before consuming the input, and again afterwards, because the daemon may stop
    // in between.
    args.site.check_inside(path)?;
    let content = input::read(io::stdin().lock(), FILE_BYTES_MAX);
    let content = content.map_err(Error::file("read", "standard input"))?;

    args.site.to_change(&[path])?.put(path, &content, args.new)?;
    Ok(ExitCode::SUCCESS)
}
