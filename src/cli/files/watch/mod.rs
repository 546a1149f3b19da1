//! `keepfs watch`: prints the changes to a path, or runs a command for each.
//!
//! A notification only says where to look. The watcher compares that part of the tree with its last
//! snapshot and queues the differences. Events for the same path are merged while they wait, so
//! intermediate states may be skipped but the final state is always reported.
//!
//! A watcher with a command records its result, and the version of the snapshot for which it has
//! no events left (`recorder`). `keepfs watchers` and the status read that.

mod contents;
mod outcome;
mod pacing;
mod recorder;
pub(super) mod snapshot;

use super::unfinished::{OPEN_FILE_DELAY, Unfinished};
use crate::cli::access::TargetArgs;
use crate::cli::access::watch::{Rescan, Resolution, WatchSource};
use crate::cli::access::watchers::Place;
use crate::cli::at;
use crate::cli::jobs::runner::exit_code::{NOT_FOUND, NOT_RUN, UNAVAILABLE, code_of_child};
use crate::cli::print_error;
use crate::client::Detail;
use crate::cluster::watchers::{self, Progress, Record};
use crate::daemon::signals;
use crate::error::Error;
use crate::util::{escape, random, units};
use contents::{Reported, SAVE_TIME};
use outcome::Outcome;
use pacing::{QuietPeriod, Retries, Retry};
use recorder::Recorder;
use snapshot::{ChangeKind, WatchSnapshot};
use std::ffi::OsString;
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::xxh3_64;

/// The most unreadable directories that fit into a record. With more, no version matches.
const UNREAD_MAX: usize = 64;

/// Print the changes to a path, or run a command for each change.
///
/// PATH is a file or directory, and need not exist yet. Changes from all hosts are reported,
/// without polling. Without a command, each change is one line: `created`, `changed` or `removed`,
/// and the path with control characters escaped (`\n`, `\033`).
#[derive(clap::Args)]
#[command(after_help = "\
The command's environment contains:
  KEEPFS_EVENT   created, changed or removed; present for entries reported by --initial
  KEEPFS_PATH    the affected path

The command runs for one change at a time. Changes to a path while it runs are merged into one
event, so it may miss intermediate states but never the final one. This also holds across restarts
of the daemon. A file is reported when its writer closes it, or after 5 seconds if it stays open.

Watching a directory includes its entries; --recursive includes all levels, but reports a backup
snapshot as one entry. A rename is reported as a removal and a creation. Symbolic links are followed
on the way to PATH but not below it. If such a link is replaced, all differences between its old and
new target are reported.

A failed command is a problem in `keepfs status` until it succeeds or the watch ends. `keepfs
watchers` lists the results of all hosts, and can wait for them.

Exit codes: 3 the cluster refuses this host permanently (revoked token, recovered cluster); 77 no
mount or no permission; 126 the command cannot be executed; 127 the command was not found.

Examples:
  keepfs watch --if-changed /keep/config/app.conf -- systemctl reload app
  keepfs watch --quiet-period 1s --retry 10s /keep/config/nginx -- nginx -s reload
  keepfs watch --together --initial /keep/services/web -- ./balance /keep/services/web
  keepfs watch --recursive --json /keep/config | jq -r .path")]
#[command(mut_arg("at", at::default_to_path))]
pub struct Args {
    /// File or directory in a keepfs mount.
    path: PathBuf,
    /// Also watch all directories below PATH.
    #[arg(short, long)]
    recursive: bool,
    /// First report the existing entries, as `present`.
    #[arg(short, long)]
    initial: bool,
    /// Ignore changes that leave the contents equal, and the temporary files of editors. A removal
    /// is then reported after a second.
    #[arg(long)]
    if_changed: bool,
    /// Run the command once for all changes since its last start, with KEEPFS_PATH set to PATH.
    #[arg(short, long, visible_alias = "batch", requires = "argv")]
    together: bool,
    /// Wait until nothing has changed for SECS seconds, or for a duration such as 500ms. Implies
    /// --together for a command.
    #[arg(long, value_name = "SECS", visible_alias = "debounce", value_parser = delay)]
    quiet_period: Option<Duration>,
    /// Stop waiting for a quiet period this long after the first change [default: ten quiet
    /// periods].
    #[arg(long, value_name = "SECS", requires = "quiet_period", value_parser = delay)]
    max_wait: Option<Duration>,
    /// Run a failed command again after SECS seconds, or a duration such as 1m, until it succeeds.
    #[arg(long, value_name = "SECS", requires = "argv", value_parser = delay)]
    retry: Option<Duration>,
    /// Print a JSON object for each change.
    #[arg(long, conflicts_with = "argv")]
    json: bool,
    #[command(flatten)]
    site: TargetArgs,
    /// Command to run for each change, with its arguments [default: print the changes].
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    argv: Vec<OsString>,
}

/// Parses a positive delay, given in seconds or as a duration.
fn delay(text: &str) -> Result<Duration, String> {
    let delay = units::duration(text).or_else(|error| match text.parse::<f64>() {
        Ok(seconds) => units::duration(&format!("{seconds}s")),
        Err(_) => Err(error),
    })?;
    if delay.is_zero() { Err("it must be longer than 0".into()) } else { Ok(delay) }
}

pub fn run(args: Args) -> Result<ExitCode, Error> {
    let code = watch(args).unwrap_or_else(|error| crate::cli::report(&error, UNAVAILABLE));
    Ok(ExitCode::from(code))
}

fn watch(mut args: Args) -> Result<u8, Error> {
    args.path = args.site.resolve(&args.path)?;
    args.together |= args.quiet_period.is_some();
    let args = &args;
    // In an outline, each rename of a directory below the path would cost a new copy of it.
    let detail = if args.recursive || args.if_changed { Detail::Whole } else { Detail::Listing };
    let mut source = args.site.tree().watch(&args.path, detail)?;
    let place = (!args.argv.is_empty()).then(|| args.site.place_of(&args.path).ok()).flatten();
    let mut watch = Watch::start(args.recursive, place, &mut *source)?;
    match args.initial {
        true => watch.pending.iter_mut().for_each(|(_, what)| *what = ChangeKind::Present),
        false => _ = watch.take(0..watch.pending.len(), args, &*source),
    }
    watch.recorder = watch.start_recorder(args);

    let mut quiet = QuietPeriod::new(args.quiet_period.unwrap_or_default(), args.max_wait);
    loop {
        let held_until = quiet.holds_until(Instant::now());
        if held_until.is_none() {
            let events = watch.take_finished(args, &mut *source)?;
            if !events.is_empty() {
                watch.record(true);
            }
            if let Err(code) = watch.dispatch(args, events) {
                return Ok(code);
            }
            watch.note_pending(args, &mut *source)?;
        }
        watch.record(false);

        for notification in source.wait(held_until.or_else(|| watch.next_dispatch())) {
            if watch.rescan(&notification, &mut *source)? {
                quiet.note_change(Instant::now());
            }
        }
    }
}

type Events = Vec<(PathBuf, ChangeKind)>;

/// The last known state of the watched path, and the events not yet reported.
struct Watch {
    /// The target of the watched path when it was last resolved, or `None` if it did not exist.
    resolved: Option<PathBuf>,
    snapshot: WatchSnapshot,
    /// Unreported events, oldest first, at most one per path. Paths are relative to the watched
    /// path.
    pending: Events,
    retries: Retries,
    unfinished: Unfinished,
    /// Whether the pending events wait for their writers.
    is_held_back: bool,
    reported: Reported,
    outcome: Outcome,
    /// The watched path, if this watcher can have a record.
    place: Option<Place>,
    recorder: Option<Recorder>,
}

impl Watch {
    /// Takes the first snapshot, with a pending event for each entry.
    ///
    /// A scan is discarded if a mount comes or goes meanwhile. This one is then repeated, or the
    /// next would report all entries as created.
    fn start(
        recursive: bool,
        place: Option<Place>,
        source: &mut dyn WatchSource,
    ) -> Result<Watch, Error> {
        loop {
            let mut watch = Watch {
                resolved: None,
                snapshot: WatchSnapshot::new(recursive),
                pending: Vec::new(),
                retries: Retries::default(),
                unfinished: Unfinished::default(),
                is_held_back: false,
                reported: Reported::default(),
                outcome: Outcome::default(),
                place: place.clone(),
                recorder: None,
            };
            watch.rescan(&Rescan::All, source)?;
            if source.is_stable() {
                return Ok(watch);
            }
        }
    }

    /// Returns `None` if this watcher gets no record.
    fn start_recorder(&self, args: &Args) -> Option<Recorder> {
        let place = self.place.as_ref().filter(|_| !self.watches_records())?;
        // Each host has its own control files, so no other host could judge their version.
        if place.in_tree.starts_with("/.keepfs") {
            return None;
        }

        let record = Record {
            path: place.in_tree.to_str()?.to_owned(),
            recursive: args.recursive,
            pid: std::process::id(),
            command: xxh3_64(args.argv.join("\0".as_ref()).as_encoded_bytes()) as u16,
            progress: self.progress(false),
        };

        let file = args.site.record_file(place, &random::suffix().ok()?);
        record.has_valid_path().then(|| Recorder::start(file, record))?
    }

    /// Returns whether a write of the record would start the command again.
    fn watches_records(&self) -> bool {
        self.resolved.iter().flatten().any(|name| name == watchers::DIRECTORY)
    }

    fn progress(&self, is_running: bool) -> Progress {
        let is_idle = !is_running && self.pending.is_empty();
        Progress {
            version: is_idle.then(|| self.snapshot.version()),
            unread: self.snapshot.unread().iter().take(UNREAD_MAX).copied().collect(),
            code: self.outcome.code,
        }
    }

    fn record(&mut self, is_running: bool) {
        let is_recorded = self.recorder.is_some() && !self.watches_records();
        let progress = is_recorded.then(|| self.progress(is_running));

        if let Some((recorder, progress)) = self.recorder.as_mut().zip(progress) {
            recorder.offer(progress);
        }
    }

    /// Tells the outcome which events wait. Those of a failed change may not all have arrived.
    fn note_pending(&mut self, args: &Args, source: &mut dyn WatchSource) -> Result<(), Error> {
        if args.together {
            return Ok(());
        }

        if self.outcome.has_new_failure() {
            self.rescan(&Rescan::All, source)?;
        }
        self.outcome.note_pending(self.pending.iter().map(|(part, _)| part));
        Ok(())
    }

    /// Rescans the part of the tree that `notification` covers, and queues the differences.
    /// Returns whether there are any.
    fn rescan(
        &mut self,
        notification: &Rescan,
        source: &mut dyn WatchSource,
    ) -> Result<bool, Error> {
        let part = match notification {
            Rescan::All => {
                let links =
                    self.place.as_ref().map(|it| WatchSnapshot::links_on(&it.local, source));
                self.resolved = match source.resolve()? {
                    Resolution::At(place) => Some(place),
                    Resolution::Missing => None,
                    // The mount is unavailable. Any differences are found when it returns.
                    Resolution::Unavailable => return Ok(false),
                };
                self.snapshot.set_links(links.unwrap_or_default());
                Path::new("")
            }
            Rescan::At(path) => {
                let place = self.resolved.as_ref();
                let Some(Ok(part)) = place.map(|place| path.strip_prefix(place)) else {
                    return Ok(false);
                };
                part
            }
        };

        let changes = self.snapshot.rescan(self.resolved.as_deref(), part, source)?;
        let has_changed = !changes.is_empty();
        for (part, what) in changes {
            self.enqueue(part, what);
        }
        Ok(has_changed)
    }

    /// Returns when there is something to dispatch, or `None` if that takes a change.
    fn next_dispatch(&self) -> Option<Instant> {
        let next_event = match self.is_held_back {
            true => self.unfinished.next_look(),
            false => (!self.pending.is_empty()).then(Instant::now),
        };
        next_event.into_iter().chain(self.retries.next_due()).min()
    }

    /// Takes the events to report next: the first whose file is finished or, with `--together`, all
    /// once all are.
    fn take_finished(
        &mut self,
        args: &Args,
        source: &mut dyn WatchSource,
    ) -> Result<Events, Error> {
        // The notifications of one change arrive one by one, so the tree may be ahead of them.
        if let Some(range) = self.find_finished(args, source).filter(|it| !it.is_empty()) {
            let rescan = match args.together {
                true => Rescan::All,
                false => Rescan::At(self.path_of(&self.pending[range.start].0)),
            };
            self.rescan(&rescan, source)?;
        }

        let finished = self.find_finished(args, source);
        self.is_held_back = finished.is_none();
        Ok(self.take(finished.unwrap_or_default(), args, source))
    }

    /// Returns the indexes of those events, or `None` if they are held back.
    fn find_finished(&mut self, args: &Args, source: &dyn WatchSource) -> Option<Range<usize>> {
        let mut all = 0..self.pending.len();
        let mut is_finished = |index: usize| {
            let (part, change) = &self.pending[index];
            let delay = if args.if_changed && contents::is_ignored(part) {
                return true;
            } else if source.is_being_written(&self.path_of(part)) {
                OPEN_FILE_DELAY
            } else if args.if_changed && contents::may_be_transient(part, *change) {
                SAVE_TIME
            } else {
                return true;
            };

            // Files that follow each other must not hold back the command for good.
            !self.unfinished.holds_back(if args.together { Path::new("") } else { part }, delay)
        };

        match args.together || all.is_empty() {
            true => all.clone().all(is_finished).then_some(all),
            false => all.find(|index| is_finished(*index)).map(|index| index..index + 1),
        }
    }

    /// Removes pending events, and returns those that `--if-changed` does not drop.
    fn take(&mut self, range: Range<usize>, args: &Args, source: &dyn WatchSource) -> Events {
        let mut events = Vec::from_iter(self.pending.drain(range));
        if self.pending.is_empty() {
            self.unfinished = Unfinished::default();
        }

        events.retain(|(part, _)| {
            let at = self.path_of(part);
            self.unfinished.forget(part);
            !args.if_changed || self.reported.update(part, &at, source)
        });
        events
    }

    /// Returns where an entry is now. That path is empty if the watched one does not exist.
    fn path_of(&self, part: &Path) -> PathBuf {
        self.resolved.as_ref().map(|root| joined(root, part)).unwrap_or_default()
    }

    /// Prints the events, or runs the command for them and for one retry, so that neither starves
    /// the other. Returns `Err` with an exit code if the watch must end.
    fn dispatch(&mut self, args: &Args, events: Events) -> Result<(), u8> {
        let has_events = !events.is_empty();
        let mut events = events.into_iter();
        if args.argv.is_empty() {
            return events.try_for_each(|(part, what)| {
                print_event(&joined(&args.path, &part), what, args.json)
            });
        }

        let now = Instant::now();
        if has_events {
            let own = events.find(|(part, _)| !args.together || part.as_os_str().is_empty());
            let (part, event) = own.unwrap_or((PathBuf::new(), ChangeKind::Changed));
            let event = self.retries.supersede(&part, event);
            self.run_for(args, part, event)?;
        }
        match self.retries.take_due(now) {
            Some(Retry { part, event, .. }) => self.run_for(args, part, event),
            None => Ok(()),
        }
    }

    /// Runs the command for one event, and schedules a retry if it fails.
    fn run_for(&mut self, args: &Args, part: PathBuf, event: ChangeKind) -> Result<(), u8> {
        let code = run_command(&args.argv, &joined(&args.path, &part), event)?;
        self.outcome.note(&part, code, self.retries.next_due().is_some());

        if code != 0
            && let Some(delay) = args.retry
        {
            self.retries.push(Retry { part, event, due: Instant::now() + delay });
        }
        Ok(())
    }

    /// Queues an event, merging it with a pending event for the same path.
    fn enqueue(&mut self, part: PathBuf, event: ChangeKind) {
        let Some(at) = self.pending.iter().position(|(untold, _)| *untold == part) else {
            return self.pending.push((part, event));
        };
        match self.pending[at].1.merge(event) {
            Some(what) => self.pending[at].1 = what,
            None => self.unfinished.forget(&self.pending.remove(at).0),
        }
    }
}

/// Appends `part` to `path`, without adding a trailing slash if `part` is empty.
fn joined(path: &Path, part: &Path) -> PathBuf {
    if part.as_os_str().is_empty() { path.to_path_buf() } else { path.join(part) }
}

/// Prints one event. Returns `Err` with the exit code if the write fails: 0 for a closed pipe, else
/// 1.
fn print_event(path: &Path, event: ChangeKind, json: bool) -> Result<(), u8> {
    let mut line = if json {
        let path = path.to_string_lossy();
        serde_json::json!({"event": event.name(), "path": path}).to_string().into_bytes()
    } else {
        let path = escape::name(path.as_os_str().as_encoded_bytes());
        [event.name().as_bytes(), b" ", &path].concat()
    };
    line.push(b'\n');
    let written = io::stdout().write_all(&line).and_then(|()| io::stdout().flush());
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => 0,
        _ => {
            print_error(Error::file("write", "standard output")(error));
            1
        }
    })
}

/// Runs the command and returns its exit code, as a shell would. Returns `Err` with an exit code
/// only if it cannot be started.
fn run_command(argv: &[OsString], path: &Path, event: ChangeKind) -> Result<u8, u8> {
    let mut command = Command::new(&argv[0]);
    command.args(&argv[1..]).env("KEEPFS_EVENT", event.name()).env("KEEPFS_PATH", path);
    match signals::terminate_with_parent(&mut command).status() {
        Ok(status) if status.success() => Ok(0),
        Ok(status) => {
            print_error(format_args!("{}: the command failed ({status})", path.display()));
            Ok(code_of_child(status))
        }
        Err(error) => {
            let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_RUN };
            print_error(Error::file("start", &argv[0])(error));
            Err(code)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::access::watch::{EntrySource, EntryState};
    use std::collections::BTreeSet;

    /// One file, on a host whose mounts change during the first scan.
    struct BusyHost {
        scans: u32,
    }

    impl WatchSource for BusyHost {
        fn resolve(&mut self) -> Result<Resolution, Error> {
            self.scans += 1;
            Ok(Resolution::At("/f".into()))
        }

        fn wait(&mut self, _: Option<Instant>) -> BTreeSet<Rescan> {
            BTreeSet::new()
        }

        fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
            Ok(Vec::new())
        }
    }

    impl EntrySource for BusyHost {
        fn is_stable(&self) -> bool {
            self.scans > 1
        }

        fn stat(&self, _: &Path) -> io::Result<EntryState> {
            EntryState::of_local(Path::new("/dev/null"))
        }

        fn list(&self, _: &Path) -> io::Result<Vec<OsString>> {
            Err(ErrorKind::NotADirectory.into())
        }
    }

    #[test]
    fn the_first_snapshot_survives_a_change_of_the_mounts() {
        let watch = Watch::start(false, None, &mut BusyHost { scans: 0 }).unwrap();
        assert_eq!(watch.pending, [(PathBuf::new(), ChangeKind::Created)]);
    }
}
