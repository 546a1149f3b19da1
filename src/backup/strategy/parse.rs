//! Parses strategy files and a node's `strategy` into tasks, and reports errors by line.

use super::lists::find_list;
use super::syntax::{self, Line, Setting, SyntaxError};
use super::task::Task;
use super::{KEYS, Kind, STREAM, Strategy};
use crate::limits::TASKS_MAX;
use crate::tree::{Ino, Tree};
use crate::util::escape;
use crate::util::panics::contained;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The most text that the entries of one node take from strategy files. Each keeps its own copy.
const SHARED_BYTES_MAX: usize = 16 << 20;

/// An error in a strategy, with its line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The line number, starting at 1.
    pub line: usize,
    pub why: String,
}

impl Fault {
    /// Creates an error. The reason may quote input, so it is escaped and shortened.
    pub(crate) fn new(line: usize, why: impl fmt::Display) -> Fault {
        Fault { line, why: escape::message(why) }
    }
}

impl From<SyntaxError> for Fault {
    fn from(error: SyntaxError) -> Fault {
        Fault::new(error.line, error.why)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.why)
    }
}

/// The reason why an entry is not a task.
enum EntryError {
    /// It lacks a source, or a setting that tells it from an earlier task.
    Incomplete(Fault),
    Invalid(Fault),
}

impl From<Fault> for EntryError {
    fn from(fault: Fault) -> EntryError {
        EntryError::Invalid(fault)
    }
}

impl EntryError {
    fn into_fault(self) -> Fault {
        match self {
            EntryError::Incomplete(fault) | EntryError::Invalid(fault) => fault,
        }
    }
}

/// A line of a node's `strategy` that names a strategy, with the `key = value` lines below it.
struct Entry {
    line: usize,
    name: String,
    settings: Result<Vec<Setting>, SyntaxError>,
}

/// The place where a setting stands.
pub(crate) struct Origin {
    /// The name of the strategy file, or `None` for the node's own `strategy`.
    pub file: Option<String>,
    pub line: usize,
    pub key: String,
}

/// Validates a strategy file, and returns its first error. Missing settings are not an error,
/// because a node may add them.
pub fn check_strategy(name: &str, text: &[u8]) -> Result<(), Fault> {
    parse_shared(name, text).map(drop)
}

/// Parses a strategy file, without the overrides of any node.
pub(crate) fn parse_shared(name: &str, text: &[u8]) -> Result<Strategy, Fault> {
    build_task(name, &parse_settings(text)?, &[]).map(|task| task.strategy)
}

/// Validates a node's `strategy`, and returns its first error. `find` returns a strategy file's
/// text by name.
pub fn check_lines(text: &[u8], find: &dyn Fn(&str) -> Option<Vec<u8>>) -> Result<(), Fault> {
    parse_tasks(text, find).into_iter().find_map(Result::err).map_or(Ok(()), Err)
}

/// Returns the first error in `text` as the content of `path`, which is a strategy file or a node's
/// `strategy`.
pub(crate) fn fault_at(
    path: &str,
    text: &[u8],
    find: &dyn Fn(&str) -> Option<Vec<u8>>,
) -> Option<Fault> {
    match path.strip_prefix("/backup/strategy/") {
        Some(name) => check_strategy(name, text).err(),
        None => check_lines(text, find).err(),
    }
}

/// Returns the error for a setting that looks like a list. Only a new text is checked for that.
pub(crate) fn list_fault(text: &[u8]) -> Option<Fault> {
    find_list(text).map(Fault::from)
}

/// Like [`fault_at`], for a text that is being written, with the strategy files of `tree`.
pub(crate) fn fault_in(tree: &Tree, path: &str, text: &[u8]) -> Option<Fault> {
    let find = |name: &str| {
        tree.read(tree.lookup(Ino::BACKUP_STRATEGY, name.as_bytes()).ok()?, 0, usize::MAX).ok()
    };
    list_fault(text).or_else(|| fault_at(path, text, &find))
}

/// Parses a node's `strategy` into one result per entry. An invalid entry does not affect the
/// others. `find` returns a strategy file's text by name.
pub fn parse_tasks(
    text: &[u8],
    find: &dyn Fn(&str) -> Option<Vec<u8>>,
) -> Vec<Result<Task, Fault>> {
    resolve_tasks(text, find).into_iter().map(|task| task.map_err(EntryError::into_fault)).collect()
}

fn resolve_tasks(
    text: &[u8],
    find: &dyn Fn(&str) -> Option<Vec<u8>>,
) -> Vec<Result<Task, EntryError>> {
    let entries = match parse_entries(text, find) {
        Ok(entries) => entries,
        Err(fault) => return vec![Err(fault.into())],
    };
    let mut lines = BTreeMap::new();
    let mut reject_duplicate = |task: Task| match *lines.entry(task.id()).or_insert(task.line) {
        first if first == task.line || task.is_of_streams() => Ok(task),
        first => {
            let why = format!(
                "line {first} backs up the same source with this strategy: use another strategy \
                 or `name`"
            );
            Err(EntryError::Incomplete(Fault { line: task.line, why }))
        }
    };

    let mut budget = SHARED_BYTES_MAX;
    entries
        .into_iter()
        .map(|entry| reject_duplicate(resolve_task(entry, find, &mut budget)?))
        .collect()
}

/// Returns whether only the last task of `text` has an error, which a further `key = value` line
/// can mend. A shell writes line by line.
pub(crate) fn is_unfinished(text: &[u8], find: &dyn Fn(&str) -> Option<Vec<u8>>) -> bool {
    let mut tasks = resolve_tasks(text, find);
    matches!(tasks.pop(), Some(Err(EntryError::Incomplete(_)))) && tasks.iter().all(Result::is_ok)
}

/// Returns the strategy files that a node's `strategy` names, each with its first line there.
pub(crate) fn referenced_files(
    text: &[u8],
    find: &dyn Fn(&str) -> Option<Vec<u8>>,
) -> BTreeMap<String, usize> {
    let entries = parse_entries(text, find).unwrap_or_default();
    entries.into_iter().rev().map(|entry| (entry.name, entry.line)).collect()
}

/// Returns the settings in force for each entry, in the order of [`parse_tasks`].
pub(super) fn origins(text: &[u8], find: &dyn Fn(&str) -> Option<Vec<u8>>) -> Vec<Vec<Origin>> {
    let of_entry = |entry: Entry| {
        let own = entry.settings.unwrap_or_default();
        let (name, text) = find_strategy(&entry.name, find).unwrap_or_default();
        let mut shared = parse_settings(&text).unwrap_or_default();
        shared.retain(|setting| own.iter().all(|it| it.key != setting.key));

        let shared = shared.into_iter().map(|setting| (Some(name.clone()), setting));
        let all = shared.chain(own.into_iter().map(|setting| (None, setting)));
        all.map(|(file, Setting { line, key, .. })| Origin { file, line, key }).collect()
    };
    parse_entries(text, find).unwrap_or_default().into_iter().map(of_entry).collect()
}

/// Splits a node's `strategy` into entries. Settings above the first name belong to `auto`, so a
/// strategy file is also a valid `strategy`.
fn parse_entries(text: &[u8], find: &dyn Fn(&str) -> Option<Vec<u8>>) -> Result<Vec<Entry>, Fault> {
    let mut entries: Vec<Entry> = Vec::new();
    for line in syntax::lines(text)? {
        let is_name = || line.text.split_whitespace().next().and_then(find).is_some();
        // A strategy may be called `a=b`; one that is called `path` does not hide that key.
        let is_setting = line.key().is_some_and(|key| syntax::is_key(key) || !is_name());
        match entries.last_mut() {
            Some(Entry { settings, .. }) if is_setting => match (settings, line.settings()) {
                (Ok(settings), Ok(more)) => settings.extend(more),
                (settings @ Ok(_), error) => *settings = error,
                (Err(_), _) => {}
            },
            None if is_setting => {
                let name = Kind::Auto.name().to_owned();
                entries.push(Entry { line: line.number, name, settings: line.settings() });
            }
            _ => entries.push(parse_entry(&line)),
        }
        if entries.len() > TASKS_MAX {
            return Err(Fault::new(
                line.number,
                format!("a node has at most {TASKS_MAX} strategies"),
            ));
        }
    }
    Ok(entries)
}

fn parse_entry(line: &Line<'_>) -> Entry {
    match line.name_and_settings() {
        Ok((name, settings)) => Entry { line: line.number, name, settings: Ok(settings) },
        Err(error) => Entry { line: line.number, name: String::new(), settings: Err(error) },
    }
}

/// Returns the name and the text of the strategy that an entry names. The built-in names need no
/// file.
fn find_strategy(name: &str, find: &dyn Fn(&str) -> Option<Vec<u8>>) -> Option<(String, Vec<u8>)> {
    if let Some(text) = find(name) {
        return Some((name.to_owned(), text));
    }

    let lower = name.to_lowercase();
    let is_built_in = Kind::named(&lower).is_some() || lower == STREAM;
    is_built_in.then(|| (lower.clone(), find(&lower).unwrap_or_default()))
}

/// Resolves an entry against its strategy file. The file's size is taken from `budget`.
fn resolve_task(
    entry: Entry,
    find: &dyn Fn(&str) -> Option<Vec<u8>>,
    budget: &mut usize,
) -> Result<Task, EntryError> {
    let (number, overrides) = (entry.line, entry.settings.map_err(Fault::from)?);
    let fault = |why: String| Fault::new(number, why);
    let unknown = || fault(format!("there is no /backup/strategy/{}", entry.name));
    let (name, text) = &find_strategy(&entry.name, find).ok_or_else(unknown)?;
    *budget = budget.checked_sub(text.len()).ok_or_else(|| {
        fault(format!("a node's strategies add up to more than {} MiB", SHARED_BYTES_MAX >> 20))
    })?;

    let in_strategy_file = |inner: Fault| {
        fault(format!("/backup/strategy/{name}, line {}: {}", inner.line, inner.why))
    };
    let settings = parse_settings(text).map_err(in_strategy_file)?;
    // Validate the strategy file alone first, so that its errors are reported with its own lines.
    build_task(name, &settings, &[]).map_err(in_strategy_file)?;
    let mut task = Task { line: number, ..build_task(name, &settings, &overrides)? };
    if name == STREAM {
        task.name = name.clone();
    }

    let Task { name, strategy, .. } = &task;
    let has_keep = settings.iter().chain(&overrides).any(|setting| setting.key == "keep");
    match (&strategy.command, strategy.paths.is_empty()) {
        // A task without a source configures the streams that others write.
        (None, true) if (name == STREAM || has_keep) && strategy.period.is_none() => Ok(task),
        _ if name == STREAM => Err(fault(
            "stream configures data written to `backup`: it has no path, command or period".into(),
        )
        .into()),
        (None, true) => {
            Err(EntryError::Incomplete(fault(format!("{name} has neither a path nor a command"))))
        }
        (Some(_), false) => {
            Err(fault(format!("{name} has both paths and a command; remove one")).into())
        }
        _ => Ok(task),
    }
}

/// Builds a task from `settings`. A key in `overrides` replaces all values of that key.
fn build_task(name: &str, settings: &[Setting], overrides: &[Setting]) -> Result<Task, Fault> {
    let mut task = Task::defaults(name);
    let replaced: BTreeSet<&str> = overrides.iter().map(|setting| setting.key.as_str()).collect();
    let kept = settings.iter().filter(|setting| !replaced.contains(setting.key.as_str()));
    let mut seen = BTreeSet::new();
    for Setting { line, key, value } in kept.chain(overrides) {
        contained(|| task.set(key, value))
            .unwrap_or_else(Err)
            .map_err(|why| Fault::new(*line, why))?;
        let repeats = KEYS.iter().any(|known| known.name == key && known.repeats);
        if !seen.insert(key) && !repeats {
            return Err(Fault::new(*line, format!("{key} is given twice")));
        }
    }
    Ok(task)
}

fn parse_settings(text: &[u8]) -> Result<Vec<Setting>, Fault> {
    let mut settings = Vec::new();
    for line in syntax::lines(text)? {
        settings.extend(line.settings()?);
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    fn find(name: &str) -> Option<Vec<u8>> {
        let text = match name {
            "nightly" => "# every night\nperiod = 1d at 02:00\npath = /srv\npath = /etc\n",
            "broken" => "\nkind = \n",
            _ => return None,
        };
        Some(text.into())
    }

    #[test]
    fn a_line_overrides_its_strategy() {
        let text = b"nightly\n\n# a comment\nnightly path='/my files' kind=full\nfull path=/a\n";
        let tasks: Vec<_> = parse_tasks(text, &find).into_iter().map(Result::unwrap).collect();
        let paths = |task: &Task| task.strategy.paths.clone();
        assert_eq!(paths(&tasks[0]), [PathBuf::from("/srv"), PathBuf::from("/etc")]);
        assert_eq!(tasks[0].strategy.kind, Kind::Auto);
        assert_eq!(paths(&tasks[1]), [PathBuf::from("/my files")]);
        assert_eq!((tasks[1].strategy.kind, tasks[1].line), (Kind::Full, 4));
        assert_eq!(tasks[1].strategy.period, tasks[0].strategy.period);
        assert_eq!((tasks[2].strategy.kind, tasks[2].id()), (Kind::Full, "full /a".into()));
        let stream = super::parse_tasks(b"stream alarm=26h", &find).remove(0).unwrap();
        assert!(stream.is_of_streams() && stream.id() == "stream");
    }

    #[test]
    fn input_that_would_exhaust_the_stack_or_the_memory_is_refused() {
        let nested = format!("/{}a{}", "{".repeat(100_000), "}".repeat(100_000));
        for key in ["path", "exclude"] {
            let fault = check_strategy("x", format!("{key} = {nested}").as_bytes()).unwrap_err();
            assert!(fault.why.contains("at most 100 `{`"), "{fault}");
        }
        super::super::ExcludeFile::parse(nested.as_bytes()).unwrap_err();

        let large = |_: &str| Some("#".repeat(1 << 20).into_bytes());
        let lines = String::from_iter((0..17).map(|number| format!("large path=/{number}\n")));
        assert_eq!(check_lines(lines.as_bytes(), &large).unwrap_err().line, 17);
    }

    #[test]
    fn an_error_names_its_line_and_affects_no_other() {
        let error_for = |line: &str| {
            let text = format!("nightly\n{line}\nnightly path=/other");
            let tasks = parse_tasks(text.as_bytes(), &find);
            assert!(tasks[0].is_ok() && tasks[2].is_ok());
            let fault = tasks[1].as_ref().unwrap_err();
            assert_eq!(fault.line, 2);
            fault.why.clone()
        };
        assert!(error_for("nightli").contains("no /backup/strategy/nightli"));
        assert!(error_for("full").contains("neither a path nor a command"));
        assert!(
            error_for("full keep='daily 7' period=1d").contains("neither a path nor a command")
        );
        assert!(error_for("nightly command=date").contains("remove one"));
        assert!(error_for("nightly path='/a").contains("quote"));
        assert!(error_for("stream alarm=1d period=1h").contains("it has no path"));
        assert!(error_for("nightly now").contains("key=value"));
        assert!(error_for("nightly kind=full kind=auto").contains("twice"));
        assert!(
            error_for("broken path=/a").contains("/backup/strategy/broken, line 2: kind has no")
        );
    }

    #[test]
    fn only_the_last_task_may_still_get_its_source() {
        let unfinished = |text: &[u8]| is_unfinished(text, &find);
        assert!(unfinished(b"period = 1w\n") && unfinished(b"nightly\nfull\n  period = 1w\n"));
        assert!(
            unfinished(b"full\n")
                && !unfinished(b"period = 1w\nnightly\n")
                && !unfinished(b"period = never?\n")
        );
    }

    #[test]
    fn a_key_for_paths_is_an_argument_in_a_command() {
        let task = parse_tasks(b"full command=dump exclude_file=a", &find).remove(0).unwrap();
        assert_eq!(task.strategy.command.as_deref(), Some("dump exclude_file=a"));
    }

    #[test]
    fn a_task_has_its_own_timeout_and_walk_settings() {
        let text = b"nightly timeout=5m one_file_system=yes name=quick\nnightly";
        let tasks: Vec<_> = parse_tasks(text, &find).into_iter().map(Result::unwrap).collect();

        let summary = |task: &Task| {
            (
                task.name.clone(),
                task.strategy.timeouts.run.map(|it| it.as_secs()),
                task.strategy.walk.one_file_system,
            )
        };
        assert_eq!(summary(&tasks[0]), ("quick".into(), Some(300), true));
        assert_eq!(summary(&tasks[1]), ("nightly".into(), Some(24 * 3600), false));
    }

    #[test]
    fn a_strategy_is_checked_without_a_node() {
        assert_eq!(check_strategy("full", b""), Ok(()));
        assert_eq!(check_strategy("x", b"path = /a\nexclude=*.o\nexclude = \"b c\"\n"), Ok(()));
        let line = |text: &[u8]| check_strategy("x", text).unwrap_err().line;
        assert_eq!(line(b"path = /a\npth = /b\n"), 2);
        assert_eq!(line(b"kind = full\n\nkind = auto\n"), 3);
        assert_eq!(line(b"\n\xff\n"), 2);
        assert_eq!(line(b"whatever"), 1);
    }
}
