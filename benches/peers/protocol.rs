//! The workloads that need ZooKeeper's protocol: pipelined requests and watches.

use super::measure::{Samples, run_concurrently};
use super::support::zookeeper::{Client, Request};
use super::system::{DATA, SERVERS, System, WRITERS_MAX, check_read};
use super::zookeeper::path;
use std::collections::VecDeque;
use std::io;
use std::sync::Barrier;
use std::time::{Duration, Instant};

/// The most requests in flight on one connection. Applications have many sessions, not a few deep
/// pipelines.
const WINDOW_MAX: usize = 16;

#[derive(Clone, Copy)]
pub enum Mix {
    Writes,
    Reads,
    NineReadsPerWrite,
}

impl Mix {
    fn request(self, serial: usize) -> Request {
        let path = path(serial % WRITERS_MAX);
        match (self, serial % 10) {
            (Mix::Writes, _) | (Mix::NineReadsPerWrite, 9) => Request::set(&path, &DATA),
            _ => Request::get(&path),
        }
    }
}

/// Keeps `outstanding` requests in flight, divided among connections to all servers. A single one
/// goes to a follower.
pub fn pipeline(
    system: &dyn System,
    mix: Mix,
    outstanding: usize,
    length: Duration,
) -> io::Result<Samples> {
    let follower = system.follower();
    let requests = Vec::from_iter((0..10 * WRITERS_MAX).map(|serial| mix.request(serial)));
    let connections = outstanding.div_ceil(WINDOW_MAX).next_multiple_of(SERVERS).min(outstanding);
    let connect = |index: usize| {
        let client = system.zookeeper_client((follower + index) % SERVERS)?;
        Ok(Pipeline { client, window: (outstanding - index).div_ceil(connections) })
    };
    let all = (0..connections).map(connect).collect::<io::Result<Vec<_>>>()?;
    let begin = Barrier::new(all.len() + 1);
    let work = |pipeline: Pipeline| {
        begin.wait();
        pipeline.run(&requests, length)
    };
    run_concurrently(system, all, work, &begin)
}

struct Pipeline {
    client: Client,
    window: usize,
}

impl Pipeline {
    /// Repeats `requests` for `length`, and returns the nanoseconds that each one took.
    fn run(mut self, requests: &[Request], length: Duration) -> io::Result<Vec<u64>> {
        let (mut requests, mut sent) = (requests.iter().cycle(), VecDeque::new());
        let (mut now, mut nanos) = (Instant::now(), Vec::new());
        let end = now + length;
        loop {
            let room = if now < end { self.window - sent.len() } else { 0 };
            for request in requests.by_ref().take(room) {
                self.client.send(request);
                sent.push_back(now);
            }
            let Some(oldest) = sent.pop_front() else { return Ok(nanos) };
            if let Some(data) = self.client.receive()?.outcome?.data {
                check_read(&data)?;
            }
            now = Instant::now();
            nanos.push((now - oldest).as_nanos() as u64);
        }
    }
}

/// Measures the time from sending a write to one follower until the other delivers its event.
pub fn watch(system: &dyn System, length: Duration) -> io::Result<Samples> {
    let follower = system.follower();
    let connect = |offset| system.zookeeper_client((follower + offset) % SERVERS);
    let (watch, write) = (Request::exists(&path(0)).watched(), Request::set(&path(0), &DATA));
    let begin = Barrier::new(2);
    let work = |[mut writer, mut watcher]: [Client; 2]| {
        begin.wait();
        let (start, mut nanos) = (Instant::now(), Vec::new());
        while start.elapsed() < length {
            watcher.try_call(&watch)?;
            let sent = Instant::now();
            writer.send(&write);
            writer.flush()?;
            watcher.next_event()?;
            nanos.push(sent.elapsed().as_nanos() as u64);
            writer.receive()?.outcome?;
        }
        Ok(nanos)
    };
    run_concurrently(system, vec![[connect(0)?, connect(1)?]], work, &begin)
}
