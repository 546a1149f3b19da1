//! Serves the calls of observers, with the restrictions that their mounts have.

use super::protocol::{NextChunk, Reply, Request, SERVICE};
use crate::backup::access::{Action, Caller, NodeAction};
use crate::backup::run::requests::forwarded::RUN;
use crate::backup::{Backup, keepalive};
use crate::backup_api::backups::{Annotated, BackupError, Backups, Content, Report};
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::{Call, Json};
use bincode::Encode;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

/// An observer that asks for nothing for this long loses its download.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const CHUNK_BYTES: u64 = 1 << 20;

/// Registers the service. It serves calls until `backup` is dropped.
pub fn register_service(bulk: &Bulk, backup: &Arc<Backup>) {
    let backup = Arc::downgrade(backup);
    let service = move |mut call| backup.upgrade().map_or(Ok(()), |it| serve(&it, &mut call));
    bulk.offer_to_all(SERVICE.name, Arc::new(service));
}

fn serve(backup: &Backup, call: &mut Call) -> io::Result<()> {
    call.set_timeout(Some(IDLE_TIMEOUT))?;
    let request = call.receive()?;
    if let Err(error) = authorize(backup, &Caller::of(call)?, &request) {
        return call.send(&Reply::<()>::Failed(error));
    }
    match request {
        Request::Nodes => answer_report(call, || backup.nodes()),
        Request::Snapshots { node } => answer_report(call, || backup.snapshots(&node)),
        Request::Files { of, path, from } => answer(call, || backup.files(&of, &path, &from)),
        Request::Compare(query) => answer(call, || backup.compare(&query)),
        Request::Start { node, strategy } => {
            answer(call, || Backups::start(backup, &node, &strategy))
        }
        Request::Download { of, content } => {
            let mut reader = None;
            answer(call, || {
                let download = backup.download(&of, &content)?;
                reader = Some(download.reader);
                Ok(download.info)
            })?;
            reader.map_or(Ok(()), |mut reader| send_chunks(call, &mut reader))
        }
    }
}

fn authorize(backup: &Backup, caller: &Caller, request: &Request) -> Result<(), BackupError> {
    let action = match request {
        Request::Nodes => Action::Inspect,
        Request::Snapshots { node } => Action::InspectNode(node),
        Request::Start { node, strategy } => {
            Action::OnNode(node, NodeAction::Control { file: RUN, text: strategy })
        }
        Request::Download { of, content: Content::Stream } => {
            Action::OnNode(&of.node, NodeAction::ReadStream)
        }
        Request::Files { of, .. } | Request::Download { of, .. } => {
            Action::OnNode(&of.node, NodeAction::ReadFiles)
        }
        Request::Compare(query) => Action::OnNode(&query.old.node, NodeAction::ReadFiles),
    };

    let verdict = backup.authorize(&*backup.scheduled_dir()?.0, caller, action);
    verdict.map_err(|denial| BackupError::Forbidden(denial.to_string()))
}

fn send_chunks(call: &mut Call, reader: &mut (dyn Read + Send)) -> io::Result<()> {
    while let Ok(NextChunk) = call.receive() {
        answer(call, || {
            let mut chunk = Vec::new();
            let read = reader.take(CHUNK_BYTES).read_to_end(&mut chunk);
            read.map(|_| chunk).map_err(|error| BackupError::Unavailable(error.to_string()))
        })?;
    }
    Ok(())
}

fn answer_report<T: Annotated + Encode + Send>(
    call: &mut Call,
    load: impl FnOnce() -> Result<Report<T>, BackupError> + Send,
) -> io::Result<()> {
    let mut annotations = Vec::new();
    answer(call, || {
        let mut report = load()?;
        annotations.extend(report.state.annotations().map(std::mem::take));
        Ok(report)
    })?;

    // After a failure, the observer has already closed the connection.
    _ = call.send(&Json(annotations));
    Ok(())
}

/// Runs `work` on another thread and sends its result, with keep-alives until then.
fn answer<T: Encode + Send>(
    call: &mut Call,
    work: impl FnOnce() -> Result<T, BackupError> + Send,
) -> io::Result<()> {
    let result = keepalive::run(call, &Reply::<T>::KeepAlive, work)?;
    call.send(&result.map_or_else(Reply::Failed, Reply::Done))
}
