//! `keepfs create`: creates a file exclusively and prints its final path.

use crate::admin::find_mount;
use crate::cli::at;
use crate::cli::target::TargetArgs;
use crate::error::Error;
use rustix::fs::fgetxattr;
use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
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
  job=$(keepfs create /keep/queue/job- 'resize a.png')       prints /keep/queue/job-0000000007
  keepfs create /keep/leader \"$(hostname)\" || echo another host was first")]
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
    if let Some(remote) = args.site.remote_to_change(&[path])? {
        let content = args.content.as_ref().map(|content| format!("{content}\n"));
        let created = remote.files.create(path, content.unwrap_or_default().as_bytes());
        let created = remote.finish(created)?;
        crate::cli::print_line(created.map_err(|error| create_error(path, error))?.display());
        return Ok(ExitCode::SUCCESS);
    }
    // Resolve only the parent: a symbolic link at `path` counts as an existing file.
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let resolved =
        find_mount::resolve_in_mount(directory)?.join(path.file_name().unwrap_or_default());
    let file = OpenOptions::new().write(true).create_new(true).open(resolved);
    let mut file = file.map_err(|error| create_error(path, error))?;
    if let Some(content) = &args.content {
        file.write_all(format!("{content}\n").as_bytes()).map_err(Error::file("write", path))?;
    }
    let mut name = [0; 256];
    let created = match fgetxattr(&file, c"user.keepfs.created", &mut name) {
        Ok(length) => path.with_file_name(OsStr::from_bytes(&name[..length])),
        // Without the attribute, the file has the requested name.
        Err(_) => path.clone(),
    };
    crate::cli::print_line(created.display());
    Ok(ExitCode::SUCCESS)
}

fn create_error(path: &Path, error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::AlreadyExists => Error::Other(format!("{} already exists", path.display())),
        _ => Error::file("create", path)(error),
    }
}
