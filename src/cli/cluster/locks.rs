//! `keepfs locks`: lists locks with their holders and waiters.

use crate::cli::access::{LockListing, TargetArgs};
use crate::error::Error;
use crate::report::text::escaped;
use serde_json::Value;
use std::path::PathBuf;
use std::process::ExitCode;

/// List locks with their holders and waiters.
///
/// With PATH, lists the locks on that file or below that directory. This reads from the mount and
/// works for any user. A name in a directory that you may not list is shown as `(private)`, unless
/// the lock is yours.
///
/// Without PATH, lists all locks in the cluster. On a replica this asks the daemon, which requires
/// root or the daemon's user. On an observer it reads from the mount.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  keepfs locks /keep/jobs/nightly.lck
  keepfs locks --json | jq -r '.[] | select(.holds) | [.path, .host, .pid] | @tsv'
  cat /keep/.keepfs/locks                                     all locks, through a mount")]
pub struct Args {
    /// File or directory in a keepfs mount [default: all locks].
    path: Option<PathBuf>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let tree = args.site.tree();
    let path = args.path.as_deref().map(|it| args.site.resolve_unless_mounted(it)).transpose()?;
    let LockListing { text, tree_path } = tree.locks(path.as_deref(), args.json)?;
    let Some(tree_path) = tree_path else {
        return crate::cli::print(&text).map(|()| ExitCode::SUCCESS);
    };

    if args.json {
        let rows: Vec<Value> = serde_json::from_slice(&text)
            .map_err(|error| Error::Other(format!("cannot parse the list of locks: {error}")))?;
        let tree_path = tree_path.to_string_lossy();
        let rows: Vec<Value> = rows.into_iter().filter(|row| is_row_in(row, &tree_path)).collect();
        crate::cli::print(format!("{:#}\n", Value::from(rows)).as_bytes())?;
    } else {
        let (text, tree_path) =
            (String::from_utf8_lossy(&text), escaped(tree_path.as_os_str().as_encoded_bytes()));
        let is_selected = |(number, line): &(usize, &str)| {
            *number == 0 || line.split(' ').next().is_some_and(|shown| is_in(shown, &tree_path))
        };
        let lines = text.lines().enumerate().filter(is_selected);
        let lines: String = lines.map(|(_, line)| format!("{line}\n")).collect();

        // With --json, a script may ask before the first holder has created the file.
        if let Some(path) = path.filter(|path| lines.lines().count() == 1 && tree.is_missing(path))
        {
            return Err(Error::Other(format!("{} does not exist", path.display())));
        }
        crate::cli::print(lines.as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether `path` equals `base` or is below it.
fn is_in(path: &str, base: &str) -> bool {
    let rest = path.strip_prefix(base.trim_end_matches('/'));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns whether a JSON row's path or ticket equals `base` or is below it.
fn is_row_in(row: &Value, base: &str) -> bool {
    let field = |name: &str| row[name].as_str().unwrap_or_default();
    is_in(field("path"), base) || is_in(&format!("{}/{}", field("path"), field("ticket")), base)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn path_filter_matches_whole_components() {
        assert!(is_in("/a", "/a") && is_in("/a/b", "/a") && is_in("/a", "/"));
        assert!(!is_in("/ab", "/a") && !is_in("/", "/a") && !is_in("/b/a", "/a"));
        let ticket = json!({"path": "/lock/x", "ticket": "me"});
        assert!(is_row_in(&ticket, "/lock/x/me") && is_row_in(&ticket, "/lock"));
        assert!(!is_row_in(&ticket, "/lock/x/you"));
    }
}
