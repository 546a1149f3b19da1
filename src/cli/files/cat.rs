//! `keepfs cat`: prints files of the tree, with or without a mount.

use crate::admin::find_mount;
use crate::cli::at;
use crate::cli::target::TargetArgs;
use crate::error::Error;
use crate::limits::FILE_BYTES_MAX;
use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Print the contents of files.
///
/// Works like cat(1). Without --cluster, the paths must be in a keepfs mount.
#[derive(clap::Args)]
#[command(after_help = "\
Example:
  keepfs cat --cluster keepfs-token-... /config/app.conf")]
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
    let remote = args.site.remote_at(false, &paths)?;
    for path in &paths {
        match &remote {
            Some(remote) => {
                crate::cli::print(&remote.files.read(path).map_err(Error::file("read", path))?)?;
            }
            None => print_file(&find_mount::resolve_in_mount(path)?)?,
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Copies a file to standard output. A file of the tree fits in one chunk; a larger one, such as a
/// backup stream, takes several.
fn print_file(path: &Path) -> Result<(), Error> {
    let file = File::open(path).map_err(Error::file("read", path))?;
    let size = file.metadata().map_or(0, |metadata| metadata.len()).min(FILE_BYTES_MAX);
    let mut chunk = Vec::with_capacity(size as usize + 1);
    loop {
        chunk.clear();
        let read = (&file).take(FILE_BYTES_MAX + 1).read_to_end(&mut chunk);
        let is_last = read.map_err(Error::file("read", path))? as u64 <= FILE_BYTES_MAX;
        if is_last {
            return crate::cli::print(&chunk);
        }
        match io::stdout().write_all(&chunk) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            written => written.map_err(Error::file("write", "standard output"))?,
        }
    }
}
