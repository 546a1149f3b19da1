//! Handlers for the `backup.*` requests that list, run, hold and read backups.

use super::{AdminError, AdminRequest, BodyWriter, Caller, to_json};
use crate::backup::catalog::{Catalog, TreeCatalog};
use crate::backup::model::identity::IdentifiedHost;
use crate::backup::model::manifest::Manifest;
use crate::backup::repository::key_conflict;
use crate::backup::restore::{
    Depth, Dump, Holes, OpenedTarget, Output, Provenance, RestoreFilter, Target, Wanted,
};
use crate::backup::run::status::files::BackupDir;
use crate::backup::run::status::pause::{note_restore, set_paused};
use crate::backup::run::status::summary::faults_of;
use crate::backup::run::{ALL_TASKS, RELEASE, RunReply, last};
use crate::util::{escape, oneshot};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Deserialize)]
pub(super) struct NodeFilter {
    /// The backup node, or `None` for all nodes.
    pub host: Option<String>,
}

impl NodeFilter {
    /// Returns the node, if any.
    pub fn of(request: &AdminRequest<'_>) -> Result<Option<String>, AdminError> {
        Ok(request.arguments::<NodeFilter>()?.host)
    }

    /// Returns the node, if any. Fails if there is none of that name.
    fn registered(request: &AdminRequest<'_>) -> Result<Option<String>, AdminError> {
        match NodeFilter::of(request)? {
            Some(host) if !catalog(request).is_registered(&host) => {
                Err(AdminError::UnknownNode(host))
            }
            host => Ok(host),
        }
    }
}

#[derive(Deserialize)]
pub(super) struct JobArguments {
    pub host: String,
    /// The text that a user would write to the node's `run`, `prune`, `drill` or `hold` file.
    pub what: String,
}

#[derive(Deserialize)]
struct RunArguments {
    #[serde(flatten)]
    job: JobArguments,
    /// Whether all tasks run, whatever `what` says.
    #[serde(default)]
    all_tasks: bool,
}

#[derive(Deserialize)]
struct PauseArguments {
    host: String,
    paused: bool,
}

/// Arguments of the requests that select a snapshot or a path in it.
#[derive(Deserialize)]
pub(super) struct TargetArguments {
    /// `NODE[@SNAPSHOT][:PATH]`
    pub target: String,
}

#[derive(Deserialize)]
struct ReadArguments {
    target: String,
    /// If set, the depth to which entries are listed, without file contents.
    names: Option<usize>,
    output: Output,
    details: Option<Wanted>,
    #[serde(default)]
    holes: Holes,
}

/// One row of `keepfs backup list`.
#[derive(Serialize, Deserialize)]
pub struct SnapshotRow {
    pub node: String,
    pub snapshot: String,
    /// The name of the manifest's state, or `bad` if the manifest is unreadable.
    pub state: String,
    /// `full` or `increment`.
    pub kind: String,
    /// The time at which the backup finished, in RFC 3339 format.
    pub finished: String,
    /// The total size of the files or of the stream.
    pub bytes: u64,
    /// The bytes that the snapshot added to the repository.
    pub added: u64,
    /// The replicas that stored the snapshot when it was committed.
    pub copies: Vec<String>,
    /// The source: the backed-up paths, `stream` or `directory`.
    pub of: Vec<String>,
    /// The name by which `NODE:NAME` selects a stream.
    pub dump: Option<String>,
    /// The command that printed the stream.
    pub command: Option<String>,
    /// The host from which the data came. Snapshots of earlier releases may not record it.
    pub writer: Option<String>,
    /// Whether it is a stream from a host that the node does not belong to.
    pub outsider: bool,
    /// An error or warning about the snapshot.
    pub problem: Option<String>,
    /// The host name that a restic client has stated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restic_host: Option<String>,
}

/// The result of a finished run, prune or restore test.
#[derive(Serialize, Deserialize)]
pub struct JobResult {
    /// The errno of the failure, or 0 on success.
    pub errno: i32,
    /// The request's report, as the node's `run`, `prune` or `drill` file has got it.
    pub text: String,
    /// The reason of a request that has failed without a report. `text` is then empty.
    pub refusal: Option<String>,
}

/// The reply to `backup.read`, which describes the snapshot whose frames follow.
#[derive(Serialize, Deserialize)]
pub struct ReadHeader {
    pub snapshot: String,
    pub manifest: Manifest,
    pub is_directory: bool,
    pub(crate) provenance: Provenance,
    /// The name of the first entry.
    pub(crate) name: Vec<u8>,
    /// Where the target was on the node's host. `None` without a PATH, and for dumps and archives.
    pub(crate) origin: Option<PathBuf>,
    /// The target's PATH, also in an archive. `None` for a dump or the whole node.
    pub(crate) path: Option<PathBuf>,
    /// The patterns of the request that match nothing.
    pub(crate) unmatched: RestoreFilter,
}

impl ReadHeader {
    pub(super) fn new(
        target: &Target,
        opened: &OpenedTarget,
        provenance: Provenance,
    ) -> ReadHeader {
        ReadHeader {
            snapshot: opened.snapshot.clone(),
            manifest: opened.manifest.clone(),
            is_directory: opened.is_directory(),
            provenance,
            name: opened.name().to_vec(),
            origin: target.file_path().filter(|_| !opened.manifest.is_stream()).map(Path::to_owned),
            path: target.file_path().map(Path::to_owned),
            unmatched: RestoreFilter::default(),
        }
    }
}

pub(super) fn catalog(request: &AdminRequest<'_>) -> TreeCatalog {
    TreeCatalog::new(request.writer(), request.node.bulk().clone())
}

/// Returns the snapshots of one node or of all, oldest first within each node.
pub fn list(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let host = NodeFilter::registered(request)?;
    let catalog = catalog(request);
    let hosts = host.map_or_else(|| catalog.hosts(), |host| Ok(vec![host]))?;
    let mut rows = Vec::new();
    for host in hosts {
        let names = catalog.snapshots(&host)?;
        rows.extend(names.into_iter().map(|name| row(&catalog, &host, name)));
    }
    to_json(rows)
}

/// Builds the row for a snapshot. An unreadable manifest yields a `bad` row instead of an error.
fn row(catalog: &TreeCatalog, node: &str, snapshot: String) -> SnapshotRow {
    let manifest = catalog.manifest(node, &snapshot).and_then(|json| Manifest::from_json(&json));
    let mut row = SnapshotRow {
        node: node.to_owned(),
        snapshot,
        state: "bad".into(),
        kind: String::new(),
        finished: String::new(),
        bytes: 0,
        added: 0,
        copies: Vec::new(),
        of: Vec::new(),
        dump: None,
        command: None,
        writer: None,
        outsider: false,
        problem: None,
        restic_host: None,
    };
    let manifest = match manifest {
        Ok(manifest) => manifest,
        Err(error) => {
            row.problem = Some(error.to_string());
            return row;
        }
    };

    row.restic_host = manifest.restic_host().map(str::to_owned);
    if let Some(dump) = Dump::of(&manifest) {
        (row.dump, row.command) = (Some(dump.name()), dump.command.map(str::to_owned));
    }
    let forgotten = manifest.is_forgotten().then(|| "forgotten".to_owned());
    let is_writer_known = manifest.attributed || manifest.writer != manifest.receiver();
    row.writer = is_writer_known.then(|| manifest.writer.clone());
    row.outsider = manifest.is_outsider();
    row.state = manifest.state.name().into();
    row.kind = manifest.kind.name().into();
    (row.finished, row.bytes, row.added) =
        (manifest.finished, manifest.bytes, manifest.packs.bytes);
    row.problem = forgotten.or(manifest.reason).or(manifest.warning);
    row.copies = manifest.holders.into_iter().map(|holder| holder.replica).collect();
    row.of = match manifest.run {
        Some(run) => run.paths,
        None if manifest.directory => vec!["directory".into()],
        None => vec!["stream".into()],
    };
    row
}

/// Returns the backup status of one node or of all. Works without a quorum.
pub fn status(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let NodeFilter { host } = request.arguments()?;
    let rows = request.backup.assess(host.as_deref())?;
    match host {
        Some(host) if rows.is_empty() => Err(AdminError::UnknownNode(host)),
        _ => to_json(rows),
    }
}

/// Runs a node's backups and waits for them to finish.
pub fn run(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let RunArguments { mut job, all_tasks } = request.arguments()?;
    if all_tasks {
        job.what = ALL_TASKS.into();
    }

    run_job(request, "run", job)
}

/// Prunes a node's snapshots by its retention rules, or reports what would be pruned.
pub fn prune(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    run_job(request, "prune", request.arguments()?)
}

/// Runs a restore test of a node's newest snapshot on the node's host.
pub fn drill(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    run_job(request, "drill", request.arguments()?)
}

/// Places or releases a hold on a snapshot, and returns the snapshot's name.
pub fn hold(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let JobArguments { host, what } = request.arguments()?;
    let selector = what.strip_prefix(RELEASE).unwrap_or(&what);
    let action = &what[..what.len() - selector.len()];

    let target = request.in_callers_zone(Target::whole(&host, selector))?;
    let what = format!("{action}{}", target.snapshot.unwrap_or_default());
    to_json(request.backup.hold(&host, &what)?)
}

/// Returns the host that runs a node, if there is one.
pub fn host(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let backup_dir = BackupDir::new(request.cluster());
    let node = NodeFilter::registered(request)?.and_then(|name| backup_dir.node(&name));
    let name = node.and_then(|node| backup_dir.host(&node));

    to_json(name.and_then(|name| IdentifiedHost::named(&backup_dir.0.tree(), &name)))
}

/// Pauses or resumes a node, and returns whether that changed its state.
pub fn pause(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let PauseArguments { host, paused } = request.arguments()?;

    // The scheduler of a recovered replica holds each node at its first visit.
    if !paused {
        request.backup.await_scheduler()?;
    }
    to_json(set_paused(request.writer(), &host, paused)?)
}

/// Notes that the caller has restored paths of a node on its own host.
pub fn restored(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let JobArguments { host: node, what: paths } = request.arguments()?;
    let host = match &request.caller {
        Caller::Local { .. } => request.node.name(),
        Caller::Remote(caller) => &caller.name,
    };
    to_json(note_restore(request.writer(), &node, host, &paths)?)
}

/// Starts a job as a write to the node's control file `file` would, and waits for its result.
fn run_job(request: &AdminRequest<'_>, file: &str, job: JobArguments) -> Result<Value, AdminError> {
    let JobArguments { host, what } = job;

    let ended = oneshot::call(|done| request.backup.request_job(&host, file, &what, done));
    let reply = ended.recv().unwrap_or_else(|_| RunReply::stopping());
    let errno = reply.errno;

    let text = match (reply.has_run(), reply.report) {
        (_, Some(report)) => report,
        (true, None) => last(Arc::new(request.node.clone()), &host, file).unwrap_or_default(),
        (false, None) if errno == libc::ENOENT => return Err(AdminError::UnknownNode(host)),
        (false, None) => {
            let refusal = Some(escape::line(reply.why));
            return to_json(JobResult { errno, text: String::new(), refusal });
        }
    };
    to_json(JobResult { errno, text, refusal: None })
}

/// Returns the errors in the strategies of one node or of all, one message each.
pub fn check(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let files = BackupDir::new(request.cluster());
    let only = NodeFilter::of(request)?;
    let only =
        only.map(|name| files.node(&name).ok_or(AdminError::UnknownNode(name))).transpose()?;

    let mut faults = match &only {
        Some(node) => faults_of(&files, node),
        None => crate::backup::run::faults(request.cluster()),
    };

    let catalog = catalog(request);
    for node in only.map_or_else(|| files.nodes(), |node| vec![node]) {
        let path = format!("/backup/node/{}/strategy", node.name);
        faults.extend(
            key_conflict(&node.name, &catalog).map(|it| escape::line(format!("{path}: {it}"))),
        );
    }
    to_json(faults)
}

/// Returns the next runs and the matches of excludes. Remote callers get no file names.
pub fn preview(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let host = NodeFilter::registered(request)?;
    to_json(request.backup.preview(host.as_deref(), matches!(request.caller, Caller::Local { .. })))
}

/// Accepts suspect snapshots of a source that has shrunk. Returns their names.
pub fn accept(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    let target = request.target(&request.arguments::<TargetArguments>()?.target)?;
    if target.path.is_some() {
        return Err(AdminError::Refused(
            "only a whole snapshot can be accepted: use NODE or NODE@SNAPSHOT".into(),
        ));
    }
    to_json(request.backup.accept(&target)?)
}

/// Returns which replicas store each node's newest snapshot.
pub fn matrix(request: &AdminRequest<'_>) -> Result<Value, AdminError> {
    to_json(request.backup.matrix())
}

/// Opens a snapshot. Returns a [`ReadHeader`], and a body that streams the contents as frames.
pub fn read(request: &AdminRequest<'_>) -> Result<(Value, BodyWriter), AdminError> {
    let ReadArguments { target, names, output, details, holes } = request.arguments()?;
    let target = request.target(&target)?;
    let (mut opened, mut provenance) = request.backup.open_all(&target, output, details)?;
    opened.holes = holes;
    provenance.retain_gaps(|_| names.is_none());

    let header = ReadHeader::new(&target, &opened, provenance);
    let levels = names.map_or(Depth::All, Depth::Names);
    Ok((to_json(header)?, Box::new(move |to| opened.send(levels, to))))
}
