//! Counts the leases that end in rolling restarts on a busy machine.
//!
//! A light observer gives up its session when its lease ends, so the census finds each such end.

use super::system::Keepfs;
use super::worker::{Census, Worker};
use super::{SESSION_TIMEOUT, cpu};
use std::process::ExitCode;
use std::thread;

pub fn run(mut keepfs: Keepfs, workers: &mut [Worker], runs: usize) -> ExitCode {
    // These threads end with the process.
    for _ in 0..thread::available_parallelism().unwrap().get() {
        thread::spawn(|| {
            loop {
                std::hint::black_box(());
            }
        });
    }

    let mut census = Census::default();
    for run in 1..=runs {
        (0..3).for_each(|replica| keepfs.restart(replica));
        thread::sleep(SESSION_TIMEOUT);

        census = super::census(workers);
        println!("after run {run}: {} leases have ended; load {}", census.lost, cpu::load());
    }
    if census.lost == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
