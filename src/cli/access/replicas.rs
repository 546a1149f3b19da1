//! [`TreeAccess`] with `--cluster`. A replica answers, or else this process fetches the tree.

use super::file_access::is_gone;
use super::needs::Needs;
use super::tree_access::{
    Destination, Emit, LockListing, PastPath, ServedInode, TreeAccess, ends_with_slash,
    warn_of_unseen_locks,
};
use super::watch::{RemoteSource, WatchSource};
use super::{RemoteTree, TargetArgs};
use crate::admin::Daemon;
use crate::admin::query::Query;
use crate::client::Detail;
use crate::cluster::Status;
use crate::console::member_view::MemberView;
use crate::edits::graft::publish::{PublishRequest, Published};
use crate::edits::graft::{Caller, Step};
use crate::edits::history::{Action, Output, Planning, Request, Viewer, normalize};
use crate::edits::saved_tree::SavedTree;
use crate::edits::tree_restore::{TreePlace, TreeRestore};
use crate::error::Error;
use crate::observer::ObserverKind;
use indicatif::ProgressBar;
use rustix::process::{getegid, geteuid, getgroups};
use std::ffi::{OsStr, OsString};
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
        let lacks = |fetched: Result<RemoteTree, Error>| {
            fetched.is_ok_and(|it| it.files.look(path, false).is_err_and(|error| is_gone(&error)))
        };

        // The first fetch finds a directory without its contents. Only the second finds a file.
        lacks(self.fetch_way_to(path)) && lacks(self.fetch(path, Detail::Entry))
    }

    fn watch(&self, path: &Path, detail: Detail) -> Result<Box<dyn WatchSource>, Error> {
        let remote = self.fetch(path, detail)?.warn_if_stale();
        remote.resolve(path)?;
        Ok(Box::new(RemoteSource::new(path, remote)))
    }

    fn find_past(&self, path: &Path) -> Result<PastPath, Error> {
        let given = self.site.resolve(path)?;
        let path = match given.parent().zip(given.file_name()) {
            Some((parent, name)) if !ends_with_slash(&given) => self.resolve(parent)?.join(name),
            _ => self.resolve(&given)?,
        };
        Ok(PastPath { is_root: path == Path::new("/"), path })
    }

    /// With `--cluster`, an undo reverts the link itself, also without `--force`.
    fn check_link(&self, _: &Path) -> Result<(), Error> {
        Ok(())
    }

    fn history(
        &self,
        path: &Path,
        action: Action,
        allows_new_readers: bool,
        emit: Emit<'_>,
    ) -> Result<io::Result<()>, Error> {
        let groups = getgroups().unwrap_or_default().iter().map(|id| id.as_raw()).collect();
        let caller = Caller { uid: geteuid().as_raw(), gid: getegid().as_raw(), groups };
        let request = Request { path: path.as_os_str().as_bytes().into(), action };

        if matches!(action, Action::List { .. }) {
            let query = Query::History { request, caller };
            return self.query(&query, |it| emit(serde_json::from_slice(it)?));
        }

        if !matches!(action, Action::Erase)
            && let Some(outcome) = self.undo(&request, &caller, allows_new_readers, emit)?
        {
            return Ok(outcome);
        }

        let remote = self.open_session(&Needs::whole_tree())?.warn_if_stale();
        let cluster = &**remote.files.cluster();
        let viewer = Viewer::without_mount(cluster, caller);
        remote.unless_refused(request.run(cluster, &viewer, allows_new_readers, emit))
    }

    fn publish(
        &self,
        directory: &Path,
        mut request: PublishRequest,
    ) -> Result<io::Result<Published>, Error> {
        // A dry run is tried on a copy, against limits, quotas and fences anywhere in the tree.
        // A link may lead anywhere too.
        let needs_all = request.dry_run || request.has_upward_links();
        let further = Vec::from_iter(needs_all.then_some(Path::new("/")));
        let remote = RemoteTree::to_change(self.site, &[directory], Detail::Whole, &further)?;

        let resolved = normalize(remote.resolve(directory)?.as_os_str().as_bytes());
        request.directory = resolved.map_err(Error::file("find", directory))?;
        remote.unless_refused(remote.files.publish(&request))
    }

    fn locks(&self, path: Option<&Path>, json: bool) -> Result<LockListing, Error> {
        let given = path.unwrap_or(Path::new("/"));
        let path = self.resolve(given)?.into_os_string().into_vec();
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
        let remote = self.fetch(path, Detail::Entry)?.warn_if_stale();
        let found = remote.files.look(&remote.resolve(path)?, true);
        let ino = found.map_err(Error::file("find", path))?.ino.0;
        Ok(ServedInode { daemon: self.daemon()?, ino })
    }

    fn save(&self, path: &Path, _: &ProgressBar) -> Result<SavedTree, Error> {
        let path = self.resolve(&self.site.resolve(path)?)?;
        if path == Path::new("/") {
            return SavedTree::take(&**self.fetch(&path, Detail::Whole)?.files.cluster(), b"/");
        }

        let mut saved = None;
        let query = Query::Save { path: path.as_os_str().as_bytes().into() };
        self.query(&query, |mut file| SavedTree::read(&mut file).map(|it| saved = Some(it)))?
            .map_err(|error| Error::Other(error.to_string()))?;
        saved.ok_or_else(|| Error::Other("the replica has sent no copy".into()))
    }

    fn find_destination(&self, directory: &Path) -> Result<Destination<'_>, Error> {
        let place = TreePlace::from_root(&self.resolve(&self.site.resolve(directory)?)?);
        let restore = |request: &TreeRestore, saved: &SavedTree, report: &mut dyn FnMut(&Step)| {
            // The plan is tried on a copy, against limits, quotas and fences anywhere in the tree.
            let remote = self.open_session(&Needs::whole_tree())?;
            let cluster = &**remote.files.cluster();
            request.run(cluster, cluster, saved, report)
        };
        Ok(Destination { place, restore: Box::new(restore) })
    }
}

impl Replicas<'_> {
    fn fetch(&self, path: &Path, detail: Detail) -> Result<RemoteTree, Error> {
        RemoteTree::connect(self.site, ObserverKind::Reader, &Needs::of([path], detail))
    }

    fn open_session(&self, needs: &Needs) -> Result<RemoteTree, Error> {
        RemoteTree::connect(self.site, ObserverKind::Process, needs)
    }

    /// Fetches the directories and links on the way to `path`, by asking for any one name below it.
    fn fetch_way_to(&self, path: &Path) -> Result<RemoteTree, Error> {
        self.fetch(&path.join(".keepfs"), Detail::Whole)
    }

    /// See [`RemoteTree::resolve`].
    fn resolve(&self, path: &Path) -> Result<PathBuf, Error> {
        if path.parent().is_none() {
            Ok("/".into())
        } else {
            self.fetch_way_to(path)?.resolve(path)
        }
    }

    /// Has a replica plan an undo, and commits that plan: no replica proposes in this host's name.
    /// Returns `None` if no replica plans it. The outer error is that of the connection.
    fn undo(
        &self,
        request: &Request,
        caller: &Caller,
        allows_new_readers: bool,
        emit: Emit<'_>,
    ) -> Result<Option<io::Result<()>>, Error> {
        // The replica holds the plan to the scope and the locks of this host, by its session.
        let mut remote = self.open_session(&Needs::default())?.warn_if_stale();
        if let Err(error) = Request::begin_undo(&**remote.files.cluster()) {
            return remote.unless_refused(Err(error)).map(Some);
        }

        let mut plan = None;
        let query = Query::History { request: request.clone(), caller: caller.clone() };
        let config = self.site.observer_config(ObserverKind::Reader)?;
        let outcome = query.ask(&config, &mut |block| match Planning::from_bytes(block) {
            Some(Planning::Reached(zxid)) => emit(Output::Progress(zxid)).is_ok(),
            Some(Planning::Done(done)) => plan.replace(done).is_none(),
            None => false,
        });
        let plan = match (outcome, plan) {
            (Some(Err(error)), _) => return remote.unless_refused(Err(error)).map(Some),
            (_, None) => return Ok(None),
            (_, Some(plan)) => plan,
        };

        let (paths, detail) = plan.needs();
        if !paths.is_empty() && !request.action.is_read_only() {
            let needs = Needs::of(paths.into_iter().map(OsStr::from_bytes), detail);
            drop(remote);
            remote = self.open_session(&needs)?;
        }
        let cluster = &**remote.files.cluster();
        let viewer = Viewer::without_mount(cluster, caller.clone());
        let outcome = request.commit_undo(*plan, cluster, &viewer, allows_new_readers, emit);
        remote.unless_refused(outcome).map(Some)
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

        let kind = ObserverKind::Reader;
        let config = self.site.observer_config(kind)?;
        if let Some(outcome) = query.ask(&config, sink) {
            return Ok(taken.and(outcome));
        }

        let remote = RemoteTree::connect(self.site, kind, &Needs::whole_tree())?.warn_if_stale();
        if let Query::Locks { path, .. } = query
            && !remote.files.cluster().tree().has_all_of(path)
        {
            warn_of_unseen_locks(Path::new(&OsString::from_vec(path.clone())));
        }

        let outcome = query.answer(remote.files.cluster(), config.certificate.number(), sink);
        remote.unless_refused(taken.and(outcome))
    }

    /// Returns the status of the cluster, with the members as its leader sees them.
    pub fn status(&self) -> Result<Status, Error> {
        let mut of_replica: Option<Status> = None;
        let _ = Query::Status.ask(&self.site.observer_config(ObserverKind::Reader)?, &mut |json| {
            of_replica = serde_json::from_slice(json).ok();
            true
        });

        let needs = if of_replica.is_some() { Needs::default() } else { Needs::whole_tree() };
        let observer = RemoteTree::connect(self.site, ObserverKind::Reader, &needs)?.observer;
        let mut status = Status::examine(&observer);
        if let Some(replica) = of_replica {
            status.take_tree_state(replica);
        }

        let dial = move |replica, service: &str| observer.call_replica(replica, service);
        if let Some(view) = MemberView::of_leader(&dial, &status) {
            view.apply_to(&mut status);
        }
        Ok(status)
    }
}
