//! Tracks the exit status of a stream's producers: its writers, and the processes upstream of them
//! in a pipeline.
//!
//! A command group in a pipeline (`(a; b) | gzip`) counts as one producer, with the status of its
//! shell. A process that exited before the stream was opened is not detected. A producer whose
//! status cannot be learned makes the snapshot suspect, unless the mount has the option
//! `trust_producers`.

use crate::procfs::ancestry::Member;
use crate::procfs::exit_status::{ExitState, TrackedProcess};
use crate::procfs::pipes::{self, Pipe};
use crate::procfs::programs::Trait;
use crate::procfs::shells::is_shell;
use crate::procfs::{self, fd_scan, hidden, processes};
use crate::tree::Ino;
use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

/// Maximum number of producers tracked at once. Each uses a descriptor.
const RUNNING_MAX: usize = 64;
/// Maximum number of failures reported.
const FAILURES_MAX: usize = 5;
/// How long a close waits for producers that have closed their output but not exited.
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// How long after the close a producer's failure is still attributed to the stream.
const POST_CLOSE_WAIT: Duration = Duration::from_secs(5);
/// The exit code with which a shell reports a child killed by SIGPIPE.
const SIGPIPE_CODE: i32 = 128 + libc::SIGPIPE;

/// The running producers of one stream, and the failures of those that have exited.
#[derive(Default)]
pub struct Producers {
    running: Vec<Producer>,
    /// The pipes that have already been traced.
    pipes: BTreeSet<Pipe>,
    failures: Vec<String>,
    /// The reason why a failure may have gone unnoticed.
    unverified: Option<String>,
    /// Whether `unverified` is ignored.
    is_trusting: bool,
}

struct Producer {
    process: TrackedProcess,
    name: String,
    /// The pipe through which it feeds another producer, or `None` if it writes the stream
    /// directly.
    pipe: Option<Pipe>,
    /// Whether it produces the data on its standard output.
    uses_stdout: bool,
}

impl Producers {
    /// Starts tracking with the processes upstream of the opener, which may become the writer.
    pub fn opened_by(opener: Option<u32>) -> Producers {
        let mut producers = Producers::default();
        opener.into_iter().for_each(|process| producers.trace(process));
        // A shell's children may not have connected their pipes yet, so a write traces again.
        producers.pipes.clear();
        producers
    }

    /// Sets whether a producer with an unknown exit status counts as successful.
    pub fn set_trusting(&mut self, is_trusting: bool) {
        self.is_trusting = is_trusting;
    }

    /// Tracks a process at its first write to the stream. Call it before replying to that write.
    pub fn written_by(&mut self, process: u32, stream: Ino) {
        let uses_stdout = fd_scan::descriptor(process, 1).is_some_and(|info| {
            fd_scan::is_for_writing(&info)
                && processes::field(&info, "ino:").is_some_and(|ino| ino.parse() == Ok(stream.0))
        });
        self.trace(process);
        // Without access to its descriptors, a shell that moves on to other commands cannot be
        // recognized.
        if procfs::descriptors(process).is_ok() || !is_shell(process) {
            self.track(process, None, uses_stdout);
        }
        // With `tar czf`, the writer is a compressor that tar started, possibly through a shell.
        for tar in Member::lineage(process).skip(1).take(3).filter(|it| it.is(Trait::Archiver)) {
            self.track(tar.id, None, false);
        }
    }

    /// Tracks all processes upstream of `process` in its pipeline.
    pub fn trace(&mut self, process: u32) {
        if hidden::is_hidden(process) {
            self.unverified.get_or_insert(format!("hidepid hides process {process}"));
        } else if pipes::has_untraceable_input(process) {
            let reason = format!("process {process} reads a pipe, and tracing it needs Linux 5.14");
            self.unverified.get_or_insert(reason);
        }
        let mut readers = vec![process];
        while let Some(reader) = readers.pop() {
            let Some(pipe) = pipes::stdin_pipe(reader).filter(|pipe| self.pipes.insert(*pipe))
            else {
                continue;
            };
            let upstream = pipes::upstream_writers(pipe, reader);
            let is_part_of_group = |feeder: u32| {
                processes::with_ancestors(feeder).skip(1).any(|above| upstream.contains(&above))
            };
            for &feeder in upstream.iter().filter(|&&feeder| !is_part_of_group(feeder)) {
                self.track(feeder, Some(pipe), pipe.is_output_of(feeder));
            }
            readers.extend(upstream);
        }
    }

    fn track(&mut self, process: u32, pipe: Option<Pipe>, uses_stdout: bool) {
        self.collect_exited();
        if let Some(known) = self.running.iter_mut().find(|it| it.process.id == process) {
            (known.pipe, known.uses_stdout) = (pipe, uses_stdout);
            return;
        }
        if self.running.len() >= RUNNING_MAX {
            let reason = format!("more than {RUNNING_MAX} processes produced it at once");
            self.unverified.get_or_insert(reason);
            return;
        }
        match TrackedProcess::with_status(process) {
            Ok(tracked) => {
                let name = processes::name(process).unwrap_or_default();
                self.running.push(Producer { process: tracked, name, pipe, uses_stdout });
                // If it has already exited, its status may be readable only now.
                self.collect_exited();
            }
            Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
            Err(error) => {
                self.unverified.get_or_insert(format!("cannot watch process {process}: {error}"));
            }
        }
    }

    /// Removes the producers that have exited, and records their failures.
    fn collect_exited(&mut self) {
        let (failures, unverified) = (&mut self.failures, &mut self.unverified);
        self.running.retain_mut(|producer| match producer.process.fate() {
            ExitState::Ended(Some(status)) => {
                failures.extend(producer.failure(status));
                false
            }
            ExitState::Ended(None) => {
                unverified.get_or_insert(producer.unknown_exit_message());
                false
            }
            ExitState::Lives => {
                // It may have been a forked shell before its `execve` when it was found.
                producer.name = processes::name(producer.process.id).unwrap_or_default();
                true
            }
        });
        failures.truncate(FAILURES_MAX);
    }

    /// Returns the reason why the stream may be incomplete, as known while `closer` is blocked in
    /// `close`. Waits briefly for producers whose output was read to the end.
    pub fn at_close(&mut self, closer: Option<u32>) -> Option<String> {
        self.collect_exited();
        self.running.retain(|producer| {
            let id = producer.process.id;
            // A producer that can still write was cut off by its reader (`head`), so its status is
            // irrelevant.
            let can_still_write = |pipe| !pipes::writers(pipe, vec![id]).is_empty();
            let is_shell = || producer.uses_stdout && has_other_output(id);
            !(producer.pipe.is_some_and(can_still_write) || is_shell())
        });
        let deadline = Instant::now() + CLOSE_WAIT;
        let waits_for_closer = |it: &Producer| {
            let mut ancestors = closer.into_iter().flat_map(processes::with_ancestors);
            it.pipe.is_none() && ancestors.any(|id| id == it.process.id)
        };
        for producer in
            self.running.iter().filter(|it| Some(it.process.id) != closer && !waits_for_closer(it))
        {
            let remaining = deadline.saturating_duration_since(Instant::now());
            producer.process.fate_within(remaining);
        }
        self.collect_exited();
        self.failure_reason()
    }

    /// Waits for the remaining producers after a successful close. Returns the reason why the
    /// stream may be incomplete.
    pub fn after_close(&mut self) -> Option<String> {
        let deadline = Instant::now() + POST_CLOSE_WAIT;
        while let Some(producer) = self.running.pop() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let ExitState::Ended(status) = producer.process.fate_within(remaining) else {
                continue;
            };
            let Some(status) = status else {
                self.unverified.get_or_insert(producer.unknown_exit_message());
                continue;
            };
            // A producer killed after the close had already finished its work.
            let is_killed = status.signal().is_some();
            let failure = producer.failure(status);
            self.failures.extend(failure.filter(|_| !is_killed));
        }
        self.failure_reason()
    }

    /// Returns the name of a direct writer that is still running.
    pub fn writer(&mut self) -> Option<String> {
        self.collect_exited();
        self.running.iter().find(|it| it.pipe.is_none()).map(|it| it.name.clone())
    }

    /// Returns a description of the failures so far, or of why they cannot be ruled out.
    pub fn failure_reason(&self) -> Option<String> {
        let unverified = || self.unverified.clone().filter(|_| !self.is_trusting);
        (!self.failures.is_empty()).then(|| self.failures.join("; ")).or_else(unverified)
    }
}

impl Producer {
    fn unknown_exit_message(&self) -> String {
        let (name, id) = (&self.name, self.process.id);
        format!("the kernel did not report how {name} (process {id}) ended; see `keepfs doctor`")
    }

    /// Describes the failure, or returns `None` for success. SIGPIPE is no failure for an upstream
    /// producer.
    fn failure(&self, status: ExitStatus) -> Option<String> {
        let had_no_reader =
            status.signal() == Some(libc::SIGPIPE) || status.code() == Some(SIGPIPE_CODE);
        if status.success() || had_no_reader && self.pipe.is_some() {
            return None;
        }
        let (name, id) = (&self.name, self.process.id);
        Some(format!("{name} (process {id}) {}", crate::cluster::streams::describe_failure(status)))
    }
}

/// Returns whether a process whose standard output led to the stream now has a different one. That
/// indicates a shell that has moved on, whose exit status is unrelated to the stream.
fn has_other_output(process: u32) -> bool {
    fd_scan::descriptor(process, 1).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::{Command, Stdio};

    /// Runs a pipeline whose last command is the writer. Returns the failure reported at the close,
    /// and the one reported after it.
    fn close(pipeline: &str) -> (Option<String>, Option<String>) {
        let directory = tempfile::tempdir().unwrap();
        let script = format!("{pipeline}; exit 0");
        let mut shell = Command::new("bash");
        shell.current_dir(directory.path()).args(["-c", &script]).stdin(Stdio::null());
        let mut shell = shell.spawn().unwrap();
        let here = |name: &str| directory.path().join(name);
        let read = || std::fs::read_to_string(here("writer")).ok()?.trim().parse::<u32>().ok();
        let writer = std::iter::from_fn(|| {
            std::thread::sleep(Duration::from_millis(5));
            Some(read())
        });
        let writer = writer.flatten().next().unwrap();
        let mut producers = Producers::opened_by(Some(writer));
        producers.written_by(writer, Ino(1));
        std::fs::write(here("go"), "").unwrap();
        while !here("closes").exists() {
            std::thread::sleep(Duration::from_millis(5));
        }
        let at_close = producers.at_close(Some(writer));
        std::fs::write(here("closed"), "").unwrap();
        shell.wait().unwrap();
        (at_close, producers.after_close())
    }

    const WAIT: &str = "until [ -e go ]; do sleep 0.01; done";

    fn writer(reads: &str, ends: &str) -> String {
        format!(
            "bash -c 'echo $$ > writer; {reads}; touch closes
             until [ -e closed ]; do sleep 0.01; done; {ends}'"
        )
    }

    #[test]
    fn a_producer_beyond_the_limit_leaves_the_stream_unverified() {
        let start = |_| Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let mut writers = Vec::from_iter((0..=RUNNING_MAX).map(start));

        let mut producers = Producers::default();
        for writer in &writers {
            assert_eq!(producers.failure_reason(), None);
            producers.track(writer.id(), None, false);
        }

        assert!(producers.failure_reason().unwrap().contains("more than 64 processes"));
        writers.iter_mut().for_each(|writer| drop(writer.wait()));
    }

    #[test]
    fn a_failure_in_any_pipeline_stage_is_reported() {
        // Once a line has arrived, every stage has connected its pipes.
        let last = format!("{{ read -r _; exec {}; }}", writer("cat > /dev/null", "exit 0"));
        let (fault, _) = close(&format!("(echo x; {WAIT}; exit 3) | cat | cat | {last}"));
        let fault = fault.expect("the first stage failed");
        assert!(fault.ends_with("failed with exit code 3"), "{fault}");
        let (fault, _) = close(&format!("(echo x; {WAIT}; kill -9 $BASHPID) | {last}"));
        assert!(fault.unwrap().ends_with("was killed by signal 9"));
        let (fault, later) = close(&format!("(echo x; false; {WAIT}; (exit 4) || true) | {last}"));
        assert_eq!((fault, later), (None, None));
    }

    #[test]
    fn a_part_that_connects_its_input_late_is_traced_at_the_first_write() {
        let directory = tempfile::tempdir().unwrap();
        let script = format!(
            "mkfifo end closed; (read -r _ < end; exit 3) |
             {{ exec 9<&0 </dev/null; touch started; {WAIT}; exec <&9; touch connected; cat; }} |
             bash -c 'echo $$ > pid; mv pid writer; cat; touch closes; read -r _ < closed'"
        );
        let mut shell = Command::new("bash");
        shell.current_dir(&directory).args(["-c", &script]).stdin(Stdio::null());
        let mut shell = shell.spawn().unwrap();
        let here = |name: &str| directory.path().join(name);
        let wait_for = |name: &str| {
            while !here(name).exists() {
                std::thread::sleep(Duration::from_millis(5));
            }
        };
        ["started", "writer"].into_iter().for_each(wait_for);
        let writer = std::fs::read_to_string(here("writer")).unwrap().trim().parse().unwrap();
        let mut producers = Producers::opened_by(Some(writer));
        std::fs::write(here("go"), "").unwrap();
        wait_for("connected");
        producers.written_by(writer, Ino(1));
        std::fs::write(here("end"), "\n").unwrap();
        wait_for("closes");
        let fault = producers.at_close(Some(writer));
        std::fs::write(here("closed"), "\n").unwrap();
        shell.wait().unwrap();
        assert!(fault.or_else(|| producers.after_close()).unwrap().ends_with("exit code 3"));
    }

    #[test]
    fn a_producer_cut_off_by_its_reader_has_not_failed() {
        let last = writer("head -c 1000 > /dev/null", "exit 0");
        assert_eq!(close(&format!("yes | {last}")), (None, None));
        assert_eq!(close(&format!("(yes; exit 1) | {last}")), (None, None));
    }

    #[test]
    fn a_writer_may_fail_after_it_has_closed() {
        let last = writer(WAIT, "exit 2");
        let (fault, later) = close(&last);
        assert_eq!(fault, None);
        assert!(later.unwrap().ends_with("failed with exit code 2"));
    }
}
