//! Reads the final state through one mount, after all other clients have ended.

use super::client::{Client, read_number};
use super::{backups, files, locks, queue};
use crate::faults::history::{AppendedFile, Content, FinalState, Host, Lock, Register, Snapshot};
use std::fs::{self, File};
use std::io;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long to retry while a claim has not returned or a snapshot is unreadable.
const SETTLING: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Retries after errors. The coordinator limits the time.
pub fn record_final_state(client: &Client) {
    for register in Register::ALL {
        while !files::read_register(client, register, true) {
            sleep(RETRY_PAUSE);
        }
    }
    let began = Instant::now();
    loop {
        match inspect(client) {
            Ok(state) if is_settled(&state) || began.elapsed() > SETTLING => {
                return client.recorder.record(state);
            }
            Ok(_) => {}
            Err(error) => eprintln!("the final state on {:?}: {error}", client.host()),
        }
        sleep(RETRY_PAUSE);
    }
}

fn is_settled(state: &FinalState) -> bool {
    let is_broken = |snapshot: &Snapshot| snapshot.is_complete && snapshot.stream.is_none();
    state.claimed.is_empty() && !state.snapshots.iter().any(is_broken)
}

fn inspect(client: &Client) -> io::Result<FinalState> {
    let barrier = || File::open(client.path(queue::QUEUE))?.sync_all();
    barrier()?;
    let claimed = queue::list_jobs(&client.path(queue::CLAIMED))?;
    // A claim that has just returned must show in the queue.
    barrier()?;
    let counter = |lock| read_number(&File::open(client.path(locks::counter_path(lock)))?);
    let node = Host((client.host().0 + 1) % Host::COUNT);
    Ok(FinalState {
        host: client.host(),
        file_counter: counter(Lock::File)?,
        ticket_counter: counter(Lock::Ticket)?,
        appended: appended_files(client)?,
        queued: queue::list_jobs(&client.path(queue::QUEUE))?,
        claimed,
        node,
        snapshots: snapshots(client, node)?,
    })
}

fn appended_files(client: &Client) -> io::Result<Vec<AppendedFile>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(client.path(files::APPENDS))? {
        let entry = entry?;
        let file = entry.file_name().to_string_lossy().parse().map_err(io::Error::other)?;
        let records = fs::read(entry.path())?.chunks(Content::BYTES).map(Content::decode).collect();
        found.push(AppendedFile { file, records });
    }
    Ok(found)
}

fn snapshots(client: &Client, node: Host) -> io::Result<Vec<Snapshot>> {
    // In a short run, a host may not have made its first backup.
    let directory = client.path(&backups::node_path(node)).join("snapshots");
    if !directory.try_exists()? {
        return Ok(Vec::new());
    }

    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') {
            continue;
        }
        let manifest = fs::read(entry.path().join("manifest"))?;
        let manifest: serde_json::Value = serde_json::from_slice(&manifest)?;
        let bytes = fs::read(entry.path().join("stream"));
        let bytes = bytes.inspect_err(|error| eprintln!("snapshot {name}: {error}"));
        let stream = bytes.ok().and_then(|bytes| backups::identify(&bytes));
        found.push(Snapshot { name, is_complete: manifest["state"] == "complete", stream });
    }
    Ok(found)
}
