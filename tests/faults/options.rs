//! The environment variables that control a run.

use crate::faults::injection::Kind;
use crate::support::{KEEPFS, seeds};
use std::env;
use std::path::PathBuf;
use std::time::Duration;

/// With the start and the final checks, a run then takes about three minutes.
const LONG_DURATION: Duration = Duration::from_secs(160);
const SHORT_DURATION: Duration = Duration::from_secs(40);

/// When a run stops injecting faults.
#[derive(Clone, Copy)]
pub enum Length {
    Time(Duration),
    Faults(usize),
}

pub struct Options {
    pub seed: u64,
    pub length: Length,
    /// The `keepfs` binary under test.
    pub program: PathBuf,
    pub kinds: Vec<Kind>,
    /// Multiplies the pauses of the clients on the mounts, so that more runs fit on a machine.
    pub pause_factor: u32,
    /// Keeps the history and the logs of a run that passes.
    pub keep: bool,
    /// The directory of an earlier run, whose history is checked in place of a new run.
    pub recheck: Option<PathBuf>,
}

impl Options {
    pub fn from_environment() -> Options {
        let seconds = seeds::variable("KEEPFS_TEST_FAULT_SECONDS").map(Duration::from_secs);
        let length = match (seeds::variable("KEEPFS_TEST_FAULTS"), seconds) {
            (Some(_), Some(_)) => panic!("set KEEPFS_TEST_FAULTS or ..._FAULT_SECONDS, not both"),
            (Some(count), None) => Length::Faults(count as usize),
            (None, seconds) => {
                Length::Time(seconds.unwrap_or(seeds::sized(SHORT_DURATION, LONG_DURATION)))
            }
        };
        let program = env::var("KEEPFS_TEST_PROGRAM").unwrap_or_else(|_| KEEPFS.to_owned());
        let program = std::fs::canonicalize(&program)
            .unwrap_or_else(|error| panic!("KEEPFS_TEST_PROGRAM={program}: {error}"));
        let kinds = match env::var("KEEPFS_TEST_FAULT_KINDS") {
            Ok(names) => names.split(',').map(parse_kind).collect(),
            Err(_) => Kind::MIX.to_vec(),
        };
        Options {
            seed: seeds::of_commit(),
            length,
            program,
            kinds,
            pause_factor: seeds::variable("KEEPFS_TEST_PAUSE_FACTOR").unwrap_or(1) as u32,
            keep: seeds::variable("KEEPFS_TEST_KEEP").is_some_and(|keep| keep != 0),
            recheck: env::var_os("KEEPFS_TEST_HISTORY").map(PathBuf::from),
        }
    }
}

fn parse_kind(name: &str) -> Kind {
    serde_json::from_value(name.into())
        .unwrap_or_else(|error| panic!("KEEPFS_TEST_FAULT_KINDS: {error}"))
}
