//! Gives a directory the files of a source, in one log entry.

use super::proposer::{Proposer, unchanged};
use super::remarks::{Remarks, Sight};
use super::widening::Widening;
use super::{Action, GraftError, Step, current_tree, nearest_inode, shown};
use crate::cluster::Cluster;
use crate::cluster::issuer::Issuer;
use crate::cluster::job_runs::latest_runs;
use crate::cluster::pending_frees::QuotaWait;
use crate::limits::{PUBLISHED_BYTES_MAX, PUBLISHED_ENTRIES_MAX};
use crate::tree::graft::{
    Caller, Comparison, PlanError, PublicationPlan, PublishedEdit, Readers, RefusedEdit, Shown,
};
use crate::tree::history::Extent;
use crate::tree::{Attributes, Ino, Refusal, Tree};
use crate::util::escape;
use bincode::{Decode, Encode};
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;

pub(crate) use crate::tree::NewNode;
pub(crate) use crate::tree::graft::{Publisher, Source, SourceEntry};

/// The command that the history names.
pub(crate) const COMMAND: &str = "keepfs publish";
/// How often a publication is planned, if others change its files meanwhile.
const ATTEMPTS_MAX: usize = 20;
/// The length of all patterns together.
const PATTERN_BYTES_MAX: usize = 16 << 10;

/// The command and the daemon may be of different releases, so the order of fields must stay.
#[derive(Encode, Decode)]
pub(crate) struct PublishRequest {
    /// The path from the root of the mount or the tree, with a slash before each name.
    pub directory: Vec<u8>,
    pub source: Source,
    pub deletes: bool,
    pub exclude: Vec<String>,
    pub dry_run: bool,
    /// A daemon of 0.1.9 ignores this byte, and its commands do not send it.
    pub allows_new_readers: bool,
}

/// The entries that are neither published nor removed.
pub(crate) struct Exclusions(Gitignore);

impl Exclusions {
    pub fn new(patterns: &[String]) -> io::Result<Exclusions> {
        if patterns.iter().map(|it| it.len() + 1).sum::<usize>() > PATTERN_BYTES_MAX {
            return Err(io::Error::other("the patterns are longer than 16 KiB"));
        }

        let mut builder = GitignoreBuilder::new("/");
        for pattern in patterns.iter().map(String::as_str).chain([".git"]) {
            builder.add_line(None, pattern).map_err(io::Error::other)?;
        }
        builder.build().map(Exclusions).map_err(io::Error::other)
    }

    /// `inside` is a key of a [`Source`].
    pub fn has(&self, inside: &[u8], is_directory: bool) -> bool {
        self.0.matched(OsStr::from_bytes(inside), is_directory).is_ignore()
    }
}

/// Fails if a source has too many entries, or bytes of data and paths.
pub(crate) fn check_limits(entries: usize, bytes: usize) -> io::Result<()> {
    let limit = match (entries > PUBLISHED_ENTRIES_MAX, bytes > PUBLISHED_BYTES_MAX) {
        (true, _) => format!("{PUBLISHED_ENTRIES_MAX} files and directories"),
        (_, true) => format!("{} MiB", PUBLISHED_BYTES_MAX >> 20),
        _ => return Ok(()),
    };
    Err(io::Error::other(format!("the limit is {limit} at once; nothing was changed")))
}

/// What a publication has done, or would do.
pub(crate) struct Published {
    pub steps: Vec<Step>,
    pub remarks: Remarks,
}

impl PublishRequest {
    /// Publishes, unless it is a dry run. A failure of `progress` cancels.
    ///
    /// With the `overrides` of a mount, the plan is held to those, not to the stored permissions.
    /// The remarks tell nothing of what is outside `root`.
    pub fn run(
        &self,
        cluster: &dyn Cluster,
        mut publisher: Publisher,
        root: Ino,
        overrides: Option<Shown<'_>>,
        progress: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Published> {
        let session = cluster.wait_for_session().map_err(unchanged)?;

        let caller = publisher.caller.clone();
        if overrides.is_some() && !cluster.squashes(0) {
            publisher.caller = Caller::ROOT;
        }

        let mut quota_wait = QuotaWait::begin(cluster);
        for attempt in 1..=ATTEMPTS_MAX {
            let mut tree = current_tree(cluster).map_err(unchanged)?;
            let plan = self.plan(&tree, &caller, overrides)?;
            self.check_readers(&plan, &tree, &publisher)?;
            let mut remarks = Remarks::of(&plan, &tree);
            let edits = plan.edits;
            let to_step =
                |it: &PublishedEdit| Some(Step { action: it.action()?, path: shown(&it.path) });
            let steps = Vec::from_iter(edits.iter().filter_map(to_step));

            let refused = if steps.is_empty() {
                None
            } else if self.dry_run {
                publisher.try_on(&mut tree, session, &edits)
            } else {
                let top = nearest_inode(&tree, &self.directory);
                let origin = Issuer::new(COMMAND, Extent::Whole).origin(publisher.uid, tree.zxid());
                drop(tree);

                let proposer = Proposer { cluster, session, origin, progress, parts: Vec::new() };
                let refused = proposer.commit(&publisher, top, &edits)?;
                tree = cluster.frozen();
                refused
            };

            match refused {
                None => {
                    let shown = overrides.unwrap_or(&std::convert::identity);
                    let sight = Sight { tree: &tree, caller: &caller, shown, root };
                    remarks.add_dead_links(&self.directory, &self.source, &sight);
                    return Ok(Published { steps, remarks });
                }
                Some(RefusedEdit { refusal: Refusal::Stale, .. }) => {}
                Some(RefusedEdit { refusal: Refusal::OVER_QUOTA, .. })
                    if quota_wait.is_some() && attempt < ATTEMPTS_MAX =>
                {
                    quota_wait = quota_wait.and_then(|it| it.wait(cluster));
                }
                Some(RefusedEdit { index, refusal }) => {
                    let path = edits[index].path.clone();
                    return Err(refused_at(PlanError { path, refusal }, &cluster.tree()));
                }
            }
        }
        Err(io::Error::other("others keep changing its files; nothing was changed"))
    }

    /// Returns whether a symbolic link of the source may lead out of the directory.
    pub fn has_upward_links(&self) -> bool {
        let leads_up = |target: &[u8]| target.split(|it| *it == b'/').any(|name| name == b"..");
        self.source
            .values()
            .any(|it| matches!(&it.node, NewNode::Symlink { target } if leads_up(target)))
    }

    fn check_readers(&self, plan: &PublicationPlan, tree: &Tree, by: &Publisher) -> io::Result<()> {
        let widening = |edit: &PublishedEdit| {
            let new = edit.new_readers(tree, by)?;
            Widening::of(&edit.path, &Readers::at(tree, &edit.path)?, &new, by.uid)
        };

        let checked = plan.edits.iter().filter(|_| !self.allows_new_readers);
        Widening::refuse(&Vec::from_iter(checked.filter_map(widening))).map_err(io::Error::other)
    }

    fn plan(
        &self,
        tree: &Tree,
        caller: &Caller,
        overrides: Option<Shown<'_>>,
    ) -> io::Result<PublicationPlan> {
        let PublishRequest { directory, source, deletes, .. } = self;
        let bytes = source.iter().map(|(path, it)| directory.len() + path.len() + it.data.len());
        check_limits(source.len(), bytes.sum())?;
        if source.keys().any(|path| !matches!(path[..], [] | [b'/', ..])) {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let exclusions = Exclusions::new(&self.exclude)?;
        let is_excluded = &|path: &[u8], it: &Attributes| exclusions.has(path, it.is_directory());
        let comparison = Comparison {
            tree,
            caller,
            shown: overrides.unwrap_or(&std::convert::identity),
            directory,
            source,
            deletes: *deletes,
            is_excluded,
            has_runs: &|ino| !latest_runs(tree, ino, 1).is_empty(),
        };
        let plan = comparison.plan().map_err(|error| refused_at(error, tree))?;

        for edit in &plan.edits {
            if let (Some(shown), Some(action)) = (overrides, edit.action())
                && let Err(refusal) = caller.check_shown(tree, &edit.path, action, shown)
            {
                return Err(refused_at(PlanError { path: edit.path.clone(), refusal }, tree));
            }
        }

        let removals = plan.edits.iter().filter(|it| it.action() == Some(Action::Remove));
        check_limits(removals.count(), 0)?;
        Ok(plan)
    }
}

fn refused_at(error: PlanError, tree: &Tree) -> io::Error {
    let file = tree.at_path(&error.path).filter(|it| tree.content(*it).is_some());
    let is_locked = file.is_some_and(|it| tree.lock_holder(it).is_some());

    let why = match error.refusal {
        Refusal::Busy if is_locked => "its lock is held, and it cannot be changed in place",
        Refusal::Busy if tree.would_lose_fence(&error.path) => {
            "it has a fence, and it cannot be changed in place"
        }
        Refusal::Busy => "keepfs or the role of its directory manages it",
        Refusal::NotEmpty => "it is a directory with entries, which only --delete removes",
        Refusal::NotFound => "the directory above it does not exist",
        Refusal::AlreadyExists => "another process is creating it",
        _ => return io::Error::other(GraftError::of_plan(error, tree)),
    };
    io::Error::other(format!("{}: {why}; nothing was changed", escape::message(shown(&error.path))))
}
