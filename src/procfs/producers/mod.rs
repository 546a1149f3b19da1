//! Tracks the exit status of the producers of a file or a backup stream: its writers, and the
//! processes upstream of them. In `generate | sort > f`, `sort` ends well whatever `generate` does.
//!
//! A command group in a pipeline (`(a; b) | gzip`) counts as one producer, with the status of its
//! shell. A process that exited before the stream was opened is not detected. A producer whose
//! status cannot be learned makes the snapshot suspect, unless the mount has the option
//! `trust_producers`.

pub(crate) mod saved;

use crate::procfs::ancestry::Member;
use crate::procfs::exit_status::{ExitState, TrackedProcess};
use crate::procfs::pipes::{self, Pipe};
use crate::procfs::processes::Ending;
use crate::procfs::programs::Trait;
use crate::procfs::shells::is_shell;
use crate::procfs::{self, fd_scan, hidden, processes};
use crate::util::wait_status::describe_failure;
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
    /// The writers that have closed the output while their wait status was hidden.
    closers: Vec<TrackedProcess>,
    has_killed_closer: bool,
}

/// How a producer's data reaches the output, and so what counts as its failure.
#[derive(Clone, Copy, PartialEq)]
enum Route {
    /// It writes a stream itself.
    Direct,
    /// It feeds another producer of a stream through this pipe.
    Pipe(Pipe),
    /// It feeds this writer of a file. Only a kill counts, because `grep` and `diff` exit with 1
    /// after good output.
    Through { writer: u32, is_job: bool },
}

struct Producer {
    process: TrackedProcess,
    name: String,
    route: Route,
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
    pub fn written_by(&mut self, process: u32, stream: u64) {
        let uses_stdout = fd_scan::descriptor(process, 1).is_some_and(|info| {
            fd_scan::is_for_writing(&info)
                && processes::field(&info, "ino:").is_some_and(|ino| ino.parse() == Ok(stream))
        });
        self.trace(process);
        // Without access to its descriptors, a shell that moves on to other commands cannot be
        // recognized.
        if procfs::descriptors(process).is_ok() || !is_shell(process) {
            self.track(process, Route::Direct, uses_stdout);
        }
        // With `tar czf`, the writer is a compressor that tar started, possibly through a shell.
        for tar in Member::lineage(process).skip(1).take(3).filter(|it| it.is(Trait::Archiver)) {
            self.track(tar.id, Route::Direct, false);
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
                self.track(feeder, Route::Pipe(pipe), pipe.is_output_of(feeder));
            }
            readers.extend(upstream);
        }
    }

    /// Like [`Producers::trace`], for the writer of a file. It follows only what shells connect,
    /// because every save pays for it. Until it `has_written`, a shell may yet become a program.
    pub fn trace_commands(&mut self, writer: u32, has_written: bool) {
        let earlier = std::iter::successors(Some(writer), |it| pipes::previous_command(*it));
        for process in earlier.skip(1).flat_map(with_wrapped).take(RUNNING_MAX) {
            let parent = processes::with_ancestors(process).nth(1);
            let is_job = has_written && parent == Some(writer) && is_shell(writer);
            self.track(process, Route::Through { writer, is_job }, true);
        }
    }

    /// Forgets the living commands before a writer that exits, and so has read all that it wants.
    pub fn forget_commands_before(&mut self, exiting: u32) {
        self.running.retain(|it| {
            !matches!(it.route, Route::Through { writer, .. } if writer == exiting)
                || Ending::of(it.process.id) != Ending::Lives
        });
    }

    /// Describes a command of [`Producers::trace_commands`] that was killed. May block.
    pub fn killed_command(&mut self) -> Option<String> {
        for producer in self.running.iter().filter(|it| Ending::of(it.process.id).may_be_killed()) {
            producer.process.fate_within(CLOSE_WAIT);
        }

        self.collect_exited();
        self.failures.first().cloned()
    }

    /// Tracks a writer that is ending with a hidden status. Call it before replying to its close.
    pub fn await_status(&mut self, closer: u32) {
        self.closers.extend(TrackedProcess::with_status(closer).ok());
    }

    /// Returns whether a process of [`Producers::await_status`] was killed. May block.
    pub fn has_killed_closer(&mut self) -> bool {
        for closer in self.closers.drain(..) {
            if let ExitState::Ended(Some(status)) = closer.fate_within(POST_CLOSE_WAIT) {
                self.has_killed_closer |= status.signal().is_some();
            }
        }
        self.has_killed_closer
    }

    fn track(&mut self, process: u32, route: Route, uses_stdout: bool) {
        self.collect_exited();
        if let Some(known) = self.running.iter_mut().find(|it| it.process.id == process) {
            known.route = route;
            known.uses_stdout = uses_stdout;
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
                self.running.push(Producer { process: tracked, name, route, uses_stdout });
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
            !(matches!(producer.route, Route::Pipe(pipe) if can_still_write(pipe)) || is_shell())
        });
        let deadline = Instant::now() + CLOSE_WAIT;
        let waits_for_closer = |it: &Producer| {
            let mut ancestors = closer.into_iter().flat_map(processes::with_ancestors);
            it.route == Route::Direct && ancestors.any(|id| id == it.process.id)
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
        self.running.iter().find(|it| it.route == Route::Direct).map(|it| it.name.clone())
    }

    /// Returns whether none was running at the last call of [`Producers::writer`].
    pub fn have_ended(&self) -> bool {
        self.running.is_empty()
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
        let is_harmless = match self.route {
            Route::Direct => status.success(),
            Route::Pipe(_) => status.success() || had_no_reader,
            // A script ends its `< <(tail -f log)` with `kill $!`.
            Route::Through { is_job: true, .. } if status.signal() == Some(libc::SIGTERM) => true,
            Route::Through { .. } => status.signal().is_none() || had_no_reader,
        };
        if is_harmless {
            return None;
        }

        let (name, id) = (&self.name, self.process.id);
        Some(format!("{name} (process {id}) {}", describe_failure(status)))
    }
}

/// Adds the command of a wrapper such as `timeout`, which outlives the signal that it sends.
fn with_wrapped(process: u32) -> impl Iterator<Item = u32> {
    let is_wrapper = Trait::Wrapper.applies_to_thread(process);
    let wrapped = is_wrapper.then(|| procfs::children(process));
    [process].into_iter().chain(wrapped.into_iter().flatten())
}

/// Returns whether a process whose standard output led to the stream now has a different one. That
/// indicates a shell that has moved on, whose exit status is unrelated to the stream.
fn has_other_output(process: u32) -> bool {
    fd_scan::descriptor(process, 1).is_some()
}

#[cfg(test)]
mod tests;
