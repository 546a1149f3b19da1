//! An observer's access to the backups, through any replica that it can reach.

use super::cache::ReportCache;
use super::protocol::{NextChunk, Reply, Request, SERVICE};
use crate::backup_api::backups::{
    Annotated, Annotation, BackupError, Backups, CompareQuery, Comparison, Content, Download,
    FilePage, NodeList, Report, RestoreDone, SnapshotList,
};
use crate::backup_api::snapshots::Snapshot;
use crate::peers::rpc::call::{Call, Dial, Json};
use bincode::Decode;
use bytes::{Buf, Bytes};
use std::io::{self, Read};

/// Forwards each call to a replica.
pub(crate) struct RemoteBackups {
    dial: Dial,
    nodes: ReportCache<NodeList>,
    snapshots: ReportCache<SnapshotList>,
}

impl RemoteBackups {
    pub fn new(dial: Dial) -> RemoteBackups {
        RemoteBackups { dial, nodes: ReportCache::default(), snapshots: ReportCache::default() }
    }
}

impl Backups for RemoteBackups {
    fn nodes(&self) -> Result<Report<NodeList>, BackupError> {
        let dial = self.dial.clone();
        self.nodes.get("", move || fetch_report(&dial, &Request::Nodes))
    }

    fn snapshots(&self, node: &str) -> Result<Report<SnapshotList>, BackupError> {
        let (dial, request) = (self.dial.clone(), Request::Snapshots { node: node.into() });
        self.snapshots.get(node, move || fetch_report(&dial, &request))
    }

    fn files(&self, of: &Snapshot, path: &[u8], from: &[u8]) -> Result<FilePage, BackupError> {
        let request = Request::Files { of: of.clone(), path: path.into(), from: from.into() };
        receive(&mut open(&self.dial, &request)?)
    }

    fn compare(&self, query: &CompareQuery) -> Result<Comparison, BackupError> {
        receive(&mut open(&self.dial, &Request::Compare(query.clone()))?)
    }

    fn download(&self, of: &Snapshot, content: &Content) -> Result<Download, BackupError> {
        let request = Request::Download { of: of.clone(), content: content.clone() };
        let mut call = open(&self.dial, &request)?;
        let info = receive(&mut call)?;
        Ok(Download { info, reader: Box::new(Chunks { call, unread: Bytes::new() }) })
    }

    fn start(&self, node: &str, strategy: &str) -> Result<(), BackupError> {
        let request = Request::Start { node: node.into(), strategy: strategy.into() };
        receive(&mut open(&self.dial, &request)?)
    }

    fn restore(&self, _: &str, _: &str, done: RestoreDone) {
        done(Err(BackupError::Forbidden("on an observer, use `keepfs backup restore`".into())));
    }
}

fn open(dial: &Dial, request: &Request) -> Result<Call, BackupError> {
    let failed = |error| BackupError::Unavailable(format!("cannot reach a replica: {error}"));
    SERVICE.open(&**dial, request).map_err(failed)
}

fn fetch_report<T: Annotated + Decode<()>>(
    dial: &Dial,
    request: &Request,
) -> Result<Report<T>, BackupError> {
    let mut call = open(dial, request)?;
    let mut report: Report<T> = receive(&mut call)?;

    let Json::<Vec<Annotation>>(annotations) = call.receive().map_err(no_answer)?;
    for (place, annotation) in report.state.annotations().zip(annotations) {
        *place = annotation;
    }
    Ok(report)
}

fn no_answer(error: io::Error) -> BackupError {
    BackupError::Unavailable(format!("the replica did not answer: {error}"))
}

fn receive<T: Decode<()>>(call: &mut Call) -> Result<T, BackupError> {
    loop {
        match call.receive().map_err(no_answer)? {
            Reply::KeepAlive => {}
            Reply::Failed(error) => return Err(error),
            Reply::Done(value) => return Ok(value),
        }
    }
}

/// The bytes of a download. A lost connection is an error, never their end.
struct Chunks {
    call: Call,
    unread: Bytes,
}

impl Read for Chunks {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() {
            self.call.send(&NextChunk)?;
            let chunk = receive::<Vec<u8>>(&mut self.call);
            let chunk = chunk.inspect_err(|error| log::error!("backup: download failed: {error}"));
            self.unread = chunk.map_err(io::Error::other)?.into();
        }
        (&mut self.unread).reader().read(buffer)
    }
}
