//! The `--at` option, which selects one of this host's daemons.
//!
//! A subcommand needs either the daemon's admin socket or its mount. `--at` can name the daemon in
//! any of its forms, and this module finds the one that is needed.

use crate::admin::{Daemon, Verb, find_mount, start_hint};
use crate::error::Error;
use serde_json::Value;
use std::path::{Component, Path, PathBuf};

/// The option of every subcommand that contacts a daemon or a mount on this host.
#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub struct AtArgs {
    /// Daemon to use: its name, data directory or socket, or a path in its mount [default:
    /// $KEEPFS_MOUNT, else the mount of the working directory, else the only one on this host].
    #[arg(long, global = true, value_name = "WHERE")]
    at: Option<PathBuf>,
}

const WHERE_HELP: &str =
    "Daemon to use: its name, data directory or socket, or a path in its mount";

/// Adjusts the help of `--at` for a subcommand that reports on all daemons by default.
pub fn default_to_all(at: clap::Arg) -> clap::Arg {
    at.help(format!("{WHERE_HELP} [default: all on this host]"))
}

/// Adjusts the help of `--at` for a subcommand that passes its paths to [`AtArgs::resolve`].
pub fn default_to_path(at: clap::Arg) -> clap::Arg {
    at.help(format!(
        "{WHERE_HELP}. A path in no keepfs mount is then relative to its mount point [default: \
         the mount that contains the path]"
    ))
}

impl AtArgs {
    /// Returns the value of `--at`.
    pub fn given(&self) -> Option<&Path> {
        self.at.as_deref()
    }

    /// Returns the admin socket of the selected replica.
    pub fn daemon(&self) -> Result<Daemon, Error> {
        if let Some(at) = self.given() {
            return Daemon::find(Some(at)).or_else(|error| match existing_in_mount(at) {
                Some(mount) => Daemon::find(Some(&mount)),
                None => Err(error),
            });
        }
        // The default mount may be an observer's, which has no admin socket.
        let mount = default_mount().ok().flatten();
        let daemon = mount.and_then(|mount| Daemon::find(Some(&mount)).ok());
        daemon.filter(Daemon::is_listening).map_or_else(|| Daemon::find(None), Ok)
    }

    /// Reads the listing `name` in `.keepfs` of the selected mount, in place of a request that has
    /// failed with `error`. That works for every user, and on an observer.
    pub fn listing_or(&self, name: &str, error: Error) -> Result<Vec<u8>, Error> {
        self.mount().and_then(|mount| find_mount::read_control(&mount, name)).or(Err(error))
    }

    /// Returns the mount point of the selected replica or observer.
    pub fn mount(&self) -> Result<PathBuf, Error> {
        match self.given() {
            Some(at) => named_mount(at),
            None => default_mount()?.map_or_else(only_mount, Ok),
        }
    }

    /// Selects `mount` as `--at` does. Fails if `--at` or an earlier call has selected another.
    pub fn select_mount(&mut self, mount: PathBuf) -> Result<(), Error> {
        let selected = named_mount(self.at.get_or_insert_with(|| mount.clone()))?;
        if selected == mount {
            return Ok(());
        }

        let both = format!("{} and {}", selected.display(), mount.display());
        Err(Error::Other(format!("the arguments select two mounts, {both}: use only one")))
    }

    /// Returns the path on this host that the argument `path` stands for. With `--at`, a path that
    /// is in no keepfs mount is relative to the selected mount point. Without it, only a path that
    /// can mean nothing else is: its first name is in the tree, and not in this host's root.
    ///
    /// # Errors
    /// Fails if `path` is in another keepfs mount than the selected one.
    pub fn resolve(&self, path: &Path) -> Result<PathBuf, Error> {
        let Some(at) = self.given() else {
            let is_in_tree = |top: &Path| {
                let owned = top.to_owned();
                find_mount::with_timeout(top, move || !is_missing(&owned)).unwrap_or(false)
            };
            return Ok(self.as_tree_path(path, is_in_tree).unwrap_or_else(|| path.to_owned()));
        };

        let mount = named_mount(at)?;
        match mount_containing(&find_mount::resolved(path)?) {
            None => Ok(mount.join(path.strip_prefix("/").unwrap_or(path))),
            Some(containing) if containing == mount => Ok(path.to_owned()),
            Some(other) => Err(Error::Other(format!(
                "{} is in the mount {}, but --at selects {}",
                path.display(),
                other.display(),
                mount.display()
            ))),
        }
    }

    /// Returns an absolute `path` in the selected mount, if this host's root lacks its first name,
    /// and `accepts` takes that name's place in the mount.
    pub fn as_tree_path(&self, path: &Path, accepts: impl Fn(&Path) -> bool) -> Option<PathBuf> {
        let inside = path.strip_prefix("/").ok()?;
        let top = inside.iter().next()?;

        // A listing does not wait for a mount that hangs.
        if std::fs::read_dir("/").ok()?.flatten().any(|entry| entry.file_name() == top) {
            return None;
        }
        let mount = find_mount::root_mount(&self.mount().ok()?)?;
        accepts(&mount.join(top)).then(|| mount.join(inside))
    }

    /// Like [`AtArgs::resolve`], but a path in any keepfs mount overrides `--at`. `locks`, `once`
    /// and `elect` accept that combination.
    pub fn resolve_unless_mounted(&self, path: &Path) -> Result<PathBuf, Error> {
        if self.at.is_some() && mount_containing(&find_mount::resolved(path)?).is_some() {
            return Ok(path.to_owned());
        }
        self.resolve(path)
    }
}

pub fn is_missing(path: &Path) -> bool {
    path.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}

/// Returns whether `at` is a single word, which may be a daemon's name.
pub fn is_name(at: &Path) -> bool {
    matches!(at.components().collect::<Vec<_>>()[..], [Component::Normal(_)])
}

/// Returns the mount that `at` is in, or else the mount of the daemon that `at` names. A single
/// word is taken as a daemon's name, unless it is a mount point or no daemon has that name.
fn named_mount(at: &Path) -> Result<PathBuf, Error> {
    let path = find_mount::absolute(at)?;
    if let Some(mount) = mount_containing(&path).filter(|mount| *mount == path || !is_name(at)) {
        return Ok(mount);
    }
    let Ok(daemon) = Daemon::find(Some(at)) else {
        return existing_in_mount(at).ok_or_else(|| {
            let at = at.display();
            Error::Other(format!("{at} is not in a keepfs mount, and names no running daemon"))
        });
    };
    mount_of(&daemon)?.ok_or_else(|| {
        Error::Other(format!("the daemon {} has no mount of the whole tree", at.display()))
    })
}

/// Returns where a local daemon has mounted the whole tree.
pub fn mount_of(daemon: &Daemon) -> Result<Option<PathBuf>, Error> {
    let points: Vec<PathBuf> = daemon.request(Verb::MountList, Value::Null)?;
    Ok(points.into_iter().find(|point| find_mount::is_mounted(point)))
}

/// Returns the mount that `KEEPFS_MOUNT` names, or else that of the working directory.
fn default_mount() -> Result<Option<PathBuf>, Error> {
    let Some(named) = std::env::var_os("KEEPFS_MOUNT") else {
        return Ok(mount_containing(&std::env::current_dir().unwrap_or_default()));
    };
    let path = find_mount::absolute(Path::new(&named))?;
    let not_mounted = || Error::Other(format!("{} is not in a keepfs mount", path.display()));
    mount_containing(&path).map(Some).ok_or_else(not_mounted)
}

fn only_mount() -> Result<PathBuf, Error> {
    // A volume of a directory or file is no candidate beside a whole mount, which it may outlive.
    let mut mounts = find_mount::all();
    let is_whole = |mount: &PathBuf| find_mount::root_mount(mount).as_ref() == Some(mount);
    if mounts.iter().any(is_whole) {
        mounts.retain(is_whole);
    }

    match &mounts[..] {
        [only] => Ok(only.clone()),
        [] if Daemon::is_any_running() => Err(Error::Other(
            "no keepfs is mounted on this host, but a daemon runs; as root, mount its tree with \
             `mount -t keepfs NAME DIR`"
                .into(),
        )),
        [] => Err(Error::Other(format!(
            "no keepfs is mounted on this host; {}",
            start_hint::for_any_daemon()
        ))),
        all => {
            let names: Vec<_> = all.iter().map(|mount| mount.display().to_string()).collect();
            Err(Error::Other(format!("name one of the mounts with --at: {}", names.join(", "))))
        }
    }
}

/// Returns the newest keepfs mount above the absolute `path`, without accessing it.
fn mount_containing(path: &Path) -> Option<PathBuf> {
    find_mount::all().into_iter().rfind(|mount| path.starts_with(mount))
}

/// Returns the mount that contains `at`, if `at` exists. A mistyped daemon name therefore does not
/// select the mount of the working directory.
pub fn existing_in_mount(at: &Path) -> Option<PathBuf> {
    let path = at.to_owned();
    let path = find_mount::with_timeout(at, move || path.canonicalize()).ok()?.ok()?;
    mount_containing(&path)
}
