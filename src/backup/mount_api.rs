//! The mount's interface to backups: [`StreamStore`] for writing and reading streams and for
//! requests made through control files.

use super::Backup;
use super::access::Caller;
use super::catalog::newest_first;
use super::ingest::acceptance;
use super::ingest::directory::NewDirectory;
use super::ingest::sink::Origin;
use super::ingest::writer::{Standing, Writer};
use super::model::manifest::{Manifest, State};
use super::model::stored_text::Marker;
use super::read::browse::dump_tasks;
use super::run::status::gauges::HealthGauges;
use super::run::{ReplyDone, RunReply, as_errno};
use super::strategy::{StorageOptions, fault_in};
use crate::backup_api::directory::DirectoryListing;
use crate::backup_api::dumps;
use crate::backup_api::streams::{
    DirectoryOutcome, RESTORE, StreamDone, StreamSink, StreamSource, StreamStore,
};
use crate::cluster::Cluster;
use crate::cluster::metrics::MetricSource;
use crate::error::Error;
use crate::tree::{Ino, Tree};
use std::io::{self, Read};
use std::time::Duration;

/// The delay between attempts to mark a snapshot as suspect.
const MARK_SUSPECT_RETRY: Duration = Duration::from_secs(10);
/// The `writer` of a stream from a ZooKeeper client. No host has this name.
const LOGIN_WRITER: &str = "(login)";

impl Backup {
    /// Starts a stream that `writer` writes to the node's `backup`.
    pub(super) fn begin_stream(
        &self,
        node: &str,
        origin: Origin,
        writer: Writer,
    ) -> io::Result<Box<dyn StreamSink>> {
        let mut form = self.form(node);
        form.expands |= origin == Origin::Directory;
        self.ingest.begin_for(writer, node, origin, form, self.expires_streams(node))
    }

    /// Returns the caller of an RPC as the writer of a snapshot of `node`.
    pub(super) fn writer_of(&self, cluster: &dyn Cluster, caller: &Caller, node: &str) -> Writer {
        let Some(observer) = caller.observer() else {
            return Writer::entitled(&caller.name);
        };
        let mut tasks = self.runs.iter().flat_map(|runs| runs.tasks_of(node));
        let node_has_tasks = tasks.any(|task| !task.is_of_streams());

        let tree = cluster.tree();
        let directory = tree.lookup(Ino::BACKUP_NODE, node.as_bytes());
        let standing = match directory.is_ok_and(|it| tree.manages_node(observer, it)) {
            true => Standing::Entitled,
            false => Standing::Other { node_has_tasks },
        };
        Writer::of_observer(&tree, observer, standing)
    }

    pub(super) fn store_directory_for(
        &self,
        writer: Writer,
        node: &str,
        listing: &DirectoryListing,
        data: &mut dyn Read,
    ) -> io::Result<DirectoryOutcome> {
        let form = self.form(node);
        let guards_size = self.expires_streams(node);
        self.ingest
            .store_directory(&NewDirectory { node, writer, form, guards_size, listing }, data)
    }

    /// Starts a stream from a client that has the node's login. It is one writer, through whichever
    /// replica it connects.
    pub(crate) fn begin_for_login(&self, node: &str) -> io::Result<Box<dyn StreamSink>> {
        self.begin_stream(node, Origin::Writer, Writer::entitled(LOGIN_WRITER))
    }

    /// Requests a run, prune, drill or restore, as a write to the node's `file` does.
    pub(crate) fn request_job(&self, node: &str, file: &str, request: &str, done: ReplyDone) {
        let request = request.trim();
        match &self.runs {
            _ if request.is_empty() => done(RunReply::refused(
                libc::EINVAL,
                "the task's name is empty; omit it to run all",
            )),
            Some(runs) if file == RESTORE => runs.restore(node, request, done),
            Some(runs) => runs.forward(node, file, request, done),
            None => done(RunReply::refused(libc::ENOTSUP, "the backup scheduler is not running")),
        }
    }

    /// Returns the manifest of what the node's `backup` file reads as. Fails with ENOTUNIQ if the
    /// node has several dumps.
    pub(super) fn only_stream(&self, node: &str) -> io::Result<Manifest> {
        let newest = self.streams.newest(node).map_err(|error| read_error(node, &error))?;
        let tasks = self.runs.as_ref().map(|runs| dump_tasks(&runs.backup_dir().0.tree(), node));

        let all = newest_first(&*self.catalog, node).map_err(|error| read_error(node, &error))?;
        let is_dump = |it: &Manifest| it.is_one_file() && it.is_whole() && !it.is_outsider();
        let stored = all.map(|(_, manifest)| manifest).filter(is_dump).map(|it| it.strategy);
        if !dumps::are_several(stored, &tasks.unwrap_or_default()) {
            return Ok(newest);
        }

        log::warn!(
            "backup of {node} cannot be read: the node has several dumps; name one, as in \
             `keepfs backup restore NODE:DUMP -`"
        );
        Err(rustix::io::Errno::NOTUNIQ.into())
    }

    /// Returns how the node's strategy wants streams to be stored.
    fn form(&self, node: &str) -> StorageOptions {
        self.runs.as_ref().map(|runs| runs.form(node)).unwrap_or_default()
    }

    fn expires_streams(&self, node: &str) -> bool {
        self.runs.as_ref().is_some_and(|runs| runs.expires_streams(node))
    }
}

impl StreamStore for Backup {
    fn begin(&self, name: &str) -> io::Result<Box<dyn StreamSink>> {
        self.begin_stream(name, Origin::Writer, Writer::entitled(&self.peers.me().name))
    }

    fn store_directory(
        &self,
        name: &str,
        listing: &DirectoryListing,
        data: &mut dyn Read,
    ) -> io::Result<DirectoryOutcome> {
        self.store_directory_for(Writer::entitled(&self.peers.me().name), name, listing, data)
    }

    fn check(&self, path: &str, text: &[u8], done: StreamDone<()>) {
        match &self.runs {
            Some(runs) => runs.check(path, text, done),
            None => done(Ok(())),
        }
    }

    fn check_appended(&self, path: &str, text: &[u8], done: StreamDone<()>) {
        match &self.runs {
            Some(runs) => runs.check_appended(path, text, done),
            None => done(Ok(())),
        }
    }

    fn strategy_fault(&self, tree: &Tree, path: &str, text: &[u8]) -> Option<String> {
        fault_in(tree, path, text).map(|fault| fault.to_string())
    }

    fn order(&self, name: &str, file: &str, text: &[u8], done: StreamDone<()>) {
        let request = std::str::from_utf8(text).map(str::trim).unwrap_or_default();
        match &self.runs {
            Some(runs) if file == "verify" => runs.verify(name, request, done),
            Some(runs) if file == "hold" && !request.is_empty() => {
                let (runs, name, request) = (runs.clone(), name.to_owned(), request.to_owned());
                let hold = move || {
                    let held = runs.hold(&name, &request).map(drop);
                    done(held.map_err(|error| {
                        log::error!("backup of {name}: cannot hold {request}: {error}");
                        io::Error::from_raw_os_error(error.errno())
                    }));
                };
                if let Err(error) = self.threads.spawn_blocking("backup hold", hold) {
                    log::error!("{error}");
                }
            }
            _ => self.request_job(name, file, request, as_errno(done)),
        }
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn StreamSource>> {
        let Manifest { snapshot, bytes, .. } = self.only_stream(name)?;
        let source = self.streams.open(name.to_owned(), snapshot, bytes);
        Ok(Box::new(source.map_err(|error| read_error(name, &error))?))
    }

    fn doubt(&self, name: &str, snapshot: &str, why: &str) {
        log::error!("backup of {name}: {snapshot} is suspect: {why}");
        let degrade = |manifest: &mut Manifest| {
            // A stream whose writer failed cannot be accepted, whatever its size.
            if manifest.state == State::Suspect && acceptance::is_acceptable(manifest) {
                manifest.reason = Some(Marker::SOURCE_LOSS.unset(why));
            }
            manifest.degrade(State::Suspect, why);
        };
        while let Err(error) = self.catalog.amend(name, snapshot, &degrade) {
            log::error!("backup of {name}: cannot mark the snapshot as suspect: {error}");
            let is_running = self.threads.shutdown().sleep(MARK_SUSPECT_RETRY);
            if error.errno() == libc::ENOENT || !is_running {
                return;
            }
        }
    }

    fn metrics(&self) -> String {
        let active = self.write_locks.writers();
        let gauges = self.survey().map(|survey| HealthGauges::of(&survey)).unwrap_or_default();
        self.metrics.render(active) + &self.overview.render(gauges.alarms) + &gauges.failing
    }
}

/// Converts an error to an errno, and logs it unless the node just has no stream yet.
fn read_error(node: &str, error: &Error) -> io::Error {
    if error.errno() != libc::ENODATA {
        log::error!("backup of {node} cannot be read: {error}");
    }
    io::Error::from_raw_os_error(error.errno())
}

impl MetricSource for Backup {
    fn render(&self) -> String {
        self.metrics()
    }
}
