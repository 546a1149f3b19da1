//! Compares the CPU time of backups with Debian's `restic` and `borgbackup`.
//!
//! All programs process the same bytes in the same run, with zstd level 1. The figure is the CPU
//! time of the keepfs daemon, or of the other program and its children. The output is Markdown.
//!
//! `cargo bench --bench backup -- [DIR COMMAND]` backs up DIR, runs the shell COMMAND to change it,
//! and backs it up again. Without arguments it generates 0.5 GiB and changes 1 % of it.
//! `KEEPFS_TEST_PROGRAM=PATH` measures another binary.

#[path = "../speed/cpu.rs"]
#[allow(dead_code)]
mod cpu;
mod data;
mod programs;
#[path = "../../tests/support/mod.rs"]
mod support;

use programs::{Borg, Keepfs, Program, Restic};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The number of small snapshots. The first and last `COMPARED` of them are compared.
const SMALL: usize = 200;
const COMPARED: usize = 50;

fn main() -> io::Result<()> {
    assert!(support::can_mount(), "the benchmark needs a mount");
    let arguments: Vec<String> =
        std::env::args().skip(1).filter(|argument| !argument.starts_with("--")).collect();
    let scratch = tempfile::Builder::new().prefix("keepfs-backup-").tempdir()?;
    let (directory, change): (PathBuf, Box<dyn Fn() -> io::Result<()>>) = match &arguments[..] {
        [directory, command] => (directory.into(), Box::new(|| run("sh", &["-c", command]))),
        [] => {
            let directory = scratch.path().join("files");
            data::make(&directory)?;
            (directory.clone(), Box::new(move || data::change(&directory)))
        }
        _ => panic!("usage: backup [DIR COMMAND]"),
    };
    let load = cpu::load();
    let mut programs: Vec<Box<dyn Program>> = vec![Box::new(Keepfs::start(1)?)];
    match is_installed("restic") {
        true => programs.push(Box::new(Restic::start(scratch.path())?)),
        false => eprintln!("SKIPPED: restic needs Debian's package restic"),
    }
    match is_installed("borg") {
        true => programs.push(Box::new(Borg::start(scratch.path())?)),
        false => eprintln!("SKIPPED: borg needs Debian's package borgbackup"),
    }
    let names: Vec<_> = programs.iter().map(|program| program.name()).collect();
    println!("| CPU seconds | {} |\n|---|{}", names.join(" | "), "---|".repeat(names.len()));
    let row = |label: &str, programs: &mut [Box<dyn Program>], run: &Run| -> io::Result<f64> {
        let costs: Vec<f64> =
            programs.iter_mut().map(|program| run(&mut **program)).collect::<io::Result<_>>()?;
        let cells: Vec<String> = costs.iter().map(|cost| format!("{cost:.2}")).collect();
        println!("| {label} | {} |", cells.join(" | "));
        Ok(costs[0])
    };

    let before = pack(&directory, &scratch.path().join("before.tar"))?;
    let one = row("stream: full", &mut programs, &|program| program.stream(&before))?;
    row("stream: unchanged", &mut programs, &|program| program.stream(&before))?;
    row("directory: full", &mut programs, &|program| program.files(&directory, true))?;
    row("directory: unchanged", &mut programs, &|program| program.files(&directory, false))?;
    change()?;
    let after = pack(&directory, &scratch.path().join("after.tar"))?;
    row("stream: changed", &mut programs, &|program| program.stream(&after))?;
    row("stream: read back", &mut programs, &|program| program.read())?;
    row("directory: changed", &mut programs, &|program| program.files(&directory, false))?;
    drop(programs);
    println!("\nload {load} before, {} after\n", cpu::load());
    measure_replication(&before, one)?;
    measure_small_snapshots()
}

type Run<'a> = dyn Fn(&mut dyn Program) -> io::Result<f64> + 'a;

/// Prints the CPU cost of three replicas relative to `one`, the cost on a single replica.
fn measure_replication(stream: &Path, one: f64) -> io::Result<()> {
    let mut keepfs = Keepfs::start(3)?;
    let three = keepfs.stream(stream)?;
    let more = (three / one - 1.0) * 100.0;
    println!("a full stream on three replicas: {three:.2} s of CPU in all, {more:.0} % more");
    println!("peak resident memory, MiB: {:?}\n", keepfs.peak_resident_mib());
    Ok(())
}

/// Prints whether small snapshots get more expensive as the repository grows.
fn measure_small_snapshots() -> io::Result<()> {
    let mut keepfs = Keepfs::start(1)?;
    let scratch = tempfile::NamedTempFile::new()?;
    let mut costs = Vec::new();
    for number in 0..SMALL {
        std::fs::write(scratch.path(), format!("number {number}\n").repeat(1000))?;
        costs.push(keepfs.stream(scratch.path())? * 1000.0);
    }
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len() as f64;
    // Skip the first, which creates the repository.
    let (first, last) = (mean(&costs[1..=COMPARED]), mean(&costs[SMALL - COMPARED..]));
    println!("{SMALL} small snapshots: {first:.1} ms of CPU each at first, {last:.1} at last;");
    println!("{:.1} files each", keepfs.repository_files()? as f64 / SMALL as f64);
    Ok(())
}

/// Creates a tar archive of `directory` and returns its path.
fn pack(directory: &Path, archive: &Path) -> io::Result<PathBuf> {
    let (from, to) = (directory.to_string_lossy(), archive.to_string_lossy());
    run("tar", &["--sort=name", "-C", &from, "-cf", &to, "."])?;
    Ok(archive.to_owned())
}

fn run(program: &str, arguments: &[&str]) -> io::Result<()> {
    match Command::new(program).args(arguments).status()? {
        status if status.success() => Ok(()),
        status => Err(io::Error::other(format!("{program}: {status}"))),
    }
}

fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok()
}
