//! [`TreeAccess`] with `--cluster`. A replica answers, or else this process fetches the tree.

use super::tree_access::{Destination, Emit, LockListing, PastPath, ServedInode, TreeAccess};
use super::watch::{RemoteSource, WatchSource};
use super::{RemoteTree, TargetArgs};
use crate::admin::Daemon;
use crate::admin::query::Query;
use crate::cluster::graft::{Caller, Step};
use crate::cluster::history::{Action, FullStatus, Request};
use crate::cluster::saved_tree::SavedTree;
use crate::cluster::tree_restore::{TreePlace, TreeRestore};
use crate::console::member_view::MemberView;
use crate::error::Error;
use crate::observer::ObserverKind;
use indicatif::ProgressBar;
use rustix::process::{getegid, geteuid, getgroups};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

pub(super) struct Replicas<'a> {
    pub site: &'a TargetArgs,
}

impl TreeAccess for Replicas<'_> {
    fn daemon(&self) -> Result<Daemon, Error> {
        let config = self.site.observer_config(ObserverKind::Reader)?;
        Ok(Daemon::Remote(config.replicas, config.certificate))
    }

    fn mount(&self) -> Result<PathBuf, Error> {
        let message = "this needs a mount, and does not work with --cluster or KEEPFS_CLUSTER";
        Err(Error::Other(message.into()))
    }

    fn is_missing(&self, path: &Path) -> bool {
        let Ok(remote) = self.fetch(path) else { return false };
        remote.files.look(path, false).is_err_and(|error| error.kind() == ErrorKind::NotFound)
    }

    fn watch(&self, path: &Path) -> Result<Box<dyn WatchSource>, Error> {
        Ok(Box::new(RemoteSource::new(path, self.fetch(path)?.warn_if_stale())))
    }

    fn find_past(&self, path: &Path) -> Result<PastPath, Error> {
        let mut path = self.site.resolve(path)?;
        let is_root = path == Path::new("/");
        if !is_root && path.as_os_str().as_bytes().ends_with(b"/") {
            path = self.fetch(&path)?.files.place(&path).unwrap_or(path);
        }
        Ok(PastPath { path, is_root })
    }

    fn newer_target(&self, link: &Path) -> Result<Option<PathBuf>, Error> {
        let remote = self.fetch(link)?;
        let (Ok(own), Ok(target)) = (remote.files.look(link, false), remote.files.look(link, true))
        else {
            return Ok(None);
        };

        let is_newer = own.ino != target.ino && target.ctime > own.ctime;
        is_newer.then(|| remote.files.place(link)).transpose().map_err(Error::file("find", link))
    }

    fn history(
        &self,
        path: &Path,
        action: Action,
        emit: Emit<'_>,
    ) -> Result<io::Result<()>, Error> {
        let groups = getgroups().unwrap_or_default().iter().map(|id| id.as_raw()).collect();
        let caller = Caller { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups };
        let request = Request { path: path.as_os_str().as_bytes().into(), action };

        self.query(&Query::History { request, caller }, |it| emit(serde_json::from_slice(it)?))
    }

    fn locks(&self, path: Option<&Path>, json: bool) -> Result<LockListing, Error> {
        let given = path.unwrap_or(Path::new("/"));
        let path = given.as_os_str().as_bytes().into();
        let query = Query::Locks { path, json, uid: geteuid().as_raw() };

        let mut blocks = Vec::new();
        let outcome = self.query(&query, |block| {
            blocks.push(block.to_vec());
            Ok(())
        })?;

        let blocks =
            outcome.and_then(|()| blocks.try_into().or(Err(ErrorKind::InvalidData.into())));
        let [tree_path, text]: [_; 2] = blocks.map_err(Error::file("list the locks of", given))?;
        Ok(LockListing { text, tree_path: Some(OsString::from_vec(tree_path).into()) })
    }

    fn find_inode(&self, path: &Path) -> Result<ServedInode, Error> {
        let found = self.fetch(path)?.warn_if_stale().files.look(path, true);
        let ino = found.map_err(Error::file("find", path))?.ino.0;
        Ok(ServedInode { daemon: self.daemon()?, ino })
    }

    fn save(&self, path: &Path, _: &ProgressBar) -> Result<SavedTree, Error> {
        let path = PathBuf::from_iter(Path::new("/").join(self.site.resolve(path)?).components());
        if path == Path::new("/") {
            return SavedTree::take(&**self.fetch(&path)?.files.cluster(), b"/");
        }

        let mut saved = None;
        let query = Query::Save { path: path.as_os_str().as_bytes().into() };
        self.query(&query, |mut file| SavedTree::read(&mut file).map(|it| saved = Some(it)))?
            .map_err(|error| Error::Other(error.to_string()))?;
        saved.ok_or_else(|| Error::Other("the replica has sent no copy".into()))
    }

    fn find_destination(&self, directory: &Path) -> Result<Destination<'_>, Error> {
        let place = TreePlace::from_root(&self.site.resolve(directory)?);
        let restore = |request: &TreeRestore, saved: &SavedTree, report: &mut dyn FnMut(&Step)| {
            // The plan is tried on a copy, against limits, quotas and fences anywhere in the tree.
            let remote = RemoteTree::connect(self.site, ObserverKind::Process, &["/"])?;
            let cluster = &**remote.files.cluster();
            request.run(cluster, cluster, saved, report)
        };
        Ok(Destination { place, restore: Box::new(restore) })
    }
}

impl Replicas<'_> {
    /// Fetches what is at and below `path`.
    fn fetch(&self, path: &Path) -> Result<RemoteTree, Error> {
        RemoteTree::connect(self.site, ObserverKind::Reader, &[path])
    }

    /// Passes each block of the answer to `each`. The outer error is that of the connection.
    fn query(
        &self,
        query: &Query,
        mut each: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> Result<io::Result<()>, Error> {
        let mut taken = Ok(());
        let sink = &mut |block: &[u8]| {
            taken = each(block);
            taken.is_ok()
        };

        let kind = if query.needs_session() { ObserverKind::Process } else { ObserverKind::Reader };
        if !query.needs_session()
            && let Some(outcome) = query.ask(&self.site.observer_config(kind)?, sink)
        {
            return Ok(taken.and(outcome));
        }

        let remote = RemoteTree::connect(self.site, kind, &["/"])?.warn_if_stale();
        let outcome = query.answer(remote.files.cluster(), sink);
        remote.unless_refused(taken.and(outcome))
    }

    /// Returns the status of the cluster, with the members as its leader sees them.
    pub fn status(&self) -> Result<FullStatus, Error> {
        let mut of_replica: Option<FullStatus> = None;
        let _ = Query::Status.ask(&self.site.observer_config(ObserverKind::Reader)?, &mut |json| {
            of_replica = serde_json::from_slice(json).ok();
            true
        });

        let whole_tree = of_replica.is_none().then_some("/");
        let observer =
            RemoteTree::connect(self.site, ObserverKind::Reader, whole_tree.as_slice())?.observer;
        let mut full = FullStatus::of(&observer);
        if let Some(replica) = of_replica {
            full.take_tree_state(replica);
        }

        let dial = move |replica, service: &str| observer.call_replica(replica, service);
        if let Some(view) = MemberView::of_leader(&dial, &full.status) {
            view.apply_to(&mut full);
        }
        Ok(full)
    }
}
