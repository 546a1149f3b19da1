//! The syntax of strategy files and of a node's `strategy`: encoding, lines, quotes and comments.
//!
//! A line is either one `key = value`, whose value runs to the end of the line, or a row of
//! `key=value` words that are quoted as in a shell.

use super::settings::{Row, Value};
use crate::limits::STRATEGY_BYTES_MAX;
use crate::util::input;

/// A syntax error.
pub(super) struct SyntaxError {
    pub line: usize,
    pub why: String,
}

/// One `key = value`, with its line number.
pub(super) struct Setting {
    pub line: usize,
    /// The key in lower case.
    pub key: String,
    pub value: String,
}

/// A trimmed line that is neither empty nor a comment.
pub(super) struct Line<'a> {
    /// The line number, starting at 1.
    pub number: usize,
    pub text: &'a str,
}

/// Splits a text at LF, CRLF and CR. Comment lines may be in any 8-bit encoding.
pub(super) fn lines(text: &[u8]) -> Result<Vec<Line<'_>>, SyntaxError> {
    if text.len() > STRATEGY_BYTES_MAX {
        return Err(SyntaxError { line: 1, why: input::too_large(STRATEGY_BYTES_MAX as u64) });
    }
    let all = text
        .split(|byte| *byte == b'\n')
        .flat_map(|line| line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r'));
    let mut lines = Vec::new();
    for (bytes, number) in all.zip(1..) {
        let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
        let text = input::without_bom(valid).trim();
        let why = match text {
            _ if text.starts_with('#') => continue,
            _ if valid.len() < bytes.len() => "this line is not UTF-8; save the file as UTF-8",
            _ if text.contains('\0') => "this has a NUL byte; save the file as UTF-8 text",
            "" => continue,
            _ => {
                lines.push(Line { number, text });
                continue;
            }
        };
        return Err(SyntaxError { line: number, why: why.to_owned() });
    }
    Ok(lines)
}

/// Returns the name in a node's `host`, without quotes and comments; `None` if there is none.
pub(crate) fn host_name(text: &[u8]) -> Option<String> {
    let Ok(lines) = lines(text) else { return Some(String::from_utf8_lossy(text).into_owned()) };
    let names = lines.iter().map(|line| line.text.split('#').next().unwrap_or(""));
    let names = names.map(|name| name.trim_matches(input::is_wrapping));
    Some(names.collect::<Vec<_>>().join(" ")).filter(|name| !name.is_empty())
}

pub(super) fn is_key(word: &str) -> bool {
    Row::named(&key_name(word)).is_some()
}

pub(super) fn takes_path(key: &str) -> bool {
    Row::named(key).is_some_and(|row| matches!(row.value, Value::Path(_)))
}

fn takes_command(key: &str) -> bool {
    Row::named(key).is_some_and(|row| matches!(row.value, Value::Command(_)))
}

/// Returns the key `exclude_file` also for `Exclude-File`.
fn key_name(word: &str) -> String {
    let lower = word.to_lowercase();
    Row::named(&lower.replace('-', "_")).map_or(lower, |row| row.key.name.to_owned())
}

impl Line<'_> {
    /// Returns the key, known or not, if the line begins with `key =`.
    pub fn key(&self) -> Option<&str> {
        split_key(self.text).map(|(key, _)| key)
    }

    /// Parses a line that begins with a key.
    pub fn settings(&self) -> Result<Vec<Setting>, SyntaxError> {
        let Some((key, value)) = self.text.split_once('=') else {
            return Err(self.error("this is not `key = value`".into()));
        };
        let key = key_name(key.trim());
        let is_command = takes_command(&key);
        // In a command, `path=/a` is an argument, unless the command is one quoted word.
        if (!is_command || value.starts_with(['"', '\'']))
            && let Ok(row) = self.row(self.text)
            && row.len() > 1
            && row.iter().all(|setting| is_key(&setting.key))
        {
            return Ok(row);
        }
        let value = match unquoted(value.trim(), is_command) {
            Some(inner) => inner,
            // Leave comments in a command to the shell.
            None if is_command => value.trim(),
            None => without_comment(value, takes_path(&key)),
        };
        Ok(vec![Setting { line: self.number, key, value: value.to_owned() }])
    }

    /// Parses a line that begins with a strategy's name.
    pub fn name_and_settings(&self) -> Result<(String, Vec<Setting>), SyntaxError> {
        let (name, rest) = split_word(self.text);
        Ok((self.unescaped(name)?, self.row(rest)?))
    }

    /// Parses `key=value key = value ...`. A value runs up to the next key or a comment.
    fn row(&self, mut text: &str) -> Result<Vec<Setting>, SyntaxError> {
        let is_end = |text: &str| text.is_empty() || text.starts_with('#');
        let mut settings = Vec::new();
        while !is_end(text) {
            let (word, after_word) = split_word(text);
            let Some((key, written)) = split_key(text) else {
                // The quotes may enclose the key too: 'command=pg_dump app'.
                let word = self.unescaped(word)?;
                let not_a_setting = || self.error(format!("{word} is not key=value"));
                let (key, value) = word.split_once('=').ok_or_else(not_a_setting)?;
                let (key, value) = (key_name(key), value.to_owned());
                settings.push(Setting { line: self.number, key, value });
                text = after_word;
                continue;
            };
            let key = key_name(key);
            let start = written.trim_start();
            // After `key= `, the value is missing if a key or a comment follows.
            let is_adjacent = start.len() == written.len();
            let (mut rest, mut words) = (start, 0);
            while (words == 0 && is_adjacent) || !(is_end(rest) || begins_setting(rest, &key)) {
                (rest, words) = (split_word(rest).1, words + 1);
            }
            let written = &start[..start.len() - rest.len()];
            let value = self.value(&key, written, words, is_end(rest))?;
            settings.push(Setting { line: self.number, key, value });
            text = rest;
        }
        Ok(settings)
    }

    /// Returns the value of a setting in a row. `written` is its source text, of `words` shell
    /// words.
    fn value(
        &self,
        key: &str,
        written: &str,
        words: usize,
        is_last: bool,
    ) -> Result<String, SyntaxError> {
        if words <= 1 {
            return self.unescaped(split_word(written).0);
        }
        // `path=/a /b` may be one path or two, and `command=tar c /a exclude=b` one setting or two.
        if takes_path(key) || (takes_command(key) && !is_last) {
            let why = format!(
                "this {key} has several words: put it in quotes, or each in its own key=value"
            );
            return Err(self.error(why));
        }
        self.unescaped(written)?;
        Ok(written.trim_end().to_owned())
    }

    /// Removes a word's quotes and backslashes as a shell does.
    fn unescaped(&self, word: &str) -> Result<String, SyntaxError> {
        // The prefix keeps a leading `#` from starting a comment.
        let words = shell_words::split(&format!("''{word}"));
        words.map(|words| words.join(" ")).map_err(|_| self.error("a quote is not closed".into()))
    }

    fn error(&self, why: String) -> SyntaxError {
        SyntaxError { line: self.number, why }
    }
}

/// Returns whether the value of the key `current` ends before `text`. A mistyped key ends it too,
/// so that the key is reported, except in commands and `keep`, whose words may contain `=`.
fn begins_setting(text: &str, current: &str) -> bool {
    // These keys do not apply to a command's output, so they are arguments of the command.
    let is_of_walk = |key| Row::named(&key_name(key)).is_some_and(|row| row.is_of_walk);
    let is_argument = |key| current == "command" && is_of_walk(key);
    let is_key = |key| is_key(key) && !is_argument(key);
    let allows_equals = Row::named(current)
        .is_some_and(|row| matches!(row.value, Value::Command(_) | Value::Rules(_)));
    let bare = split_word(text).0.split_once('=').map(|(key, _)| key.trim_matches(['"', '\'']));
    bare.is_some_and(is_key)
        || split_key(text).is_some_and(|(key, _)| !allows_equals || is_key(key))
}

/// Splits `key = rest` at the equals sign, if a single word precedes it.
fn split_key(text: &str) -> Option<(&str, &str)> {
    let length = text.find(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c))?;
    let (key, rest) = text.split_at(length);
    (!key.is_empty()).then_some((key, rest.trim_start().strip_prefix('=')?))
}

/// Splits off the first shell word as it is written, and the blanks after it.
fn split_word(text: &str) -> (&str, &str) {
    let (mut quote, mut is_escaped) = (None, false);
    for (at, c) in text.char_indices() {
        match (quote, c) {
            _ if is_escaped => is_escaped = false,
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '"' | '\'') => quote = Some(c),
            (None, ' ' | '\t') => return (&text[..at], text[at..].trim_start()),
            (Some(open), c) if c == open => quote = None,
            _ => {}
        }
    }
    (text, "")
}

/// Returns the text between quotes that enclose a whole value, which a comment may follow.
fn unquoted(value: &str, is_command: bool) -> Option<&str> {
    let quote = value.chars().next().filter(|c| ['"', '\''].contains(c))?;
    let rest = &value[1..];
    let ends_value = |at: &usize| {
        let after = rest[at + 1..].trim_start();
        after.is_empty() || (after.starts_with('#') && rest[at + 1..].len() > after.len())
    };
    let mut quotes = rest.match_indices(quote).map(|(at, _)| at);
    let first = quotes.next()?;
    if ends_value(&first) && !rest[..first].ends_with('\\') {
        return Some(&rest[..first]);
    }
    // In `"$BIN" dump "$DB"` the first pair is the shell's. In `"dump "$DB""` it opens another.
    let closes = !rest[..first].ends_with([' ', '\t', '=', '(', '\\'])
        && rest[first + 1..].starts_with([' ', '\t', '/', '|', ';', '&', '<', '>']);
    if is_command && closes {
        return None;
    }
    let inner =
        || rest.match_indices(quote).map(|(at, _)| at).rfind(ends_value).map(|at| &rest[..at]);
    rest.strip_suffix(quote).or_else(inner)
}

/// Cuts a value off at a `#` that follows a blank. In a file name, as in `Track #1`, a single blank
/// before it is not enough unless another follows it.
fn without_comment(value: &str, is_name: bool) -> &str {
    // Emacs leaves files like `#notes#`, so `exclude = #*#` is a pattern.
    let value = if is_name { value.trim_start() } else { value };
    let begins_comment = |at: &usize| {
        let (before, after) = (&value[..*at], &value[at + 1..]);
        let is_set_off = before.ends_with("  ")
            || before.ends_with('\t')
            || after.chars().next().is_none_or(|c| c.is_whitespace() || c == '#');
        before.ends_with(char::is_whitespace) && (is_set_off || !is_name)
    };
    let end = value.match_indices('#').map(|(at, _)| at).find(begins_comment);
    value[..end.unwrap_or(value.len())].trim()
}
