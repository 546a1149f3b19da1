//! Talks to the user on the standard streams, without panicking when one of them is closed.

use super::escape;
use std::fmt::Display;
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::sync::OnceLock;

const ANSWER_BYTES_MAX: u64 = 4096;

static ERROR_FORMAT: OnceLock<fn(String) -> String> = OnceLock::new();

/// Prints a line to standard output, ignoring write errors.
pub fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Prints `keepfs: PROBLEM` to standard error, ignoring write errors. Control characters are
/// escaped, so the message is always one line.
pub fn print_error(problem: impl Display) {
    let problem = without_errno(&escape::line(problem));
    let line = match ERROR_FORMAT.get() {
        Some(format) => format(problem),
        None => format!("keepfs: {problem}"),
    };
    let _ = writeln!(io::stderr(), "{line}");
}

/// Returns whether a user is there to answer a question.
pub(crate) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks the user at a terminal, and returns whether to go on. A script always goes on.
pub(crate) fn confirm(question: &str) -> io::Result<bool> {
    if !can_ask() {
        return Ok(true);
    }

    print_error(format_args!("{question} [y/N]"));
    let mut answer = String::new();
    io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer)?;
    Ok(matches!(&*answer.trim().to_lowercase(), "y" | "yes"))
}

/// Removes the `(os error 2)` with which Rust ends the description of an errno.
pub(crate) fn without_errno(text: &str) -> String {
    let is_number = |rest: &str| rest.strip_suffix(')').is_some_and(|it| it.parse::<u8>().is_ok());
    let split = text.rsplit_once(" (os error ").filter(|(_, rest)| is_number(rest));
    split.map_or(text, |(description, _)| description).to_owned()
}

/// Makes [`print_error`] build its line with `format`. Only the first call takes effect.
pub fn set_error_format(format: fn(String) -> String) {
    ERROR_FORMAT.get_or_init(|| format);
}
