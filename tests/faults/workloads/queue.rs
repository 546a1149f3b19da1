//! A directory of the role `queue`, with producers and with workers that end while they hold a job.

use super::client::Client;
use super::process::Role;
use crate::faults::history::{Claim, Enqueue, Finish};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

pub const DRAFTS: &str = "run/drafts";
pub const QUEUE: &str = "run/queue";
pub const CLAIMED: &str = "run/claimed";
/// How often one worker process looks for a job.
const WORKER_TURNS: usize = 12;

pub fn produce(client: &Client) {
    let job = client.unique();
    let draft = client.path(&format!("{DRAFTS}/{job}"));
    client.call(Enqueue { job }, |_| {
        File::create_new(&draft)?;
        fs::rename(&draft, client.path(&format!("{QUEUE}/{job}")))
    });
}

pub fn run_worker(client: &Client) {
    let mut worker = client.assignment.with_role(Role::QueueWorker);
    worker.stage.seed = client.roll(usize::MAX) as u64;
    assert!(worker.command().status().unwrap().success(), "a queue worker failed");
}

/// Ends at the first failure of a claimed job, and sometimes on purpose: the job must then return
/// to the queue (R4).
pub fn work(client: &Client) {
    for _ in 0..WORKER_TURNS {
        sleep(Duration::from_millis(client.roll(600) as u64));
        let jobs = list_jobs(&client.path(QUEUE)).unwrap_or_default();
        if jobs.is_empty() {
            continue;
        }
        // All workers choose among the oldest jobs, so that they compete.
        let (job, claim) = (jobs[client.roll(jobs.len().min(2))], client.unique());
        let queued = client.path(&format!("{QUEUE}/{job}"));
        let claimed = client.path(&format!("{CLAIMED}/{job}.{claim}"));
        if !client.call(Claim { job, claim }, |_| fs::rename(&queued, &claimed)) {
            continue;
        }
        sleep(Duration::from_millis(client.roll(200) as u64));
        if client.roll(8) == 0 || !client.call(Finish { job, claim }, |_| fs::remove_file(&claimed))
        {
            return;
        }
    }
}

/// Returns the jobs in [`QUEUE`] or [`CLAIMED`], oldest first.
pub fn list_jobs(directory: &Path) -> io::Result<Vec<u64>> {
    let mut jobs = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        jobs.push(name.split('.').next().and_then(|job| job.parse().ok()).expect(&name));
    }
    jobs.sort_unstable();
    Ok(jobs)
}
