//! Runs the deterministic cluster simulator on one or more seeds and prints the traces.
//!
//! ```text
//! cargo run --features sim --example simulate -- SEED [--replicas N] [--seeds COUNT] [--quiet]
//! ```

use clap::Parser;
use keepfs::sim::{Settings, run};
use std::io::{BufWriter, Write, stdout};
use std::process::ExitCode;

/// Simulates a whole cluster in one thread, deterministically from a seed.
#[derive(Parser)]
struct Arguments {
    /// The first seed.
    seed: u64,
    /// The number of consecutive seeds to run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// The number of replicas.
    #[arg(long, default_value_t = 3)]
    replicas: usize,
    /// The number of observers.
    #[arg(long, default_value_t = 0)]
    observers: usize,
    /// Inject no faults.
    #[arg(long)]
    faultless: bool,
    /// Simulate 40 seconds in which the only faults are pauses of lock holders' replicas.
    #[arg(long, conflicts_with = "faultless")]
    sleepers: bool,
    /// Print only the result, without the trace.
    #[arg(long)]
    quiet: bool,
}

fn main() -> std::io::Result<ExitCode> {
    let arguments = Arguments::parse();
    let settings = Settings {
        replicas: arguments.replicas,
        observers: arguments.observers,
        faults: !arguments.faultless,
        keep_trace: !arguments.quiet,
        sleepers: arguments.sleepers,
        ..Settings::default()
    };
    let length = if arguments.sleepers { 40_000_000_000 } else { settings.length };
    let settings = Settings { length, ..settings };
    let mut out = BufWriter::new(stdout().lock());
    let mut code = ExitCode::SUCCESS;
    for seed in arguments.seed..arguments.seed + arguments.seeds {
        let report = run(seed, &settings);
        for line in &report.lines {
            writeln!(out, "{line}")?;
        }
        writeln!(out, "seed {seed}: trace {:016x}, {:?}", report.trace, report.counts)?;
        for violation in &report.violations {
            code = ExitCode::FAILURE;
            writeln!(out, "VIOLATION {violation}")?;
        }
    }
    out.flush()?;
    Ok(code)
}
