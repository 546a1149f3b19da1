//! `keepfs put`: replaces a file's contents atomically.

use crate::admin::find_mount;
use crate::cli::at;
use crate::cli::target::TargetArgs;
use crate::client::{Files, Role};
use crate::error::Error;
use crate::limits::FILE_BYTES_MAX;
use crate::util::input;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Replace a file atomically with standard input.
///
/// Readers on any host see either the old or the new contents in full. A missing file is created;
/// an existing one keeps its permissions. It keeps its owner and group if you may set them, as root
/// may; otherwise it can become yours. The input is limited to 16 MiB. Without --cluster, the path
/// must be in a keepfs mount.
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
    if !args.site.is_remote() {
        find_mount::resolve_in_mount(path)?;
    }
    let content = input::read(io::stdin().lock(), FILE_BYTES_MAX);
    let content = content.map_err(Error::file("read", "standard input"))?;
    let put = match args.site.remote_to_change(&[path])? {
        Some(remote) => {
            if let Err(error) = check_not_ephemeral(&remote.files, path) {
                remote.leave();
                return Err(error);
            }
            let put = remote.files.put(path, &content, args.new);
            remote.finish(put)?
        }
        None => replace(&find_mount::resolve_in_mount(path)?, &content, args.new),
    };
    put.map_err(|error| match error.kind() {
        ErrorKind::AlreadyExists => Error::Other(format!("{} already exists", path.display())),
        _ => Error::file("write", path)(error),
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Fails if `path` is in an ephemeral directory. The entry would be deleted with this command's
/// session, or with that of its previous owner.
fn check_not_ephemeral(files: &Files, path: &Path) -> Result<(), Error> {
    let resolved = files.place(path).unwrap_or_else(|_| path.into());
    let directory = resolved.parent().and_then(|parent| files.look(parent, true).ok());
    if directory.is_some_and(|it| it.role == Role::Ephemeral) {
        return Err(Error::Other(format!(
            "writing {} is not permitted with --cluster: an ephemeral entry needs a mount",
            path.display()
        )));
    }
    Ok(())
}

/// Writes a temporary file next to `path` and moves it into place. `path` must not contain symbolic
/// links. With `new`, fails if `path` exists.
fn replace(path: &Path, content: &[u8], new: bool) -> io::Result<()> {
    let previous = fs::metadata(path).ok();
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let temp_path = directory.unwrap_or(Path::new(".")).join(format!(
        ".put-{}-{:x}",
        std::process::id(),
        content.len()
    ));
    let result = write_temp_file(&temp_path, content, previous.as_ref()).and_then(|()| match new {
        // Unlike `rename`, `link` fails if the name exists.
        true => fs::hard_link(&temp_path, path),
        false => fs::rename(&temp_path, path),
    });
    if result.is_err() || new {
        let _ = fs::remove_file(&temp_path);
    }
    result
}

/// Creates and syncs `path`, with the mode and owner of `previous` if there is one.
fn write_temp_file(path: &Path, content: &[u8], previous: Option<&fs::Metadata>) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.write_all(content)?;
    if let Some(previous) = previous {
        file.set_permissions(previous.permissions())?;
        // Only root can change the owner. Other users end up owning the new file.
        let _ = std::os::unix::fs::chown(path, Some(previous.uid()), Some(previous.gid()));
    }
    file.sync_all()
}
