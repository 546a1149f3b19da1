//! Undo: grafts the past back onto the tree.
//!
//! An undo reads one copy of the present throughout. It finds the last command ([`search`],
//! [`grouping`]) and plans the edits that revert it ([`planning`]). It drops those that would harm
//! somebody else ([`sparing`]), and commits the rest with guards, which the state machine checks.
//! A replica can do the planning for a process that lacks the tree ([`prepared`]).

mod grouping;
mod paths;
mod planning;
mod prepared;
mod readers;
mod report;
mod search;
mod sparing;

pub(crate) use prepared::{Planning, Prepared};
pub(crate) use report::{CommandRow, Outside, Report};

use super::access::Viewer;
use super::changes::Scope;
use super::{Output, Rewinder, When, not_found, present, present_after, store};
use crate::cluster::Cluster;
use crate::edits::graft::widening::Widening;
use crate::edits::graft::{self, Commit, GraftError, Step, Stop, Summary, explain, shown};
use crate::tree::graft::{PlanError, PlannedEdit};
use crate::tree::history::Origin;
use crate::tree::{SessionId, Tree, Zxid};
use crate::util::escape;
use planning::Plan;
use readers::Widenings;
use report::{Left, Reason};
use std::collections::VecDeque;
use std::io;

/// The most paths left alone that a report lists, and that an error names.
const LEFT_LISTED_MAX: usize = 1000;
const LEFT_NAMED_MAX: usize = 5;
/// The most paths with new readers that a report lists.
const WIDENINGS_LISTED_MAX: usize = 1000;

pub(crate) struct Undo<'a> {
    pub cluster: &'a dyn Cluster,
    pub viewer: &'a Viewer<'a>,
    /// What the history lists as the author of the undo.
    pub origin: Origin,
    pub path: &'a [u8],
    pub dry_run: bool,
    /// Spares no path, and accepts a command of which the history holds only a part.
    pub force: bool,
    pub allows_new_readers: bool,
    /// The zxid of a preview. If the path has changed since, the undo fails with `AlreadyExists`.
    pub seen: Option<Zxid>,
    pub emit: &'a dyn Fn(Output) -> io::Result<()>,
}

/// An undo with the present from which it looks back.
struct Search<'a> {
    undo: &'a Undo<'a>,
    now: &'a Tree,
    /// The path of the viewer's root.
    root: Vec<u8>,
    session: SessionId,
    progress: &'a dyn Fn(Zxid) -> io::Result<()>,
}

impl Undo<'_> {
    /// Restores the path as it was at `to`, or reverts its last command. If that leaves any path
    /// alone, it fails after [`Output::Undone`].
    pub fn run(&self, to: Option<When>) -> io::Result<()> {
        let now = &self.present(to)?;
        let session = session(self.cluster)?;
        self.commit(self.prepare(to, now, session)?, now, session)
    }

    /// Returns a copy of the tree from which to look back at `to`.
    pub fn present(&self, to: Option<When>) -> io::Result<Tree> {
        if let Some(when) = to {
            present_after(self.cluster, when)?;
        }
        present(self.cluster)
    }

    /// Plans the edits that `session` may propose, and changes nothing.
    pub fn prepare(
        &self,
        to: Option<When>,
        now: &Tree,
        session: SessionId,
    ) -> io::Result<Prepared> {
        let root = self.viewer.tree_path(now, b"");
        let root = root.ok_or_else(|| not_found("the mounted directory is gone"))?;

        let progress = &|zxid| (self.emit)(Output::Progress(zxid));
        let search = Search { undo: self, now, root, session, progress };
        if let Some(seen) = self.seen {
            search.check_unchanged_since(seen)?;
        }

        let (plan, report) = match to {
            Some(when) => (search.plan_return(when)?, Report::default()),
            None => search.revert_last_command()?,
        };
        search.check_shown_permissions(&plan)?;
        Ok(Prepared { plan, report })
    }

    /// `now` must have what the plan [needs](Prepared::needs).
    pub fn commit(&self, prepared: Prepared, now: &Tree, session: SessionId) -> io::Result<()> {
        let reverts_publication = prepared.reverts_publication();
        let Prepared { plan, mut report } = prepared;
        let Plan { to, edits, mut sparing, widenings } = plan;
        let mut commit = Commit {
            cluster: self.cluster,
            session,
            caller: &self.viewer.caller,
            origin: self.origin.clone(),
            source: to,
            dry_run: self.dry_run,
            pending: edits,
            done: Summary::default(),
        };
        if self.force {
            commit.pending.iter_mut().for_each(|planned| planned.guard = None);
        }

        sparing.apply(&mut commit.pending);
        report.new_readers = self.check_readers(&commit.pending, widenings)?;

        let checks_owners = !self.force && !self.dry_run && self.viewer.caller.uid != 0;
        let planned = commit.pending.iter().filter(|_| checks_owners);
        let planned = Vec::from_iter(planned.map(|planned| planned.edit.clone()));

        let emit_step = &mut |step: &Step| drop((self.emit)(Output::Step(step.clone())));
        if reverts_publication && let Some(directory) = self.viewer.tree_path(now, self.path) {
            let begun = commit.begin_in_one_step(now, &directory, emit_step);
            begun.map_err(|error| io::Error::other(format!("{error} with --to {to}")))?;
        }

        loop {
            match commit.run(emit_step) {
                Ok(()) => break,
                Err(Stop::Guard { path, is_locked: true }) => {
                    sparing.spare(&path, Reason::Locked, false);
                }
                Err(Stop::Guard { path, .. }) => sparing.spare(&path, Reason::Changed, true),
                Err(Stop::Failed { path, failure }) => {
                    let path = escape::message(shown(&path));
                    let failure = explain(failure);
                    // To repeat the plain command would revert the part that is done.
                    return Err(io::Error::other(format!(
                        "{path}: {failure}; stopped after {}; the undo is incomplete: repeat it \
                         with --to {to}",
                        commit.done
                    )));
                }
            }
            sparing.apply(&mut commit.pending);
        }

        for edit in planned.iter().filter(|edit| edit.misses_owner(&self.cluster.tree())) {
            sparing.left.entry(edit.path.clone()).or_insert(Reason::Owner);
        }

        report.left_count = sparing.left.len() as u64;
        let left = sparing.left.iter().take(LEFT_LISTED_MAX);
        report.left =
            left.map(|(path, reason)| Left { path: shown(path), reason: *reason }).collect();
        let outcome = check_complete(&report, to);
        (self.emit)(Output::Undone { to, summary: commit.done, report: report.into() })?;
        outcome
    }

    /// Returns the first paths to which `edits` give new readers, or fails if that is not allowed.
    fn check_readers(
        &self,
        edits: &VecDeque<PlannedEdit>,
        mut planned: Widenings,
    ) -> io::Result<Vec<Widening>> {
        let mut due = Vec::from_iter(edits.iter().filter_map(|it| planned.remove(&it.edit.path)));
        if !self.allows_new_readers {
            Widening::refuse(&due).map_err(io::Error::other)?;
        }

        due.truncate(WIDENINGS_LISTED_MAX);
        Ok(due)
    }
}

/// Returns the session in which to undo, unless this host permits no undo.
pub(super) fn session(cluster: &dyn Cluster) -> io::Result<SessionId> {
    graft::session(cluster)
        .map_err(|failure| io::Error::other(format!("{}; nothing was changed", explain(failure))))
}

/// Fails if the undo has left any path alone.
fn check_complete(report: &Report, to: Zxid) -> io::Result<()> {
    if report.left.is_empty() {
        return Ok(());
    }

    let mut named = Vec::from_iter(report.left.iter().take(LEFT_NAMED_MAX).map(Left::to_string));
    let unnamed = report.left_count - named.len() as u64;
    named.extend((unnamed > 0).then(|| format!("and {unnamed} more")));
    Err(io::Error::other(format!(
        "not everything is reverted ({}); undo such a path with --to {to} when it is safe, or add \
         --force",
        named.join("; ")
    )))
}

impl Search<'_> {
    /// Holds a plan to the owners and modes that the viewer's mount shows.
    fn check_shown_permissions(&self, plan: &Plan) -> io::Result<()> {
        let viewer = self.undo.viewer;
        let shown = &viewer.shown_in(self.now);

        for PlannedEdit { edit, action, .. } in &plan.edits {
            if let Some(action) = action
                && let Err(refusal) =
                    viewer.caller.check_shown(self.now, &edit.path, *action, shown)
            {
                let error = PlanError { path: edit.path.clone(), refusal };
                return Err(io::Error::other(GraftError::of_plan(error, self.now)));
            }
        }
        Ok(())
    }

    fn revert_last_command(&self) -> io::Result<(Plan, Report)> {
        let last = self.command_to_undo()?;
        let (plan, changed) = self.plan_revert(&last)?;
        let previous = last.previous.map(|zxid| self.last_command(zxid)).transpose()?.flatten();
        let previous = previous.map(|previous| CommandRow::of(&previous.group));

        let report = Report {
            reverted: Some(CommandRow::of(&last.group)),
            previous: previous.map(|it| CommandRow { before: it.before.min(plan.to), ..it }),
            outside: self.outside(&last.group, &changed)?,
            ..Report::default()
        };
        Ok((plan, report))
    }

    /// Returns a reader of the history of these paths of the viewer, and all below them.
    fn rewinder<'p>(&self, paths: impl IntoIterator<Item = &'p [u8]>) -> io::Result<Rewinder<'_>> {
        let mut rewinder = Rewinder::new(store(self.undo.cluster)?, self.now.clone());
        rewinder.progress = self.progress;

        let root = self.undo.viewer.root;
        Ok(paths.into_iter().fold(rewinder, |it, path| it.focus(root, path, usize::MAX)))
    }

    fn scope<'s>(&'s self, path: &'s [u8]) -> Scope<'s> {
        let viewer = self.undo.viewer;
        Scope { viewer, now: self.now, path, depth: usize::MAX, wants_diff: false }
    }

    fn exists(&self, tree: &Tree, path: &[u8]) -> bool {
        self.undo.viewer.tree_path(tree, path).is_some_and(|path| tree.at_path(&path).is_some())
    }

    fn tree_path(&self, viewer_path: &[u8]) -> Vec<u8> {
        [&self.root, viewer_path].concat()
    }

    fn viewer_path<'p>(&self, tree_path: &'p [u8]) -> &'p [u8] {
        tree_path.strip_prefix(&self.root[..]).expect("an undo edits only below the viewer's root")
    }
}
