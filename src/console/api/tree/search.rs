//! Searches the names, and optionally the text files, below a directory.

use super::entry::Entry;
use super::pattern::Pattern;
use super::view::{TreePath, View, row_limit};
use crate::console::call::Call;
use crate::console::reply::{self, Reply};
use crate::edits::history::file_text;
use crate::tree::{DirectoryEntry, Ino, Kind};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const SEARCH_TIME_MAX: Duration = Duration::from_secs(5);
const LINE_CHARS_MAX: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Query {
    path: TreePath,
    text: String,
    #[serde(default)]
    content: bool,
    limit: Option<usize>,
}

#[derive(Default, Serialize)]
struct Results {
    matches: Vec<Match>,
    stopped: Option<Stop>,
}

/// The reason why a search is incomplete.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Stop {
    Limit,
    Time,
}

#[derive(Serialize)]
struct Match {
    #[serde(flatten)]
    entry: Entry,
    line: Option<Line>,
}

#[derive(Serialize)]
struct Line {
    number: usize,
    text: String,
}

struct Search<'a> {
    view: &'a View<'a>,
    pattern: Pattern,
    reads_content: bool,
}

/// Searches below a directory, level by level, for at most 5 seconds.
///
/// | Parameter | Meaning |
/// |---|---|
/// | `text` | The text to find in names, ignoring case. At most 255 bytes. |
/// | `content` | `true` also searches text files of up to 1 MiB. |
/// | `limit` | The most matches |
///
/// Fields:
///
/// - `matches`: Entries. `line` has the first matching line's `number`, and 200 characters of its
///   `text`.
/// - `stopped`: `limit` or `time` if the search is incomplete, or null
pub(super) fn search(call: &Call) -> Reply {
    // Searches breadth first, so that a large directory hides no match above it.
    let Query { path, text, content, limit } = call.query()?;
    let (view, limit) = (&View::of(call), row_limit(limit)?);
    let mut search = Search { view, pattern: Pattern::new(&text)?, reads_content: content };
    let mut pending = VecDeque::from([view.open_directory(&path)?]);
    let (mut results, deadline) = (Results::default(), Instant::now() + SEARCH_TIME_MAX);
    while let (None, Some(directory)) = (&results.stopped, pending.pop_front()) {
        view.tree.list(directory, 0, &mut |entry| {
            if entry.kind == Kind::Directory && view.may_read(entry.ino) {
                pending.push_back(entry.ino);
            }
            match search.examine(directory, &entry) {
                Some(_) if results.matches.len() == limit => results.stopped = Some(Stop::Limit),
                Some(found) => results.matches.push(found),
                None => results.stopped = (Instant::now() > deadline).then_some(Stop::Time),
            }
            results.stopped.is_none()
        })?;
    }
    results.matches.sort_by(|one, other| one.entry.path.0.cmp(&other.entry.path.0));
    reply::json(&results)
}

impl Search<'_> {
    fn examine(&mut self, directory: Ino, entry: &DirectoryEntry<'_>) -> Option<Match> {
        let line = self.reads_content.then(|| self.first_line(entry.ino)).flatten();
        if line.is_none() && !self.pattern.is_in(entry.name) {
            return None;
        }
        let tree = &self.view.tree;
        let parent = if directory == Ino::ROOT { Vec::new() } else { tree.path(directory)? };
        let path = TreePath(parent).child(entry.name);
        Some(Match { entry: Entry::new(self.view, path, &tree.attributes(entry.ino)?), line })
    }

    fn first_line(&mut self, ino: Ino) -> Option<Line> {
        let text = self.view.may_read(ino).then(|| file_text(&self.view.tree, ino))??;
        let (line, number) =
            text.lines().zip(1..).find(|it| self.pattern.is_in(it.0.as_bytes()))?;
        Some(Line { number, text: line.trim().chars().take(LINE_CHARS_MAX).collect() })
    }
}
