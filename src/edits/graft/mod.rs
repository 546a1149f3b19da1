//! Puts a file or subtree of another tree into the running cluster, as new changes.

mod commit;
mod proposer;
pub(crate) mod publish;
pub(crate) mod remarks;
pub(crate) mod removal;
pub(crate) mod widening;

pub(crate) use crate::tree::graft::{Action, Caller, Extra};
pub(crate) use commit::{Commit, Stop};

use crate::cluster::issuer::Issuer;
use crate::cluster::{Cluster, Failure};
use crate::tree::graft::{PlanError, PlannedEdit, Planner, Readers};
use crate::tree::history::Extent;
use crate::tree::{Ino, Refusal, SessionId, Tree};
use crate::util::terminal::without_errno;
use crate::util::{escape, oneshot};
use serde::{Deserialize, Serialize};
use std::{fmt, io};
use widening::{NewReaders, Widening};

/// A request to make `to` in the cluster equal to `from` in `source`.
///
/// Paths start at the root of their tree, and links in them are not followed. If they are equal,
/// missing directories above `to` are copied too.
pub(crate) struct Graft<'a> {
    pub source: &'a Tree,
    pub from: &'a [u8],
    pub to: &'a [u8],
    pub caller: Caller,
    pub extra: Extra,
    pub dry_run: bool,
    /// A further tree whose versions and sequence counters the result must not fall below.
    pub floor: Option<&'a Tree>,
    /// Says whether a path may get new readers.
    pub may_widen: &'a dyn Fn(&[u8]) -> bool,
}

/// A change to one path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Step {
    pub action: Action,
    pub path: String,
}

/// The number of steps of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Summary {
    pub created: u64,
    pub updated: u64,
    pub removed: u64,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum GraftError {
    #[error("{}: {}; nothing was changed", escape::message(path), explain(*failure))]
    Unchanged { path: String, failure: Failure },
    #[error(
        "{}: /zk is read-only until the cut-over from ZooKeeper, so name only paths outside it; \
         nothing was changed",
        escape::message(path)
    )]
    Followed { path: String },
    #[error(
        "{}: its lock is held, and it cannot be changed in place; nothing was changed",
        escape::message(path)
    )]
    Locked { path: String },
    #[error("the tree: {0}")]
    NewReaders(NewReaders),
    #[error(
        "{}: {}; stopped after {done}: run the command again to finish",
        escape::message(path),
        explain(*failure)
    )]
    Stopped { path: String, failure: Failure, done: Summary },
}

impl Graft<'_> {
    /// Plans the graft and, unless it is a dry run, commits it. Calls `report` after each step.
    pub fn run(
        &self,
        cluster: &dyn Cluster,
        report: &mut dyn FnMut(&Step),
    ) -> Result<Summary, GraftError> {
        let Graft { source, from, to, ref caller, extra, dry_run, floor, .. } = *self;
        let unchanged = |failure| GraftError::Unchanged { path: shown(to), failure };
        let session = current_tree(cluster).and_then(|_| session(cluster)).map_err(unchanged)?;

        // The session may have just opened. The plan is held to its scope only if the copy has it.
        let before = cluster.frozen();
        let mut target = before.clone();
        let origin =
            Issuer::new("keepfs tree restore", Extent::Whole).origin(caller.uid, target.zxid());
        let planner = Planner { source, from, to, caller, extra, floor, session };
        let plan =
            planner.plan(&mut target).map_err(|error| GraftError::of_plan(error, &target))?;
        check_locks(&plan, &before, &target)?;
        self.check_readers(&plan, &before)?;
        drop((before, target));

        let mut commit = Commit {
            cluster,
            session,
            caller,
            origin,
            source: source.zxid(),
            dry_run,
            pending: plan.into(),
            done: Summary::default(),
        };
        match commit.run(report) {
            Ok(()) => Ok(commit.done),
            Err(Stop::Failed { path, failure }) => {
                Err(GraftError::Stopped { path: shown(&path), failure, done: commit.done })
            }
            Err(Stop::Guard { .. }) => unreachable!("the plan has no guards"),
        }
    }

    fn check_readers(&self, plan: &[PlannedEdit], before: &Tree) -> Result<(), GraftError> {
        let widening = |PlannedEdit { edit, readers, .. }: &PlannedEdit| {
            let new = readers.as_ref().filter(|_| !(self.may_widen)(&edit.path))?;
            Widening::of(&edit.path, &Readers::at(before, &edit.path)?, new, self.caller.uid)
        };

        let widenings = Vec::from_iter(plan.iter().filter_map(widening));
        Widening::refuse(&widenings).map_err(GraftError::NewReaders)
    }
}

/// Fails if a plan gives the name of a locked file to another inode, which would be a second lock.
fn check_locks(plan: &[PlannedEdit], before: &Tree, after: &Tree) -> Result<(), GraftError> {
    let is_replaced = |path: &[u8]| {
        let inodes = before.at_path(path).zip(after.at_path(path));
        inodes.is_some_and(|(old, new)| old != new && before.lock_holder(old).is_some())
    };

    let mut removals = plan.iter().filter(|it| it.action == Some(Action::Remove));
    match removals.find(|it| is_replaced(&it.edit.path)) {
        Some(planned) => Err(GraftError::Locked { path: shown(&planned.edit.path) }),
        None => Ok(()),
    }
}

/// Returns the session in which to graft, unless this host permits no graft.
pub(crate) fn session(cluster: &dyn Cluster) -> Result<SessionId, Failure> {
    if cluster.squashes(0) {
        return Err(Failure::Refused(Refusal::Squashed));
    }
    cluster.wait_for_session()
}

/// Returns a copy of the tree with every change that was committed before this call.
pub(crate) fn current_tree(cluster: &dyn Cluster) -> Result<Tree, Failure> {
    oneshot::call(|done| cluster.barrier(done)).recv().unwrap_or(Err(Failure::Stopping))?;
    Ok(cluster.frozen())
}

pub(crate) fn shown(path: &[u8]) -> String {
    if path.is_empty() { "/".into() } else { String::from_utf8_lossy(path).into_owned() }
}

pub(crate) const FENCED: &str = "a fence protects it: hold its lock";

/// Describes a failure, with the remedy if there is one.
pub(crate) fn explain(failure: Failure) -> String {
    let error =
        without_errno(&io::Error::from_raw_os_error(failure.errno_with_quotas()).to_string());
    match failure {
        Failure::NoQuorum => "the cluster has no quorum".into(),
        Failure::Refused(Refusal::Fenced) => FENCED.into(),
        Failure::Refused(Refusal::Squashed) => {
            "this is outside the scope of this host's token, or allowed only on a replica's host"
                .into()
        }
        _ if matches!(failure.errno(), libc::ENOSPC | libc::EFBIG) => {
            format!("{error}: raise the limit with `keepfs limits`")
        }
        _ => error,
    }
}

/// Returns the directories above a path, nearest first. The root's path is empty.
pub(crate) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).rev().filter(|end| path[*end] == b'/').map(|end| &path[..end])
}

/// Returns the inode at a path, or else that of the nearest directory above it.
fn nearest_inode(tree: &Tree, path: &[u8]) -> Ino {
    let mut upward = [path].into_iter().chain(ancestors(path));
    upward.find_map(|path| tree.at_path(path)).unwrap_or(Ino::ROOT)
}

impl GraftError {
    /// Describes why `target` has refused a plan.
    pub fn of_plan(PlanError { path, refusal }: PlanError, target: &Tree) -> GraftError {
        let is_followed =
            |path| target.at_path(path).is_some_and(|it| target.is_followed_znode(it));
        if refusal == Refusal::NotPermitted && ancestors(&path).any(is_followed) {
            return GraftError::Followed { path: shown(&path) };
        }

        GraftError::Unchanged { path: shown(&path), failure: Failure::Refused(refusal) }
    }
}

impl Summary {
    pub fn count(&mut self, action: Action) {
        match action {
            Action::Create => self.created += 1,
            Action::Update => self.updated += 1,
            Action::Remove => self.removed += 1,
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} created, {} updated, {} removed", self.created, self.updated, self.removed)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.action {
            Action::Create => "create",
            Action::Update => "update",
            Action::Remove => "remove",
        };
        write!(f, "{verb} {}", escape::line(&self.path))
    }
}
