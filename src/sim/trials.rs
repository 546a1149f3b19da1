//! The runs with which keepfs tests itself. The seed also chooses the kind of cluster.

pub use super::world::progress::run_slow_trial;
pub use crate::util::rules::Rule;

use super::{Report, SECOND, Settings, run, run_with_zookeeper};

/// Runs the simulation for `seed`. Consecutive seeds go through all kinds of clusters.
pub fn run_trial(seed: u64, keep_trace: bool) -> Report {
    let usual = Settings { keep_trace, ..Settings::default() };

    match seed % 8 {
        0 => run(seed, &usual),
        1 => run(seed, &Settings { replicas: 5, clients: 2, ..usual }),
        2 | 3 => run(seed, &Settings { observers: 4, clients: 2, ..usual }),
        4 => run(seed, &Settings { replicas: 5, observers: 2, clients: 1, ..usual }),
        5 => run(seed, &Settings { sleepers: true, clients: 2, length: 30 * SECOND, ..usual }),
        _ => run_with_zookeeper(seed, &Settings { clients: 1, length: 25 * SECOND, ..usual }).0,
    }
}
