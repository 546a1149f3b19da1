//! The daemon's logger, which writes to standard error.
//!
//! It replaces replica ids in messages with names. Under systemd it prefixes each line with its
//! syslog priority, which the journal removes, and omits the timestamp of the text format.

use super::json_log::{FATAL, JsonLine};
use super::log_queue::LogQueue;
use crate::config::LogFormat;
use crate::node::Member;
use crate::util::{escape, terminal};
use env_logger::{Builder, Logger, Target};
use log::{Level, LevelFilter, Log, Metadata, Record};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::io::Write;
use std::sync::OnceLock;

static FORMAT: OnceLock<LogFormat> = OnceLock::new();
/// `None` if its thread could not start. Each caller then writes its own lines.
static QUEUE: OnceLock<Option<LogQueue>> = OnceLock::new();
static LOG: ReloadableLogger =
    ReloadableLogger { logger: RwLock::new(None), members: RwLock::new(BTreeMap::new()) };

/// A logger whose filter (the `log` setting) can be replaced at run time.
struct ReloadableLogger {
    logger: RwLock<Option<Logger>>,
    /// Replica names by id. The lower layers know only the ids.
    members: RwLock<BTreeMap<u64, String>>,
}

/// Selects the format of the log and of fatal errors. Only the first call takes effect, so that a
/// reload cannot mix two formats in one log.
pub fn set_format(format: LogFormat) {
    if *FORMAT.get_or_init(|| format) == LogFormat::Json {
        terminal::set_error_format(|text| json_line(Level::Error, FATAL, text, is_journal()));
    }
}

/// Returns the message if `line`, from a daemon's log in either format, reports a fatal error.
pub fn fatal_error_in(line: &str) -> Option<String> {
    match serde_json::from_str::<JsonLine>(line) {
        Ok(line) => (line.target == FATAL).then_some(line.message),
        Err(_) => line.strip_prefix("keepfs: ").map(str::to_owned),
    }
}

fn json_line(level: Level, target: &str, text: String, in_journal: bool) -> String {
    let line = JsonLine::now(level, target, text);
    if in_journal { format!("<{}>{line}", priority(level)) } else { line.to_string() }
}

/// Installs the logger with the given `env_logger` filters, or replaces its filters.
pub fn start(filters: &str) {
    let mut builder = Builder::new();
    // fuser logs an error when the kernel no longer waits for a reply. That is normal after an
    // interrupted request.
    builder.parse_filters(filters).filter_module("fuser::reply", LevelFilter::Off);
    // On a host without a time zone, jiff warns each time that it uses UTC, as all programs do.
    builder.filter_module("jiff", LevelFilter::Off);

    let in_journal = is_journal();
    builder.format(move |to, record| {
        let text = LOG.substitute_names(&record.args().to_string());
        // Only a backtrace may span several lines.
        let text = match record.target() {
            "keepfs::util::panics" => escape::lines(&text),
            own if own.starts_with("keepfs") => escape::line(text),
            _ => escape::joined(&text),
        };
        if FORMAT.get() == Some(&LogFormat::Json) {
            let line = json_line(record.level(), record.target(), text, in_journal);
            return writeln!(to, "{line}");
        }
        if !in_journal {
            let time = to.timestamp_millis();
            return writeln!(to, "[{time} {:<5}] {text}", record.level());
        }
        text.lines().try_for_each(|line| writeln!(to, "<{}>{line}", priority(record.level())))
    });
    if let Some(queue) = QUEUE.get_or_init(|| LogQueue::start(std::io::stderr()).ok()) {
        builder.target(Target::Pipe(Box::new(queue.clone())));
    }

    let logger = builder.build();
    log::set_max_level(logger.filter());
    *LOG.logger.write() = Some(logger);
    // This fails harmlessly on a reload, when the logger is already installed.
    let _ = log::set_logger(&LOG);
}

/// Records the names of `members`. Removed members keep their entries, because ids are never
/// reused.
pub fn register_members(members: Vec<Member>) {
    LOG.members.write().extend(members.into_iter().map(|member| (member.id.0, member.name)));
}

impl Log for ReloadableLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        self.logger.read().as_ref().is_some_and(|logger| logger.enabled(metadata))
    }

    fn log(&self, record: &Record<'_>) {
        if let Some(logger) = &*self.logger.read() {
            logger.log(record);
        }
    }

    fn flush(&self) {
        if let Some(Some(queue)) = QUEUE.get() {
            queue.drain();
        }
    }
}

impl ReloadableLogger {
    /// Replaces `replica 3` with `replica web3` for each known id in `text`.
    fn substitute_names(&self, text: &str) -> String {
        const WORD: &str = "replica ";
        let members = self.members.read();
        let mut parts = text.split(WORD);
        let mut named = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            named += WORD;
            let digits = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
            match part[..digits].parse().ok().and_then(|id: u64| members.get(&id)) {
                Some(name) => {
                    let rest = &part[digits..];
                    named.extend([name, rest.strip_prefix(&format!(" ({name})")).unwrap_or(rest)]);
                }
                None => named += part,
            }
        }
        named
    }
}

/// Returns whether standard error is connected to the systemd journal.
pub fn is_journal() -> bool {
    let Ok(journal) = std::env::var("JOURNAL_STREAM") else { return false };
    let own = rustix::fs::fstat(std::io::stderr());
    own.is_ok_and(|own| journal == format!("{}:{}", own.st_dev, own.st_ino))
}

/// Returns the syslog priority of `level`.
fn priority(level: Level) -> u8 {
    match level {
        Level::Error => 3,
        Level::Warn => 4,
        Level::Info => 6,
        Level::Debug | Level::Trace => 7,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::panics;

    #[test]
    fn a_fatal_error_a_panic_and_its_backtrace_are_one_json_line_each() {
        const CHILD: &str = "KEEPFS_TEST_OWN_PROCESS";
        if std::env::var_os(CHILD).is_some() {
            set_format(LogFormat::Json);
            start("info");
            terminal::print_error("no disk");
            log::warn!(target: "library", "failed:\n\n  the cause\n");
            panics::end_the_process();
            panic!("two\nlines");
        }
        let mut child = std::process::Command::new(std::env::current_exe().unwrap());
        child.arg("are_one_json_line_each").env(CHILD, "1").env("RUST_BACKTRACE", "1");
        let log = String::from_utf8(child.output().unwrap().stderr).unwrap();
        let lines: Vec<JsonLine> =
            log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
        assert!(lines.iter().any(|line| line.message.contains("two\nlines")), "{log}");
        assert!(lines.iter().any(|line| line.message == "failed: the cause"), "{log}");
        assert!(log.lines().filter_map(fatal_error_in).eq(["no disk"]), "{log}");
    }

    #[test]
    fn replica_ids_are_replaced_by_names() {
        let members = [(1, "web1".to_owned()), (12, "web2".to_owned())];
        let log =
            ReloadableLogger { logger: RwLock::default(), members: RwLock::new(members.into()) };
        let text = "replica 12 leads; replica 1, replica 3 and a replica follow";
        let expected = "replica web2 leads; replica web1, replica 3 and a replica follow";
        assert_eq!(log.substitute_names(text), expected);
        assert_eq!(log.substitute_names("connected to replica 1"), "connected to replica web1");
    }
}
