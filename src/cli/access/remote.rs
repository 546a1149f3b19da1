//! [`RemoteTree`]: the parts of a cluster's tree that a command with `--cluster` needs.

use super::TargetArgs;
use super::file_access::{FileAccess, Stat, is_gone, write_error};
use super::needs::Needs;
use crate::admin::find_mount::{OUT_OF_SIGHT, destination};
use crate::client::{Detail, Files, Owner, Role};
use crate::error::Error;
use crate::observer::{Observer, ObserverKind};
use rustix::process::{getegid, geteuid};
use std::ffi::OsStr;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of whether the observer has received the tree.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A connection to a cluster's tree that needs no mount. Dropping it closes its session.
#[derive(Clone)]
pub struct RemoteTree {
    pub files: Files,
    pub(super) observer: Observer,
}

impl RemoteTree {
    /// Starts an observer, and blocks until it has what is needed. With a quorum, that is at least
    /// as recent as this call.
    pub(super) fn connect(
        site: &TargetArgs,
        kind: ObserverKind,
        needs: &Needs,
    ) -> Result<RemoteTree, Error> {
        RemoteTree::with_umask(site, kind, needs, umask())
    }

    pub(super) fn with_umask(
        site: &TargetArgs,
        kind: ObserverKind,
        needs: &Needs,
        umask: u32,
    ) -> Result<RemoteTree, Error> {
        let config = site.observer_config(kind)?;
        let observer = match needs.requests() {
            Some(wanted) => Observer::start_narrow(config, wanted)?,
            None => Observer::start(config)?,
        };
        while !observer.wait_until_ready(POLL_INTERVAL)? {}

        let owner = Owner { uid: geteuid().as_raw(), gid: getegid().as_raw(), umask };
        Ok(RemoteTree { files: Files::new(Arc::new(observer.clone()), owner), observer })
    }

    /// Connects with a session, to write, create or remove `paths`. Fetches `detail` of each, the
    /// attributes of their directories, and all of `further`.
    pub(super) fn to_change(
        site: &TargetArgs,
        paths: &[&Path],
        detail: Detail,
        further: &[&Path],
    ) -> Result<RemoteTree, Error> {
        let directories = || paths.iter().map(|path| needed_for(path, |_| true));
        let mut needs = Needs::of(further, Detail::Whole).and(directories(), Detail::Entry);
        needs = needs.and(paths, detail);
        if needs.are_too_many() {
            needs = Needs::of(further, Detail::Whole).and(directories(), detail.of_parent());
        }
        let remote = RemoteTree::connect(site, ObserverKind::Process, &needs)?;

        let directories = paths.iter().map(|path| remote.needed_to_change(path));
        let directories = Vec::from_iter(directories.filter(|it| !needs.names(it)));
        // A replica follows a link only on a path that was named to it.
        let links =
            Vec::from_iter(paths.iter().filter(|it| !needs.names(it) && remote.is_link(it)));
        if directories.is_empty() && links.is_empty() || needs.requests().is_none() {
            return Ok(remote);
        }

        drop(remote);
        let needs = needs.and(directories, Detail::Entry).and(links, detail);
        RemoteTree::connect(site, ObserverKind::Process, &needs)
    }

    fn is_link(&self, path: &Path) -> bool {
        let found = self.files.look(path, false);
        found.is_ok_and(|it| self.files.cluster().tree().symlink_target(it.ino).is_ok())
    }

    /// Like [`needed_for`], now that the way to `path` is known.
    fn needed_to_change<'a>(&self, path: &'a Path) -> &'a Path {
        let needed = needed_for(path, |directory| self.is_directory(directory));
        let is_in_root = needed == path || !self.is_directory(needed);

        // A squashed root is held to the mode of the tree's root.
        let needs_root = is_in_root && self.files.cluster().squashes(geteuid().as_raw());
        if needs_root { Path::new("/") } else { needed }
    }

    /// Resolves the links in the longest existing prefix of `path`, as a mount would. Fails if this
    /// host cannot know what is there.
    pub(super) fn resolve(&self, path: &Path) -> Result<PathBuf, Error> {
        let refused = |why: &str| Error::Other(format!("cannot find {}: {why}", path.display()));
        let mut resolved = PathBuf::from("/");

        for name in path.components() {
            resolved.push(name);
            match self.files.place(&resolved) {
                Ok(canonical) => resolved = canonical,
                Err(error) if is_gone(&error) => {}
                Err(error) if error.kind() == ErrorKind::CrossesDevices => {
                    return Err(refused("only a mount can follow a link to an absolute path"));
                }
                Err(error) => return Err(Error::file("find", path)(error)),
            }
        }

        let end = destination(&resolved, |link| self.read_link(link));
        if self.files.cluster().tree().has_none_of(end.as_os_str().as_bytes()) {
            return Err(refused(OUT_OF_SIGHT));
        }
        Ok(resolved)
    }

    /// Returns the target of a symbolic link, whose own path must lead through none.
    pub(super) fn read_link(&self, path: &Path) -> Option<PathBuf> {
        let tree = self.files.cluster().tree();
        let target = tree.symlink_target(tree.at_path(path.as_os_str().as_bytes())?).ok()?;
        Some(PathBuf::from(OsStr::from_bytes(&target)))
    }

    pub(super) fn warn_if_stale(self) -> RemoteTree {
        if !self.observer.has_caught_up() {
            crate::cli::print_error("the cluster has no quorum: the data may be stale");
        }
        self
    }

    /// Passes a request's outcome through, unless it has failed and the cluster refuses this host.
    pub(super) fn unless_refused<T>(&self, outcome: io::Result<T>) -> Result<io::Result<T>, Error> {
        if outcome.is_err() {
            self.check()?;
        }
        Ok(outcome)
    }
}

impl FileAccess for RemoteTree {
    fn print(&self, path: &Path) -> Result<(), Error> {
        if !self.observer.has_caught_up() {
            let why = io::Error::other("without a quorum, its contents may be old");
            return Err(Error::file("read", path)(why));
        }

        crate::cli::print(&self.files.read(path).map_err(Error::file("read", path))?)
    }

    fn list(&self, path: &Path) -> Result<Vec<Stat>, Error> {
        let entries = self.files.list(path).map_err(Error::file("list", path))?;
        Ok(entries.into_iter().map(Stat::from).collect())
    }

    fn is_directory(&self, path: &Path) -> bool {
        self.files.look(path, true).is_ok_and(|found| found.is_directory())
    }

    fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        self.files.read(path).ok()
    }

    fn put(&self, path: &Path, content: &[u8], new: bool) -> Result<(), Error> {
        check_needs_no_mount(&self.files, path)?;
        self.unless_refused(self.files.put(path, content, new))?.map_err(write_error("write", path))
    }

    fn create(&self, path: &Path, content: &[u8]) -> Result<PathBuf, Error> {
        self.unless_refused(self.files.create(path, content))?.map_err(write_error("create", path))
    }

    fn create_directory(&self, path: &Path, parents: bool) -> io::Result<()> {
        self.files.create_directory(path, parents)
    }

    fn rename(&self, old: &Path, new: &Path, replaces: bool) -> io::Result<()> {
        self.files.rename(old, new, replaces)
    }

    fn remove(&self, path: &Path, recursive: bool, progress: &dyn Fn()) -> io::Result<()> {
        self.files.remove(path, recursive, progress)
    }

    fn check_in_sight(&self, missing: &Path) -> Result<(), Error> {
        self.resolve(missing).map(drop)
    }

    fn check(&self) -> Result<(), Error> {
        self.observer.check()
    }
}

/// Returns the nearest existing directory above `path`, whose role decides about a change. The
/// root has no role, so its entry is enough.
fn needed_for(path: &Path, exists: impl Fn(&Path) -> bool) -> &Path {
    let mut needed = path;
    for above in path.ancestors().skip(1).take_while(|above| above.file_name().is_some()) {
        needed = above;
        if exists(above) {
            break;
        }
    }
    needed
}

/// Fails if `path` is an ephemeral entry or a ticket. It would end with this command's session, or
/// stay with its previous owner.
fn check_needs_no_mount(files: &Files, path: &Path) -> Result<(), Error> {
    let resolved = files.place(path).unwrap_or_else(|_| path.into());
    let directory = resolved.parent().and_then(|parent| files.look(parent, true).ok());

    let entry = match directory.map(|it| it.role) {
        Some(Role::Ephemeral) => "an ephemeral entry",
        Some(role) if role.has_tickets() => "a ticket",
        _ => return Ok(()),
    };
    Err(Error::Other(format!(
        "writing {} is not permitted with --cluster: {entry} needs a mount",
        path.display()
    )))
}

/// Returns this process's umask.
fn umask() -> u32 {
    let mask = rustix::process::umask(rustix::fs::Mode::empty());
    rustix::process::umask(mask);
    mask.as_raw_mode()
}
