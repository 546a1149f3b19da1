//! [`TreeAccess`] through this host's mounts and their daemons.

use super::tree_access::{
    Destination, Emit, LockListing, PastPath, ServedInode, TreeAccess, ends_with_slash,
    warn_of_unseen_locks,
};
use super::watch::{InotifySource, WatchSource};
use crate::admin::{Daemon, RestoreEvent, Verb, find_mount};
use crate::cli::at::{self, AtArgs};
use crate::client::Detail;
use crate::cluster::Status;
use crate::cluster::mounted_inode::MountedInode;
use crate::edits::graft::publish::{PublishRequest, Published};
use crate::edits::graft::{Step, Summary};
use crate::edits::history::{Action, Output, Request};
use crate::edits::saved_tree::SavedTree;
use crate::edits::tree_restore::{TreePlace, TreeRestore};
use crate::error::Error;
use crate::mount::control::ControlFile;
use crate::mount::history::requests;
use crate::procfs;
use crate::util::escape;
use indicatif::ProgressBar;
use rustix::fs::{Access, access, getxattr};
use rustix::io::Errno;
use rustix::process::geteuid;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::fs::Metadata;
use std::io::{self, BufRead};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) struct MountedTree<'a> {
    pub at: &'a AtArgs,
}

impl TreeAccess for MountedTree<'_> {
    fn daemon(&self) -> Result<Daemon, Error> {
        self.at.daemon().or_else(|error| through_observer(self.at).unwrap_or(Err(error)))
    }

    fn mount(&self) -> Result<PathBuf, Error> {
        self.at.mount()
    }

    fn is_missing(&self, path: &Path) -> bool {
        at::is_missing(path)
    }

    fn watch(&self, path: &Path, _: Detail) -> Result<Box<dyn WatchSource>, Error> {
        Ok(Box::new(InotifySource::new(path)?))
    }

    fn find_past(&self, path: &Path) -> Result<PastPath, Error> {
        let given = self.at.resolve(path)?;
        let followed = ends_with_slash(path).then(|| given.canonicalize().ok()).flatten();
        let path = followed.unwrap_or(given);

        // Even the first name may have been removed from the tree.
        let path = self.at.as_tree_path(&path, |_| true).unwrap_or(path);
        let (_, inside) = locate(&path)?;
        Ok(PastPath { path, is_root: inside.as_os_str().is_empty() })
    }

    fn check_link(&self, path: &Path) -> Result<(), Error> {
        let changed = |found: &Metadata| (found.ctime(), found.ctime_nsec());
        let (Ok(link), Ok(target)) = (path.symlink_metadata(), path.metadata()) else {
            return Ok(());
        };
        if !link.is_symlink() || link.dev() != target.dev() || changed(&target) <= changed(&link) {
            return Ok(());
        }

        let resolved = path.canonicalize().map_err(Error::file("find", path))?;
        Err(Error::Other(format!(
            "{} is a symbolic link, and {} has changed after it: undo that path, or add --force \
             for the link itself",
            escape::line(path.display()),
            escape::line(resolved.display())
        )))
    }

    fn history(
        &self,
        path: &Path,
        action: Action,
        allows_new_readers: bool,
        emit: Emit<'_>,
    ) -> Result<io::Result<()>, Error> {
        let (mount, inside) = locate(path)?;
        let request = Request { path: inside.as_os_str().as_bytes().into(), action };
        Ok(requests::send(&mount, &request, allows_new_readers, emit))
    }

    fn publish(
        &self,
        directory: &Path,
        mut request: PublishRequest,
    ) -> Result<io::Result<Published>, Error> {
        let (mount, inside) = locate(&find_mount::resolve_in_mount(directory)?)?;
        request.directory = inside.as_os_str().as_bytes().into();

        let steps = RefCell::new(Vec::new());
        let published = requests::publish(&mount, &request, &|output| {
            if let Output::Step(step) = output {
                steps.borrow_mut().push(step);
            }
            Ok(())
        });
        Ok(published.map(|remarks| Published { steps: steps.into_inner(), remarks }))
    }

    fn locks(&self, path: Option<&Path>, json: bool) -> Result<LockListing, Error> {
        if let Some(path) = path.map(Path::to_owned).or_else(|| observer_mount(self.at)) {
            let file = if json { ControlFile::LocksJson } else { ControlFile::Locks };
            return read_locks(&path, file);
        }

        let daemon = self.at.daemon()?;
        let text = daemon.listing(Verb::Locks, json)?;
        warn_if_cut_off(daemon.request(Verb::Status, Value::Null));
        Ok(LockListing { text, tree_path: None })
    }

    fn find_inode(&self, path: &Path) -> Result<ServedInode, Error> {
        let canonical = path.canonicalize().map_err(Error::file("find", path))?;
        let daemon = daemon_for(&canonical)?;
        let ino = canonical.metadata().map_err(Error::file("find", path))?.ino();
        Ok(ServedInode { daemon, ino })
    }

    /// Reading the daemon's copy also verifies it.
    fn save(&self, path: &Path, progress: &ProgressBar) -> Result<SavedTree, Error> {
        let (daemon, place) = self.find_place(path)?;
        let ((), body) = daemon.request_stream(Verb::TreeSave, json!(place))?;
        SavedTree::read(&mut progress.wrap_read(body))
            .map_err(Error::network("receive the tree from", daemon.to_string()))
    }

    fn find_destination(&self, directory: &Path) -> Result<Destination<'_>, Error> {
        let mount = find_mount::containing(&find_mount::resolve_with_timeout(directory)?);
        if mount.is_none() && self.at.given().is_none() {
            let advice = "is not in a keepfs mount; to create a data directory, pass --data";
            return Err(Error::Other(format!("{} {advice}", directory.display())));
        }

        let (daemon, place) = self.find_place(directory)?;
        Ok(Destination {
            place,
            restore: Box::new(move |request, saved, report| {
                restore(&daemon, request, saved, report)
            }),
        })
    }
}

impl MountedTree<'_> {
    /// Returns the daemon and the place of `path`. One in no mount starts at the root of the tree.
    fn find_place(&self, path: &Path) -> Result<(Daemon, TreePlace), Error> {
        let resolved = find_mount::resolve_with_timeout(path)?;
        let Some(mount) = find_mount::containing(&resolved) else {
            let daemon = self.at.daemon()?;
            let resolved = resolve_in_tree(&daemon, path);
            return Ok((daemon, TreePlace::from_root(resolved.as_deref().unwrap_or(path))));
        };

        let path = self.at.resolve(&resolved)?;
        let daemon = Daemon::find(Some(&mount))?;
        let top = MountedInode::at(&mount).zip(path.strip_prefix(&mount).ok());
        let (top, rest) = top.ok_or_else(|| {
            Error::Other(format!("the daemon of {} is too old for this command", mount.display()))
        })?;
        Ok((daemon, TreePlace::new(top.ino, rest)))
    }
}

/// Resolves the links in a path from the root of the tree, if the daemon has a mount for that.
fn resolve_in_tree(daemon: &Daemon, path: &Path) -> Option<PathBuf> {
    let mount = at::mount_of(daemon).ok()??;

    let inside = mount.join(path.strip_prefix("/").unwrap_or(path));
    let resolved = find_mount::resolve_with_timeout(&inside).ok()?;
    Some(resolved.strip_prefix(mount).ok()?.to_owned())
}

/// Returns the replicas behind the selected mount, or `None` if that is not an observer's.
fn through_observer(at: &AtArgs) -> Option<Result<Daemon, Error>> {
    let status = at.mount().and_then(|mount| find_mount::status(&mount));
    match status {
        Ok(status) => status.is_of_observer().then(|| Daemon::of_observer(status)),
        // Several observers run here, and the error asks for one.
        Err(error) => find_mount::observer_only().map(|_| Err(error)),
    }
}

/// Splits a path into its mount point and the rest. A final link in the mount is not followed.
fn locate(path: &Path) -> Result<(PathBuf, PathBuf), Error> {
    let path = std::path::absolute(path).map_err(Error::file("find", path))?;
    let parent = path.parent().and_then(|parent| find_mount::resolve_in_mount(parent).ok());
    let path = match parent.zip(path.file_name()) {
        Some((parent, name)) => parent.join(name),
        None => find_mount::resolve_in_mount(&path)?,
    };
    let mount = find_mount::containing(&path).filter(|mount| mount.join(".keepfs").exists());
    let found = mount.and_then(|mount| Some((path.strip_prefix(&mount).ok()?.to_owned(), mount)));
    let problem = "its mount has no .keepfs: use a running mount that is not a bind mount";
    let (inside, mount) =
        found.ok_or_else(|| Error::Other(format!("{}: {problem}", path.display())))?;
    Ok((mount, inside))
}

fn warn_if_cut_off(status: Result<Status, Error>) {
    if status.is_ok_and(|status| !status.quorum) {
        crate::cli::print_error("this host reaches no quorum: the locks may have passed on");
    }
}

/// Returns the selected mount if an observer serves it. An observer has no admin socket to ask.
fn observer_mount(at: &AtArgs) -> Option<PathBuf> {
    let mount = match at.given() {
        Some(given) => at::existing_in_mount(given)?,
        None => at.mount().ok().filter(|_| at.daemon().is_err())?,
    };
    find_mount::status(&mount).ok()?.is_of_observer().then_some(mount)
}

/// Reads the listing from the mount that contains `path`.
fn read_locks(path: &Path, file: ControlFile) -> Result<LockListing, Error> {
    let mut path = find_mount::absolute(path)?;
    if !find_mount::is_mounted(&path) {
        // The listing is also needed while lookups wait for a quorum.
        if let Ok(resolved) = find_mount::resolve_with_timeout(&path) {
            path = resolved.clone();
            let sight = find_mount::with_timeout(&path, move || {
                if find_mount::subtrees_below(&resolved).is_some() {
                    warn_of_unseen_locks(&resolved);
                }
                find_mount::check_in_sight(&resolved)
            });
            sight.unwrap_or(Ok(())).map_err(Error::file("find", &path))?;
        }
    }

    let mount = find_mount::containing(&path)
        .and_then(|point| procfs::mountinfo::at(&point))
        .ok_or_else(|| find_mount::outside(&path))?;
    let tree_path = Some(mount.root.join(path.strip_prefix(&mount.point).unwrap_or(&path)));

    if mount.root == Path::new("/") {
        let text = match read_unlisted_locks(&mount.point, &path, file)? {
            Some(text) => text,
            None => find_mount::read_control(&mount.point, file.name())?,
        };
        warn_if_cut_off(find_mount::status(&mount.point));
        return Ok(LockListing { text, tree_path });
    }

    // A mount of a subdirectory has no `.keepfs`, so read the listing from an xattr.
    let point = mount.point.clone();
    let text = find_mount::with_timeout(&mount.point, move || locks_below(&point, file))?;
    let text = text.map_err(Error::file("list the locks of", &mount.point))?;
    Ok(LockListing { text, tree_path })
}

/// Returns the locks of `path` if the user may not list a directory above it, so that the listing
/// of the whole mount lacks their names.
fn read_unlisted_locks(
    mount: &Path,
    path: &Path,
    file: ControlFile,
) -> Result<Option<Vec<u8>>, Error> {
    if geteuid().is_root() || path == mount {
        return Ok(None);
    }

    let top = mount.to_owned();
    let asked = path.to_owned();
    let read = find_mount::with_timeout(mount, move || {
        let is_closed =
            |it: &Path| access(it, Access::READ_OK | Access::EXEC_OK) == Err(Errno::ACCESS);
        let mut above = asked.ancestors().skip(1).take_while(|it| it.starts_with(&top));
        above.any(is_closed).then(|| locks_below(&asked, file)).transpose()
    });

    // The listing of the whole mount is also needed while lookups wait for a quorum.
    match read.unwrap_or(Ok(None)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map_err(Error::file("list the locks of", path)),
    }
}

fn locks_below(path: &Path, file: ControlFile) -> io::Result<Vec<u8>> {
    let mut text = vec![0; find_mount::XATTR_BYTES_MAX];
    let length = getxattr(path, format!("user.keepfs.{}", file.name()), &mut text[..])?;
    Ok(text[..length].to_vec())
}

/// Returns the daemon to ask about `path`: the local replica that serves its mount or, on an
/// observer, any replica. The latter uses the mount's certificate, which only the mount's user can
/// read.
fn daemon_for(path: &Path) -> Result<Daemon, Error> {
    let refused = |location| Error::Other(format!("{} is {location}", path.display()));
    let containing =
        find_mount::containing(path).ok_or_else(|| refused("not in a keepfs mount"))?;
    let mount = find_mount::root_mount(&containing)
        .ok_or_else(|| refused("in a volume: run this where the whole tree is mounted"))?;
    let status = find_mount::status(&mount)?;
    if !status.is_of_observer() {
        return Daemon::find(Some(&mount));
    }
    Daemon::of_observer(status)
}

fn restore(
    daemon: &Daemon,
    request: &TreeRestore,
    saved: &SavedTree,
    report: &mut dyn FnMut(&Step),
) -> Result<Summary, Error> {
    for line in daemon.upload(Verb::TreeRestore, json!(request), |to| saved.write(to))?.lines() {
        let event = line.and_then(|line| Ok(serde_json::from_str(&line)?));
        match event.map_err(Error::network("read from", daemon.to_string()))? {
            RestoreEvent::Step(step) => report(&step),
            RestoreEvent::Done(summary) => return Ok(summary),
            RestoreEvent::Failed(why) => return Err(Error::Other(why)),
        }
    }
    Err(Error::Other("the daemon stopped during the restore: run the command again".into()))
}
