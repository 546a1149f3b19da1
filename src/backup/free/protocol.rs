//! The call with which one replica has another take a step of `keepfs backup free`.

use super::steps::{self, Outcome, Request};
use crate::backup::access::Denial;
use crate::backup::transfer::peers::Peer;
use crate::backup::{Backup, keepalive};
use crate::peers::identity::Role;
use crate::peers::rpc::bulk::Bulk;
use crate::peers::rpc::call::{Call, Endpoint, Json};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// `None` is a keep-alive.
const SERVICE: Endpoint<Json<Request>, Option<Json<Outcome>>> =
    Endpoint::new("backup-free", Duration::from_secs(20));

/// Registers the service. It serves calls until `backup` is dropped.
pub fn register_service(bulk: &Bulk, backup: &Arc<Backup>) {
    let backup = Arc::downgrade(backup);
    let service = move |mut call| backup.upgrade().map_or(Ok(()), |it| serve(&it, &mut call));
    bulk.offer(SERVICE.name, Arc::new(service));
}

fn serve(backup: &Backup, call: &mut Call) -> io::Result<()> {
    if call.subject()?.role != Role::Replica {
        return Err(Denial::ReplicasOnly.into());
    }

    let Json(request) = SERVICE.accept(call)?;
    let outcome = keepalive::run(call, &None::<Json<Outcome>>, || steps::take(backup, &request))?;
    call.send(&Some(Json(outcome)))
}

pub fn call(bulk: &Bulk, peer: &Peer, request: Request) -> Outcome {
    let ask = || -> io::Result<Outcome> {
        let mut call = SERVICE.open(|service| bulk.call(peer.id, service), &Json(request))?;
        loop {
            if let Some(Json(outcome)) = call.receive()? {
                return Ok(outcome);
            }
        }
    };
    ask().unwrap_or_else(|error| Err(format!("it is unreachable, or not upgraded yet: {error}")))
}
