//! `keepfs create`: creates a file exclusively and prints its final path.

use crate::cli::access::TargetArgs;
use crate::cli::at;
use crate::client::Detail;
use crate::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

/// Create a new file and print its path.
///
/// In a `sequential` directory (see `keepfs role`), a ten-digit counter that increases across all
/// hosts is appended to the name, and the printed path includes it. In other directories the
/// command fails if the name exists, so exactly one of several competing hosts succeeds. Without
/// --cluster, the path must be in a keepfs mount.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  job=$(keepfs file create /keep/queue/job- 'resize a.png')       prints /keep/queue/job-0000000007
  keepfs file create /keep/leader \"$(hostname)\" || echo another host was first")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// File to create.
    path: PathBuf,
    /// Text to write to the file, followed by a newline [default: an empty file].
    content: Option<String>,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let path = &args.site.resolve(&args.path)?;
    let content = args.content.as_ref().map_or_else(String::new, |content| format!("{content}\n"));

    let created = args.site.to_change(&[path], Detail::Entry)?.create(path, content.as_bytes())?;
    crate::cli::print_line(created.display());
    Ok(ExitCode::SUCCESS)
}
