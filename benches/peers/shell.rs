//! Compares bash's `echo x > f` with the plain system calls. No other host reads the file.

use super::measure::{Samples, repeat, run_concurrently};
use super::system::{DATA, System, WRITERS_MAX, check_read};
use std::io;
use std::process::{Command, Stdio};
use std::sync::Barrier;
use std::time::Duration;

/// The readers of other workloads do not reach this writer's file.
const WRITER: usize = WRITERS_MAX - 1;

/// Writes `$2` to the file `$1` for `$3` microseconds, and prints the nanoseconds of each write.
const SCRIPT: &str = r#"
    now=${EPOCHREALTIME/.}
    end=$((now + $3))
    while ((now < end)); do
        begun=$now
        echo -n "$2" > "$1"
        now=${EPOCHREALTIME/.}
        nanos+=" $(((now - begun) * 1000))"
    done
    echo "$nanos"
"#;

/// Replaces a file on a follower with `open`, `write` and `close`.
pub fn plain(system: &dyn System, length: Duration) -> io::Result<Samples> {
    repeat(system, vec![system.replacer(system.follower(), WRITER)], length)
}

/// Replaces the same file from bash.
pub fn bash(system: &dyn System, length: Duration) -> io::Result<Samples> {
    let file = system.file(system.follower(), WRITER).expect("the system has a mount");
    let mut command = Command::new("bash");
    command.env("LC_ALL", "C").stderr(Stdio::inherit()).args(["-ec", SCRIPT, "bash"]).arg(&file);
    command.arg(&*String::from_utf8_lossy(&DATA)).arg(length.as_micros().to_string());

    let begin = Barrier::new(2);
    let work = |mut command: Command| {
        begin.wait();
        let output = command.output()?;
        if !output.status.success() {
            return Err(io::Error::other(format!("bash failed: {}", output.status)));
        }

        let nanos = String::from_utf8_lossy(&output.stdout);
        nanos.split_whitespace().map(|word| word.parse().map_err(io::Error::other)).collect()
    };
    let samples = run_concurrently(system, vec![command], work, &begin)?;

    check_read(&std::fs::read(file)?)?;
    Ok(samples)
}
