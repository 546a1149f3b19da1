//! Gives a directory the files of a source, in one log entry.

use super::{Action, GraftError, Step, current_tree, explain, shown};
use crate::cluster::issuer::Issuer;
use crate::cluster::pending_frees::QuotaWait;
use crate::cluster::{Cluster, Failure};
use crate::limits::{PUBLISHED_BYTES_MAX, PUBLISHED_ENTRIES_MAX};
use crate::tree::graft::{Comparison, PlanError, Publication, PublishedEdit, RefusedEdit};
use crate::tree::history::{Extent, Origin};
use crate::tree::{
    Attributes, Close, Command, Ino, Purpose, Refusal, Reply, SessionId, Tree, WRITERS_LEVEL,
    WriteCommand,
};
use crate::util::escape;
use bincode::{Decode, Encode};
use ignore::gitignore::{Gitignore, GitignoreBuilder};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;

pub(crate) use crate::tree::NewNode;
pub(crate) use crate::tree::graft::{Publisher, Source, SourceEntry};

/// The size at which a log entry takes no further edit.
const PART_BYTES: usize = 512 << 10;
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

/// One publication on its way into the log.
struct Proposer<'a> {
    cluster: &'a dyn Cluster,
    session: SessionId,
    origin: Origin,
    /// Fails if the user has gone.
    progress: &'a dyn Fn() -> io::Result<()>,
    parts: Vec<Ino>,
}

impl PublishRequest {
    /// Publishes, unless it is a dry run, and returns the changes. A failure of `progress` cancels.
    pub fn run(
        &self,
        cluster: &dyn Cluster,
        publisher: &Publisher,
        progress: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Vec<Step>> {
        cluster.status().check_level(WRITERS_LEVEL).map_err(io::Error::other)?;
        let session = cluster.wait_for_session().map_err(unchanged)?;
        let mut quota_wait = QuotaWait::begin(cluster);

        for attempt in 1..=ATTEMPTS_MAX {
            let tree = current_tree(cluster).map_err(unchanged)?;
            let edits = self.plan(&tree, publisher)?;
            let to_step =
                |it: &PublishedEdit| Some(Step { action: it.action()?, path: shown(&it.path) });
            let steps = Vec::from_iter(edits.iter().filter_map(to_step));

            let refused = if steps.is_empty() {
                None
            } else if self.dry_run {
                publisher.try_on(tree, session, &edits)
            } else {
                let mut above =
                    [&self.directory[..]].into_iter().chain(super::ancestors(&self.directory));
                let top = above.find_map(|path| tree.at_path(path)).unwrap_or(Ino::ROOT);
                let origin =
                    Issuer::new("keepfs publish", Extent::Whole).origin(publisher.uid, tree.zxid());
                drop(tree);

                let proposer = Proposer { cluster, session, origin, progress, parts: Vec::new() };
                proposer.commit(publisher, top, &edits)?
            };

            match refused {
                None => return Ok(steps),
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

    fn plan(&self, tree: &Tree, publisher: &Publisher) -> io::Result<Vec<PublishedEdit>> {
        let PublishRequest { directory, source, deletes, .. } = self;
        let bytes = source.iter().map(|(path, it)| directory.len() + path.len() + it.data.len());
        check_limits(source.len(), bytes.sum())?;
        if source.keys().any(|path| !matches!(path[..], [] | [b'/', ..])) {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let exclusions = Exclusions::new(&self.exclude)?;
        let is_excluded = &|path: &[u8], it: &Attributes| exclusions.has(path, it.is_directory());
        let caller = &publisher.caller;
        let comparison =
            Comparison { tree, caller, directory, source, deletes: *deletes, is_excluded };
        let edits = comparison.plan().map_err(|error| refused_at(error, tree))?;

        check_limits(edits.iter().filter(|it| it.action() == Some(Action::Remove)).count(), 0)?;
        Ok(edits)
    }
}

impl Proposer<'_> {
    /// Returns the edit for which the cluster has refused all of them.
    fn commit(
        mut self,
        publisher: &Publisher,
        top: Ino,
        mut edits: &[PublishedEdit],
    ) -> io::Result<Option<RefusedEdit>> {
        loop {
            (self.progress)()?;
            let mut bytes = 0;
            let last = edits.iter().position(|edit| {
                bytes += edit.size();
                bytes >= PART_BYTES
            });
            let Some(part) = last.and_then(|last| edits.split_off(..=last)) else { break };

            let stage = WriteCommand::Stage { top, part: PublishedEdit::encode_part(part) };
            match self.submit(stage.to_command()).map_err(unchanged)? {
                Reply::Created { ino, .. } => self.parts.push(ino),
                reply => unreachable!("a part is created, not {reply:?}"),
            }
        }

        let parts = self.parts.clone();
        let publication =
            Publication { publisher: publisher.clone(), parts, edits: edits.to_vec() };
        match self.submit(publication.to_command()) {
            Ok(reply) => {
                self.parts.clear();
                Ok(RefusedEdit::from_reply(&reply))
            }
            Err(failure @ Failure::Refused(_)) => Err(unchanged(failure)),
            Err(failure) => Err(io::Error::other(format!(
                "{}; either all or nothing was changed, so run the command again",
                explain(failure)
            ))),
        }
    }

    fn submit(&self, command: Command) -> Result<Reply, Failure> {
        let command = self.cluster.tree().with_origin(command, self.origin.clone());
        self.cluster.submit_and_wait(self.session, command)
    }
}

impl Drop for Proposer<'_> {
    fn drop(&mut self) {
        let closes = Vec::from_iter(self.parts.iter().map(|it| Close::last(*it, Purpose::Part)));
        if !closes.is_empty() {
            self.cluster.submit(
                self.session,
                WriteCommand::Close(closes).to_command(),
                Box::new(drop),
            );
        }
    }
}

fn unchanged(failure: Failure) -> io::Error {
    io::Error::other(format!("{}; nothing was changed", explain(failure)))
}

fn refused_at(error: PlanError, tree: &Tree) -> io::Error {
    let why = match error.refusal {
        Refusal::Busy => "keepfs or the role of its directory manages it",
        Refusal::NotEmpty => "it is a directory with entries, which only --delete removes",
        Refusal::NotFound => "the directory above it does not exist",
        Refusal::AlreadyExists => "another process is creating it",
        _ => return io::Error::other(GraftError::of_plan(error, tree)),
    };
    io::Error::other(format!("{}: {why}; nothing was changed", escape::message(shown(&error.path))))
}
