//! Runs an operation on each path of a command line, through a mount or with `--cluster`.

use crate::admin::find_mount;
use crate::cli::target::TargetArgs;
use crate::cli::{print_error, print_line};
use crate::client::Files;
use crate::error::Error;
use serde_json::json;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The options that `rm`, `mkdir` and `mv` share.
#[derive(clap::Args)]
#[group(skip)]
pub struct EachPath {
    /// Print each path and its error, if any, as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    pub site: TargetArgs,
}

impl EachPath {
    /// Calls `operation` for each path, even after a failure. It gets no [`Files`] for a mount.
    /// `other` is a further path that it may change.
    pub fn run(
        &self,
        paths: &[PathBuf],
        other: Option<&Path>,
        operation: impl Fn(Option<&Files>, &Path) -> Result<(), Error>,
    ) -> Result<ExitCode, Error> {
        let changed = Vec::from_iter(paths.iter().map(PathBuf::as_path).chain(other));
        let remote = self.site.remote_to_change(&changed)?;

        let (mut rows, mut code) = (Vec::new(), ExitCode::SUCCESS);
        for path in paths {
            let files = remote.as_ref().map(|remote| &remote.files);
            let error = self.resolve(path).and_then(|path| operation(files, &path)).err();
            if let Some(error) = &error {
                print_error(error);
                code = ExitCode::FAILURE;
            }
            let error = error.map(|error| error.to_string());
            rows.push(json!({"path": path.to_string_lossy(), "error": error}));
        }
        if let Some(remote) = remote {
            let checked = remote.check();
            remote.leave();
            checked?;
        }
        if self.json {
            print_line(format!("{:#}", json!(rows)));
        }
        Ok(code)
    }

    /// Resolves all but the last name of a path, which must be below the root of the tree.
    pub fn resolve(&self, path: &Path) -> Result<PathBuf, Error> {
        let path = self.site.resolve(path)?;
        if self.site.is_remote() {
            return Ok(path);
        }
        let Some((parent, name)) = path.parent().zip(path.file_name()) else {
            return Err(Error::file("use", path)(ErrorKind::InvalidFilename.into()));
        };
        let parent = find_mount::resolved(&Path::new(".").join(parent))?;
        let entry = parent.join(name);

        match find_mount::containing(&parent) {
            Some(_) => Ok(entry),
            None if find_mount::is_mounted(&entry) => {
                Err(Error::Other(format!("{} is the mount point itself", path.display())))
            }
            None => Err(find_mount::outside(&path)),
        }
    }
}
