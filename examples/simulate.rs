//! Runs the deterministic cluster simulator on one or more seeds and prints the traces.
//!
//! ```text
//! cargo run --features sim --example simulate -- SEED [--replicas N] [--seeds COUNT] [--quiet]
//! cargo run --features sim --example simulate -- SEED --trials [--without RULE] [--seconds N]
//! cargo run --features sim --example simulate -- SEED --slow [--without RULE] [--seconds N]
//! ```

use clap::Parser;
use keepfs::sim::trials::{Rule, run_slow_trial, run_trial};
use keepfs::sim::{Report, Settings, run};
use std::io::{BufWriter, Write, stdout};
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Simulates a whole cluster in one thread, deterministically from a seed.
#[derive(Parser)]
struct Arguments {
    /// The first seed.
    seed: u64,
    /// The number of consecutive seeds to run.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Run consecutive seeds for this long.
    #[arg(long, conflicts_with = "seeds")]
    seconds: Option<u64>,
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
    /// Let each seed choose the kind of cluster, as in the tests.
    #[arg(long, conflicts_with_all = ["replicas", "observers", "faultless", "sleepers"])]
    trials: bool,
    /// Let each seed choose slow disks and links, and assert progress.
    #[arg(long, conflicts_with_all = ["replicas", "observers", "faultless", "sleepers", "trials"])]
    slow: bool,
    /// Take out this rule.
    #[arg(long, value_name = "RULE", value_parser = parse_rule)]
    without: Option<Rule>,
    /// Print only the result, without the trace.
    #[arg(long)]
    quiet: bool,
}

fn parse_rule(name: &str) -> Result<Rule, String> {
    let rule = Rule::ALL.iter().find(|rule| format!("{rule:?}") == name);
    rule.copied().ok_or_else(|| format!("the rules are {:?}", Rule::ALL))
}

fn simulate(seed: u64, arguments: &Arguments) -> Report {
    if arguments.trials {
        return run_trial(seed, !arguments.quiet);
    }
    if arguments.slow {
        return run_slow_trial(seed, !arguments.quiet);
    }

    let settings = Settings {
        replicas: arguments.replicas,
        observers: arguments.observers,
        faults: !arguments.faultless,
        keep_trace: !arguments.quiet,
        sleepers: arguments.sleepers,
        ..Settings::default()
    };
    let length = if arguments.sleepers { 40_000_000_000 } else { settings.length };
    run(seed, &Settings { length, ..settings })
}

fn main() -> std::io::Result<ExitCode> {
    let arguments = Arguments::parse();
    let started = Instant::now();
    let is_due = |seed: &u64| match arguments.seconds {
        Some(seconds) => started.elapsed() < Duration::from_secs(seconds),
        None => seed - arguments.seed < arguments.seeds,
    };

    let mut out = BufWriter::new(stdout().lock());
    let mut code = ExitCode::SUCCESS;
    for seed in (arguments.seed..).take_while(is_due) {
        let result = catch_unwind(|| match arguments.without {
            Some(rule) => rule.without(|| simulate(seed, &arguments)),
            None => simulate(seed, &arguments),
        });
        let Ok(report) = result else {
            code = ExitCode::FAILURE;
            writeln!(out, "seed {seed}: panicked")?;
            continue;
        };

        for line in &report.lines {
            writeln!(out, "{line}")?;
        }
        writeln!(out, "seed {seed}: trace {:016x}, {:?}", report.trace, report.counts)?;
        for violation in &report.violations {
            code = ExitCode::FAILURE;
            writeln!(out, "VIOLATION {violation}")?;
        }
        out.flush()?;
    }
    out.flush()?;
    Ok(code)
}
