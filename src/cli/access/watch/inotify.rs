//! Watches a path in a mount with `inotify`, which also reports changes made on other hosts.
//!
//! Every directory along the path is watched before it is searched, because a missing component may
//! appear and an existing one may be replaced by another directory or a symbolic link. An event
//! only triggers a rescan, so lost or coalesced events do not affect the result.

use super::{EntrySource, EntryState, Rescan, Resolution, WatchSource};
use super::{is_gone, is_skippable, local_names};
use crate::admin::find_mount::{LINKS_MAX, check_in_sight, is_dead_mount, xattr};
use crate::backup_api::snapshots::manifest_name;
use crate::cli::refused_mount;
use crate::client::{ROLE_XATTR, Role};
use crate::error::Error;
use crate::mount::WATCHING_XATTR;
use crate::procfs;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, Event, ReadFlags, Reader, WatchFlags};
use rustix::io::Errno;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant};

/// The delay before changed paths are rescanned a second time. Files that a process has open when
/// it exits take effect slightly later, without an event.
const SETTLE_DELAY: Duration = Duration::from_millis(250);
/// The events that indicate a change.
const CHANGES: WatchFlags = WatchFlags::MODIFY
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::CLOSE_WRITE)
    .union(WatchFlags::CREATE)
    .union(WatchFlags::DELETE)
    .union(WatchFlags::DELETE_SELF)
    .union(WatchFlags::MOVE)
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::DONT_FOLLOW);

/// A [`WatchSource`] for a path in a local mount.
pub struct InotifySource {
    path: PathBuf,
    inotify: OwnedFd,
    /// The mount table, which polls as ready after a mount or unmount.
    mounts: File,
    /// The ids and mount points of the keepfs mounts when the path was last resolved.
    mounted: Vec<(u32, PathBuf)>,
    /// Whether the path has been resolved before. A mount that appears after that replaces an
    /// earlier one.
    is_initialized: bool,
    /// The watches, by watch descriptor.
    watched: HashMap<i32, Watched>,
    /// The time and paths of the pending second rescan.
    delayed: Option<(Instant, BTreeSet<Rescan>)>,
    /// The watch descriptor and path of the state directory, if an observer serves the mount.
    state: Option<(i32, PathBuf)>,
}

/// A watched file or directory.
#[derive(Default)]
struct Watched {
    path: PathBuf,
    /// The entries of this directory that are components of the watched path.
    components: BTreeSet<OsString>,
    /// Whether this is the target of the watched path, or a directory below it.
    is_target: bool,
}

impl Watched {
    /// Returns the rescan for an event in a node's `snapshots/`. That names a manifest, from which
    /// a directory and `latest` are derived.
    fn rescan_for_manifest(&self, manifest: &OsStr) -> Option<Rescan> {
        let depends_on_it = |component: &OsString| {
            component.to_str().and_then(manifest_name).is_none_or(|own| *manifest == *own)
        };
        if self.components.iter().any(depends_on_it) {
            return Some(Rescan::All);
        }
        self.is_target.then(|| Rescan::At(self.path.clone()))
    }
}

impl InotifySource {
    /// Starts watching `path`. Fails if it is not in a live keepfs mount.
    pub fn new(path: &Path) -> Result<InotifySource, Error> {
        let path = std::path::absolute(path).map_err(Error::file("find", path))?;
        let watch_error =
            |error: io::Error| Error::Other(format!("cannot watch {}: {error}", path.display()));
        let inotify = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC);
        let inotify = inotify.map_err(|errno| watch_error(errno.into()))?;
        let mounts = procfs::own_mount_table_changes().map_err(watch_error)?;
        let mut source = InotifySource {
            path,
            inotify,
            mounts,
            mounted: Vec::new(),
            is_initialized: false,
            watched: HashMap::new(),
            delayed: None,
            state: None,
        };
        if source.rewatch()? == Resolution::Unavailable {
            let path = source.path.display();
            return Err(Error::Other(format!("{path} is not in a live keepfs mount")));
        }
        source.is_initialized = true;
        Ok(source)
    }

    /// Resolves the path and replaces all watches. Repeats until the set of mounts is stable.
    fn rewatch(&mut self) -> Result<Resolution, Error> {
        let before = std::mem::take(&mut self.watched);
        let mounted = self.mounted.clone();
        let resolution = loop {
            let before = std::mem::replace(&mut self.mounted, keepfs_mounts());
            let is_new =
                |mounted: &&(u32, PathBuf)| self.is_initialized && !before.contains(mounted);
            let new = self.mounted.iter().filter(is_new).map(|(_, point)| point);
            new.filter(|point| self.path.starts_with(point)).for_each(|point| catch_up(point));
            let found = self.walk();
            if self.is_stable() {
                break found;
            }
        };
        for wd in before.keys().filter(|wd| !self.watched.contains_key(*wd)) {
            let _ = inotify::remove_watch(&self.inotify, *wd);
        }
        // The daemon would otherwise find the new watches only by a scan of all processes.
        for (_, new) in self.watched.iter().filter(|(wd, _)| !before.contains_key(*wd)) {
            let _ = xattr(&new.path, WATCHING_XATTR);
        }
        if self.mounted != mounted {
            self.watch_state();
        }
        self.state.iter().try_for_each(|(_, state)| refused_mount::check(state))?;
        match resolution {
            Err(error) if is_dead_mount(&error) => Ok(Resolution::Unavailable),
            resolution => resolution.map_err(|error| self.watch_error(&self.path, error)),
        }
    }

    /// Watches for the file that records a refusal by the cluster, if an observer serves the path.
    fn watch_state(&mut self) {
        let is_used = |point: &&PathBuf| self.watched.values().any(|it| it.path.starts_with(point));
        let point = self.mounted.iter().map(|(_, point)| point).rfind(is_used);
        if let Some(state) = point.and_then(|point| refused_mount::state_of(point))
            && let Ok(wd) = inotify::add_watch(&self.inotify, &state, WatchFlags::MOVED_TO)
        {
            self.state = Some((wd, state));
        }
    }

    /// Resolves the path one component at a time, watching every keepfs directory along it.
    fn walk(&mut self) -> io::Result<Resolution> {
        let points: Vec<PathBuf> = self.mounted.iter().map(|(_, point)| point.clone()).collect();
        let is_in_keepfs = |at: &Path| points.iter().any(|point| at.starts_with(point));
        let mut at = PathBuf::from("/");
        let mut rest: VecDeque<OsString> = components(&self.path).collect();
        let (mut links, mut entered_keepfs) = (0, false);
        while let Some(name) = rest.pop_front() {
            if name == ".." {
                at.pop();
                continue;
            }
            if is_in_keepfs(&at) {
                entered_keepfs = true;
                match self.watch(&at) {
                    Ok(watched) => drop(watched.components.insert(name.clone())),
                    Err(error) if is_gone(&error) => return Ok(Resolution::Missing),
                    Err(error) => return Err(error),
                }
            }
            let next = at.join(&name);
            match fs::symlink_metadata(&next) {
                Ok(metadata) if metadata.is_symlink() => {
                    links += 1;
                    if links > LINKS_MAX {
                        return Err(Errno::LOOP.into());
                    }
                    let target = fs::read_link(&next)?;
                    if target.is_absolute() {
                        at = PathBuf::from("/");
                    }
                    components(&target).rev().for_each(|name| rest.push_front(name));
                }
                Ok(_) => at = next,
                Err(error) if is_gone(&error) => {
                    check_in_sight(&next.join(PathBuf::from_iter(rest)))?;
                    return Ok(if entered_keepfs {
                        Resolution::Missing
                    } else {
                        Resolution::Unavailable
                    });
                }
                Err(error) => return Err(error),
            }
        }
        if !is_in_keepfs(&at) {
            return Ok(Resolution::Unavailable);
        }
        match self.watch(&at) {
            Ok(watched) => watched.is_target = true,
            Err(error) if is_gone(&error) => return Ok(Resolution::Missing),
            Err(error) => return Err(error),
        }
        Ok(Resolution::At(at))
    }

    fn watch(&mut self, path: &Path) -> io::Result<&mut Watched> {
        let wd = inotify::add_watch(&self.inotify, path, CHANGES)?;
        let watched = self.watched.entry(wd).or_default();
        // A directory keeps its watch descriptor when it is moved.
        if watched.path != path {
            *watched = Watched { path: path.to_path_buf(), ..Watched::default() };
        }
        Ok(watched)
    }

    /// Waits up to `timeout` for events, and returns the rescans that they require.
    fn read_events(&mut self, timeout: Option<Duration>) -> BTreeSet<Rescan> {
        let timeout = timeout.and_then(|within| Timespec::try_from(within).ok());
        let mut fds =
            [PollFd::new(&self.inotify, PollFlags::IN), PollFd::new(&self.mounts, PollFlags::PRI)];
        let _ = poll(&mut fds, timeout.as_ref());
        let mut rescans = BTreeSet::new();
        if !fds[1].revents().is_empty() {
            rescans.insert(Rescan::All);
        }
        if !fds[0].revents().is_empty() {
            let mut buffer = [MaybeUninit::uninit(); 65_536];
            let mut reader = Reader::new(&self.inotify, &mut buffer);
            while let Ok(event) = reader.next() {
                // The next mount may get the same id, and must still count as new.
                if event.events().contains(ReadFlags::UNMOUNT) {
                    self.mounted.clear();
                }
                rescans.extend(self.rescan_for(&event));
            }
        }
        rescans
    }

    /// Returns the rescan that an event requires, if any.
    fn rescan_for(&self, event: &Event<'_>) -> Option<Rescan> {
        let flags = event.events();
        if flags.intersects(ReadFlags::QUEUE_OVERFLOW | ReadFlags::UNMOUNT) {
            return Some(Rescan::All);
        }
        if self.state.as_ref().is_some_and(|(wd, _)| *wd == event.wd()) {
            let is_refusal = event.file_name()?.to_bytes() == refused_mount::FILE.as_bytes();
            return is_refusal.then_some(Rescan::All);
        }
        let watched = self.watched.get(&event.wd()).filter(|_| flags != ReadFlags::IGNORED)?;
        match event.file_name().map(|name| OsStr::from_bytes(name.to_bytes())) {
            Some(name) if watched.components.contains(name) => Some(Rescan::All),
            Some(name) if has_snapshots(&watched.path) => watched.rescan_for_manifest(name),
            Some(name) => watched.is_target.then(|| Rescan::At(watched.path.join(name))),
            None if !watched.components.is_empty() => Some(Rescan::All),
            None => Some(Rescan::At(watched.path.clone())),
        }
    }

    fn watch_error(&self, at: &Path, error: io::Error) -> Error {
        let at = at.display();
        Error::Other(match error.raw_os_error() {
            Some(libc::ENOSPC) => format!(
                "cannot watch {at}: too many inotify watches; raise fs.inotify.max_user_watches"
            ),
            _ => format!("cannot watch {at}: {error}"),
        })
    }
}

impl EntrySource for InotifySource {
    fn stat(&self, at: &Path) -> io::Result<EntryState> {
        EntryState::of_local(at)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<OsString>> {
        local_names(directory)
    }

    /// Returns whether the keepfs mounts are the same as when the path was resolved. If not, a scan
    /// may have mistaken the directory under a mount point for the mount's contents.
    fn is_stable(&self) -> bool {
        keepfs_mounts() == self.mounted
    }

    fn watch_below(&mut self, directory: &Path) -> Result<(), Error> {
        match self.watch(directory) {
            Ok(watched) => watched.is_target = true,
            Err(error) if is_skippable(&error) => {}
            Err(error) => return Err(self.watch_error(directory, error)),
        }
        Ok(())
    }
}

impl WatchSource for InotifySource {
    fn resolve(&mut self) -> Result<Resolution, Error> {
        self.rewatch()
    }

    fn wait(&mut self, deadline: Option<Instant>) -> BTreeSet<Rescan> {
        loop {
            let settled = self.delayed.as_ref().map(|(at, _)| *at);
            let next = settled.into_iter().chain(deadline).min();
            let left = next.map(|at| at.saturating_duration_since(Instant::now()));
            let rescans = self.read_events(left);
            if !rescans.is_empty() {
                let (_, mut delayed) =
                    self.delayed.take().unwrap_or((Instant::now(), rescans.clone()));
                delayed.extend(rescans.iter().cloned());
                self.delayed = Some((Instant::now() + SETTLE_DELAY, delayed));
                return rescans;
            }
            let now = Instant::now();
            if settled.is_some_and(|at| at <= now) {
                return self.delayed.take().map(|(_, rescans)| rescans).unwrap_or_default();
            }
            if deadline.is_some_and(|at| at <= now) {
                return BTreeSet::new();
            }
        }
    }

    fn is_being_written(&self, file: &Path) -> bool {
        xattr(file, "user.keepfs.writing").is_ok_and(|value| value == "1")
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        // A pipe or a device may never end.
        match fs::metadata(file)? {
            metadata if metadata.is_file() || metadata.is_dir() => fs::read(file),
            _ => Err(io::Error::other("it is not a regular file")),
        }
    }
}

/// Waits until a new mount has caught up, provided that there is a quorum. A restarted daemon first
/// serves its old state, and sends no events if it catches up from a Raft snapshot.
fn catch_up(mount: &Path) {
    let _ = File::open(mount).and_then(|root| root.sync_all());
}

/// Returns whether a directory is the `snapshots/` of a backup node.
fn has_snapshots(directory: &Path) -> bool {
    directory.ends_with("snapshots")
        && xattr(directory, ROLE_XATTR).is_ok_and(|role| role == Role::Snapshots.name())
}

/// Returns the id and mount point of every keepfs mount on this host.
fn keepfs_mounts() -> Vec<(u32, PathBuf)> {
    let all = procfs::mountinfo::all().into_iter();
    let ours = all.filter(|mounted| mounted.kind == procfs::mountinfo::TYPE);
    ours.map(|mounted| (mounted.id, mounted.point)).collect()
}

fn components(path: &Path) -> impl DoubleEndedIterator<Item = OsString> {
    path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(name.to_owned()),
        Component::ParentDir => Some("..".into()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_concerns_only_the_paths_through_its_snapshot_or_latest() {
        let cases =
            [("t-full-1", Some(Rescan::All)), ("latest", Some(Rescan::All)), ("t-full-2", None)];
        for (component, expected) in cases {
            let watched = Watched { components: [component.into()].into(), ..Watched::default() };
            assert_eq!(watched.rescan_for_manifest("t-1".as_ref()), expected, "{component}");
        }
    }
}
