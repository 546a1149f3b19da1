//! The server side, which runs on a replica.
//!
//! [`crate::backup::access`] decides what a caller may do.

use super::{Reply, Request, SERVICE, directory, room};
use crate::backup::access::{Action, Caller, NodeAction};
use crate::backup::ingest::sink::Origin;
use crate::backup::ingest::writer::Writer;
use crate::backup::model::manifest::Manifest;
use crate::backup::{Backup, keepalive};
use crate::backup_api::snapshots::{Snapshot, SnapshotEntry, SnapshotStore};
use crate::backup_api::streams::{StreamDone, StreamSink, StreamSource, StreamStore};
use crate::cluster::Cluster;
use crate::error::{Error, errno_of};
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::{Call, Service};
use crate::tree::Kind;
use crate::util::threads;
use crossbeam_channel::bounded;
use rustix::io::Errno;
use std::io;
use std::sync::Arc;

/// Maximum size of one read, in bytes. No kernel requests more.
const READ_BYTES_MAX: u32 = 16 << 20;
/// Number of directory entries per reply frame.
const ENTRIES_PER_FRAME: usize = 64;

/// Registers the backup services. They serve calls until `backup` or `cluster` is dropped.
pub fn register_service(bulk: &Bulk, backup: &Arc<Backup>, cluster: Arc<dyn Cluster>) {
    let (backup, cluster) = (Arc::downgrade(backup), Arc::downgrade(&cluster));
    let service = |serve: Serve| -> Service {
        let (backup, cluster) = (backup.clone(), cluster.clone());
        Arc::new(move |call| match backup.upgrade().zip(cluster.upgrade()) {
            Some((backup, cluster)) => serve(backup, cluster, call),
            None => Ok(()),
        })
    };

    bulk.offer_to_all(room::SERVICE.name, service(room::serve));

    // A client takes a replica with only the second for one of 0.1.9.
    bulk.offer_to_all(directory::SERVICE.name, service(directory::serve));
    bulk.offer_to_all(SERVICE.name, service(serve));
}

type Serve = fn(Arc<Backup>, Arc<dyn Cluster>, Call) -> io::Result<()>;

fn serve(backup: Arc<Backup>, cluster: Arc<dyn Cluster>, call: Call) -> io::Result<()> {
    let caller = Caller::of(&call)?;
    Server { backup, cluster, caller, call, sink: None, source: None }.run()
}

/// The state of one client connection.
struct Server {
    backup: Arc<Backup>,
    cluster: Arc<dyn Cluster>,
    caller: Caller,
    call: Call,
    sink: Option<Box<dyn StreamSink>>,
    source: Option<Box<dyn StreamSource>>,
}

impl Server {
    fn run(mut self) -> io::Result<()> {
        loop {
            let request = self.call.receive()?;
            let reply = self.authorize(&request).and_then(|()| self.execute(request));
            let failed = |error: io::Error| Reply::Failed(errno_of(&error));
            self.call.send(&reply.unwrap_or_else(failed))?;
        }
    }

    /// Fails if the caller may not make this request.
    fn authorize(&self, request: &Request) -> io::Result<()> {
        let text;
        let (node, action) = match request {
            // These continue a request that was authorized.
            Request::Write { .. }
            | Request::MarkSuspect(_)
            | Request::Finish
            | Request::Read { .. } => return Ok(()),
            Request::Begin { node, .. } => (node, NodeAction::WriteStream),
            Request::LatestStream { node } => (node, NodeAction::ReadStream),
            Request::Open { of, file: None } => (&of.node, NodeAction::ReadStream),
            Request::Open { of, .. } | Request::List { of, .. } => {
                let is_limited = !self.may_read_all(&of.node) && self.is_of_directory(of);
                (
                    &of.node,
                    if is_limited { NodeAction::ReadDirectory } else { NodeAction::ReadFiles },
                )
            }
            Request::Control { node, file, text: bytes } => {
                text = String::from_utf8_lossy(bytes);
                (node, NodeAction::Control { file, text: &text })
            }
            Request::ReportSuspect { of, .. } => {
                (&of.node, NodeAction::MarkSuspect { is_writer: self.has_written(of) })
            }
        };
        Ok(self.backup.authorize(&*self.cluster, &self.caller, Action::OnNode(node, action))?)
    }

    fn writer(&self, node: &str) -> Writer {
        self.backup.writer_of(&*self.cluster, &self.caller, node)
    }

    fn may_read_all(&self, node: &str) -> bool {
        let action = Action::OnNode(node, NodeAction::ReadFiles);
        self.backup.authorize(&*self.cluster, &self.caller, action).is_ok()
    }

    /// A part from another host has files that were never in the directory together with its own.
    fn is_of_directory(&self, snapshot: &Snapshot) -> bool {
        let is_open = |it: Manifest| it.directory && (!it.is_part() || self.has_written(snapshot));
        self.manifest(snapshot).is_ok_and(is_open)
    }

    fn has_written(&self, snapshot: &Snapshot) -> bool {
        self.manifest(snapshot).is_ok_and(|it| it.writer == self.writer(&snapshot.node).name)
    }

    fn manifest(&self, snapshot: &Snapshot) -> Result<Manifest, Error> {
        let catalog = &self.backup.catalog;
        let read = || catalog.manifest(&snapshot.node, &snapshot.manifest);

        // Another replica may have committed the snapshot a moment ago.
        Manifest::from_json(&read().or_else(|_| catalog.now().and_then(|_| read()))?)
    }

    fn execute(&mut self, request: Request) -> io::Result<Reply> {
        let backup = Arc::clone(&self.backup);
        let hides_roots =
            matches!(&request, Request::List { of, .. } if !self.may_read_all(&of.node));
        let Server { call, sink, source, .. } = self;
        match request {
            Request::Begin { node, is_directory } => {
                let origin = if is_directory { Origin::Directory } else { Origin::Writer };
                self.sink = Some(backup.begin_stream(&node, origin, self.writer(&node))?);
            }
            Request::Write { offset, data } => {
                let sink = sink.as_mut().ok_or(Errno::BADF)?;
                wait_with_keepalive(call, |done| sink.write(offset, data, done))?;
            }
            Request::MarkSuspect(reason) => sink.as_mut().ok_or(Errno::BADF)?.doubt(&reason),
            Request::Finish => {
                let sink = sink.take().ok_or(Errno::BADF)?;
                return wait_with_keepalive(call, |done| sink.finish(done)).map(Reply::Kept);
            }
            Request::LatestStream { node } => {
                let newest = backup.only_stream(&node)?;
                return Ok(Reply::Snapshot(
                    Snapshot { node, manifest: newest.name() },
                    newest.bytes,
                ));
            }
            Request::Open { of, file: None } => *source = Some(backup.open_stream(&of)?),
            Request::Open { of, file: Some(file) } => {
                *source = Some(SnapshotStore::open(&*backup, &of, &file)?);
            }
            Request::Read { offset, length } => {
                let source = source.as_ref().ok_or(Errno::BADF)?;
                if offset >= source.size() {
                    return Ok(Reply::Data(Vec::new()));
                }
                let length = length.min(READ_BYTES_MAX);
                return wait_with_keepalive(call, |done| source.read(offset, length, done))
                    .map(Reply::Data);
            }
            Request::List { of, directory } => {
                let listing =
                    run_with_keepalive(call, move || backup.list(&of, directory.as_ref()))?;
                for part in listing.chunks(ENTRIES_PER_FRAME) {
                    let shown = part.iter().filter(|it| !hides_roots || !is_only_for_root(it));
                    call.send(&Reply::Entries(shown.cloned().collect()))?;
                }
            }
            Request::Control { node, file, text } => {
                wait_with_keepalive(call, |done| backup.order(&node, &file, &text, done))?;
            }
            Request::ReportSuspect { of, reason: why } => run_with_keepalive(call, move || {
                backup.doubt(&of.node, &of.manifest, &why);
                Ok(())
            })?,
        }
        Ok(Reply::Done)
    }
}

fn is_only_for_root(entry: &SnapshotEntry) -> bool {
    let needed = if entry.kind == Kind::Directory { 0o5 } else { 0o4 };
    let of_users = if entry.gid == 0 { entry.mode } else { entry.mode | entry.mode >> 3 };
    entry.uid == 0 && of_users & needed != needed
}

/// Starts an asynchronous operation and waits for its result, sending keep-alives meanwhile.
fn wait_with_keepalive<T: Send + 'static>(
    call: &mut Call,
    begin: impl FnOnce(StreamDone<T>),
) -> io::Result<T> {
    let (sender, receiver) = bounded(1);
    begin(Box::new(move |outcome| drop(sender.send(outcome))));
    keepalive::await_result(call, &Reply::KeepAlive, &receiver)?
}

/// Runs blocking `work` on a new thread and waits for it, sending keep-alives meanwhile.
fn run_with_keepalive<T: Send + 'static>(
    call: &mut Call,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    wait_with_keepalive(call, |done| {
        drop(threads::spawn_child("backup call", move || done(work())))
    })
}
