//! Logs the stalls of this replica's disk, and exchanges them with the other replicas.
//!
//! For as long as its disk is stalled, a replica keeps a call open to each peer and repeats its
//! report there. A report ends with its call, so a healthy cluster sends nothing. Reports only
//! inform operators: no decision of a replica depends on them.

use super::shared::Shared;
use crate::cluster::disk_stalls::DiskStall;
use crate::peers::identity::Role;
use crate::peers::rpc::call::{Call, Endpoint, Json};
use crate::tree::ReplicaId;
use crate::util::threads::{Shutdown, SpawnError};
use crossbeam_channel::Sender;
use log::{debug, info, warn};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const SERVICE: Endpoint<Json<DiskStall>, ()> = Endpoint::new("disk-stall", REPORT_TIMEOUT);
/// The time between two checks of a stalled disk, and between two reports.
const INTERVAL: Duration = Duration::from_millis(250);
/// How long a report counts if its sender falls silent.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed call.
const REDIAL_PAUSE: Duration = Duration::from_secs(2);

/// Starts to watch the local disk, and to accept the peers' reports.
pub(super) fn start(shared: &Arc<Shared>) -> Result<(), SpawnError> {
    let receiver = shared.clone();
    shared
        .services
        .peers
        .bulk()
        .offer(SERVICE.name, Arc::new(move |call| receive(&receiver, call)));

    shared.spawn("disk-watch", |shared| {
        while shared.threads.shutdown().recv(&shared.published.stalled).is_some() {
            if let Some(stall) = shared.disk_stall() {
                follow_stall(shared, &stall);
            }
        }
    })
}

/// Logs a stall, and has it reported until it ends or the node stops.
fn follow_stall(shared: &Arc<Shared>, stall: &DiskStall) {
    warn!("{stall}: a write to the log has not finished");
    let noticed = Instant::now();

    let mut reporters = BTreeMap::new();
    while shared.disk_stall().is_some() {
        let members = Vec::from_iter(shared.tree.read().members().iter().map(|member| member.id));
        for peer in members.into_iter().filter(|id| *id != shared.id) {
            reporters.entry(peer).or_insert_with(|| start_reporter(shared, peer));
        }
        if !shared.threads.shutdown().sleep(INTERVAL) {
            return;
        }
    }

    let seconds = stall.seconds + noticed.elapsed().as_secs();
    info!("the disk of {} ({}) works again after {seconds} s", stall.member, stall.data);
}

/// Reports to `peer` until the returned value is dropped. Each peer has its own thread, because a
/// dial can take seconds.
fn start_reporter(shared: &Arc<Shared>, peer: ReplicaId) -> Sender<()> {
    let (running, ended) = Shutdown::channel();
    let sender = shared.clone();
    let run = move || {
        while let Err(error) = report(&sender, peer, &ended) {
            debug!("cannot report the stalled disk to replica {peer}: {error}");
            if !ended.sleep(REDIAL_PAUSE) {
                return;
            }
        }
    };

    if let Err(error) = shared.threads.spawn_blocking("disk-report", run) {
        warn!("cannot report the stalled disk to replica {peer}: {error}");
    }
    running
}

fn report(shared: &Shared, peer: ReplicaId, ended: &Shutdown) -> io::Result<()> {
    let first = shared.disk_stall().ok_or_else(|| io::Error::other("the stall has ended"))?;
    let bulk = shared.services.peers.bulk();
    let mut call = SERVICE.open(|service| bulk.call(peer, service), &Json(first))?;

    while ended.sleep(INTERVAL) {
        if let Some(stall) = shared.disk_stall() {
            call.send(&Json(stall))?;
        }
    }
    Ok(())
}

/// Publishes a peer's reports until its call ends. A replica can only report its own disk.
fn receive(shared: &Shared, mut call: Call) -> io::Result<()> {
    let peer = call.subject()?;
    if peer.role != Role::Replica {
        return Err(io::Error::other(format!("{} is no replica, and has no log", peer.name)));
    }

    let stalls = &shared.published.peer_stalls;
    while let Ok(Json(stall)) = SERVICE.accept(&mut call)
        && stall.member == peer.name
    {
        stalls.lock().insert(peer.name.clone(), stall);
    }

    stalls.lock().remove(&peer.name);
    Ok(())
}
