//! The requests of `keepfs history` and `keepfs undo`, and what they report.

use super::access::Viewer;
use super::author::AuthorRow;
use super::changes::{Change, Scope};
use super::undo::{self, Planning, Prepared, Undo};
use super::{Output, Reach, Rewinder, When, not_found, present, store};
use crate::cluster::Cluster;
use crate::cluster::issuer::Issuer;
use crate::edits::graft::explain;
use crate::tree::history::{Erase, Extent, Operation, Record};
use crate::tree::{Ino, Zxid};
use bincode::{Decode, Encode};
use serde::{Deserialize, Serialize};
use std::io::{self, ErrorKind};

/// A request about one path. The command and the daemon may be of different releases, so the order
/// of fields and variants must stay.
#[derive(Clone, Encode, Decode)]
pub(crate) struct Request {
    /// The path from the viewer's root. Links are not followed.
    pub path: Vec<u8>,
    pub action: Action,
}

#[derive(Clone, Copy, Encode, Decode)]
pub(crate) enum Action {
    List { recursive: bool, since: Option<When>, diff: bool },
    Undo { to: Option<When>, dry_run: bool },
    Erase,
    ForcedUndo { to: Option<When>, dry_run: bool },
}

/// One line of `keepfs history`. The field names are the keys of the JSON output.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChangeRow {
    pub time: String,
    pub zxid: Zxid,
    #[serde(flatten)]
    pub author: AuthorRow,
    pub operation: Operation,
    pub path: String,
    pub from: Option<String>,
    pub diff: Option<String>,
}

impl Action {
    pub fn is_read_only(self) -> bool {
        match self {
            Action::List { .. } => true,
            Action::Undo { dry_run, .. } | Action::ForcedUndo { dry_run, .. } => dry_run,
            Action::Erase => false,
        }
    }

    /// Returns the point to which an undo goes back, if it names one.
    fn target(self) -> Option<When> {
        match self {
            Action::Undo { to, .. } | Action::ForcedUndo { to, .. } => to,
            Action::List { .. } | Action::Erase => None,
        }
    }
}

impl Request {
    /// Runs the request. An error from `emit` cancels it, unless it has begun to change the tree.
    pub fn run(
        &self,
        cluster: &dyn Cluster,
        viewer: &Viewer<'_>,
        allows_new_readers: bool,
        emit: &dyn Fn(Output) -> io::Result<()>,
    ) -> io::Result<()> {
        let path = &normalize(&self.path)?;
        match self.action {
            Action::List { recursive, since, diff } => {
                let (now, depth) = (&cluster.frozen(), if recursive { usize::MAX } else { 1 });
                list(cluster, &Scope { viewer, now, path, depth, wants_diff: diff }, since, emit)
            }
            Action::Undo { to, .. } | Action::ForcedUndo { to, .. } => {
                self.undo(path, cluster, viewer, allows_new_readers, emit).run(to)
            }
            Action::Erase => erase(cluster, viewer, path),
        }
    }

    /// Opens the session of a process that has its undo planned. Fails as the undo itself would.
    pub fn begin_undo(cluster: &dyn Cluster) -> io::Result<()> {
        present(cluster).and_then(|_| undo::session(cluster)).map(drop)
    }

    /// Plans an undo for the host with this certificate, and sends that as [`Planning`] messages.
    pub fn plan_undo(
        &self,
        cluster: &dyn Cluster,
        viewer: &Viewer<'_>,
        certificate: u64,
        send: &dyn Fn(&[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let path = &normalize(&self.path)?;
        let emit = &|output| match output {
            Output::Progress(zxid) => send(&Planning::Reached(zxid).to_bytes()),
            _ => Ok(()),
        };
        let undo = self.undo(path, cluster, viewer, false, emit);

        let now = &undo.present(self.action.target())?;
        let session = now.any_session_of(certificate);
        let session = session.ok_or_else(|| io::Error::other("this host has lost its session"))?;
        let prepared = undo.prepare(self.action.target(), now, session)?;
        send(&Planning::Done(prepared.into()).to_bytes())
    }

    /// Commits what [`Request::plan_undo`] has planned.
    pub fn commit_undo(
        &self,
        prepared: Prepared,
        cluster: &dyn Cluster,
        viewer: &Viewer<'_>,
        allows_new_readers: bool,
        emit: &dyn Fn(Output) -> io::Result<()>,
    ) -> io::Result<()> {
        let path = &normalize(&self.path)?;
        let session = undo::session(cluster)?;
        let undo = self.undo(path, cluster, viewer, allows_new_readers, emit);
        undo.commit(prepared, &cluster.frozen(), session)
    }

    fn undo<'a>(
        &self,
        path: &'a [u8],
        cluster: &'a dyn Cluster,
        viewer: &'a Viewer<'a>,
        allows_new_readers: bool,
        emit: &'a dyn Fn(Output) -> io::Result<()>,
    ) -> Undo<'a> {
        let issuer = Issuer::new("keepfs undo", Extent::Whole);
        Undo {
            cluster,
            viewer,
            origin: issuer.origin(viewer.caller.uid, cluster.tree().zxid()),
            path,
            dry_run: self.action.is_read_only(),
            force: matches!(self.action, Action::ForcedUndo { .. }),
            allows_new_readers,
            seen: None,
            emit,
        }
    }
}

/// Returns the path with one slash before each name.
pub(crate) fn normalize(path: &[u8]) -> io::Result<Vec<u8>> {
    let names = path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b"."));
    if names.clone().any(|name| name == b"..") {
        return Err(io::Error::new(ErrorKind::InvalidInput, "write the path without `..`"));
    }
    Ok(names.flat_map(|name| b"/".iter().chain(name)).copied().collect())
}

fn list(
    cluster: &dyn Cluster,
    scope: &Scope<'_>,
    since: Option<When>,
    emit: &dyn Fn(Output) -> io::Result<()>,
) -> io::Result<()> {
    let progress = &|zxid| emit(Output::Progress(zxid));
    let mut rewinder = Rewinder { progress, ..scope.rewinder(cluster)? };
    let oldest = rewinder.walk(since.unwrap_or(When::Zxid(0)), |past, record| {
        let changes = scope.revert(past, record).into_iter();
        let mut shown = changes.filter(Change::is_shown);
        shown.try_for_each(|change| emit(Output::Change(row(record, change)))).map(|()| true)
    })?;
    oldest.map_or(Ok(()), |oldest| emit(Output::Oldest(Reach::new(oldest.zxid, oldest.stamp))))
}

fn row(record: &Record, change: Change) -> ChangeRow {
    let text = |bytes: &[u8]| (!bytes.is_empty()).then(|| String::from_utf8_lossy(bytes).into());
    ChangeRow {
        time: When::Time(record.stamp).to_string(),
        zxid: record.zxid,
        author: AuthorRow::of(&record.actor),
        operation: change.operation,
        path: text(&change.path).unwrap_or_else(|| "/".into()),
        from: change.moved_from().and_then(text),
        diff: change.diff,
    }
}

/// Commits an erasure, and waits until this replica has carried it out. An unknown path is an
/// error, but is erased all the same, because another replica's history may reach further back.
fn erase(cluster: &dyn Cluster, viewer: &Viewer<'_>, path: &[u8]) -> io::Result<()> {
    if ![0, rustix::process::geteuid().as_raw()].contains(&viewer.caller.uid) {
        return Err(io::Error::new(ErrorKind::PermissionDenied, "only root may erase history"));
    }
    let path = viewer.tree_path(&cluster.tree(), path);
    let path = path.ok_or_else(|| not_found("the mounted directory is gone"))?;
    let command = Erase { path: path.clone() }.to_command();
    let answer = cluster.wait_for_session().and_then(|own| cluster.submit_and_wait(own, command));
    answer.map_err(|failure| io::Error::other(explain(failure)))?;
    let (store, now) = (store(cluster)?, cluster.frozen());
    if store.reach().is_none() {
        return Ok(());
    }
    // Reading waits for the erasure.
    let mut is_known = now.at_path(&path).is_some();
    Rewinder::new(store, now).focus(Ino::ROOT, &path, 0).walk(When::Zxid(0), |past, record| {
        past.revert(record);
        is_known |= past.tree.at_path(&path).is_some();
        Ok(!is_known)
    })?;
    let unknown = "this replica's history has no such path: check its spelling";
    is_known.then_some(()).ok_or_else(|| not_found(unknown))
}
