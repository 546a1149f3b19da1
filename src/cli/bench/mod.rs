//! `keepfs debug bench`: measures the latency of file operations in a directory, from one process.

mod watch;

use super::print;
use crate::admin::find_mount;
use crate::config::Span;
use crate::daemon::signals;
use crate::error::Error;
use crate::util::random;
use crate::util::threads;
use crossbeam_channel::{Receiver, unbounded};
use rustix::fs::{FlockOperation, flock};
use serde::Serialize;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Measure the latency of creating, writing, reading, renaming and locking files.
///
/// Repeats each operation for a fixed time, one call at a time, except for the contended lock.
/// Works in a temporary subdirectory of DIR and removes it afterwards, even if interrupted. DIR can
/// be on any filesystem.
#[derive(clap::Args)]
#[command(subcommand_negates_reqs = true)]
#[command(after_help = "\
Examples:
  keepfs debug bench /keep
  keepfs debug bench locks /keep
  keepfs debug bench --json --each 10s /keep > figures.json
  keepfs debug bench --watch /tmp/play/b /tmp/play/a    # two mounts of a playground")]
pub struct Args {
    #[command(subcommand)]
    only: Option<Suite>,
    /// Directory to measure in.
    #[arg(required = true)]
    dir: Option<PathBuf>,
    /// Same as --watch.
    #[arg(conflicts_with = "watch")]
    other: Option<PathBuf>,
    /// Repeat each operation for a tenth of the default time; the results are noisier.
    #[arg(long, global = true, conflicts_with = "each")]
    quick: bool,
    /// Also measure appending to a plain file in DIR with fdatasync, for comparison. Give a
    /// directory on the disk that holds the replica's log.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Time to spend on each operation.
    #[arg(
        long,
        visible_alias = "duration",
        global = true,
        value_name = "DURATION",
        default_value = "2s"
    )]
    each: Span,
    /// Also measure the delay until a write causes an inotify event in OTHER, which is DIR seen
    /// through another mount on this host.
    #[arg(long, value_name = "OTHER")]
    watch: Option<PathBuf>,
    /// Print JSON instead of a table.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(clap::Subcommand)]
enum Suite {
    /// Measure only `flock`: uncontended, and with eight contenders.
    #[command(after_help = "Examples:\n  keepfs debug bench locks --each 10s /keep")]
    Locks {
        /// Directory to measure in.
        dir: PathBuf,
    },
}

/// Maximum number of files to create, so that a fast run does not fill the tree.
const FILES_MAX: u64 = 10_000;
const DATA: [u8; 100] = [b'k'; 100];
/// Number of threads that compete for the lock in the [`HAND_OVER`] measurement.
const CONTENDERS: usize = 8;
const HAND_OVER: &str = "lock to the next of 8";
const WATCHED: &str = "write, watched";
const EVENT: &str = "its event elsewhere";

#[derive(Serialize)]
struct Report {
    keepfs: &'static str,
    dir: PathBuf,
    operations: Vec<Measurement>,
    /// Median time from the start of a write to its event in the other mount, divided by the median
    /// time of the write.
    #[serde(skip_serializing_if = "Option::is_none")]
    event_per_write: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<&'static str>,
}

/// Call count and latency of one operation. Times are in microseconds.
#[derive(Serialize)]
struct Measurement {
    operation: &'static str,
    count: usize,
    p50_us: f64,
    p99_us: f64,
    max_us: f64,
    per_second: f64,
}

pub fn run(args: &Args) -> Result<ExitCode, Error> {
    let watch = args.watch.as_ref().or(args.other.as_ref());
    if args.only.is_some() && watch.is_some() {
        return Err(Error::Configuration(
            "--watch measures writes and cannot be combined with `locks`".into(),
        ));
    }
    let stop = signals::stop_requests()?;
    let dir = args.only.as_ref().map(|Suite::Locks { dir }| dir).or(args.dir.as_ref());
    let dir = find_mount::absolute(dir.expect("clap requires a directory"))?;
    let each = if args.quick { args.each.0 / 10 } else { args.each.0 };
    let mut bench = Bench { each, stop: stop.clone(), measurements: Vec::new() };
    if let Some(disk) = &args.data_dir {
        let scratch = ScratchDir::new(disk)?;
        let measured = bench.disk(&scratch.0);
        scratch.remove()?;
        match measured {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                return Ok(ExitCode::FAILURE);
            }
            measured => measured.map_err(Error::file("measure in", disk))?,
        }
    }
    let scratch = ScratchDir::new(&dir)?;
    let watched = watch.map(|other| other.join(scratch.name()));
    let measured = match args.only {
        Some(Suite::Locks { .. }) => bench.locks(&scratch.0),
        None => bench.measure(&scratch.0, watched.as_deref()),
    };
    let removed = scratch.remove();
    match measured {
        // An interrupted run prints no results.
        Err(error) if error.kind() == io::ErrorKind::Interrupted => {
            removed?;
            return Ok(ExitCode::FAILURE);
        }
        measured => measured.map_err(Error::file("measure in", &dir))?,
    }
    removed?;
    let p50 = |name| bench.measurements.iter().find(|it| it.operation == name).map(|it| it.p50_us);
    let event_per_write = p50(EVENT).zip(p50(WATCHED)).map(|(event, write)| event / write);
    let keepfs = env!("BUILD_VERSION");
    let note = crate::cli::QUICK_BUILD_NOTE;
    let report = Report { keepfs, dir, operations: bench.measurements, event_per_write, note };

    let text = if args.json {
        report.json()
    } else {
        report.table() + &note.map(|note| format!("{note}\n")).unwrap_or_default()
    };
    print(text.as_bytes())?;
    Ok(ExitCode::SUCCESS)
}

/// A benchmark run and its results so far.
struct Bench {
    each: Duration,
    stop: Receiver<i32>,
    measurements: Vec<Measurement>,
}

impl Bench {
    /// Measures all operations in `dir`. `watched` is the same directory in another mount.
    fn measure(&mut self, dir: &Path, watched: Option<&Path>) -> io::Result<()> {
        let old_path = |number: u64| dir.join(format!("name-{number}"));
        let new_path = |number: u64| dir.join(format!("renamed-{number}"));
        let created = self.repeat("create", FILES_MAX, |number| {
            File::options().write(true).create_new(true).open(old_path(number)).map(drop)
        })?;

        let path = dir.join("file");
        let file = File::options().write(true).create_new(true).open(&path)?;
        self.repeat("write 100 B", u64::MAX, |_| file.write_all_at(&DATA, 0))?;
        let mut buffer = [0; DATA.len()];
        self.repeat("open, read, close", u64::MAX, |_| File::open(&path)?.read_exact(&mut buffer))?;
        self.locks(dir)?;
        if let Some(watched) = watched {
            progress(EVENT);
            let write = || file.write_all_at(&DATA, 0);
            let times = watch::measure(&watched.join("file"), self.each, &self.stop, write)?;
            self.measurements.push(Measurement::from_samples(WATCHED, times.writes));
            self.measurements.push(Measurement::from_samples(EVENT, times.events));
        }
        self.repeat("rename", created, |number| fs::rename(old_path(number), new_path(number)))?;
        Ok(())
    }

    /// Measures what a durable write costs without keepfs.
    fn disk(&mut self, dir: &Path) -> io::Result<()> {
        let mut file = File::create_new(dir.join("log"))?;
        let append = |_| file.write_all(&DATA).and_then(|()| file.sync_data());
        self.repeat("disk: append, sync", u64::MAX, append).map(drop)
    }

    /// Measures `flock`, first uncontended and then contended.
    fn locks(&mut self, dir: &Path) -> io::Result<()> {
        let path = dir.join("locked");
        let file = File::create_new(&path)?;
        self.repeat("flock, unlock", u64::MAX, |_| {
            flock(&file, FlockOperation::LockExclusive)?;
            Ok(flock(&file, FlockOperation::Unlock)?)
        })?;
        self.contend(&path)
    }

    /// Measures the time between successive grants of a lock that always has waiters.
    fn contend(&mut self, path: &Path) -> io::Result<()> {
        progress(HAND_OVER);
        let (end, (sender, receiver)) = (Instant::now() + self.each, unbounded());
        for number in 0..CONTENDERS {
            let (file, sender) = (File::open(path)?, sender.clone());
            let take = move || -> io::Result<Instant> {
                flock(&file, FlockOperation::LockExclusive)?;
                let acquired_at = Instant::now();
                flock(&file, FlockOperation::Unlock)?;
                Ok(acquired_at)
            };
            let name = format!("contender {number}");
            threads::detach(
                &name,
                move || while sender.send(take()).is_ok() && Instant::now() < end {},
            )?;
        }
        drop(sender);
        let mut grant_times: Vec<Instant> = receiver.iter().collect::<io::Result<_>>()?;
        grant_times.sort_unstable();
        let nanos = grant_times.windows(2).map(|pair| (pair[1] - pair[0]).as_nanos() as u64);
        self.measurements.push(Measurement::from_samples(HAND_OVER, nanos.collect()));
        Ok(())
    }

    /// Times `step(0)`, `step(1)`, ... until the time is up or `max_calls` is reached, and returns
    /// the number of calls. Fails with `Interrupted` on a stop signal.
    fn repeat(
        &mut self,
        operation: &'static str,
        max_calls: u64,
        mut step: impl FnMut(u64) -> io::Result<()>,
    ) -> io::Result<u64> {
        progress(operation);
        let (begin, mut nanos) = (Instant::now(), Vec::new());
        while begin.elapsed() < self.each && (nanos.len() as u64) < max_calls {
            if self.stop.try_recv().is_ok() {
                return Err(io::ErrorKind::Interrupted.into());
            }
            let start = Instant::now();
            step(nanos.len() as u64)?;
            nanos.push(start.elapsed().as_nanos() as u64);
        }
        let count = nanos.len() as u64;
        self.measurements.push(Measurement::from_samples(operation, nanos));
        Ok(count)
    }
}

/// Prints the current operation if standard error is a terminal.
fn progress(operation: &str) {
    if io::stderr().is_terminal() {
        let _ = writeln!(io::stderr(), "{operation} ...");
    }
}

impl Measurement {
    fn from_samples(operation: &'static str, mut nanos: Vec<u64>) -> Measurement {
        nanos.sort_unstable();
        let percentile = |fraction: f64| {
            let index = (nanos.len().saturating_sub(1) as f64 * fraction).round() as usize;
            nanos.get(index).map_or(0.0, |nanos| *nanos as f64 / 1000.0)
        };
        let seconds = nanos.iter().sum::<u64>() as f64 / 1e9;
        Measurement {
            operation,
            count: nanos.len(),
            p50_us: percentile(0.5),
            p99_us: percentile(0.99),
            max_us: percentile(1.0),
            per_second: nanos.len() as f64 / seconds.max(1e-9),
        }
    }
}

impl Report {
    fn json(&self) -> String {
        serde_json::to_string_pretty(self).expect("a report always serializes") + "\n"
    }

    fn table(&self) -> String {
        let mut text = format!(
            "{:<20}{:>9}{:>12}{:>12}{:>12}{:>12}\n",
            "operation", "count", "p50 us", "p99 us", "max us", "per second"
        );
        for figure in &self.operations {
            text += &format!(
                "{:<20}{:>9}{:>12.1}{:>12.1}{:>12.1}{:>12.0}\n",
                figure.operation,
                figure.count,
                figure.p50_us,
                figure.p99_us,
                figure.max_us,
                figure.per_second
            );
        }
        if let Some(times) = self.event_per_write {
            text += &format!(
                "an event reaches the other mount after {times:.2} times the write's latency\n"
            );
        }
        text
    }
}

/// The temporary directory in which the benchmark runs.
struct ScratchDir(PathBuf);

impl ScratchDir {
    fn new(dir: &Path) -> Result<ScratchDir, Error> {
        let path = dir.join(format!("keepfs-bench-{}", random::suffix()?));
        fs::create_dir(&path).map_err(Error::file("create", &path))?;
        Ok(ScratchDir(path))
    }

    fn name(&self) -> &OsStr {
        self.0.file_name().unwrap_or_default()
    }

    fn remove(&self) -> Result<(), Error> {
        fs::remove_dir_all(&self.0).map_err(Error::file("remove", &self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_come_from_sorted_samples() {
        let figure = Measurement::from_samples("x", (1..=101).rev().map(|n| n * 1000).collect());
        assert_eq!((figure.p50_us, figure.p99_us, figure.max_us), (51.0, 100.0, 101.0));
        assert_eq!(Measurement::from_samples("x", Vec::new()).count, 0);
    }
}
