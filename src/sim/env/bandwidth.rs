//! Links with a bandwidth. Each host has one, which its connections share in each direction.
//!
//! A connection keeps the order of its messages, and loses none. As between real replicas, urgent
//! messages have a connection of their own.

use crate::sim::{MILLISECOND, SECOND};
use std::collections::{BTreeMap, VecDeque};

/// The nanoseconds between two calls of [`Bandwidth::step`].
pub(crate) const STEP: u64 = 2 * MILLISECOND;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    pub from: usize,
    pub to: usize,
    pub is_urgent: bool,
}

#[cfg_attr(not(feature = "testing"), allow(dead_code, reason = "only slow trials have links"))]
pub(crate) struct Bandwidth<T> {
    /// By host.
    pub bytes_per_second: Vec<u64>,
    /// The nanoseconds from a message's last byte to its arrival.
    pub latency: u64,
    /// The connections that have something to send.
    queues: BTreeMap<Route, VecDeque<Unsent<T>>>,
}

struct Unsent<T> {
    bytes: u64,
    message: T,
}

impl<T> Bandwidth<T> {
    #[cfg(feature = "testing")]
    pub fn new(bytes_per_second: Vec<u64>, latency: u64) -> Bandwidth<T> {
        Bandwidth { bytes_per_second, latency, queues: BTreeMap::new() }
    }

    pub fn is_idle(&self) -> bool {
        self.queues.is_empty()
    }

    /// Queues a message. Returns `true` if the links were idle, and need steps from now on.
    pub fn send(&mut self, route: Route, bytes: u64, message: T) -> bool {
        let was_idle = self.is_idle();
        self.queues.entry(route).or_default().push_back(Unsent { bytes, message });
        was_idle
    }

    /// Drops what a host has not sent yet, because it has lost its power.
    #[cfg(feature = "testing")]
    pub fn drop_unsent(&mut self, host: usize) {
        self.queues.retain(|route, _| route.from != host);
    }

    /// Gives each connection its share of one [`STEP`], and returns the messages that are complete.
    pub fn step(&mut self) -> Vec<T> {
        let routes = Vec::from_iter(self.queues.keys().copied());
        let share = |host: usize, end: fn(&Route) -> usize| {
            let connections = routes.iter().filter(|route| end(route) == host).count() as u64;
            self.bytes_per_second[host] * STEP / SECOND / connections
        };

        let mut sent = Vec::new();
        for (route, queue) in &mut self.queues {
            let mut budget = share(route.from, |it| it.from).min(share(route.to, |it| it.to));
            while let Some(first) = queue.front_mut() {
                if first.bytes > budget {
                    first.bytes -= budget;
                    break;
                }
                budget -= first.bytes;
                sent.extend(queue.pop_front().map(|done| done.message));
            }
        }

        self.queues.retain(|_, queue| !queue.is_empty());
        sent
    }
}
