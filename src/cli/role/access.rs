//! The options of `keepfs role` that say which hosts may change a directory.

use crate::admin::find_mount;
use crate::cli::at;
use crate::client::{FENCE_XATTR, SQUASH_XATTR, TRUST_XATTR};
use crate::error::Error;
use crate::util::escape;
use rustix::fs::{XattrFlags, removexattr, setxattr};
use rustix::io::Errno;
use std::path::{Path, PathBuf};

/// The directories, other than nodes, on which trust has an effect.
const TRUSTING: [&str; 3] = ["backup/node", "backup/lock", "backup/observer-lock"];

#[derive(clap::Args, Default, PartialEq)]
#[group(skip)]
pub struct AccessArgs {
    /// Let only the host that holds this lock change the directory.
    #[arg(long, value_name = "LOCK")]
    fence: Option<PathBuf>,
    /// Remove the fence.
    #[arg(long, conflicts_with = "fence")]
    no_fence: bool,
    /// Trust exactly these hosts, or `*` for all, with a backup node, /backup/node or /backup/lock.
    #[arg(long, value_name = "HOST,...", value_delimiter = ',', value_parser = host)]
    trust: Vec<String>,
    /// Trust no other host, as is the case initially.
    #[arg(long, conflicts_with = "trust")]
    no_trust: bool,
    /// Map root on all observers to `nobody`. The directory must be the root of the tree.
    #[arg(long)]
    root_squash: bool,
    /// Stop mapping root.
    #[arg(long, conflicts_with = "root_squash")]
    no_root_squash: bool,
}

impl AccessArgs {
    /// Fails if the options do not fit the resolved `directory` in `mount`.
    pub fn check(&self, mount: &Path, directory: &Path) -> Result<(), Error> {
        if self.sets_squashing() && directory != mount {
            let mount = mount.display();
            return Err(Error::Other(format!(
                "root squashing covers the whole tree: name {mount}"
            )));
        }

        let is_node = directory.parent() == Some(&mount.join("backup/node"));
        let can_trust = is_node || TRUSTING.iter().any(|it| mount.join(it) == directory);
        if !self.trust.is_empty() && !can_trust {
            let others = TRUSTING.join(", /");
            return Err(Error::Other(format!("--trust needs a backup node, or one of /{others}")));
        }

        let has_reports = is_node || mount.join("backup/node").starts_with(directory);
        if self.fence.is_some() && has_reports && directory != mount {
            return Err(Error::Other(
                "a fence here would keep keepfs from recording a node's failures: create the \
                 node's `backup` as a file, and fence that"
                    .into(),
            ));
        }

        let in_nodes = directory.strip_prefix(mount.join("backup/node"));
        let is_backup = in_nodes.is_ok_and(|it| it.iter().nth(1).is_some_and(|it| it == "backup"));
        if self.fence.is_some() && is_backup && directory.is_dir() {
            return Err(Error::Other(
                "a fence would keep keepfs from recording which files of a `backup` directory are \
                 stored: run the job under `keepfs lock`, without a fence"
                    .into(),
            ));
        }

        self.fence.iter().try_for_each(|lock| lock_in(mount, lock).map(drop))
    }

    fn sets_squashing(&self) -> bool {
        self.root_squash || self.no_root_squash
    }

    /// Applies options that have passed [`AccessArgs::check`].
    pub fn apply(&self, mount: &Path, directory: &Path) -> Result<(), Error> {
        let lock = self.fence.as_deref().map(|lock| lock_in(mount, lock)).transpose()?;
        if self.no_fence {
            change(directory, FENCE_XATTR, b"")?;
        }
        if self.no_trust || !self.trust.is_empty() {
            change(directory, TRUST_XATTR.as_bytes(), self.trust.join(" ").as_bytes())?;
        }
        if self.sets_squashing() {
            change(directory, SQUASH_XATTR, if self.root_squash { b"1" } else { b"0" })?;
        }

        // The fence comes last, because it refuses the other changes.
        lock.map_or(Ok(()), |it| change(directory, FENCE_XATTR, it.as_os_str().as_encoded_bytes()))
    }
}

/// The options that are set on a directory.
pub struct Access {
    pub fence: Option<String>,
    pub trust: Vec<String>,
    pub root_squash: bool,
}

impl Access {
    pub fn of(directory: &Path) -> Access {
        let trust = find_mount::xattr(directory, TRUST_XATTR).unwrap_or_default();
        let hosts = trust.split([' ', ',', '\n']).filter(|host| !host.is_empty());

        Access {
            fence: find_mount::xattr(directory, FENCE_XATTR).ok(),
            trust: hosts.map(str::to_owned).collect(),
            root_squash: find_mount::xattr(directory, SQUASH_XATTR).is_ok_and(|it| it == "1"),
        }
    }

    /// Returns them in command-line syntax.
    pub fn into_options(self) -> Vec<String> {
        let options = [
            self.fence.filter(|lock| !lock.is_empty()).map(|lock| format!("--fence {lock}")),
            (!self.trust.is_empty()).then(|| format!("--trust {}", self.trust.join(","))),
            self.root_squash.then(|| "--root-squash".to_owned()),
        ];
        options.into_iter().flatten().map(|option| escape::line(option).to_string()).collect()
    }
}

fn host(name: &str) -> Result<String, String> {
    let name = name.trim();
    if name != "*" {
        crate::node::check_name(name).map_err(|error| error.to_string())?;
    }
    Ok(name.into())
}

/// Returns the path of `lock` from the mount's root. It may be given in that form already.
fn lock_in(mount: &Path, lock: &Path) -> Result<PathBuf, Error> {
    let resolved = find_mount::resolved(lock)?;
    let inside = resolved.strip_prefix(mount).or(lock.strip_prefix("/")).unwrap_or(lock);

    let path = mount.join(inside);
    if path.is_dir() && !super::has_tickets(&path) {
        let path = path.display();
        return Err(Error::Other(format!("{path} is no lock: name a file or a lock directory")));
    }
    if at::is_missing(&path) {
        let [lock, mount] = [lock, mount].map(Path::display);
        return Err(Error::Other(format!("the lock {lock} does not exist in {mount}")));
    }
    Ok(Path::new("/").join(inside))
}

/// Sets an xattr, or removes it if `value` is empty.
fn change(directory: &Path, xattr: &[u8], value: &[u8]) -> Result<(), Error> {
    let changed = match value {
        [] => removexattr(directory, xattr),
        _ => setxattr(directory, xattr, value, XattrFlags::empty()),
    };

    match changed {
        Ok(()) | Err(Errno::NODATA) => Ok(()),
        Err(errno) => Err(Error::file("change the access to", directory)(errno.into())),
    }
}
