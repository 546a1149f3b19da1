//! `keepfs locks`: lists locks with their holders and waiters.

use super::sessions;
use crate::admin::Verb;
use crate::admin::find_mount;
use crate::admin::query::Query;
use crate::cli::at::{AtArgs, existing_in_mount, is_missing};
use crate::cli::target::TargetArgs;
use crate::cluster::Status;
use crate::error::Error;
use crate::mount::control::{ControlFile, escaped};
use crate::procfs;
use rustix::process::geteuid;
use serde_json::Value;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The kernel's size limit for an xattr value, in bytes.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

/// List locks with their holders and waiters.
///
/// With PATH, lists the locks on that file or below that directory. This reads from the mount and
/// works for any user.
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
    let file = if args.json { ControlFile::LocksJson } else { ControlFile::Locks };
    let mut local: Option<PathBuf> = None;
    let (text, tree_path) = match args.site.is_remote() {
        true => read_from_cluster(args)?,
        false => {
            let at = &args.site.at;
            let path = args.path.as_deref().map(|path| at.resolve_unless_mounted(path));
            match path.transpose()?.or_else(|| observer_mount(at)) {
                Some(path) => read_from_mount(local.insert(path), file)?,
                None => {
                    let code = sessions::print_listing(at, Verb::Locks, args.json)?;
                    warn_if_cut_off(at.daemon()?.request(Verb::Status, Value::Null));
                    return Ok(code);
                }
            }
        }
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
        if let Some(path) = local.filter(|path| lines.lines().count() == 1 && is_missing(path)) {
            return Err(Error::Other(format!("{} does not exist", path.display())));
        }
        crate::cli::print(lines.as_bytes())?;
    }
    Ok(ExitCode::SUCCESS)
}

fn warn_if_cut_off(status: Result<Status, Error>) {
    if status.is_ok_and(|status| !status.quorum) {
        crate::cli::print_error("this host reaches no quorum: the locks may have passed on");
    }
}

/// Returns the selected mount if an observer serves it. An observer has no admin socket to ask.
fn observer_mount(at: &AtArgs) -> Option<PathBuf> {
    let mount = match at.given() {
        Some(given) => existing_in_mount(given)?,
        None => at.mount().ok().filter(|_| at.daemon().is_err())?,
    };
    find_mount::status(&mount).ok()?.is_of_observer().then_some(mount)
}

/// Returns the lock listing from the mount that contains `path`, and `path` relative to the tree's
/// root.
fn read_from_mount(path: &Path, file: ControlFile) -> Result<(Vec<u8>, PathBuf), Error> {
    let path = find_mount::absolute(path)?;
    let mount = find_mount::containing(&path)
        .and_then(|point| procfs::mountinfo::at(&point))
        .ok_or_else(|| find_mount::outside(&path))?;
    let tree_path = mount.root.join(path.strip_prefix(&mount.point).unwrap_or(&path));
    if mount.root == Path::new("/") {
        let listing = find_mount::read_control(&mount.point, file.name())?;
        warn_if_cut_off(find_mount::status(&mount.point));
        return Ok((listing, tree_path));
    }
    // A mount of a subdirectory has no `.keepfs`, so read the listing from an xattr.
    let (point, name) = (mount.point.clone(), format!("user.keepfs.{}", file.name()));
    let text = find_mount::with_timeout(&mount.point, move || {
        let mut text = vec![0; ATTRIBUTE_BYTES_MAX];
        let length = rustix::fs::getxattr(point, name, &mut text[..])?;
        Ok(text[..length].to_vec())
    })?;
    Ok((text.map_err(Error::file("list the locks of", &mount.point))?, tree_path))
}

/// Like [`read_from_mount`], but reads directly from the cluster.
fn read_from_cluster(args: &Args) -> Result<(Vec<u8>, PathBuf), Error> {
    let given = args.path.as_deref().unwrap_or(Path::new("/"));
    let path = given.as_os_str().as_encoded_bytes().into();
    let query = Query::Locks { path, json: args.json, uid: geteuid().as_raw() };

    let mut blocks = Vec::new();
    let outcome = args.site.query(&query, |block| {
        blocks.push(block.to_vec());
        Ok(())
    })?;
    let blocks = outcome.and_then(|()| blocks.try_into().or(Err(ErrorKind::InvalidData.into())));
    let [tree_path, listing]: [_; 2] = blocks.map_err(Error::file("list the locks of", given))?;
    Ok((listing, OsString::from_vec(tree_path).into()))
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
