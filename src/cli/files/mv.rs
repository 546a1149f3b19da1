//! `keepfs mv`: renames files and directories.

use super::each_path::EachPath;
use crate::cli::at;
use crate::client::Detail;
use crate::error::Error;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;

/// Rename an entry, or move entries into a directory, also without a mount.
///
/// Each move is atomic. Nothing is copied, so an entry cannot move into or out of /zk.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs file mv --cluster web1:7411 /app/conf.new /app/conf")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// Entries to move.
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// New name, or an existing directory to move them into.
    dest: PathBuf,
    /// Fail if the new name exists.
    #[arg(short, long)]
    no_clobber: bool,
    /// Take DEST as the new name, even if it is a directory.
    #[arg(short = 'T', long)]
    no_target_directory: bool,
    #[command(flatten)]
    each: EachPath,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    if args.no_target_directory && args.sources.len() > 1 {
        return Err(Error::Other("--no-target-directory takes one source".into()));
    }
    let dest = args.each.site.resolve(&args.dest)?;
    let names_directory =
        args.sources.len() > 1 || args.dest.as_os_str().as_bytes().ends_with(b"/");

    let inside = args.sources.iter().filter_map(|old| Some(dest.join(old.file_name()?)));
    let new_paths = Vec::from_iter(inside.chain([dest.clone()]));
    args.each.run(&args.sources, &new_paths, Detail::Entry, |files, old| {
        let moves_into =
            (files.is_directory(&dest) || names_directory) && !args.no_target_directory;
        let name = old.file_name().filter(|_| moves_into);
        let new = name.map_or_else(|| dest.clone(), |name| dest.join(name));
        let new = args.each.site.resolve_entry(&new)?;

        files.rename(old, &new, !args.no_clobber).map_err(|error| {
            Error::Other(format!("cannot move {} to {}: {error}", old.display(), new.display()))
        })
    })
}
