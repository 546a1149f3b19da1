//! Runs an operation on each path of a command line, through a mount or with `--cluster`.

use crate::cli::access::{FileAccess, TargetArgs};
use crate::cli::{print_error, print_line};
use crate::client::Detail;
use crate::error::Error;
use serde_json::json;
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
    /// Calls `operation` for each path, even after a failure.
    /// `others` are further paths that it may change. It reads no more than `detail` of any.
    pub fn run(
        &self,
        paths: &[PathBuf],
        others: &[PathBuf],
        detail: Detail,
        operation: impl Fn(&dyn FileAccess, &Path) -> Result<(), Error>,
    ) -> Result<ExitCode, Error> {
        let changed = Vec::from_iter(paths.iter().chain(others).map(PathBuf::as_path));
        let files = self.site.to_change(&changed, detail)?;

        let (mut rows, mut code) = (Vec::new(), ExitCode::SUCCESS);
        for path in paths {
            let error =
                self.site.resolve_entry(path).and_then(|path| operation(&*files, &path)).err();
            if let Some(error) = &error {
                print_error(error);
                code = ExitCode::FAILURE;
            }
            let error = error.map(|error| error.to_string());
            rows.push(json!({"path": path.to_string_lossy(), "error": error}));
        }
        files.check()?;

        if self.json {
            print_line(format!("{:#}", json!(rows)));
        }
        Ok(code)
    }
}
