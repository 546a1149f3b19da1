//! Strategies: the backup policies that say what is backed up, when and how.
//!
//! A strategy file, `/backup/strategy/NAME`, has one `key = value` setting per line. A node's
//! `/backup/node/NODE/strategy` lists its tasks, one per line. Each task names a strategy, and
//! settings after the name override those of the strategy:
//!
//! ```text
//! full path=/srv/app period="1w at sun 02:00"
//! increment path=/srv/app period=1h
//! ```
//!
//! `full`, `increment`, `auto` and `stream` are built in and need no file. [`KEYS`] lists all
//! settings, and [`parse_tasks`] parses a node's file.

mod bandwidth;
mod cron;
mod effects;
mod exclude_file;
mod keep;
mod lists;
mod name;
mod parse;
mod password;
pub(crate) mod path_pattern;
mod period;
pub(crate) mod restic_pattern;
mod settings;
mod syntax;
pub(crate) mod task;
mod timeout;
mod values;
mod walk;

pub use bandwidth::Bandwidth;
pub(crate) use effects::{Effect, effects};
pub(crate) use exclude_file::ExcludeFile;
pub use keep::{Keep, Per};
#[cfg(feature = "testing")]
pub use parse::check_strategy;
pub use parse::{Fault, parse_tasks};
pub(crate) use parse::{fault_at, fault_in, list_fault};
pub(crate) use parse::{is_unfinished, parse_shared, referenced_files};
pub use period::{Period, jitter_delay};
pub use settings::KEYS;
pub(crate) use syntax::host_name;
pub(crate) use timeout::Timeouts;
pub(crate) use walk::WalkSettings;

use std::path::PathBuf;
use std::time::Duration;

/// The lock directory in which a task queues unless its strategy sets `lock`.
pub(crate) const DEFAULT_LOCK: &str = "/backup/lock";

/// The value of `alarm = none`.
pub(crate) const NO_ALARM: Duration = Duration::MAX;

/// A backup policy: a source, a schedule, a retention policy and hooks.
#[derive(Clone, Debug, PartialEq)]
pub struct Strategy {
    pub kind: Kind,
    /// The absolute paths to back up, on the node's host.
    pub paths: Vec<PathBuf>,
    /// A shell command whose output is backed up instead of paths.
    pub command: Option<String>,
    /// Patterns with the syntax of `.gitignore`, relative to each path or absolute.
    pub exclude: Vec<String>,
    /// The schedule. `None` means that it runs only on request.
    pub period: Option<Period>,
    /// The maximum delay added to each scheduled run.
    pub jitter: Duration,
    /// The path in the tree of the `lock` directory in which a run queues.
    pub lock: Option<String>,
    /// The number of replicas that hold the node's backups. `None` selects the default.
    pub copies: Option<usize>,
    /// The rate limit for sending the node's backups to other replicas. `None` is unlimited.
    pub bandwidth: Option<Bandwidth>,
    /// The retention policy. `None` keeps all snapshots.
    pub keep: Option<Keep>,
    /// The age of the last good backup at which an alarm is raised. `None` selects the default, and
    /// [`Duration::MAX`] raises none.
    pub alarm: Option<Duration>,
    /// A shell command to run when an alarm is raised.
    pub notify: Option<String>,
    /// The schedule of restore tests, which read the newest snapshot back.
    pub drill: Option<Period>,
    /// A shell command that validates the snapshot in a drill.
    pub check: Option<String>,
    /// The holder of the repository's key.
    pub key: KeyOwner,
    pub form: StorageOptions,
    /// A shell command to run before the backup. If it fails, the run fails.
    pub before: Option<String>,
    /// A shell command to run after the backup, whatever the result.
    pub after: Option<String>,
    /// A shell command to run last, if the run failed, or when a stream has failed.
    pub failed: Option<String>,
    /// Whether a run reads its snapshot back before it reports `ok`.
    pub verifies: bool,
    pub(crate) timeouts: Timeouts,
    pub(crate) walk: WalkSettings,
}

/// Options for how a snapshot's data is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageOptions {
    /// Whether streams are tar archives whose members are also stored as files.
    pub expands: bool,
    /// The zstd level, or 0 for no compression. `None` selects the repository's default.
    pub compression: Option<i32>,
    /// Whether a stream may be any amount smaller than the one before.
    pub skips_size_check: bool,
}

/// The holder of a node's repository key. If one of a node's tasks sets `host`, it applies to all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyOwner {
    /// Every replica.
    #[default]
    Cluster,
    /// Only the node's host. The other replicas store data that they cannot decrypt.
    Host,
}

/// The built-in strategy without a source, which configures streams written to a node's `backup`.
pub const STREAM: &str = "stream";
/// The name of the task that configures snapshots stored by restic clients.
pub const RESTIC: &str = "restic";

/// The kind of run, which determines the files that are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Reads every file.
    Full,
    /// Reads the files that changed since the parent snapshot.
    Increment,
    /// Chooses by the age of the last full run and the amount of change.
    Auto,
}

impl Kind {
    /// Returns the kind's name in strategies and requests.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Full => "full",
            Kind::Increment => "increment",
            Kind::Auto => "auto",
        }
    }

    /// Parses a kind's name.
    pub fn named(name: &str) -> Option<Kind> {
        [Kind::Full, Kind::Increment, Kind::Auto].into_iter().find(|kind| kind.name() == name)
    }
}

impl Strategy {
    /// Returns the default settings of the strategy called `name`.
    fn defaults(name: &str) -> Strategy {
        Strategy {
            kind: Kind::named(name).unwrap_or(Kind::Auto),
            paths: Vec::new(),
            command: None,
            exclude: Vec::new(),
            period: None,
            jitter: Duration::ZERO,
            lock: Some(DEFAULT_LOCK.to_owned()),
            copies: None,
            bandwidth: None,
            keep: None,
            alarm: None,
            notify: None,
            drill: None,
            check: None,
            key: KeyOwner::Cluster,
            form: StorageOptions::default(),
            before: None,
            after: None,
            failed: None,
            verifies: false,
            timeouts: Timeouts::default(),
            walk: WalkSettings::default(),
        }
    }

    /// Returns the source as text: the command, or the paths separated by spaces.
    pub fn subject(&self) -> String {
        match &self.command {
            Some(command) => command.clone(),
            None => {
                let paths: Vec<_> = self.paths.iter().map(|path| path.to_string_lossy()).collect();
                paths.join(" ")
            }
        }
    }
}
