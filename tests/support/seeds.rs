//! Seeds for property tests: fixed ones, and in `tests/run --long` one derived from the commit.
//!
//! So CI runs the cases that the developer ran, and each long run tries new ones. `KEEPFS_SEED=N`
//! replaces the commit's seed. The library's unit tests include this file, so it stands alone.
//!
//! These variables lengthen or vary a test. Their defaults are in parentheses.
//!
//! - `KEEPFS_SIM_SEEDS=1000`, for `simulator`: how many further fixed seeds the simulator plays
//! - `SEEDS=1000`, for `replica::chaos`: how many fixed seeds of random faults (10)
//! - `PARSER_SEEDS=20000`, for `parsers`: how many fixed seeds damage each kind of input (300)
//! - `POSIX_SEEDS=200`, for `posix`: how many fixed seeds of 300 file operations (4)
//! - `SCRIPTS=10000`, for `generated_scripts`: how many shell scripts are compared with a local
//!   disk (60); raise `TEST_SECONDS` too
//! - `CALLS_SECONDS=3600`, for `random_calls`: how long to play seeds from the commit's on, in
//!   place of the fixed ones; raise `TEST_SECONDS` too
//! - `ZOOKEEPER_SEEDS=100`, for `zookeeper::differential`: how many fixed seeds of 1,000 requests
//!   (3)
//! - `KEEPFS_STATIC=PATH`, for `cluster::observers`: a build for musl, which the container runs
//!   without libraries
//! - `KEEPFS_TEST_SIZE=100`, for `backup::faults`: multiples of 10,000 files and of a stream of 200
//!   MB (1, also in CI); use `--release`
//! - `KEEPFS_TEST_KEEPER_MS=2500`, for `backup`: the reconciler's interval in ms (50). A long one
//!   exposes tests that do not wait for it.
//! - `KEEPFS_TEST_KILLS=100`, for `durability`: how often all replicas are killed (4)

use proptest::test_runner::{Config, RngSeed};
use std::io::Write;
use std::process::Command;
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

const OVERRIDE: &str = "KEEPFS_SEED";
/// Stands in for the commit's seed in the shorter tiers, and outside a git checkout.
const FALLBACK: u64 = 1;

/// Returns whether this is `tests/run --long`.
pub fn is_long() -> bool {
    std::env::var("TEST_TIER").is_ok_and(|tier| tier == "long")
}

/// Returns the size of a test: `long` for `tests/run --long`, and otherwise `short`.
pub fn sized<T>(short: T, long: T) -> T {
    if is_long() { long } else { short }
}

/// Returns the first 32 bits of the commit's id, or the override. The first call prints it.
pub fn of_commit() -> u64 {
    static SEED: OnceLock<u64> = OnceLock::new();
    *SEED.get_or_init(|| {
        let (seed, source) = match (variable(OVERRIDE), is_long().then(head).flatten()) {
            (Some(seed), _) => (seed, "the environment"),
            (None, Some(seed)) => (seed, "the commit"),
            (None, None) => (FALLBACK, "the fixed ones"),
        };
        // The harness would capture `eprintln!`, and hide it if the test passes.
        let line = format!("{OVERRIDE}={seed} (from {source})\n");
        let _ = std::io::stderr().write_all(line.as_bytes());
        seed
    })
}

/// Returns a seed that no earlier run has had, or the override, and prints it.
pub fn fresh() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is set");
    let seed = variable(OVERRIDE).unwrap_or(now.as_micros() as u64);

    let _ = std::io::stderr().write_all(format!("{OVERRIDE}={seed} (a new one)\n").as_bytes());
    seed
}

fn head() -> Option<u64> {
    let mut git = Command::new("git");
    let output = git.args(["-C", env!("CARGO_MANIFEST_DIR"), "rev-parse", "HEAD"]).output().ok()?;
    u64::from_str_radix(str::from_utf8(output.stdout.get(..8)?).ok()?, 16).ok()
}

/// Returns the number in an environment variable, or `None` if it is not set.
pub fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

/// Runs `test` with the commit's seed and with each fixed one.
///
/// Returns the results of the fixed seeds only. Assert coverage on those: what a single new seed
/// happens to reach varies.
pub fn each<T>(fixed: impl IntoIterator<Item = u64>, mut test: impl FnMut(u64) -> T) -> Vec<T> {
    let fixed = Vec::from_iter(fixed);
    if !fixed.contains(&of_commit()) {
        run(of_commit(), &mut test);
    }
    fixed.into_iter().map(|seed| run(seed, &mut test)).collect()
}

/// Returns the settings with which `proptest!` draws its cases from `seed`.
pub fn proptest_config(seed: u64) -> Config {
    let rng_seed = RngSeed::Fixed(seed);
    Config { cases: 128, rng_seed, failure_persistence: None, ..Config::default() }
}

/// Runs `test` with one seed. If it panics, prints how to replay the seed.
pub fn run<T>(seed: u64, test: impl FnOnce(u64) -> T) -> T {
    struct Running(u64);

    impl Drop for Running {
        fn drop(&mut self) {
            if std::thread::panicking() {
                eprintln!("to replay this failure, set {OVERRIDE}={}", self.0);
            }
        }
    }

    let _running = Running(seed);
    test(seed)
}
